//! `prkdb export`: prints collections and users as the file that `apply` reads.

use prkdb_client::{Client, wire};
use prkdb_documents::failure::Result;
use prkdb_types::role::Role;
use serde_json::Value;

use crate::{
    apply::settings::{self, Settings},
    support::{
        output::{Object, one_line},
        session::{self, Session},
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb export > cluster.toml
  prkdb export --defaults

The output is TOML, sorted by name, and prkdb apply reads it. It has the collections that the caller may see, and for an admin the \
users with their roles. It has no records, tokens or passwords: prkdb backup saves those.";

/// Arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Also print settings that have their default, so that apply --check notices when one is set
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
        if collection.ranges.iter().skip(1).any(|range| range.from.is_empty()) {
            let name = &collection.name;
            session.stderr.warning(&format!("collection '{name}': its split keys are left out, because you may not read its keys"));
        }
        let entries = Settings::of(&collection).entries(args.defaults);
        collections.push((collection.name, entries));
    }
    let parts = [("collections", collections), ("users", users(session, &client).await?)];
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.export/1");
        for (part, tables) in parts {
            let object = |(name, entries): Table| (name, Value::from_iter(entries));
            document.add(part, tables.into_iter().map(object).collect::<Value>());
        }
        return session.output.document(&document);
    }
    let mut lines = Vec::new();
    for (part, tables) in parts {
        for (name, entries) in tables {
            lines.extend([String::new(), format!("[{part}.{}]", key(&name))]);
            lines.extend(entries.iter().map(|(key, value)| format!("{key} = {}", toml(value))));
        }
    }
    lines.iter().skip(1).try_for_each(|line| session.output.line(line))
}

/// Returns the users, if the cluster has some and the caller may list them.
async fn users(session: &Session, client: &Client) -> Result<Vec<Table>> {
    // Asks first, because a refused call would stand in the audit log.
    let caller = client.who_am_i().await.map_err(|error| session::failure(&error))?;
    if caller.authority_pem.is_empty() {
        return Ok(Vec::new());
    }
    if caller.credential == "none" || !caller.roles.contains(&Role::Admin.to_string()) {
        session.stderr.notice("the users are left out: only an admin may list them");
        return Ok(Vec::new());
    }
    let mut users = client.list_users().await.map_err(|error| session::failure(&error))?.users;
    users.sort_by(|a, b| a.name.cmp(&b.name));
    let table = |wire::User { name, mut roles, .. }| {
        roles.sort();
        (name, vec![("roles", roles.into())])
    };
    Ok(users.into_iter().map(table).collect())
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
