//! Compares a file with the cluster, and checks each change without making it.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_client::{Client, ClientError, wire};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::ErrorCode;
use serde_json::Value;

use super::{
    File, quotas,
    read::{Collection, KEYS, User, Wanted},
    risks,
    settings::{self, NONE, Settings},
};
use crate::support::session::{self, Session};

/// All changes of one collection, user or quota. The cluster makes them together.
pub(super) struct Step {
    pub(super) name: String,
    pub(super) changes: Vec<Change>,
    /// The consequences that need a confirmation.
    pub(super) risks: Vec<String>,
    pub(super) request: Request,
}

/// A row of the plan.
pub(super) struct Change {
    pub(super) setting: String,
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
}

#[derive(Clone)]
pub(super) enum Request {
    Define(Box<wire::DefineCollectionRequest>),
    CreateUser(wire::CreateUserRequest),
    AlterUser(wire::AlterUserRequest),
    SetQuota(wire::SetQuotaRequest),
}

impl Step {
    pub(super) fn kind(&self) -> &'static str {
        match self.request {
            Request::Define(_) => "collection",
            Request::CreateUser(_) | Request::AlterUser(_) => "user",
            Request::SetQuota(_) => "quota",
        }
    }

    pub(super) fn sets_space(&self) -> bool {
        matches!(&self.request, Request::SetQuota(request) if request.space_bytes > Some(0))
    }

    pub(super) fn is_new(&self) -> bool {
        match &self.request {
            Request::Define(request) => request.version == 0,
            Request::CreateUser(_) => true,
            Request::AlterUser(_) => false,
            Request::SetQuota(_) => self.changes.iter().all(|change| change.from.is_none()),
        }
    }
}

/// Returns the steps that give the cluster the settings of a file.
///
/// # Errors
/// 2 for settings that no collection can have, 6 for a missing right, 7 for an impossible change.
pub(super) async fn make(
    session: &Session,
    client: &Client,
    file: &File,
    wanted: &Wanted,
) -> Result<Vec<Step>> {
    let client = || client.with_deadline(session.deadline());
    let existing = settings::collections(&client()).await?;
    let existing: BTreeMap<_, _> =
        existing.iter().map(|it| (it.name.to_ascii_lowercase(), it)).collect();
    let mut steps = Vec::new();
    for table in &wanted.collections {
        let known = existing.get(&table.name.folded()).copied();
        steps.extend(collection(&client(), file, table, known).await?);
    }
    steps.extend(users(&client(), file, &wanted.users).await?);
    steps.extend(quotas::steps(session, &client(), file, &wanted.quotas).await?);
    if steps.iter().any(|step| matches!(step.request, Request::AlterUser(_))) {
        // An admin who gives up that role needs it for the other steps.
        let caller = client().who_am_i().await?.name;
        steps.sort_by_key(|step| step.kind() == "user" && step.name == caller);
    }
    Ok(steps)
}

/// Returns the failure of a call about users or quotas.
pub(super) fn not_fitting(error: &ClientError) -> Failure {
    let failure = session::failure(error);
    // The node has no cluster key. The file is not wrong, but it does not fit this cluster.
    if error.code() == ErrorCode::InvalidArgument {
        return Failure::differs(failure.message()).hint(failure.hint_text().unwrap_or_default());
    }
    failure
}

async fn collection(
    client: &Client,
    file: &File,
    table: &Collection,
    known: Option<&wire::Collection>,
) -> Result<Option<Step>> {
    let name = table.name.as_str();
    if let Some(other) = known.filter(|known| known.name != name) {
        let message = format!("collection '{name}' differs from '{}' only in case", other.name);
        let failure = Failure::of(ErrorCode::CollectionExists, message);
        return Err(failure.hint("spell it the same way").context(file.place(table.at)).into());
    }
    let before = known.map(without_split_keys);
    let mut asked = before.clone().unwrap_or_default().with(&table.settings);
    let refused = |failure| refusal(&failure, file, table, before.as_ref());
    let mut request = asked.request(name).map_err(|stop| match stop {
        Stop::Failed(failure) => refused(*failure),
        quiet @ Stop::Quiet(_) => quiet,
    })?;
    asked.split_keys.clear();
    // A collection that needs no change needs no request, and no right to change it.
    if before.as_ref() == Some(&asked) {
        return Ok(None);
    }
    (request.id, request.version) = known.map_or((0, 0), |known| (known.id, known.version));
    let dry_run = wire::DefineCollectionRequest { dry_run: true, ..request.clone() };
    let after = client.define_collection(dry_run).await;
    let after = after.map_err(|error| refused(session::failure(&error)))?;
    let (changes, risks) = match &before {
        Some(before) => {
            let after = without_split_keys(&after);
            (differences(before, &after), risks::between(before, &after))
        }
        None => {
            let new = |(setting, to)| Change { setting, from: None, to: Some(to) };
            (texts(&Settings::of(&after), false).into_iter().map(new).collect(), Vec::new())
        }
    };
    let request = Request::Define(Box::new(request));
    Ok((!changes.is_empty()).then(|| Step { name: name.to_owned(), changes, risks, request }))
}

/// Split keys count only at the creation: later splits are no difference from the file.
fn without_split_keys(collection: &wire::Collection) -> Settings {
    let mut settings = Settings::of(collection);
    settings.split_keys.clear();
    settings
}

/// Adds the place in the file to the refusal of a table, and gives it the exit code of its cause.
fn refusal(failure: &Failure, file: &File, table: &Collection, before: Option<&Settings>) -> Stop {
    let base = before.cloned().unwrap_or_default();
    let mut changed = table.settings.chunks(1).filter(|one| base.with(one) != base).flatten();
    let at = match (changed.next(), changed.next()) {
        (Some((_, at)), None) => *at,
        _ => table.at,
    };
    let codes = [ErrorCode::InvalidArgument, ErrorCode::KeyTooLarge, ErrorCode::AlterRefused];
    if failure.code() != "usage" && codes.iter().all(|code| code.name() != failure.code()) {
        return failure.clone().context(file.place(table.at)).into();
    }
    let (subject, message) = (format!("collection '{}'", table.name), in_keys(&failure.message()));
    let message =
        if message.contains(&subject) { message } else { format!("{subject}: {message}") };
    let refusal = match before {
        Some(_) => Failure::of(ErrorCode::AlterRefused, message),
        None => Failure::usage(message),
    };
    let refusal = refusal.context(file.place(at));
    match failure.hint_text() {
        Some(hint) => refusal.hint(in_keys(&hint)).into(),
        None => refusal.into(),
    }
}

/// Replaces the options that a message names by their keys in the file.
fn in_keys(message: &str) -> String {
    let message = message.replace("--split-keys g,p", r#"split_keys = ["g", "p"]"#);
    KEYS.iter()
        .fold(message, |text, key| text.replace(&format!("--{}", key.replace('_', "-")), key))
}

fn differences(before: &Settings, after: &Settings) -> Vec<Change> {
    let (mut before, after) = (texts(before, true), texts(after, true));
    let mut changes = Vec::new();
    for (setting, to) in after {
        let known = before.iter().position(|(known, _)| *known == setting);
        let from = known.map_or_else(|| NONE.to_owned(), |index| before.remove(index).1);
        if from != to {
            changes.push(Change { setting, from: Some(from), to: Some(to) });
        }
    }
    let cleared = |(setting, from)| Change { setting, from: Some(from), to: Some(NONE.to_owned()) };
    changes.extend(before.into_iter().map(cleared));
    changes
}

/// Returns the name and the text of each setting.
fn texts(settings: &Settings, with_defaults: bool) -> Vec<(String, String)> {
    fn text(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(text).collect::<Vec<_>>().join(","),
            other => other.to_string(),
        }
    }
    let mut all = Vec::new();
    for (key, value) in settings.entries(with_defaults) {
        match value.as_object() {
            Some(parts) => {
                all.extend(parts.iter().map(|(name, it)| (format!("{key}.{name}"), text(it))));
            }
            None => all.push((key.to_owned(), text(&value))),
        }
    }
    all
}

async fn users(client: &Client, file: &File, wanted: &[User]) -> Result<Vec<Step>> {
    let Some(first) = wanted.iter().map(|user| user.at).min() else { return Ok(Vec::new()) };
    let existing = client.list_users().await;
    let existing = existing.map_err(|error| not_fitting(&error).context(file.place(first)))?;
    let roles = |user: wire::User| (user.name, BTreeSet::from_iter(user.roles));
    let existing: BTreeMap<_, _> = existing.users.into_iter().map(roles).collect();
    let steps: Vec<_> = wanted.iter().filter_map(|it| user(it, existing.get(&it.name))).collect();
    Ok(steps)
}

fn user(wanted: &User, before: Option<&BTreeSet<String>>) -> Option<Step> {
    let (name, none) = (wanted.name.clone(), BTreeSet::new());
    let after = wanted.roles.as_ref().or(before).unwrap_or(&none);
    let grant = after.difference(before.unwrap_or(&none)).cloned().collect();
    let revoke: Vec<_> = before.unwrap_or(&none).difference(after).cloned().collect();
    let risks = revoke.iter().map(|role| format!("the role {role} is revoked")).collect();
    let request = match before {
        Some(before) if before == after => return None,
        Some(_) => {
            Request::AlterUser(wire::AlterUserRequest { name, grant, revoke, password: None })
        }
        None => Request::CreateUser(wire::CreateUserRequest {
            name,
            roles: grant,
            without_token: true,
            lifetime_ms: None,
        }),
    };
    let text = |roles: &BTreeSet<String>| match roles.len() {
        0 => NONE.to_owned(),
        _ => roles.iter().cloned().collect::<Vec<_>>().join(","),
    };
    let change =
        Change { setting: "roles".to_owned(), from: before.map(text), to: Some(text(after)) };
    Some(Step { name: wanted.name.clone(), changes: vec![change], risks, request })
}
