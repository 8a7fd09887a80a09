//! Compares the quotas of a file with those of the cluster.

use prkdb_client::{Client, ErrorCode, wire};
use prkdb_documents::failure::Result;

use super::{
    File,
    plan::{Change, Request, Step, not_fitting},
    read::Quota,
    settings::{NONE, size_text},
};
use crate::support::{
    output::readable_size,
    session::{self, Session},
};

/// The kinds of limits that a quota has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Limit {
    WriteRate,
    ReadRate,
    Space,
}

/// Returns a limit as a file has it. `None` and 0 are no limit.
pub(crate) fn limit_text(bytes: Option<u64>) -> String {
    bytes.filter(|bytes| *bytes > 0).map_or_else(|| NONE.to_owned(), size_text)
}

/// Returns a step for each quota that differs, after a dry run of it.
pub(super) async fn steps(
    session: &Session,
    client: &Client,
    file: &File,
    wanted: &[Quota],
) -> Result<Vec<Step>> {
    let Some(first) = wanted.first() else { return Ok(Vec::new()) };
    let client = || client.with_deadline(session.deadline());
    let existing = client().list_quotas(false).await;
    let existing =
        existing.map_err(|error| session::failure(&error).context(file.place(first.at)))?;
    let mut steps = Vec::new();
    for quota in wanted {
        let (request, changes) = compare(quota, &existing);
        if changes.is_empty() {
            if let Some(request) = removal_if_unlisted(quota, &existing)
                && let Err(error) = client().set_quota(request).await
                && error.code() == ErrorCode::PermissionDenied
            {
                let (place, name) = (file.place(quota.at), &quota.name);
                session.stderr.warning(&format!("{place}: '{name}' may have a quota that you cannot see; only an admin can remove it"));
            }
            continue;
        }
        let dry_run = wire::SetQuotaRequest { dry_run: true, ..request.clone() };
        let checked = client().set_quota(dry_run).await;
        let checked = checked.map_err(|error| not_fitting(&error).context(file.place(quota.at)))?;
        let was_exceeded =
            existing.spaces.iter().any(|it| it.collections == quota.name && it.is_exceeded);
        let fills = |space: &wire::SpaceQuota| space.is_exceeded && !was_exceeded;
        let risks = checked.space.filter(fills).map(|space| {
            let used = readable_size(space.used_bytes.unwrap_or(space.space_bytes));
            format!("the collections already use {used}, so this quota stops all writes to them")
        });
        let (name, request) = (quota.name.clone(), Request::SetQuota(request));
        steps.push(Step { name, changes, risks: risks.into_iter().collect(), request });
    }
    Ok(steps)
}

/// Returns the dry run of removing a space quota that is not listed, and so is either absent or hidden from the caller.
fn removal_if_unlisted(
    quota: &Quota,
    existing: &wire::ListQuotasReply,
) -> Option<wire::SetQuotaRequest> {
    let is_listed = existing.spaces.iter().any(|it| it.collections == quota.name);
    (!is_listed && matches!(quota.limits[..], [(Limit::Space, 0)])).then(|| wire::SetQuotaRequest {
        collections: quota.name.clone(),
        space_bytes: Some(0),
        dry_run: true,
        ..Default::default()
    })
}

fn compare(
    quota: &Quota,
    existing: &wire::ListQuotasReply,
) -> (wire::SetQuotaRequest, Vec<Change>) {
    let rates = existing.rates.iter().find(|it| it.user == quota.name);
    let space = existing.spaces.iter().find(|it| it.collections == quota.name);
    let (mut request, mut changes) = (wire::SetQuotaRequest::default(), Vec::new());
    for &(limit, bytes) in &quota.limits {
        // `None`: the cluster has no such quota yet.
        let (setting, before, name, asked) = match limit {
            Limit::WriteRate => {
                let before = rates.map(|it| it.write_rate_bytes);
                ("write_rate", before, &mut request.user, &mut request.write_rate_bytes)
            }
            Limit::ReadRate => {
                let before = rates.map(|it| it.read_rate_bytes);
                ("read_rate", before, &mut request.user, &mut request.read_rate_bytes)
            }
            Limit::Space => {
                let before = space.map(|it| Some(it.space_bytes));
                ("space", before, &mut request.collections, &mut request.space_bytes)
            }
        };
        if before.flatten().unwrap_or(0) != bytes {
            name.clone_from(&quota.name);
            *asked = Some(bytes);
            let (from, to) = (before.map(limit_text), Some(limit_text(Some(bytes))));
            changes.push(Change { setting: setting.to_owned(), from, to });
        }
    }
    (request, changes)
}
