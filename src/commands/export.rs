//! `prkdb export`: prints collections, users and quotas as the file that `apply` reads.

use std::collections::BTreeMap;

use prkdb_client::{Client, wire};
use prkdb_documents::failure::Result;
use prkdb_types::{quota::EACH_USER, role::Role};
use serde_json::Value;

use crate::{
    apply::{
        quotas::limit_text,
        settings::{self, Settings},
    },
    support::{
        output::{Object, one_line},
        session::Session,
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb export > cluster.toml
  prkdb export --defaults

The output is TOML, sorted by name, which prkdb apply can read. It contains the collections and space quotas that \
you are permitted to see. For an admin, it also contains the users with their roles and rate limits. It does not \
contain records, tokens or passwords; use prkdb backup to save them.";

/// Arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Also print settings that have their default value, so that apply --check detects changes to them
    #[arg(long)]
    defaults: bool,
}

/// The name of a collection or user, and its keys with their values.
type Table = (String, Vec<(&'static str, Value)>);

/// Runs `export`.
///
/// # Errors
/// 14 if the node is too old.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let client = session.client().await?;
    let mut collections = Vec::new();
    for collection in settings::collections(&client).await? {
        if collection.is_mirror {
            let name = &collection.name;
            session.stderr.notice(&format!(
                "collection '{name}' is left out: it is a mirror, whose settings follow its source"
            ));
            continue;
        }
        if collection.ranges.iter().skip(1).any(|range| range.from.is_empty()) {
            let name = &collection.name;
            session.stderr.warning(&format!("collection '{name}': its split keys are left out, because you may not read its keys"));
        }
        let entries = Settings::of(&collection).entries(args.defaults);
        collections.push((collection.name, entries));
    }
    let quotas = client.list_quotas(false).await?;
    let users = users(session, &client, quotas.rates, args.defaults).await?;
    let parts = [("collections", collections), ("users", users)];
    let space = |it: wire::SpaceQuota| (it.collections, limit_text(Some(it.space_bytes)));
    let spaces: Vec<_> = quotas.spaces.into_iter().map(space).collect();
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.export/1");
        for (part, tables) in parts {
            let object = |(name, entries): Table| (name, Value::from_iter(entries));
            document.add(part, tables.into_iter().map(object).collect::<Value>());
        }
        document.add("space", Value::from_iter(spaces));
        return session.output.document(&document);
    }
    let mut lines = Vec::new();
    for (part, tables) in parts {
        for (name, entries) in tables {
            lines.extend([String::new(), format!("[{part}.{}]", key(&name))]);
            lines.extend(entries.iter().map(|(key, value)| format!("{key} = {}", toml(value))));
        }
    }
    if !spaces.is_empty() {
        lines.extend([String::new(), "[space]".to_owned()]);
        lines.extend(spaces.iter().map(|(name, size)| format!("{} = {}", key(name), quoted(size))));
    }
    lines.iter().skip(1).try_for_each(|line| session.output.line(line))
}

/// Returns the users, if the cluster has some and the caller may list them.
async fn users(
    session: &Session,
    client: &Client,
    rates: Vec<wire::RateQuota>,
    with_defaults: bool,
) -> Result<Vec<Table>> {
    // Asks first, because a refused call would stand in the audit log.
    let caller = client.who_am_i().await?;
    if caller.authority_pem.is_empty() {
        return Ok(Vec::new());
    }
    if caller.credential == "none" || !caller.roles.contains(&Role::Admin.to_string()) {
        session.stderr.notice("the users are left out: only an admin may list them");
        return Ok(Vec::new());
    }
    let users = client.list_users().await?.users;
    let mut rates: BTreeMap<_, _> = rates.into_iter().map(|it| (it.user.clone(), it)).collect();
    let mut tables = BTreeMap::new();
    for wire::User { name, mut roles, .. } in users {
        roles.sort();
        tables.insert(name, vec![("roles", roles.into())]);
    }
    if with_defaults || rates.contains_key(EACH_USER) {
        tables.insert(EACH_USER.to_owned(), Vec::new());
    }
    for (name, entries) in &mut tables {
        let own = rates.remove(name).unwrap_or_default();
        let limits = [("write_rate", own.write_rate_bytes), ("read_rate", own.read_rate_bytes)];
        let named = limits.into_iter().filter(|(_, bytes)| with_defaults || bytes.is_some());
        entries.extend(named.map(|(key, bytes)| (key, limit_text(bytes).into())));
    }
    Ok(tables.into_iter().collect())
}

fn key(name: &str) -> String {
    let is_bare = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if is_bare { name.to_owned() } else { quoted(name) }
}

fn toml(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(toml).collect::<Vec<_>>().join(", "))
        }
        Value::Object(members) => {
            let members = members.iter().map(|(name, it)| format!("{} = {}", key(name), toml(it)));
            format!("{{ {} }}", members.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Returns a TOML string on one line. Unlike the writer of `toml`, it also escapes the characters that only a terminal
/// acts on.
fn quoted(text: &str) -> String {
    let escaped = text.chars().map(|c| match c.to_string() {
        plain if matches!(c, '"' | '\\') => format!("\\{plain}"),
        plain if one_line(&plain) != plain => format!("\\u{:04X}", u32::from(c)),
        plain => plain,
    });
    format!("\"{}\"", escaped.collect::<String>())
}
