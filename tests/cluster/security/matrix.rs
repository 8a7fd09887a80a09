//! Asks three nodes for every answer of `tests/node/matrix.csv`.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use bytes::Bytes;
use hyper_util::rt::TokioIo;
use prkdb_client::{Clock as _, SystemClock};
use prkdb_proto::v1;
use prkdb_tls::{ClusterKey, Connector, Holder, Identity};
use prost::Message;
use tonic::{Code, Request, Status, client::Grpc, transport::Channel};

use super::ADMIN;
use crate::{
    nodes::Cluster,
    raw_calls::{Raw, methods},
};

const MATRIX: &str = include_str!("../../node/matrix.csv");
const COLLECTION: &str = "orders.eu";
const GROUP: &str = "orders.app";

/// Returns a request about the collection or the group. If it is allowed, it changes nothing that later ones need.
fn request(rpc: &str, on: &str) -> Vec<u8> {
    let (group, collection) = (GROUP.to_owned(), COLLECTION.to_owned());
    match rpc {
        "Kv/BatchPut" | "Stream/Produce" => {
            let open = v1::produce_request::Open { collection, ..Default::default() };
            v1::ProduceRequest { message: Some(v1::produce_request::Message::Open(open)) }
                .encode_to_vec()
        }
        "Txn/Read" => v1::ReadTxnRequest { collection, ..Default::default() }.encode_to_vec(),
        "Txn/Scan" => v1::ScanTxnRequest { collection, ..Default::default() }.encode_to_vec(),
        "Txn/Commit" => {
            let changes = vec![v1::commit_txn_request::Change::default()];
            let parts =
                vec![v1::commit_txn_request::Part { collection, changes, ..Default::default() }];
            v1::CommitTxnRequest { parts, ..Default::default() }.encode_to_vec()
        }
        "Txn/CommitEvents" => {
            let events =
                vec![v1::commit_events_request::Events { collection, ..Default::default() }];
            v1::CommitEventsRequest { events, ..Default::default() }.encode_to_vec()
        }
        "Collections/Define" => {
            let wanted = v1::CreateCollectionRequest { name: collection, ..Default::default() };
            v1::DefineCollectionRequest {
                collection: Some(wanted),
                dry_run: true,
                ..Default::default()
            }
            .encode_to_vec()
        }
        "Collections/Rename" => {
            v1::RenameCollectionRequest { name: "orders.a".into(), new_name: "orders.b".into() }
                .encode_to_vec()
        }
        "Collections/Drop" | "Groups/DeleteGroup" => "orders.none".to_owned().encode_to_vec(),
        "Groups/FetchOffsets" | "Groups/CommitOffsets" | "Groups/DeleteOffsets" => {
            v1::FetchOffsetsRequest { group, collection }.encode_to_vec()
        }
        "Groups/Join" => {
            let begin = v1::join_request::Begin {
                group,
                collections: vec![collection],
                ..Default::default()
            };
            v1::JoinRequest { begin: Some(begin), ..Default::default() }.encode_to_vec()
        }
        "Admin/PlanOffsetReset" => {
            use v1::plan_offset_reset_request::{Destination, Scope};
            let scopes = vec![Scope { collection, ..Default::default() }];
            let destination = Some(Destination::Offset(0));
            v1::PlanOffsetResetRequest { group, scopes, destination, ..Default::default() }
                .encode_to_vec()
        }
        "Mirrors/Report" => {
            let reports = vec![v1::MirrorReport { collection, ..Default::default() }];
            v1::ReportMirrorsRequest { reports }.encode_to_vec()
        }
        "Members/Rebalance" => {
            v1::RebalanceRequest { dry_run: true, ..Default::default() }.encode_to_vec()
        }
        "Members/Drain" => v1::DrainRequest { undo: true, node: 0 }.encode_to_vec(),
        "Members/TransferLeader" => v1::TransferLeaderRequest { to: 9 }.encode_to_vec(),
        "Access/ListQuotas" => Vec::new(),
        // All others have the name as their first field, which is how a bare string is encoded.
        _ if rpc.starts_with("Access/") => "somebody else".to_owned().encode_to_vec(),
        _ if on == "collection" => collection.encode_to_vec(),
        _ if on == "group" => group.encode_to_vec(),
        _ => Vec::new(),
    }
}

async fn channel(cluster: &Cluster, address: SocketAddr, holder: Option<Holder>) -> Channel {
    let key = ClusterKey::read(&cluster.home().join("cluster.key")).unwrap();
    let pem = holder.map(|holder| key.issue(&holder, &[], SystemClock.now_ms(), Duration::MAX));
    let identity = pem.map(|pem| Identity::parse(&pem.unwrap()).unwrap());
    let connector = Connector::new(key.fingerprints(), identity.as_ref()).unwrap();
    let connect = tower::service_fn(move |_| {
        let connector = connector.clone();
        async move { connector.connect(&address.to_string()).await.map(TokioIo::new) }
    });
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect_with_connector(connect).await.unwrap()
}

async fn call(
    channel: &Channel,
    authorization: Option<&str>,
    rpc: &str,
    message: Vec<u8>,
) -> Result<Option<Bytes>, Status> {
    let mut request = Request::new(tokio_stream::once(Bytes::from(message)));
    if let Some(header) = authorization {
        request.metadata_mut().insert("authorization", header.parse().unwrap());
    }
    let package = if rpc.starts_with("grpc.") { "" } else { "prkdb.v1." };
    let mut client = Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let path = format!("/{package}{rpc}").parse().unwrap();
    client.streaming(request, path, Raw).await?.into_inner().message().await
}

#[test]
fn every_rpc_has_a_row() {
    let rows: BTreeSet<&str> = MATRIX.lines().filter_map(|row| row.split(',').next()).collect();
    for rpc in methods() {
        assert!(rows.contains(rpc.as_str()), "add {rpc} to tests/node/matrix.py, and run that");
    }
}

#[tokio::test]
async fn each_caller_gets_the_answer_of_the_matrix_from_each_node() {
    let cluster = Cluster::secured(3);
    for name in ["orders", "hidden"] {
        cluster.ok(ADMIN, &format!("collection create {name}.eu"));
        cluster.ok(ADMIN, &format!("quota set --collections {name}.* --space 1GiB"));
        cluster.ok(
            ADMIN,
            &format!("reset-offset {name}.app --topic {name}.eu --to-earliest --allow-new"),
        );
    }
    let rows: Vec<Vec<&str>> = MATRIX.lines().map(|row| row.split(',').collect()).collect();
    let mut wrong = Vec::new();
    for (column, caller) in rows[0].iter().copied().enumerate().take(12).skip(3) {
        let role = match caller {
            "anonymous" | "node" => None,
            "monitor" | "admin" | "backup" => Some(caller.to_owned()),
            "other" => Some("writer:billing.*".to_owned()),
            level => Some(format!("{level}:orders.*")),
        };
        let header = role.map(|role| format!("Bearer {}", cluster.user(caller, &role)));
        for address in &cluster.addresses {
            let channel =
                channel(&cluster, *address, (caller == "node").then_some(Holder::Node)).await;
            for row in &rows[1..] {
                let (rpc, is_list, expected) = (row[0], row[1] == "list", row[column]);
                let answer = call(&channel, header.as_deref(), rpc, request(rpc, row[2])).await;
                let names = |reply: &Bytes, name| String::from_utf8_lossy(reply).contains(name);
                let found = match &answer {
                    Err(status) if status.code() == Code::Unauthenticated => "unauthenticated",
                    Err(status) if status.code() == Code::PermissionDenied => "permission_denied",
                    // Only the leader lists groups.
                    Err(_) if expected == "filtered" => expected,
                    Ok(Some(list))
                        if is_list
                            && names(list, "orders") == matches!(caller, "other" | "backup") =>
                    {
                        "a wrong list"
                    }
                    Ok(Some(list)) if is_list && !names(list, "hidden") => "filtered",
                    _ => "ok",
                };
                if found != expected {
                    wrong.push(format!("{rpc} by {caller}: {found}, not {expected}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test]
async fn only_a_node_may_call_in_the_name_of_another() {
    use prkdb::node::security::{Caller, Principal};
    let cluster = Cluster::secured(1);
    cluster.user("ann", "monitor");
    let claim = Caller::from(Principal::KeyHolder).forwarded();
    for (holder, expected) in [
        (None, Some(Code::Unauthenticated)),
        (Some(Holder::User("ann".into())), Some(Code::PermissionDenied)),
        (Some(Holder::Node), None),
    ] {
        let channel = channel(&cluster, cluster.addresses[0], holder).await;
        let answer = call(&channel, claim.to_str().ok(), "Access/ListUsers", Vec::new()).await;
        assert_eq!(answer.err().map(|status| status.code()), expected);
    }
}
