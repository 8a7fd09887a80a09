//! Parses a file of settings. Each value is read as the option of the same name is.

use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use prkdb_client::Ttl;
use prkdb_documents::{collections::RetentionArg, failure::Failure, nearest::nearest, values};
use prkdb_types::{
    CollectionName, Retention, SettingsError,
    limits::MAX_PARTITIONS,
    quota::{EACH_USER, rate_user, space_pattern},
    role::{ROLES_MAX, Role},
    topic,
};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    File,
    quotas::Limit,
    settings::{NONE, Setting},
};
use crate::{
    access::quota,
    collection::settings::{
        DurabilityArg, MappingArg, check_retention, retention_or_none, ttl_or_none,
    },
    support::input::{self, Encoding},
};

type Result<T> = std::result::Result<T, Failure>;
type Item<'a> = Spanned<DeValue<'a>>;

/// The keys of a collection's table.
pub(super) const KEYS: [&str; 14] = [
    "partitions",
    "partitioner",
    "split_keys",
    "key_encoding",
    "no_index",
    "colocate",
    "movable",
    "durability",
    "cleanup",
    "retention",
    "ttl",
    "compaction_lag",
    "tombstone_retention",
    "kafka",
];

/// The content of a file, sorted by name. Each `at` is a position in the file's text.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub(super) collections: Vec<Collection>,
    pub(super) users: Vec<User>,
    pub(super) quotas: Vec<Quota>,
}

#[derive(Debug)]
pub(super) struct Collection {
    pub(super) name: CollectionName,
    pub(super) at: usize,
    /// Each with its position.
    pub(super) settings: Vec<(Setting, usize)>,
}

#[derive(Debug)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) at: usize,
    pub(super) roles: Option<BTreeSet<String>>,
}

/// The limits that a file names for a user or a pattern. 0 stands for `none`.
#[derive(Debug)]
pub(super) struct Quota {
    pub(super) name: String,
    pub(super) at: usize,
    pub(super) limits: Vec<(Limit, u64)>,
}

/// A key with its value.
#[derive(Clone, Copy)]
struct Entry<'a> {
    file: &'a File,
    key: &'a str,
    at: usize,
    value: &'a DeValue<'a>,
}

/// Parses a file.
///
/// # Errors
/// Exit 2, with the line of the mistake.
pub(crate) fn parse(file: &File) -> Result<Wanted> {
    let root = DeTable::parse(file.text()).map_err(|error| {
        let why = error.message().lines().next().unwrap_or_default();
        let failure = file.wrong(error.span().map_or(0, |span| span.start), why);
        failure.hint(
            "the file must be TOML, as prkdb export -o plain prints it; put strings in \"quotes\"",
        )
    })?;
    let mut wanted = Wanted::default();
    for part in entries(file, root.get_ref()) {
        match part.key {
            "collections" => wanted.collections = collections(part)?,
            "users" => part.table()?.try_for_each(|table| add_user(table, &mut wanted))?,
            "space" => wanted.quotas.extend(spaces(part)?),
            _ => return Err(part.unknown(&["collections", "users", "space"])),
        }
    }
    // Most often a program before the pipe has failed, and `--check` must not pass then.
    if wanted.collections.is_empty() && wanted.users.is_empty() && wanted.quotas.is_empty() {
        let failure =
            Failure::usage(format!("{}: does not define any collection or user", file.name()));
        return Err(failure.hint("prkdb export prints a file that you can start from"));
    }
    Ok(wanted)
}

fn entries<'a>(file: &'a File, table: &'a DeTable<'a>) -> std::vec::IntoIter<Entry<'a>> {
    let mut all = Vec::new();
    for (key, value) in table {
        all.push(Entry { file, key: key.get_ref(), at: key.span().start, value: value.get_ref() });
    }
    all.sort_by_key(|entry| entry.key);
    all.into_iter()
}

fn collections(part: Entry<'_>) -> Result<Vec<Collection>> {
    let (mut all, mut names) = (Vec::new(), BTreeMap::new());
    for table in part.table()? {
        let wrong = |why| table.file.wrong(table.at, why);
        let name = CollectionName::parse(table.key).map_err(|error| wrong(error.to_string()))?;
        if name.is_hidden() {
            return Err(wrong(format!("name '{name}' is reserved")));
        }
        if let Some(other) = names.insert(name.folded(), table.key) {
            return Err(wrong(format!("collection '{name}' differs from '{other}' only in case")));
        }
        all.push(Collection { name, at: table.at, settings: settings(table)? });
    }
    Ok(all)
}

fn settings(table: Entry<'_>) -> Result<Vec<(Setting, usize)>> {
    let encoding = table.table()?.find(|entry| entry.key == "key_encoding");
    let encoding = encoding.map(|entry| entry.choice(&[])).transpose()?.unwrap_or(Encoding::Utf8);
    let mut all = Vec::new();
    for entry in table.table()? {
        let setting = match entry.key {
            "partitions" => Setting::Partitions(entry.partitions()?),
            "partitioner" if entry.value.as_str() == Some("client") => Setting::ClientPartitioner,
            "partitioner" => Setting::Partitioner(entry.choice::<MappingArg>(&["client"])?),
            "split_keys" if entry.value.as_str().is_some_and(|text| text.contains(',')) => {
                let hint =
                    r#"write a list: ["g", "p"] for two keys, or ["g,p"] for one key with a comma"#;
                return Err(entry.wrong("a string with a comma is ambiguous").hint(hint));
            }
            "split_keys" => Setting::SplitKeys(entry.each(|key| split_key(key, encoding))?),
            "key_encoding" => continue,
            "no_index" => Setting::NoIndex(entry.flag()?),
            "colocate" => Setting::Colocate(entry.flag()?),
            "movable" => Setting::Movable(entry.flag()?),
            "durability" => {
                let DurabilityArg::Sync = entry.choice(&[])?;
                continue;
            }
            "cleanup" if entry.value.as_str() == Some(NONE) => Setting::Cleanup(None),
            "cleanup" => Setting::Cleanup(Some(entry.choice(&[])?)),
            "retention" => Setting::Retention(retention(entry)?),
            "ttl" => Setting::Ttl(match entry.parsed(ttl_or_none)? {
                Ttl::Ms(ms) => Some(ms),
                Ttl::Never => None,
            }),
            "compaction_lag" => Setting::CompactionLag(entry.parsed(milliseconds)?),
            "tombstone_retention" => Setting::TombstoneRetention(entry.parsed(milliseconds)?),
            "kafka" => {
                add_kafka(entry, "", &mut all)?;
                continue;
            }
            _ => return Err(entry.unknown_in(table, "collections", &KEYS)),
        };
        all.push((setting, entry.at));
    }
    Ok(all)
}

fn split_key(text: &str, encoding: Encoding) -> std::result::Result<Vec<u8>, String> {
    let key = input::decode(text.as_ref(), encoding)?;
    if key.is_empty() { Err("a key must have at least one byte".to_owned()) } else { Ok(key) }
}

fn milliseconds(text: &str) -> std::result::Result<Option<u64>, String> {
    if text == NONE {
        return Ok(None);
    }
    Ok(Some(u64::try_from(values::duration(text)?.as_millis()).unwrap_or(u64::MAX)))
}

fn retention(entry: Entry<'_>) -> Result<Retention> {
    let limits = entry.each(|text| retention_or_none(text.trim()))?;
    check_retention(&limits)
        .map_err(|_| entry.wrong("expected at most one age and one size, or none"))?;
    let mut retention = Retention::default();
    for limit in limits {
        match limit {
            RetentionArg::Age(ms) => retention.ms = Some(ms),
            RetentionArg::Size(bytes) => retention.bytes = Some(bytes),
            RetentionArg::None => {}
        }
    }
    Ok(retention)
}

/// Adds the topic settings of a table. Without quotes, TOML reads `segment.ms` as a table in a table.
fn add_kafka(table: Entry<'_>, prefix: &str, all: &mut Vec<(Setting, usize)>) -> Result<()> {
    for entry in table.table()? {
        let name = format!("{prefix}{}", entry.key);
        let wrong = |why| entry.file.wrong(entry.at, why);
        let value = match entry.value {
            DeValue::Table(_) => {
                add_kafka(entry, &format!("{name}."), all)?;
                continue;
            }
            DeValue::Integer(number) if number.radix() == 10 => number.as_str().to_owned(),
            DeValue::Float(number) => number.as_str().to_owned(),
            DeValue::Boolean(flag) => flag.to_string(),
            _ => entry.text()?.trim().to_owned(),
        };
        let values = topic::kafka_only(&name).map_err(|why| {
            let names = topic::KNOWN.iter().map(|(known, ..)| *known);
            match nearest(&name, names).filter(|known| *known != name) {
                Some(known) => wrong(why).hint(format!("did you mean '{known}'?")),
                None => wrong(why),
            }
        })?;
        if value != NONE {
            values.check(&name, &value).map_err(wrong)?;
        }
        if all.iter().any(|(other, _)| matches!(other, Setting::Kafka(other, _) if *other == name))
        {
            return Err(wrong(format!("topic setting '{name}' is set twice")));
        }
        all.push((Setting::Kafka(name, value), entry.at));
    }
    Ok(())
}

fn add_user(table: Entry<'_>, wanted: &mut Wanted) -> Result<()> {
    let name = rate_user(table.key).map_err(|why| table.file.wrong(table.at, why))?;
    let (mut roles, mut limits) = (None, Vec::new());
    for entry in table.table()? {
        match entry.key {
            "write_rate" => limits.push((Limit::WriteRate, entry.parsed(quota::rate)?)),
            "read_rate" => limits.push((Limit::ReadRate, entry.parsed(quota::rate)?)),
            "roles" if name == EACH_USER => {
                return Err(entry.wrong("the user * can have only rate limits"));
            }
            "roles" => roles = Some(roles_of(entry)?),
            _ => {
                return Err(entry.unknown_in(
                    table,
                    "users",
                    &["roles", "write_rate", "read_rate"],
                ));
            }
        }
    }
    if !limits.is_empty() {
        wanted.quotas.push(Quota { name: name.clone(), at: table.at, limits });
    }
    if name != EACH_USER {
        wanted.users.push(User { name, at: table.at, roles });
    }
    Ok(())
}

fn roles_of(entry: Entry<'_>) -> Result<BTreeSet<String>> {
    let named = match entry.value.as_str() {
        Some(NONE) => Vec::new(),
        _ => entry.each(|text| text.trim().parse().map(|role: Role| role.to_string()))?,
    };
    let named = BTreeSet::from_iter(named);
    if named.len() > ROLES_MAX {
        return Err(entry.wrong(format!("a user can have at most {ROLES_MAX} roles (user-roles)")));
    }
    Ok(named)
}

fn spaces(part: Entry<'_>) -> Result<Vec<Quota>> {
    let (mut all, mut patterns) = (Vec::new(), BTreeMap::new());
    for entry in part.table()? {
        let wrong = |why| entry.file.wrong(entry.at, why);
        let name = space_pattern(entry.key).map_err(wrong)?;
        if let Some(other) = patterns.insert(name.clone(), entry.key) {
            return Err(wrong(format!("'{}' differs from '{other}' only in case", entry.key)));
        }
        if entry.value.is_table() {
            return Err(entry.expected("a size").hint(r#"quote a pattern: "shop.*" = "200GiB""#));
        }
        let limits = vec![(Limit::Space, entry.parsed(quota::size)?)];
        all.push(Quota { name, at: entry.at, limits });
    }
    Ok(all)
}

impl<'a> Entry<'a> {
    fn wrong(self, why: impl std::fmt::Display) -> Failure {
        self.file.wrong(self.at, format!("{}: {why}", self.key))
    }

    fn expected(self, what: &str) -> Failure {
        self.wrong(format!("expected {what}, found {}", self.value.type_str()))
    }

    fn unknown(self, known: &[&str]) -> Failure {
        let failure = self.file.wrong(self.at, format!("unknown key '{}'", self.key));
        failure.hint(match nearest(&self.key.to_lowercase(), known.iter().copied()) {
            Some(name) => format!("did you mean '{name}'?"),
            None => format!("one of: {}", known.join(", ")),
        })
    }

    /// As [`Entry::unknown`], in the table of a collection or a user.
    fn unknown_in(self, table: Self, part: &str, known: &[&str]) -> Failure {
        let failure = self.unknown(known);
        if !self.value.is_table() || nearest(self.key, known.iter().copied()).is_some() {
            return failure;
        }
        failure.hint(format!("quote a name with dots: [{part}.\"{}.{}\"]", table.key, self.key))
    }

    fn table(self) -> Result<std::vec::IntoIter<Self>> {
        let table = self.value.as_table().ok_or_else(|| self.expected("a table"))?;
        Ok(entries(self.file, table))
    }

    fn flag(self) -> Result<bool> {
        self.value.as_bool().ok_or_else(|| self.expected("true or false"))
    }

    fn partitions(self) -> Result<u32> {
        let number = self.value.as_integer().ok_or_else(|| self.expected("a whole number"))?;
        match u32::from_str_radix(number.as_str(), number.radix()) {
            Ok(count @ 1..=MAX_PARTITIONS) => Ok(count),
            Ok(count) => Err(self.file.wrong(self.at, SettingsError::Partitions(count))),
            Err(_) => {
                Err(self.wrong(format!("the partition count must be from 1 to {MAX_PARTITIONS}")))
            }
        }
    }

    fn text(self) -> Result<&'a str> {
        let text = self.value.as_str().ok_or_else(|| self.expected("a string in quotes"))?;
        if self.file.is_misread(text) {
            return Err(self.wrong("not UTF-8").hint("save the file as UTF-8"));
        }
        Ok(text)
    }

    fn parsed<T>(self, parse: impl Fn(&str) -> std::result::Result<T, String>) -> Result<T> {
        parse(self.text()?).map_err(|why| self.wrong(why))
    }

    /// Parses a list of texts, or a single text.
    fn each<T>(self, parse: impl Fn(&str) -> std::result::Result<T, String>) -> Result<Vec<T>> {
        let Some(items) = self.value.as_array() else { return Ok(vec![self.parsed(parse)?]) };
        let entry =
            |item: &'a Item<'a>| Self { at: item.span().start, value: item.get_ref(), ..self };
        items.iter().map(|item| entry(item).parsed(&parse)).collect()
    }

    /// Parses a value of an option. The message lists `others` too, which the caller has handled.
    fn choice<T: ValueEnum>(self, others: &[&str]) -> Result<T> {
        let text = self.text()?;
        T::from_str(text, false).map_err(|_| {
            let known: Vec<_> =
                T::value_variants().iter().filter_map(T::to_possible_value).collect();
            let mut names: Vec<_> =
                known.iter().map(clap::builder::PossibleValue::get_name).collect();
            names.extend(others);
            self.wrong(format!("unknown value '{text}'"))
                .hint(format!("one of: {}", names.join(", ")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_of_collection_create_has_a_key() {
        let cli = crate::cli();
        let create = cli.find_subcommand("collection").unwrap().find_subcommand("create").unwrap();
        let options = create.get_arguments().filter_map(clap::Arg::get_long);
        // `apply` always accepts a collection that exists.
        let options = options.filter(|name| *name != "if-not-exists");
        let mut keys: BTreeSet<String> = options.map(|name| name.replace('-', "_")).collect();
        keys.insert("kafka".to_owned());
        assert_eq!(keys, BTreeSet::from(KEYS.map(str::to_owned)));
        for key in KEYS {
            let file = File::new("f".into(), format!("[collections.c]\n{key} = 1.5").as_bytes());
            let message = parse(&file).unwrap_err().message();
            assert!(message.starts_with(&format!("f:2:1: {key}: expected ")), "{message}");
        }
    }
}
