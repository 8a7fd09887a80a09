//! Which right each method needs: every one is called under policies that allow one right alone.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use prkdb_node::{
    catalog,
    outcome::Failure,
    security::{Action, DenyAll, Policy, Principal, Resource},
    testing::Running,
};
use prkdb_proto::v1;
use prkdb_types::{CollectionName, CollectionSettings};
use prost::Message;
use tonic::Code;

use crate::{test_calls::methods, test_client::Called};

const EVENTS: &str = "events";

/// Each method, and the rights that it asks for.
const NEEDS: &[(&str, &[&str])] = &[
    ("Access/WhoAmI", &["observe cluster"]),
    ("Access/ListUsers", &["administer cluster"]),
    ("Access/CreateUser", &["administer cluster"]),
    ("Access/AlterUser", &["administer cluster"]),
    ("Access/DropUser", &["administer cluster"]),
    ("Access/ListTokens", &["administer cluster"]),
    ("Access/CreateToken", &["administer cluster"]),
    ("Access/RevokeToken", &["administer cluster"]),
    ("Access/CreateSession", &["observe cluster"]),
    ("Access/SetQuota", &["administer cluster"]),
    ("Access/ListQuotas", &["observe cluster"]),
    ("Access/ListClients", &["observe cluster"]),
    ("Admin/Metadata", &["observe cluster"]),
    ("Admin/Status", &["observe cluster"]),
    ("Admin/Metrics", &["monitor cluster"]),
    ("Admin/Version", &["observe cluster"]),
    ("Admin/History", &["monitor cluster"]),
    ("Admin/Backup", &["backup cluster"]),
    ("Admin/ConfirmBackup", &["backup cluster"]),
    ("Admin/SyncArchive", &["backup cluster"]),
    ("Admin/CreateSnapshot", &["administer cluster"]),
    ("Admin/Clean", &["administer cluster"]),
    ("Admin/ListSnapshots", &["observe cluster"]),
    ("Admin/PlanOffsetReset", &["observe group", "observe collection"]),
    ("Admin/ResetConsumerOffset", &["reset group", "read collection"]),
    ("Admin/StartReplication", &["administer cluster"]),
    ("Admin/StopReplication", &["administer cluster"]),
    ("Admin/Diagnose", &["administer cluster"]),
    ("Admin/SetLogLevel", &["administer cluster"]),
    ("Collections/List", &["observe cluster"]),
    ("Collections/Create", &["manage collection"]),
    ("Collections/Describe", &["observe collection"]),
    ("Collections/Alter", &["manage collection"]),
    ("Collections/Define", &["manage collection"]),
    ("Collections/Rename", &["manage collection"]),
    ("Collections/Split", &["manage collection"]),
    ("Collections/Move", &["administer cluster"]),
    ("Collections/Drop", &["manage collection"]),
    ("Collections/Truncate", &["manage collection"]),
    ("Groups/ListGroups", &["observe cluster"]),
    ("Groups/DescribeGroups", &["observe group"]),
    ("Groups/FetchOffsets", &["read group", "read collection"]),
    ("Groups/CommitOffsets", &["commit group", "read collection"]),
    ("Groups/Join", &["commit group", "read collection"]),
    ("Groups/DeleteGroup", &["delete group"]),
    ("Groups/DeleteOffsets", &["delete group", "read collection"]),
    ("Groups/RemoveMember", &["reset group"]),
    ("Groups/ListResets", &["observe group"]),
    ("Kv/Put", &["write collection"]),
    ("Kv/Get", &["read collection"]),
    ("Kv/Delete", &["write collection"]),
    ("Kv/MultiGet", &["read collection"]),
    ("Kv/Exchange", &["observe cluster", "read collection"]),
    ("Kv/BatchPut", &["observe cluster", "write collection"]),
    ("Kv/Expire", &["write collection"]),
    ("Kv/Scan", &["read collection"]),
    ("Members/ListMembers", &["observe cluster"]),
    ("Members/AddMember", &["administer cluster"]),
    ("Members/PromoteMember", &["administer cluster"]),
    ("Members/SwitchRoles", &["administer cluster"]),
    ("Members/RemoveMember", &["administer cluster"]),
    ("Members/ReplaceMember", &["administer cluster"]),
    ("Members/Rebalance", &["administer cluster"]),
    ("Members/MoveShard", &["administer cluster"]),
    ("Members/TransferLeader", &["administer cluster"]),
    ("Members/Drain", &["administer cluster"]),
    ("Members/ListShards", &["observe cluster"]),
    ("Members/ListVoters", &["observe cluster"]),
    ("Mirrors/List", &["observe cluster"]),
    ("Mirrors/Define", &["manage collection"]),
    ("Mirrors/Ends", &["manage collection"]),
    ("Mirrors/Append", &["manage collection"]),
    ("Mirrors/ReadGroup", &["reset group"]),
    ("Mirrors/Commit", &["reset group", "manage collection"]),
    ("Mirrors/Report", &["manage collection"]),
    ("Mirrors/Promote", &["manage collection"]),
    ("Peer/Introduce", &["replicate cluster"]),
    ("Peer/Admit", &["replicate cluster"]),
    ("Peer/Replace", &["replicate cluster"]),
    ("Peer/Figures", &["replicate cluster"]),
    ("Peer/Adopt", &["replicate cluster"]),
    ("Peer/Append", &["replicate cluster"]),
    ("Peer/Vote", &["replicate cluster"]),
    ("Peer/TakeOver", &["replicate cluster"]),
    ("Peer/HandOver", &["replicate cluster"]),
    ("Peer/ForwardDrain", &["replicate cluster"]),
    // Another node forwards requests that it has admitted.
    ("Peer/BatchPut", &["replicate cluster", "write collection"]),
    ("Peer/Produce", &["replicate cluster", "write collection"]),
    ("Peer/ReadIndex", &["replicate cluster"]),
    ("Peer/Define", &["replicate cluster"]),
    ("Peer/NoteRepeat", &["replicate cluster"]),
    ("Peer/ArchiveStep", &["replicate cluster"]),
    ("Peer/RecoveryStep", &["replicate cluster"]),
    ("Members/Recover", &["administer cluster"]),
    ("Peer/Reshape", &["replicate cluster"]),
    ("Peer/Command", &["replicate cluster"]),
    ("Peer/InstallSnapshot", &["replicate cluster"]),
    ("Peer/SharedIndex", &["replicate cluster"]),
    ("Stream/Produce", &["observe cluster", "write collection"]),
    ("Stream/Fetch", &["read collection"]),
    ("Stream/ListOffsets", &["read collection"]),
    ("Txn/Begin", &["read collection"]),
    ("Txn/Read", &["read collection"]),
    ("Txn/Scan", &["read collection"]),
    ("Txn/Commit", &["observe cluster", "write collection", "read collection"]),
    (
        "Txn/CommitEvents",
        &["observe cluster", "write collection", "commit group", "read collection"],
    ),
    ("Txn/List", &["monitor cluster"]),
    ("Txn/Abort", &["administer cluster"]),
    ("Txn/Release", &["administer cluster"]),
    ("Txn/Rollback", &["observe cluster"]),
    ("Watch/Watch", &["read collection"]),
];

/// A request that gets as far as the last right. If there is only one, an empty one does.
fn request(method: &str) -> Bytes {
    let (group, collection) = ("readers".to_owned(), EVENTS.to_owned());
    let opening = || {
        let open =
            v1::produce_request::Open { collection: EVENTS.to_owned(), ..Default::default() };
        bytes(&v1::ProduceRequest { message: Some(v1::produce_request::Message::Open(open)) })
    };
    match method {
        "Admin/PlanOffsetReset" => {
            use v1::plan_offset_reset_request::{Destination, Scope};
            bytes(&v1::PlanOffsetResetRequest {
                group,
                scopes: vec![Scope { collection, ..Default::default() }],
                destination: Some(Destination::GroupLike("others".to_owned())),
                allow_new: true,
                strict: false,
            })
        }
        "Admin/ResetConsumerOffset" => bytes(&v1::ResetConsumerOffsetRequest {
            group,
            offsets: vec![v1::PlannedOffset { collection, ..Default::default() }],
            force: true,
            ..Default::default()
        }),
        "Groups/DescribeGroups" => bytes(&v1::DescribeGroupsRequest { groups: vec![group] }),
        "Groups/FetchOffsets" => bytes(&v1::FetchOffsetsRequest { group, collection }),
        "Groups/CommitOffsets" => {
            bytes(&v1::CommitOffsetsRequest { group, collection, ..Default::default() })
        }
        "Groups/DeleteOffsets" => {
            bytes(&v1::DeleteOffsetsRequest { group, collection, ..Default::default() })
        }
        "Groups/Join" => {
            let collections = vec![collection];
            let begin = v1::join_request::Begin { group, collections, ..Default::default() };
            bytes(&v1::JoinRequest { begin: Some(begin), ..Default::default() })
        }
        "Kv/Exchange" => {
            let get = v1::GetRequest { collection, key: "key".into(), ..Default::default() };
            let operation = Some(v1::exchange_request::Operation::Get(get));
            bytes(&v1::ExchangeRequest { operation, ..Default::default() })
        }
        "Kv/BatchPut" | "Peer/BatchPut" | "Peer/Produce" | "Stream/Produce" => opening(),
        "Members/Rebalance" => bytes(&v1::RebalanceRequest { dry_run: true, ..Default::default() }),
        "Members/Drain" => bytes(&v1::DrainRequest { undo: true, node: 0 }),
        "Mirrors/Commit" => {
            let offsets = vec![v1::MirrorOffset { collection, ..Default::default() }];
            bytes(&v1::CommitMirrorGroupRequest { group, offsets })
        }
        "Txn/Commit" => {
            let change = v1::commit_txn_request::Change { key: "key".into(), ..Default::default() };
            let part = v1::commit_txn_request::Part {
                collection,
                changes: vec![change],
                reads: vec!["key".into()],
                ..Default::default()
            };
            bytes(&v1::CommitTxnRequest { parts: vec![part], ..Default::default() })
        }
        "Txn/CommitEvents" => {
            use v1::commit_events_request::{Consumed, Events};
            let events = vec![Events { collection: collection.clone(), ..Default::default() }];
            let consumed = vec![Consumed { collection, ..Default::default() }];
            bytes(&v1::CommitEventsRequest { events, group, consumed, ..Default::default() })
        }
        _ => Bytes::new(),
    }
}

fn bytes(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Allows the rights that it has at present, such as `read collection`.
#[derive(Clone, Debug, Default)]
struct Allowed(Arc<Mutex<Vec<&'static str>>>);

impl Policy for Allowed {
    fn authorise(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        let kind = match resource {
            Resource::Collection(_) => "collection",
            Resource::Group(_) => "group",
            Resource::TransactionalId(_) => "transactional id",
            Resource::Cluster => "cluster",
        };
        let right = format!("{action:?} {kind}").to_lowercase();
        if self.0.lock().unwrap().contains(&right.as_str()) {
            return Ok(());
        }
        DenyAll.authorise(principal, action, resource)
    }
}

/// Calls a method and returns whether the policy refused it.
async fn is_refused(called: &Called, method: &str) -> bool {
    match called.call(method, request(method)).await {
        Err(status) => status.code() == Code::PermissionDenied,
        Ok(Some(reply)) if method == "Kv/Exchange" => {
            let reply = v1::ExchangeReply::decode(reply).unwrap();
            matches!(reply.result, Some(v1::exchange_reply::Result::Error(error))
                if error.code == "permission_denied")
        }
        Ok(_) => false,
    }
}

#[test]
fn each_method_needs_its_own_rights_and_no_other_does() {
    let mut known: Vec<&str> = NEEDS.iter().map(|(method, _)| *method).collect();
    let mut methods = methods();
    known.sort_unstable();
    methods.sort_unstable();
    assert_eq!(methods, known, "each method has a row");
    let mut rights: Vec<&str> = NEEDS.iter().flat_map(|(_, needs)| *needs).copied().collect();
    rights.sort_unstable();
    rights.dedup();

    let dir = tempfile::tempdir().unwrap();
    let running = Running::start(dir.path());
    let allowed = Allowed::default();
    let allow = |rights: &[&'static str]| rights.clone_into(&mut allowed.0.lock().unwrap());
    running.runtime.block_on(async {
        let settings = CollectionSettings::with_partitions(1);
        let name = CollectionName::parse(EVENTS).unwrap();
        catalog::create(&running.node, name, settings).await.unwrap();
        let policy = Arc::new(allowed.clone());
        let called = Called::serve(Arc::clone(&running.node), policy).await;
        for &(method, needs) in NEEDS {
            for right in &rights {
                allow(&[*right]);
                assert_eq!(
                    is_refused(&called, method).await,
                    needs != [*right],
                    "{method}: {right}"
                );
            }
            for missing in needs {
                let others: Vec<&str> =
                    needs.iter().copied().filter(|need| need != missing).collect();
                allow(&others);
                assert!(is_refused(&called, method).await, "{method} without {missing}");
            }
            allow(needs);
            assert!(!is_refused(&called, method).await, "{method}: {needs:?}");
        }
        called.end().await;
    });
    running.stop();
}
