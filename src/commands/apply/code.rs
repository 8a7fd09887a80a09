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
    let mut risky: Vec<_> =
        steps.iter().filter(|step| !step.risks.is_empty()).map(describe).collect();
    if risky.is_empty() {
        return Ok(None);
    }
    // The order of the steps depends on the caller, and one user may review a plan that another applies.
    risky.sort_unstable();
    let cluster_id = client.with_deadline(session.deadline()).metadata(&[]).await?.cluster_id;
    let hash = digest(&SHA256, &[&cluster_id, risky.concat().as_bytes()].concat());
    // The letter makes Helm read the code as a string.
    Ok(Some(format!("p{:.12}", hex::encode(hash))))
}

fn describe(step: &Step) -> String {
    // Each change raises the version of a collection, so that its code is invalid after use.
    let identity = match &step.request {
        Request::Define(request) => Some((request.id, request.version)),
        Request::CreateUser(_) | Request::AlterUser(_) | Request::SetQuota(_) => None,
    };
    let changes: Vec<_> = step.changes.iter().map(|it| (&it.setting, &it.from, &it.to)).collect();
    json!([step.kind(), step.name, identity, changes]).to_string()
}
