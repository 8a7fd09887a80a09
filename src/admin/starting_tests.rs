//! Every method there is, asked of a node that has no shards yet.

use std::sync::Arc;

use bytes::Bytes;
use prkdb_node::{
    Config,
    core::Phase,
    security::{AllowAll, DenyAll, Policy},
    testing,
};
use prkdb_proto::{RpcStatus, v1};
use prost::Message as _;
use tonic::{Code, Status};

use crate::{test_calls::methods, test_client::Called};

/// Asks every method of a node in a phase, under a policy.
async fn ask_all(phase: Phase, policy: Arc<dyn Policy>) -> Vec<(String, Status)> {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(dir.path().join("data"), 1 << 30);
    // The node has no shards: it is asked before it has opened them, or as if.
    let node = testing::without_shards(config, phase);
    let called = Called::serve(node, policy).await;
    let mut answers = Vec::new();
    for method in methods() {
        let answer = called.call(&method, Bytes::new()).await;
        answers.push((method, answer.err().unwrap_or_else(|| Status::ok(""))));
    }
    called.end().await;
    answers
}

fn code_in_detail(status: &Status) -> String {
    let carried = RpcStatus::decode(status.details()).unwrap();
    let detail = carried.details.first().unwrap().value.as_slice();
    v1::ErrorDetail::decode(detail).unwrap().code
}

#[tokio::test]
async fn no_method_is_answered_to_whom_the_policy_denies_it() {
    for phase in [Phase::Serving, Phase::Replaying] {
        for (method, status) in ask_all(phase, Arc::new(DenyAll)).await {
            assert_eq!(status.code(), Code::PermissionDenied, "{method}: {status:?}");
            assert_eq!(code_in_detail(&status), "permission_denied", "{method}");
        }
    }
}

#[tokio::test]
async fn a_node_that_reads_its_log_says_so_to_every_method() {
    for (method, status) in ask_all(Phase::Replaying, Arc::new(AllowAll)).await {
        // Nodes meet and vote before they serve, and an operator must be able to ask why one does not start.
        if method.starts_with("Peer/")
            || ["Admin/Diagnose", "Admin/SetLogLevel"].contains(&&*method)
        {
            assert_ne!(status.code(), Code::Unavailable, "{method}: {status:?}");
            continue;
        }
        assert_eq!(status.code(), Code::Unavailable, "{method}: {status:?}");
        assert_eq!(code_in_detail(&status), "replaying", "{method}");
    }
}
