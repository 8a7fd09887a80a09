//! The first attempt of a change arrives after its repeat, and after later changes. It must change nothing.

mod mirrors;

use std::{
    collections::BTreeSet,
    fs,
    net::{SocketAddr, TcpStream},
};

use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, GroupId, InitProducerIdRequest, SaslAuthenticateRequest,
    SaslHandshakeRequest, TransactionalId,
};
use prkdb_client::{Delete, Put, Transport, wire};
use prkdb_proto::v1;
use prkdb_testkit::{TIME_LIMIT, wait_until, within_limit};

use crate::{
    clients::client_of,
    nodes::Cluster,
    raw_calls::methods,
    relay::Relay,
    shell::{Follower, WITH_USERS, text},
    transactions::client::exchange,
};

/// An RPC; the steps before its call; the step that calls it; later steps; the command that shows what it could change.
///
/// Steps are separated by `;`. Each is a command line, or begins with `@` and is one of [`Scene::special`].
type Row = (&'static str, &'static str, &'static str, &'static str, &'static str);

const RECORDS: &str = "consume t --exit-at-end --columns offset,value";
const OFFSETS: &str = "consumer describe g --columns partition,committed";
const READERS: &str = "consumer members g --columns member";
const MIRRORS: &str = "mirror list --columns collection,lag";
const MEMBERS: &str = "member list --columns node,role";

#[rustfmt::skip]
const ON_ONE_NODE: &[Row] = &[
    ("Kv/Put", "collection create t --partitions 1", "@put", "put -c t k later", RECORDS),
    ("Kv/Exchange", "", "@put-in-a-stream", "put -c t k later", RECORDS),
    ("Kv/Delete", "", "@delete", "put -c t k later", RECORDS),
    ("Kv/Expire", "", "expire -c t k --in 1h", "persist -c t k", RECORDS),
    ("Kv/Expire", "collection create e --partitions 1;put -c e k first", "expire -c e k --in 1h", "collection drop e --confirm e;collection create e --partitions 1;put -c e k later", "ttl -c e k"),
    ("Kv/BatchPut", "", "batch-put -c t pairs --format delimited --separator ,", "put -c t k later", RECORDS),
    ("Stream/Produce", "", "produce t pairs", "put -c t k later", RECORDS),
    ("Txn/Commit", "", "@transaction", "put -c t k later", RECORDS),
    ("Txn/CommitEvents", "collection alter t --colocate", "@append", "put -c t k later", RECORDS),
    ("Groups/CommitOffsets", "", "@commit", "reset-offset g --topic t --to-latest --yes", OFFSETS),
    ("Admin/ResetConsumerOffset", "", "reset-offset g --topic t --to-earliest --yes", "reset-offset g --topic t --to-latest --yes", OFFSETS),
    ("Groups/DeleteOffsets", "", "consumer delete-offsets g --topic t --yes", "@commit", OFFSETS),
    ("Groups/DeleteGroup", "", "consumer delete g --yes", "@commit", OFFSETS),
    ("Groups/Join", "", "consume t --group g --commit-on-write --exit-at-end", "consumer wait g --state empty", READERS),
    ("Groups/RemoveMember", "@reader;@kill-reader", "consumer remove-member g pod", "@reader", READERS),
    ("Collections/Truncate", "", "collection truncate t --before latest --drop-unread --yes", "put -c t k later", RECORDS),
    ("Collections/Create", "", "collection create u", "collection drop u --confirm u", "collection list --columns name"),
    ("Collections/Alter", "collection create u", "collection alter u --ttl 1h", "collection alter u --ttl 2h", "collection describe u"),
    ("Collections/Define", "", "@define", "collection drop d --confirm d", "collection list --columns name"),
    ("Collections/Rename", "", "collection rename u v", "collection rename v u", "collection list --columns name"),
    ("Collections/Drop", "", "collection drop u --confirm u", "collection create u", "collection list --columns name"),
    ("Collections/Split", "collection create r --partitioner range --colocate", "partition split r:0 --at m --yes", "collection drop r --confirm r;collection create r --partitioner range", "collection describe r --columns partition,from,to"),
    ("Collections/Move", "", "partition move r:0 --to-shard 1", "collection drop r --confirm r", "collection list --columns name"),
    ("Mirrors/Define", "", "@mirror define", "collection drop copy --confirm copy", MIRRORS),
    ("Mirrors/Append", "@mirror define", "@mirror append 0", "@mirror append 1", "collection describe copy --columns log-end"),
    ("Mirrors/Commit", "", "@mirror commit 0", "@mirror commit 1", "consumer describe copied --columns current"),
    ("Mirrors/Report", "", "@mirror report 1", "@mirror report 2", MIRRORS),
    ("Mirrors/Promote", "", "mirror promote --source-lost --yes", "collection drop copy --confirm copy;@mirror define", "collection describe copy"),
    ("Admin/CreateSnapshot", "", "snapshot create", "put -c t k later", RECORDS),
    ("Admin/ConfirmBackup", "", "backup create first", "backup create later", "metrics --match last_backup"),
    ("Txn/Release", "@kafka-transaction", "transaction release id", "@kafka-transaction", "transaction list --columns id,owner"),
    ("Access/CreateUser", "", "user create ann --role monitor --no-token", "user drop ann --yes", "user list"),
    ("Access/AlterUser", "user create ann --role monitor --no-token", "user grant ann admin", "user revoke ann admin", "user list"),
    ("Access/DropUser", "", "user drop ann --yes", "user create ann --role monitor --no-token", "user list"),
    ("Access/CreateToken", "", "token create --user ann", "", "token list"),
    ("Access/RevokeToken", "", "@revoke", "token create --user ann", "token list"),
    ("Access/CreateSession", "", "@session", "", "token list"),
    ("Access/SetQuota", "", "quota set --user ann --write-rate 1MiB", "quota set --user ann --write-rate 2MiB", "quota list --columns user,write-rate"),
];

/// The second node waits for a cluster after `@standby`.
#[rustfmt::skip]
const ON_TWO_NODES: &[Row] = &[
    ("Admin/StartReplication", "@standby", "replication add SECOND", "replication remove 2 --yes;@standby", MEMBERS),
    ("Members/AddMember", "", "member add SECOND", "@votes;member remove 2 --yes;@standby", MEMBERS),
    ("Admin/StopReplication", "@follow", "replication remove 2 --yes", "@standby;@follow", MEMBERS),
    ("Members/ReplaceMember", "@kill", "member replace 2 --yes", "@standby;@follow;@kill", MEMBERS),
    ("Members/PromoteMember", "member remove 2 --yes;@standby;@follow", "member promote 2", "member remove 2 --yes;@standby;@follow", MEMBERS),
    ("Members/SwitchRoles", "", "member promote 2 --demote 1", "member promote 1 --demote 2", MEMBERS),
    ("Members/RemoveMember", "", "member remove 2 --yes", "@standby;@follow", MEMBERS),
    ("Members/TransferLeader", "member promote 2", "leader transfer --to 2", "@first-leads", "shard list --columns shard,leader"),
    ("Members/Rebalance", "", "rebalance --wait", "@first-leads", "rebalance --dry-run"),
    ("Members/Drain", "", "@drain", "drain 1 --undo;@first-leads", "shard list --columns shard,leader"),
    ("Members/MoveShard", "rebalance --replicas 1 --wait;shard move 1 --from 2 --to 1 --wait", "shard move 1 --from 1 --to 2 --wait", "shard move 1 --from 2 --to 1 --wait", "shard describe 1 --columns node"),
];

/// The RPCs of clients that store nothing.
#[rustfmt::skip]
const READS: &[&str] = &[
    "Access/WhoAmI", "Access/ListUsers", "Access/ListTokens", "Admin/Metadata", "Admin/Status", "Admin/Metrics",
    "Admin/Version", "Admin/Backup", "Admin/ListSnapshots", "Admin/PlanOffsetReset", "Collections/List",
    "Collections/Describe", "Groups/ListGroups", "Groups/DescribeGroups", "Groups/FetchOffsets", "Groups/ListResets",
    "Kv/Get", "Kv/MultiGet", "Kv/Scan", "Members/ListMembers", "Members/ListShards", "Stream/Fetch",
    "Stream/ListOffsets", "Txn/Begin", "Txn/Read", "Txn/Scan", "Txn/Rollback", "Txn/List", "Watch/Watch", "Admin/History",
    "Access/ListQuotas", "Access/ListClients", "Members/ListVoters", "Mirrors/List", "Mirrors/Ends", "Mirrors/ReadGroup",
    "Admin/Diagnose", "Admin/SetLogLevel", "Admin/SyncArchive",
    // It removes only what is removable anyway.
    "Admin/Clean",
    // It cannot number its attempts without a leader. A late one finds nothing to do, or that a node which it names answers.
    "Members/Recover",
];

#[test]
fn every_rpc_has_a_row_or_stores_nothing() {
    let rows = ON_ONE_NODE.iter().chain(ON_TWO_NODES).map(|row| row.0);
    // `transactions.rs` has the late attempt of this one, which needs a Kafka client.
    let rows = rows.chain(["Txn/Abort"]);
    let known: BTreeSet<String> = rows.chain(READS.iter().copied()).map(str::to_owned).collect();
    let of_clients = methods().into_iter().filter(|method| !method.starts_with("Peer/"));
    assert_eq!(known, of_clients.collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_changes_no_data() {
    let mut cluster = Cluster::new(1).with(&WITH_USERS);
    cluster.must(0, "auth init");
    cluster.start_alone(0, &["--kafka", "127.0.0.1:0"]);
    fs::write(cluster.home().join("pairs"), "k,first\n").unwrap();
    let token = Some(cluster.must(0, "user create root --role admin"));
    Scene { cluster, token, reader: None }.play(ON_ONE_NODE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_attempt_changes_no_member_and_no_leader() {
    // No election on a busy machine may change what is compared.
    let mut cluster = Cluster::new(2).with(&[
        "--segment-bytes",
        "1MiB",
        "--shards",
        "2",
        "--election-timeout",
        "8s..10s",
    ]);
    cluster.start_alone(0, &[]);
    Scene { cluster, token: None, reader: None }.play(ON_TWO_NODES).await;
}

/// Opens a Kafka transaction of the id `id`, which the token's user then owns.
fn open_transaction(address: &str, token: &str) {
    let socket = &mut TcpStream::connect(address).unwrap();
    let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    let login =
        SaslAuthenticateRequest::default().with_auth_bytes(format!("\0root\0{token}").into());
    exchange(socket, 1, &handshake).unwrap();
    exchange(socket, 1, &login).unwrap();
    let id = TransactionalId("id".into());
    let init = InitProducerIdRequest::default().with_transactional_id(Some(id.clone()));
    let started = exchange(socket, 4, &init.with_transaction_timeout_ms(3_600_000)).unwrap();
    let add = AddOffsetsToTxnRequest::default()
        .with_transactional_id(id)
        .with_producer_id(started.producer_id)
        .with_producer_epoch(started.producer_epoch)
        .with_group_id(GroupId("other".into()));
    assert_eq!(exchange(socket, 3, &add).unwrap().error_code, 0);
}

struct Scene {
    cluster: Cluster,
    /// The token of an admin, if the cluster has users.
    token: Option<String>,
    reader: Option<Follower>,
}

impl Scene {
    async fn play(&mut self, rows: &[Row]) {
        let node = *self.cluster.addresses.first().unwrap();
        for (rpc, before, call, later, show) in rows {
            self.steps(before).await;
            let relay = Relay::holding(node, rpc, self.token.clone()).await;
            if let Err(error) = self.step(relay.address, call).await {
                // The client does not repeat a call that it could not tell from a second one. Its user does.
                assert!(error.contains("may or may not be applied"), "{rpc}: {error}");
                self.steps(call).await;
            }
            self.steps(later).await;
            let shown = self.cluster.must(0, show);
            within_limit("the late attempt is answered", relay.deliver()).await;
            assert_eq!(self.cluster.must(0, show), shown, "{rpc}");
        }
    }

    async fn steps(&mut self, steps: &str) {
        let node = *self.cluster.addresses.first().unwrap();
        for step in steps.split(';').filter(|step| !step.is_empty()) {
            self.step(node, step).await.unwrap_or_else(|error| panic!("{step}: {error}"));
        }
    }

    async fn step(&mut self, at: SocketAddr, step: &str) -> Result<(), String> {
        match step.strip_prefix('@') {
            Some(name) => self.special(at, name).await,
            None => self.command(at, step),
        }
    }

    fn command(&self, at: SocketAddr, line: &str) -> Result<(), String> {
        let line = line.replace("SECOND", &self.cluster.addresses.last().unwrap().to_string());
        let mut command = self.cluster.line(0, &line);
        if !self.cluster.addresses.contains(&at) {
            command.env("PRKDB_SERVER", at.to_string()).env_remove("PRKDB_CLUSTER_KEY");
        }
        let output = command.output().unwrap();
        if output.status.success() {
            Ok(())
        } else {
            Err(String::from_utf8_lossy(&output.stderr).into_owned())
        }
    }

    /// Takes a step that is no single command line.
    #[expect(clippy::too_many_lines, reason = "it has one short arm for each step")]
    async fn special(&mut self, at: SocketAddr, name: &str) -> Result<(), String> {
        let transport =
            if name == "put-in-a-stream" { Transport::Stream } else { Transport::Unary };
        let (client, cluster) = (client_of(&[at], transport, 100).await, &mut self.cluster);
        match name {
            "put" | "put-in-a-stream" => {
                drop(client.put(Put::new("t", "k", "first")).await.unwrap());
            }
            "delete" => drop(client.delete(Delete::new("t", "k")).await.unwrap()),
            "define" => {
                let wanted = v1::CreateCollectionRequest { name: "d".into(), ..Default::default() };
                let request =
                    v1::DefineCollectionRequest { collection: Some(wanted), ..Default::default() };
                client.define_collection(request).await.unwrap();
            }
            "drain" => client.drain(false).await.unwrap(),
            "transaction" => {
                let mut transaction = client.begin();
                transaction.put("t", "k", "first").unwrap();
                transaction.commit().await.unwrap();
            }
            "append" => {
                let mut transaction = client.begin();
                transaction.append("t", prkdb_client::Record::new(b"first").key(b"k")).unwrap();
                transaction.commit().await.unwrap();
            }
            "commit" => {
                let stored = client.fetch_offsets("g", "t").await.unwrap().offsets;
                let continues = stored.first().map(|it| it.offset);
                let offsets = vec![wire::CommittedOffset { continues, partition: 0, offset: 1 }];
                let request = wire::CommitOffsetsRequest {
                    group: "g".into(),
                    collection: "t".into(),
                    offsets,
                    ..Default::default()
                };
                client.commit_offsets(request).await.unwrap();
            }
            "kafka-transaction" => {
                let node = client.status().await.unwrap().node.unwrap();
                open_transaction(&node.kafka_address, self.token.as_ref().unwrap());
            }
            "session" => {
                // The relay adds the token itself.
                let token = self.token.as_deref().filter(|_| cluster.addresses.contains(&at));
                let credentials =
                    token.map(|token| prkdb_client::Credentials::token(token).unwrap());
                let options = prkdb_client::ClientOptions::at(&at.to_string()).unwrap();
                let options = prkdb_client::ClientOptions {
                    timeout: Some(TIME_LIMIT),
                    connect_timeout: TIME_LIMIT,
                    ..options
                };
                let client = prkdb_client::Client::connect(options.with_credentials(credentials))
                    .await
                    .unwrap();
                client.create_session().await.map_err(|error| error.to_string())?;
            }
            "revoke" => {
                let id = cluster.must(0, "token list --user ann --columns id --no-headers");
                return self.command(at, &format!("token revoke {}", id.lines().next().unwrap()));
            }
            "reader" => {
                self.reader = Some(Follower::start(&mut cluster.line(
                    0,
                    "consume t --group g --commit-on-write --instance-id pod --session-timeout 5m",
                )));
                cluster.must(0, "consumer wait g --state stable");
            }
            // Its member stays until the session ends.
            "kill-reader" => self.reader = None,
            "first-leads" => {
                cluster.must(0, "leader transfer --to 1");
                wait_until("the first node leads every shard", || {
                    cluster.must(0, "shard list --columns leader --no-headers") == "1\n1\n1"
                });
            }
            "kill" => cluster.kill(&[1]),
            "standby" => {
                if cluster.data(1).exists() {
                    cluster.kill_removed(1);
                    fs::remove_dir_all(cluster.data(1)).unwrap();
                }
                cluster.start_alone(1, &["--standby"]);
            }
            "follow" => return self.command(at, "replication add SECOND --wait"),
            "votes" => wait_until("the second node is ready", || {
                cluster.line(1, "health --ready").output().unwrap().status.success()
            }),
            _ => mirrors::call(&client, at, name.strip_prefix("mirror ").expect(name)).await,
        }
        Ok(())
    }
}

#[test]
fn a_dry_run_changes_nothing() {
    let mut cluster = Cluster::new(4).with(&[
        "--segment-bytes",
        "1MiB",
        "--shards",
        "3",
        "--election-timeout",
        "8s..10s",
    ]);
    let (first, last) = (
        cluster.addresses.first().unwrap().to_string(),
        cluster.addresses.last().unwrap().to_string(),
    );
    cluster.start_alone(0, &[]);
    cluster.start_alone(1, &["--join", &first]);
    cluster.start_alone(2, &["--standby"]);
    cluster.start_alone(3, &["--standby"]);
    cluster.must(0, &format!("replication add {} --wait", cluster.addresses.get(2).unwrap()));
    fs::write(cluster.home().join("pairs"), "k,other\n").unwrap();
    for line in [
        "rebalance --wait",
        "put k v",
        "consume default --group g --commit-on-write --exit-at-end",
        "consumer wait g --state empty",
    ] {
        cluster.must(0, line);
    }
    cluster.kill(&[2]);
    let shows = [
        "shard list --columns shard,leader,term",
        MEMBERS,
        "consume default --exit-at-end",
        OFFSETS,
    ];
    let shown = shows.map(|line| cluster.must(0, line));
    for line in [
        "delete --prefix k",
        "batch-put pairs --format delimited --separator ,",
        "produce default pairs",
        "reset-offset g --topic default --to-earliest",
        &format!("member add {last}"),
        &format!("replication add {last}"),
        "member remove 2",
        "member replace 3",
        "rebalance",
    ] {
        cluster.must(0, &format!("{line} --dry-run"));
    }
    let refused = cluster.line(0, "member promote 3 --dry-run").output().unwrap();
    assert!(!refused.status.success(), "the node does not run: {}", text(&refused));
    assert_eq!(shows.map(|line| cluster.must(0, line)), shown);
}
