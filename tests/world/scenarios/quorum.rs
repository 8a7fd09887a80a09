//! All commands must agree about the voters that a quorum can count on.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ClientOptions, ErrorCode, Put, wire};
use prkdb_documents::status;
use tokio::time::sleep;

use super::{
    half::{add_standby, client_of, during, has_reason, start},
    half_reports::status_from,
    leader_of, start_with_shards,
};
use crate::{
    half::faults::Fault,
    hosts::{self, Hosts},
    log,
    network::{self, Partial},
    operator,
    run::{Run, assert_soon},
    scheduler,
};

/// Long enough for every node to find and report a fault.
const REPORT_TIME: Duration = Duration::from_secs(20);

fn is_accepted<T>(result: Result<T, ClientError>) -> bool {
    result
        .inspect_err(|error| assert_eq!(error.code(), ErrorCode::MemberRefused, "{error}"))
        .is_ok()
}

async fn patient_client_of(host: u8) -> Client {
    Hosts::hasty_client_of(host, Duration::from_secs(30)).await.unwrap()
}

/// Returns whether `--safe-to-stop`, `drain` and `member remove` accept a node.
async fn accepting(host: u8) -> [bool; 3] {
    let client = patient_client_of(host).await;
    let shards = client.list_voters().await.unwrap();
    let reasons = status_from(host).await;
    let is_safe = status::check_safe_to_stop(&shards, &reasons, &[host.into()]).is_ok();
    let is_removable = is_accepted(client.remove_member(host.into(), true).await);
    let own = patient_client_of(host).await;
    let is_drained = is_accepted(own.drain(false).await);
    own.drain(true).await.unwrap();
    [is_safe, is_drained, is_removable]
}

async fn tolerance(client: &Client) -> Option<u64> {
    let options = ClientOptions::at(&client.server()).unwrap();
    let asked = status::ask_others(&options, client, client.status().await.unwrap()).await;
    status::failure_tolerance(&asked, &status::reasons(&asked))
}

/// Returns the fault of a member in `member list`.
async fn listed_fault(client: &Client, host: u8) -> String {
    let members = client.list_members().await.unwrap();
    members.into_iter().find(|it| it.node == u64::from(host)).unwrap().fault
}

/// Node 3 has a fault, so the other nodes are needed, and node 3 itself is not.
pub(super) async fn faulty_voter(run: &Run, (fault, name): (Fault, &str)) {
    let client = start(run).await;
    assert_eq!((accepting(2).await, tolerance(&client).await), ([true; 3], Some(1)));
    during(run, (3, fault), async {
        sleep(REPORT_TIME).await;
        assert_eq!([accepting(1).await, accepting(2).await], [[false; 3]; 2]);
        assert_eq!(accepting(3).await, [true; 3]);
        assert_eq!(tolerance(&client).await, Some(0));
        assert_eq!(listed_fault(&client, 3).await, name);
        for shard in client.list_shards().await.unwrap() {
            assert_eq!(shard.faults, [format!("3:{name}")]);
            assert_ne!(shard.state, "ok");
        }
    })
    .await;
}

/// `drain` and `member remove` accepted the only node that reaches both other voters.
pub(super) async fn only_connected_voter(run: &Run) {
    start(run).await;
    during(run, (2, Fault::Pair(3)), async {
        sleep(REPORT_TIME).await;
        assert_eq!(accepting(1).await, [false; 3]);
        assert_eq!([accepting(2).await, accepting(3).await], [[true; 3]; 2]);
    })
    .await;
}

/// `--safe-to-stop` refused every voter, and the standby was listed as streaming.
pub(super) async fn standby_with_a_bad_link(run: &Run) {
    let client = start(run).await;
    let standby = add_standby(run, &client).await;
    during(run, (standby, Fault::Link(Partial::LargePackets)), async {
        client.put(Put::new("default", "key", vec![b'x'; 3000])).await.unwrap();
        sleep(REPORT_TIME).await;
        assert!(has_reason(1, "link_down").await);
        assert_eq!((accepting(2).await, tolerance(&client).await), ([true; 3], Some(1)));
        let fault = listed_fault(&client, standby).await;
        assert!(["link_down", "stepped_aside"].contains(&fault.as_str()), "{fault}");
    })
    .await;
}

/// `status` was healthy, although `--safe-to-stop` did not count on the follower.
pub(super) async fn lagging_voter(run: &Run) {
    let client = start(run).await;
    during(run, (3, Fault::Link(Partial::Bandwidth)), async {
        for _ in 0..3 {
            client.put(Put::new("default", "key", vec![b'x'; 900_000])).await.unwrap();
        }
        let options = ClientOptions::at(&client.server()).unwrap();
        let asked = status::ask_others(&options, &client, client.status().await.unwrap()).await;
        let reasons = status::reasons(&asked);
        let is_named = |it: &wire::Reason| it.code == "under_replicated" && it.node == Some(3);
        assert!(reasons.iter().any(is_named), "{reasons:?}");
    })
    .await;
}

/// A rebalance moved replicas to a hanging disk, and the moves then waited without a reason.
pub(super) async fn rebalance_beside_a_hanging_disk(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let request = |shards| wire::RebalanceRequest { dry_run: false, replicas: 2, shards };
    client.rebalance_with(request(1)).await.unwrap();
    operator::await_healthy(run).await;
    let holders = async |shard: usize| -> Vec<u64> {
        client.list_shards().await.unwrap()[shard].replicas.iter().map(|it| it.node).collect()
    };
    let before = holders(1).await;
    let free: u8 = (1..=3).find(|host| !before.contains(&u64::from(*host))).unwrap();
    client.transfer_leader(Some(before[0])).await.unwrap();
    let to_free = wire::MoveShardRequest { shard: 1, from: before[1], to: free.into() };
    during(run, (free, Fault::HangingSyncs), async {
        // The fault is not known yet.
        client.move_shard(to_free).await.unwrap();
        let is_stuck = async || status_from(free).await.iter().any(|it| it.code == "move_stuck");
        assert_soon("a move to a hanging disk is not reported", is_stuck).await;
        let back = wire::MoveShardRequest { shard: 1, from: free.into(), to: before[1] };
        client.move_shard(back).await.unwrap();
        let refusal = client.move_shard(to_free).await.unwrap_err();
        assert!(refusal.to_string().contains("its disk is stalled"), "{refusal}");
        client.rebalance_with(request(3)).await.unwrap();
        assert!(
            !holders(2).await.contains(&free.into()) && !holders(3).await.contains(&free.into())
        );
    })
    .await;
}

/// The hint was to stop a leader whose drain is refused, although the quorum needed it.
pub(super) async fn needed_leader_without_clients(run: &Run) {
    start(run).await;
    run.hosts.kill(3, None);
    during(run, (1, Fault::Clients), async {
        sleep(Duration::from_secs(5)).await;
        let reasons = status_from(2).await;
        assert!(reasons.iter().any(|it| it.code == "leader_unreachable"), "{reasons:?}");
        let is_harmful = |it: &&wire::Reason| {
            ["stop", "drain", "recover"].iter().any(|word| it.hint.contains(word))
        };
        assert_eq!(reasons.iter().find(is_harmful), None);
    })
    .await;
}

/// Two available voters are a quorum of the three that remain, although they are no quorum of four.
pub(super) async fn dead_voter_of_four(run: &Run) {
    start(run).await;
    client_of(3).await.drain(false).await.unwrap();
    run.hosts.kill(4, None);
    sleep(REPORT_TIME).await;
    let reasons = status_from(1).await;
    assert!(reasons.iter().any(|it| it.hint.contains("prkdb member replace 4")), "{reasons:?}");
}

/// A shard has lost two of its three voters, while the catalogue and another data shard have a quorum.
pub(super) async fn new_partitions_beside_a_lost_shard(run: &Run) {
    let client = start(run).await;
    let request = wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 3 };
    client.rebalance_with(request).await.unwrap();
    operator::await_healthy(run).await;
    let shards = client.list_shards().await.unwrap();
    let hosts_of = |shard: &wire::ClusterShard| -> Vec<u8> {
        shard.replicas.iter().map(|it| it.node.try_into().unwrap()).collect()
    };
    let first = hosts_of(&shards[1]);
    let mut others = shards[2..].iter().map(hosts_of);
    let mut dead = others.find(|all| all.iter().any(|it| !first.contains(it))).unwrap();
    dead.sort_by_key(|host| first.contains(host));
    dead[..2].iter().for_each(|host| run.hosts.kill(*host, None));
    sleep(REPORT_TIME).await;

    let client = run.hosts.client(Some(Duration::from_secs(30))).await;
    let settings = wire::CollectionSettings::default();
    client.create_range_collection("ranges", settings, ["b", "c"]).await.unwrap();
    for key in ["a", "b", "c"] {
        client.put(Put::new("ranges", key, "value")).await.unwrap();
    }
}

/// The leader reported that its followers do not respond.
pub(super) async fn hanging_majority(run: &Run) {
    let client = start(run).await;
    let check = async {
        tokio::spawn(async move { client.put(Put::new("default", "key", "value")).await.is_ok() });
        sleep(REPORT_TIME).await;
        let reasons = status_from(1).await;
        assert!(reasons.iter().any(|it| it.code == "disk_stalled"), "{reasons:?}");
        let is_wrong =
            |it: &&wire::Reason| it.message.contains("not respond") || it.hint.contains("recover");
        assert_eq!(reasons.iter().find(is_wrong), None);
    };
    tokio::select! {
        biased;
        () = Fault::HangingSyncs.last(run, &[2, 3], Duration::from_hours(1)) => {}
        () = check => {}
    }
}

/// A starting node suggested a recovery from its own view. Only `status` may do that, if it cannot reach the other nodes either.
pub(super) async fn partitioned_start(run: &Run) {
    start(run).await;
    run.hosts.kill(3, None);
    network::cut([(3, 1), (1, 3), (3, 2), (2, 3)]);
    run.hosts.start(3, false);
    sleep(Duration::from_secs(10)).await;
    let options = ClientOptions {
        timeout: Some(Duration::from_secs(3)),
        ..ClientOptions::at(&hosts::address(3)).unwrap()
    };
    let examine = async || status::ask_all(&options, &client_of(3).await).await;
    let reasons = status::reasons(&examine().await.unwrap());
    assert!(
        reasons.iter().any(|it| it.node == Some(3) && it.hint.contains("firewalls")),
        "{reasons:?}"
    );
    assert!(!format!("{reasons:?}").contains("prkdb recover"), "{reasons:?}");

    [1, 2].into_iter().for_each(|host| run.hosts.kill(host, None));
    let Err(failure) = examine().await else { panic!("no node serves") };
    assert!(!failure.message().contains("recover"), "{failure:?}");
    assert!(failure.hint_text().unwrap().ends_with("prkdb recover --dry-run"), "{failure:?}");
}

/// All nodes run, but no vote is synced in time. The hint was `recover --lost`, which then refused.
pub(super) async fn endless_elections(run: &Run) {
    let client = start(run).await;
    for host in run.hosts.all() {
        run.hosts.disk(host).before_each_sync(|| scheduler::pause(Duration::from_millis(900)));
    }
    network::cut([(1, 2), (1, 3), (2, 1), (3, 1)]);
    sleep(Duration::from_secs(4)).await;
    network::cut([]);
    sleep(REPORT_TIME).await;
    let reasons = status_from(2).await;
    assert!(reasons.iter().any(|it| it.severity() == wire::Severity::Critical), "{reasons:?}");
    assert_eq!(reasons.iter().find(|it| it.hint.contains("recover")), None);
    run.hosts
        .all()
        .into_iter()
        .for_each(|it| run.hosts.disk(it).before_each_sync(hosts::wait_for_sync));
    client.put(Put::new("default", "key", "value")).await.unwrap();
}

/// The hint was `recover --lost 2`, which refuses a node that runs. Another hint blamed the version.
pub(super) async fn empty_voter_of_two(run: &Run) {
    start(run).await;
    run.hosts.kill(2, None);
    let disk = run.hosts.disk(2);
    run.hosts.renew(2);
    sleep(REPORT_TIME).await;
    let reasons = status_from(1).await;
    assert!(reasons.iter().any(|it| it.hint.contains("prkdb recover")), "{reasons:?}");
    let is_wrong = |it: &&wire::Reason| it.hint.contains("--lost") || it.hint.contains("version");
    assert_eq!(reasons.iter().find(is_wrong), None);
    run.hosts.kill(2, None);
    run.hosts.set_disk(2, disk);
    run.hosts.start(2, false);
}

/// A drain gave up after one attempt, with a message of the Raft library.
pub(super) async fn drain_during_an_election(run: &Run) {
    let (client, own) = (start(run).await, patient_client_of(2).await);
    let request = |undo| wire::DrainRequest { undo, node: 2 };
    for delay_ms in [0, 2, 5, 10, 20, 40] {
        let drain = async {
            sleep(Duration::from_millis(delay_ms)).await;
            // The command repeats a request that has found no leader of shard 0.
            loop {
                match own.drain_with(request(false)).await {
                    Err(error) if error.code() == ErrorCode::NoLeader => {
                        assert!(!error.to_string().contains("Unreachable node"), "{error}");
                    }
                    drained => return drained,
                }
            }
        };
        let (_refused_or_undone, drained) = tokio::join!(client.transfer_leader(Some(2)), drain);
        drained.unwrap();
        for shard in 0..2 {
            assert_ne!(leader_of(&client, shard).await, 2);
        }
        own.drain_with(request(true)).await.unwrap();
        client.transfer_leader(Some(1)).await.unwrap();
    }
}

/// A stopping node transferred one shard after another, and left the last ones to an election.
pub(super) async fn many_shards_on_slow_disks(run: &Run) {
    let client = start_with_shards(run, 24).await;
    client.transfer_leader(Some(1)).await.unwrap();
    for host in run.hosts.all() {
        run.hosts.disk(host).before_each_sync(|| scheduler::pause(Duration::from_millis(80)));
    }
    // A leader that is to be removed transfers its shards in the same way as before it stops.
    let first_line = log::len();
    client.remove_member(1, false).await.unwrap();
    let late = log::lines(first_line).into_iter().find(|it| it.contains("left to an election"));
    assert_eq!(late, None);
}
