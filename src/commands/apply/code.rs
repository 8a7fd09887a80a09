//! The code that confirms one plan. Helm keeps its values, so `--yes` there would also confirm every later plan.

use prkdb_client::Client;
use prkdb_documents::failure::Result;
use ring::digest::{SHA256, digest};
use serde_json::json;

use super::plan::{Request, Step};
use crate::support::session::Session;

/// Returns the code of a plan, or `None` if the plan does not need a confirmation.
pub(super) async fn of(
    session: &Session,
    client: &Client,
    steps: &[Step],
) -> Result<Option<String>> {
    let risky = || steps.iter().filter(|step| !step.risks.is_empty());
    if risky().next().is_none() {
        return Ok(None);
    }
    let client = client.with_deadline(session.deadline());
    let access_version = if risky().all(|step| matches!(step.request, Request::Define(_))) {
        0
    } else {
        client.list_quotas(false).await?.access_version
    };
    let mut risky: Vec<_> = risky().map(|step| describe(step, access_version)).collect();
    // The order of the steps depends on the caller, and one user may review a plan that another applies.
    risky.sort_unstable();
    let cluster_id = client.metadata(&[]).await?.cluster_id;
    let hash = digest(&SHA256, &[&cluster_id, risky.concat().as_bytes()].concat());
    // The letter makes Helm read the code as a string.
    Ok(Some(format!("p{:.12}", hex::encode(hash))))
}

fn describe(step: &Step, access_version: u64) -> String {
    // Each change raises a version, so that its code is invalid after use. Users and quotas share one version.
    let identity = match &step.request {
        Request::Define(request) => (request.id, request.version),
        Request::CreateUser(_) | Request::AlterUser(_) | Request::SetQuota(_) => {
            (0, access_version)
        }
    };
    let changes: Vec<_> = step.changes.iter().map(|it| (&it.setting, &it.from, &it.to)).collect();
    json!([step.kind(), step.name, identity, changes]).to_string()
}
