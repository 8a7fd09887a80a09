//! User-defined formats of records, keys and changes, such as `%k\t%v\n`.

use clap::ValueEnum as _;
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::RecordView;

use super::{
    input::unescape,
    output::{Format, Output, escape_to},
    session::Session,
};

/// A format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Template(Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(Vec<u8>),
    /// The letter after `%`.
    Code(char),
}

/// What a format can print. A command leaves out the fields whose codes it refuses.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fields<'a> {
    pub(crate) collection: &'a str,
    pub(crate) partition: u32,
    /// The offset of a record, which is also the version of its value.
    pub(crate) offset: u64,
    pub(crate) timestamp_ms: i64,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    pub(crate) event: &'a str,
    /// The record whose headers are printed.
    pub(crate) record: Option<&'a RecordView<'a>>,
}

impl<'a> Fields<'a> {
    pub(crate) fn of_record(
        collection: &'a str,
        partition: u32,
        record: &'a RecordView<'a>,
    ) -> Self {
        Self {
            collection,
            partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.unwrap_or_default(),
            value: record.value.unwrap_or_default(),
            event: "",
            record: Some(record),
        }
    }

    fn add(&self, to: &mut Vec<u8>, code: char) {
        match code {
            'c' => to.extend_from_slice(self.collection.as_bytes()),
            'p' => add_number(to, self.partition),
            'o' | 'V' => add_number(to, self.offset),
            'T' => add_number(to, self.timestamp_ms),
            'k' => to.extend_from_slice(self.key),
            'v' => to.extend_from_slice(self.value),
            'e' => to.extend_from_slice(self.event.as_bytes()),
            _ => self.record.into_iter().for_each(|record| add_headers(to, record)),
        }
    }
}

impl Template {
    /// Parses the format of `consume`.
    pub(crate) fn of_records(text: &str) -> std::result::Result<Self, String> {
        Self::parse(text, "cpoTkvh")
    }

    /// Parses the format of `scan` or `get`.
    pub(crate) fn of_keys(text: &str) -> std::result::Result<Self, String> {
        Self::parse_unless_named(text, "cpVTkv")
    }

    /// Parses the format of `watch`.
    pub(crate) fn of_changes(text: &str) -> std::result::Result<Self, String> {
        Self::parse_unless_named(text, "cpVTkve")
    }

    /// `--format json` would otherwise print that word for each key. `consume` has always done that, and must not start to fail.
    fn parse_unless_named(text: &str, codes: &str) -> std::result::Result<Self, String> {
        if Format::from_str(text, true).is_ok() {
            return Err(format!(
                "it takes codes such as %k and %v; for an output format, pass -o {text}"
            ));
        }
        Self::parse(text, codes)
    }

    /// Parses C escapes, and those codes after `%` that the command can fill.
    fn parse(text: &str, codes: &str) -> std::result::Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('%') {
            push_text(&mut parts, before)?;
            let code = after.chars().next().ok_or("'%' at the end; write %% for a percent sign")?;
            match code {
                '%' => parts.push(Part::Text(b"%".to_vec())),
                _ if codes.contains(code) => parts.push(Part::Code(code)),
                _ => {
                    let known: String = codes.chars().flat_map(|it| ['%', it, ' ']).collect();
                    return Err(format!(
                        "unknown code %{code}; the codes of this command are {known}%%"
                    ));
                }
            }
            rest = after.get(code.len_utf8()..).unwrap_or_default();
        }
        push_text(&mut parts, rest)?;
        Ok(Self(parts))
    }

    /// Returns whether the format prints nothing.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(|part| matches!(part, Part::Text(text) if text.is_empty()))
    }

    /// Refuses codes that the command cannot fill because of another option.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) fn refuse(&self, codes: &str, option: &str) -> Result {
        match codes.chars().find(|code| self.0.contains(&Part::Code(*code))) {
            Some(code) => {
                Err(Failure::usage(format!("--format: %{code} cannot be used with {option}"))
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Appends the formatted fields to `to`. Stored bytes stay unchanged, unless their control characters are to be escaped.
    pub(crate) fn add(&self, to: &mut Vec<u8>, fields: &Fields<'_>, is_escaped: bool) {
        for part in &self.0 {
            match part {
                Part::Text(text) => to.extend_from_slice(text),
                Part::Code(code) if is_escaped => {
                    let mut raw = Vec::new();
                    fields.add(&mut raw, *code);
                    escape_to(to, &raw);
                }
                Part::Code(code) => fields.add(to, *code),
            }
        }
    }
}

/// Prints with a format.
pub(crate) struct TemplatePrinter {
    template: Template,
    bytes: Vec<u8>,
}

impl TemplatePrinter {
    /// Creates a printer.
    ///
    /// # Errors
    /// Exit 2 if the output has another format.
    pub(crate) fn new(template: Template, output: &Output) -> Result<Self> {
        if !matches!(output.options.format, Format::Table | Format::Plain) {
            return Err(
                Failure::usage("--format: cannot be used with another output format").into()
            );
        }
        Ok(Self { template, bytes: Vec::new() })
    }

    /// Returns the printer for the option `--format`, which overrides the output format of a variable or a profile.
    ///
    /// # Errors
    /// As [`TemplatePrinter::new`].
    pub(crate) fn of_option(
        template: Option<&Template>,
        session: &mut Session,
    ) -> Result<Option<Self>> {
        let Some(template) = template else { return Ok(None) };
        if !session.is_format_named {
            session.output.options.format = Format::Plain;
        }
        Self::new(template.clone(), &session.output).map(Some)
    }

    /// Prints one record, key or change.
    ///
    /// # Errors
    /// As [`Output::bytes`].
    pub(crate) fn print(&mut self, output: &mut Output, fields: &Fields<'_>) -> Result {
        self.bytes.clear();
        self.template.add(&mut self.bytes, fields, output.is_terminal);
        output.bytes(&self.bytes)
    }
}

fn push_text(parts: &mut Vec<Part>, text: &str) -> std::result::Result<(), String> {
    if !text.is_empty() {
        parts.push(Part::Text(unescape(text.as_bytes())?));
    }
    Ok(())
}

fn add_number(to: &mut Vec<u8>, number: impl itoa::Integer) {
    to.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

/// Appends headers as `name=value`, separated by commas.
fn add_headers(to: &mut Vec<u8>, record: &RecordView<'_>) {
    for (index, (name, value)) in record.headers().enumerate() {
        if index > 0 {
            to.push(b',');
        }
        to.extend_from_slice(name.as_bytes());
        to.push(b'=');
        to.extend_from_slice(value.unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use prkdb_types::{BatchBuilder, Compression, DecompressLimit, ProducerStamp};

    use super::*;

    fn shown(template: &str, key: Option<&[u8]>, value: &[u8]) -> (String, String) {
        let mut builder = BatchBuilder::new(ProducerStamp::NONE, Compression::None);
        builder.push(1_356_998_400_000, key, Some(value), &[("a", b"1"), ("b", b"")]).unwrap();
        let batch = builder.finish().unwrap();
        let records = batch.records(DecompressLimit::new(1 << 20)).unwrap();
        let record = records.get(0).unwrap().unwrap();
        let template = Template::of_records(template).unwrap();
        let (mut raw, mut escaped) = (Vec::new(), Vec::new());
        template.add(&mut raw, &Fields::of_record("c", 2, &record), false);
        template.add(&mut escaped, &Fields::of_record("c", 2, &record), true);
        (String::from_utf8(raw).unwrap(), String::from_utf8(escaped).unwrap())
    }

    #[test]
    fn codes_stand_for_the_parts_of_a_record() {
        let (raw, escaped) = shown(r"%c/%p/%o %T %k\t%v %h 100%%\n", Some(b"k"), b"v");
        assert_eq!(raw, "c/2/0 1356998400000 k\tv a=1,b= 100%\n");
        assert_eq!(escaped, raw);
        assert_eq!(shown("%k|%v", None, b"v").0, "|v");
    }

    #[test]
    fn a_terminal_gets_no_control_characters_of_stored_data() {
        let (raw, escaped) = shown("%v\n", None, b"\x1b[2J");
        assert_eq!((raw.as_str(), escaped.as_str()), ("\x1b[2J\n", "\\x1b[2J\n"));
    }

    #[test]
    fn an_unknown_code_is_refused() {
        for (text, part) in [("%", "at the end"), ("%x", "%x"), (r"\q", "escape"), ("%é", "%é")] {
            assert!(Template::of_records(text).unwrap_err().contains(part), "{text}");
        }
    }
}
