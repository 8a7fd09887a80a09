//! Reads and writes files with offsets: lines, or JSON that a command has printed.

use std::{
    collections::BTreeMap,
    fs::OpenOptions,
    io::{self, Write as _},
    path::Path,
};

use prkdb_client::wire::{PlannedOffset, plan_offset_reset_request::Target};
use prkdb_documents::{
    failure::{Failure, Result},
    lenient::Integer,
};
use serde::Deserialize;

use super::show::SCHEMA;
use crate::load::read::{
    Dialect, InputPosition, Scanner, Table, TableOptions, buffered, whole_text,
};
use crate::support::output::formula;

/// Largest file that is read.
const BYTES_MAX: u64 = 16 << 20;
/// Schemas of other commands that print offsets of a group.
const OFFSETS: [&str; 2] = ["prkdb.consumer-describe/1", "prkdb.consumer-lag/1"];
/// Offset in a file that means: no committed offset.
const NONE: &str = "-";

/// Content of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    /// New offsets.
    pub(super) targets: Vec<Target>,
    /// Committed offsets that a plan was made with.
    pub(super) currents: BTreeMap<(String, u32), Option<u64>>,
}

/// Reads a file, or standard input for `-`.
///
/// # Errors
/// 13 if it cannot be read, 2 if a line is invalid.
pub(super) fn read(path: &Path, group: &str) -> Result<Wanted> {
    let read = whole_text(path, BYTES_MAX)
        .map_err(|error| Failure::io(format!("read {}", path.display()), &error))?;
    let parsed = match read.as_deref().map(str::from_utf8) {
        None => Err(format!("an offsets file can have at most {} MiB", BYTES_MAX >> 20)),
        Some(Err(error)) => Err(format!("byte {} is not UTF-8", error.valid_up_to())),
        Some(Ok(text)) if text.trim_start().starts_with('{') => printed(text, group),
        Some(Ok(text)) => lines(text, group),
    };
    parsed.map_err(|why| Failure::usage(format!("{}: {why}", path.display())).into())
}

/// A partition in JSON output.
#[derive(Deserialize)]
struct Row {
    group: Option<String>,
    collection: String,
    partition: Integer<u32>,
    current: Option<Integer<u64>>,
    new: Option<Integer<u64>>,
}

type Fields = serde_json::Map<String, serde_json::Value>;

/// JSON output of a command: a document with rows, or a single row.
#[derive(Deserialize)]
struct Printed {
    #[serde(default)]
    schema: String,
    items: Option<Vec<Fields>>,
    #[serde(flatten)]
    rest: Fields,
}

/// Parses a plan, or the output of `consumer describe` or `consumer lag`.
fn printed(text: &str, group: &str) -> std::result::Result<Wanted, String> {
    let mut wanted = Wanted { targets: Vec::new(), currents: BTreeMap::new() };
    for printed in serde_json::Deserializer::from_str(text).into_iter::<Printed>() {
        let Printed { schema, items, rest } = printed.map_err(|error| error.to_string())?;
        let is_plan = schema == SCHEMA;
        if !is_plan && !OFFSETS.contains(&schema.as_str()) {
            return Err(format!("this is '{schema}', neither a plan nor the offsets of a group"));
        }
        // A plan has its group at the top.
        check_group(rest.get("group").and_then(serde_json::Value::as_str), group)?;
        let needed: &[&str] = if is_plan { &["current", "new"] } else { &["current"] };
        for fields in items.unwrap_or_else(|| vec![rest]) {
            // Only an explicit null removes an offset.
            if let Some(name) = needed.iter().find(|name| !fields.contains_key(**name)) {
                return Err(format!(
                    "a partition has no field '{name}'; save the output without --columns"
                ));
            }
            let Row { group: of, collection, partition, current, new } =
                serde_json::from_value(fields.into()).map_err(|error| error.to_string())?;
            check_group(of.as_deref(), group)?;
            let (partition, current) = (partition.0, current.map(|offset| offset.0));
            let offset = if is_plan { new.map(|offset| offset.0) } else { current };
            if is_plan {
                wanted.currents.insert((collection.clone(), partition), current);
            }
            wanted.targets.push(Target { collection, partition, offset });
        }
    }
    Ok(wanted)
}

fn check_group(of: Option<&str>, group: &str) -> std::result::Result<(), String> {
    match of.filter(|of| *of != group) {
        Some(of) => Err(format!("the file is for group '{of}'")),
        None => Ok(()),
    }
}

/// Positions of the columns in a file of lines.
struct Columns {
    group: Option<usize>,
    collection: usize,
    partition: usize,
    offset: usize,
}

impl Columns {
    /// Finds the columns by a header row; `None` if the row is none.
    fn named(row: &[&str]) -> Option<Self> {
        let row: Vec<_> = row
            .iter()
            .map(|field| field.to_ascii_lowercase().replace(['-', '_', ' '], ""))
            .collect();
        // The first name that the row has counts. Kafka's tools say "topic", "NEW-OFFSET" and "CURRENT-OFFSET".
        let find =
            |names: &[&str]| names.iter().find_map(|name| row.iter().position(|it| it == name));
        Some(Self {
            group: find(&["group", "groupid", "consumergroup"]),
            collection: find(&["collection", "topic", "topicname"])?,
            partition: find(&["partition", "partitionid"])?,
            offset: find(&[
                "offset",
                "new",
                "newoffset",
                "current",
                "currentoffset",
                "committedoffset",
            ])?,
        })
    }

    /// Returns the columns of a file without a header row.
    fn unnamed(row: &[&str]) -> std::result::Result<Self, String> {
        match row.len() {
            3 => Ok(Self { group: None, collection: 0, partition: 1, offset: 2 }),
            4 => Ok(Self { group: Some(0), collection: 1, partition: 2, offset: 3 }),
            _ => Err("not collection,partition,offset".to_owned()),
        }
    }
}

/// Returns the reader of a table of offsets.
fn table(text: &str) -> io::Result<Table> {
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default();
    // A row has at least three fields, and only the name of a group may contain a separator.
    let separator = b"\t,;|".iter().copied().find(|it| first.matches(char::from(*it)).count() >= 2);
    // Kafka's tools align their columns with spaces.
    let text = match Columns::named(&first.split_whitespace().collect::<Vec<_>>()) {
        Some(_) if separator.is_none() => {
            let count = first.split_whitespace().count();
            text.lines().map(|line| with_commas(line, count)).collect()
        }
        _ => text.to_owned(),
    };
    let options = TableOptions { separator: separator.unwrap_or(b','), ..TableOptions::default() };
    let scanner = Scanner::new(buffered(io::Cursor::new(text)), InputPosition::default())?;
    Table::with_dialect(scanner, options, Dialect { is_csv: true, ..Dialect::default() })
}

/// Parses rows with collection, partition and offset, and an optional group before
/// them. With a header row, there can be other columns, as in the output of commands.
fn lines(text: &str, group: &str) -> std::result::Result<Wanted, String> {
    let mut found: BTreeMap<(String, u32), (u64, Option<u64>)> = BTreeMap::new();
    let mut table = table(text).map_err(|error| error.to_string())?;
    let mut names = None;
    while let Some((number, row)) = table.next_fields()? {
        let wrong = |why: &str| format!("line {number}: {why}");
        let mut fields: Vec<&str> =
            row.iter().map(|field| str::from_utf8(field).unwrap_or_default().trim()).collect();
        if fields.iter().all(|field| field.is_empty()) {
            continue;
        }
        // Spreadsheets write separators after the last field.
        let count = names.as_ref().map_or(3, |(_, count)| *count);
        while fields.len() > count && fields.last() == Some(&"") {
            fields.pop();
        }
        if let Some(header) = Columns::named(&fields) {
            names = Some((header, fields.len()));
            continue;
        }
        let unnamed;
        let columns = match &names {
            Some((names, _)) if fields.len() == count => names,
            Some(_) => return Err(wrong(&format!("{} columns, expected {count}", fields.len()))),
            None => {
                unnamed = Columns::unnamed(&fields).map_err(|why| wrong(&why))?;
                &unnamed
            }
        };
        let field = |at: usize| formula::original(fields.get(at).copied().unwrap_or_default());
        check_group(columns.group.map(field), group).map_err(|why| wrong(&why))?;
        let partition = field(columns.partition);
        let partition = partition.parse().map_err(|_| wrong("the partition is not a number"))?;
        let offset = match field(columns.offset) {
            NONE => None,
            "" if names.is_some() => None,
            offset => Some(offset.parse().map_err(|_| wrong("the offset is not a number"))?),
        };
        let place = (field(columns.collection).to_owned(), partition);
        match found.insert(place, (number, offset)) {
            Some((before, other)) if other != offset => {
                let collection = field(columns.collection);
                return Err(format!(
                    "lines {before} and {number} have two offsets for {collection}/{partition}"
                ));
            }
            _ => {}
        }
    }
    if found.is_empty() {
        return Err("the file contains no offsets".to_owned());
    }
    let target = |((collection, partition), (_, offset))| Target { collection, partition, offset };
    Ok(Wanted { targets: found.into_iter().map(target).collect(), currents: BTreeMap::new() })
}

/// The last columns of Kafka's tools are ids of clients, which may contain spaces. Below a header of
/// more than five columns, further words are therefore dropped.
fn with_commas(line: &str, columns: usize) -> String {
    let count = if columns > 5 { columns } else { usize::MAX };
    line.split_whitespace().take(count).collect::<Vec<_>>().join(",") + "\n"
}

/// Returns offsets as lines of a file.
pub(super) fn offsets_as_lines(
    offsets: &[PlannedOffset],
    of: impl Fn(&PlannedOffset) -> Option<u64>,
) -> String {
    let line = |planned: &PlannedOffset| {
        let offset = of(planned).map_or(NONE.to_owned(), |offset| offset.to_string());
        format!("{},{},{offset}\n", planned.collection, planned.partition)
    };
    offsets.iter().map(line).collect()
}

/// Writes a new file, and syncs it to the disk.
///
/// # Errors
/// 7 if it exists, 13 if it cannot be written.
pub(super) fn write_new(path: &Path, text: &str) -> Result {
    let write = || {
        let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            let message = format!("{} already exists; nothing was changed", path.display());
            Failure::file_exists(message)
                .hint("specify another file, or remove the existing file")
                .into()
        }
        _ => Failure::io(format!("write {}", path.display()), &error).into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn targets(text: &str) -> std::result::Result<Vec<(u32, Option<u64>)>, String> {
        let wanted = lines(text, "g")?;
        Ok(wanted.targets.iter().map(|target| (target.partition, target.offset)).collect())
    }

    #[test]
    fn lines_are_read_with_and_without_header_and_group() {
        let both = Ok(vec![(4, Some(70)), (9, None)]);
        for text in [
            "t,4,70\nt,9,-\n",
            "sep=;\ntopic;partition;offset\r\nt;4;70\r\n;;\r\nt;9;-\r\n",
            "collection,partition,offset\r\nt,9,-\r\nt,4,70",
            "g, t, 4, 70\ng,t,9,-\n",
            "\"t\",4,70\n\"t\",\"9\",\"-\"\n",
            "t,9,-\n\nt,4,70\nt,4,70\n",
            "t,9,-,\nt,4,70,,\n",
            "GROUP\tCOLLECTION\tPARTITION\tCURRENT\tLAG\ng\tt\t4\t70\t0\ng\tt\t9\t-\t-\n",
            "collection,partition,current,new,note\nt,4,50,70,\nt,9,3,,\n",
        ] {
            assert_eq!(targets(text), both, "{text}");
        }
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        for (text, why) in [
            ("t,4,70\nt,5,1\nt,4,71\n", "lines 1 and 3"),
            ("t,4,many", "line 1"),
            ("t,4,70\nt,-4,70", "line 2"),
            ("h,t,4,70", "group 'h'"),
            ("t,4", "line 1"),
            ("topic,partition,offset\nt,0,1,200\n", "line 2: 4 columns, expected 3"),
            ("topic,partition,offset\nt,0\n", "line 2: 2 columns, expected 3"),
            ("TOPIC PARTITION OFFSET\nt 0 1 200\n", "line 2: 4 columns, expected 3"),
            ("\n", "no offset"),
        ] {
            assert!(targets(text).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn json_is_refused_for_another_group_or_without_its_offsets() {
        let document = |schema: &str, top: &str, fields: &str| {
            format!(
                r#"{{"schema":"{schema}",{top}"items":[{{"collection":"t","partition":0{fields}}}]}}"#
            )
        };
        let offsets = |text: String| {
            printed(&text, "g").map(|it| it.targets.iter().map(|it| it.offset).collect::<Vec<_>>())
        };
        let both = r#","current":3,"new":null"#;
        assert_eq!(offsets(document(SCHEMA, r#""group":"g","#, both)), Ok(vec![None]));
        assert_eq!(offsets(document(OFFSETS[0], "", both)), Ok(vec![Some(3)]));
        for (text, why) in [
            (document(SCHEMA, r#""group":"h","#, both), "group 'h'"),
            (document(SCHEMA, "", r#","current":3"#), "no field 'new'"),
            (document(SCHEMA, "", r#","new":3"#), "no field 'current'"),
            (document(OFFSETS[0], "", r#","lag":3"#), "no field 'current'"),
            (
                format!(r#"{{"schema":"{}","collection":"t","partition":0}}"#, OFFSETS[1]),
                "no field",
            ),
        ] {
            assert!(offsets(text.clone()).unwrap_err().contains(why), "{text}");
        }
    }

    #[test]
    fn a_header_may_have_the_words_of_kafka() {
        let wanted = lines("in,0,5\n", "g").unwrap();
        for text in [
            "topic,partition,offset\nin,0,5\n",
            "Group ID,Topic_Name,Partition,Current-Offset\r\ng,in,0,5\r\n",
            "\nGROUP  TOPIC  PARTITION  CURRENT-OFFSET  LOG-END-OFFSET  LAG\ng      in     0          5               9               4\n",
            "GROUP TOPIC PARTITION CURRENT-OFFSET NEW-OFFSET\ng in 0 2 5\n",
        ] {
            assert_eq!(lines(text, "g").as_ref(), Ok(&wanted), "{text}");
        }
    }
}
