//! Faults that are aimed at the moment between two attempts of a burst of writes.

use std::{cell::Cell, time::Duration};

use prkdb::storage::disk::sim::Loss;
use prkdb_client::{Client, Condition, Get};
use tokio::time::sleep;

use super::{leader_of, move_partition, reach, shard_of, start_with_shards};
use crate::{
    bursts::{Bursts, Form, Write},
    chance,
    keys::Keys,
    network::{self, Direction},
    operator,
    run::{Run, assert_soon},
};

/// What happens between two attempts, besides the reset of the connection.
#[derive(Clone, Copy)]
enum Event {
    Nothing,
    Transfer,
    LeaderCrash,
    Restart,
    Split,
    Move,
}

impl Event {
    /// Causes the event in partition 0 of a collection.
    async fn cause(self, run: &Run, collection: &str) {
        let client = run.hosts.client(None).await;
        let shard = shard_of(&client, collection, 0).await;
        let leader = leader_of(&client, shard).await;
        match self {
            Self::Nothing => {}
            Self::Transfer => {
                client.transfer_leader(Some((leader % 3 + 1).into())).await.unwrap();
                assert_soon("the leader stays", async || leader_of(&client, shard).await != leader)
                    .await;
            }
            Self::LeaderCrash => run.hosts.kill(leader, Some(Loss::All)),
            Self::Restart => {
                for host in run.hosts.all() {
                    run.hosts.kill(host, None);
                    run.hosts.start(host, false);
                }
            }
            Self::Split => drop(client.split_partition(collection, 0, Some(b"b")).await.unwrap()),
            Self::Move => move_partition(&client, collection, 0, 3 - shard).await,
        }
    }
}

/// Creates a collection whose keys are all in partition 0. Returns a client that has an open stream to its leader.
async fn prepare(run: &Run) -> (Bursts, Client) {
    run.count("rounds");
    let bursts = Bursts::new(&format!("bursts-{}", run.counted("rounds")));
    let client = run.hosts.client(None).await;
    let accepts_runs = async || client.metadata(&[]).await.unwrap().accepts_change_runs;
    assert_soon("the cluster does not accept runs of changes", accepts_runs).await;
    bursts.create(&client, "z").await;
    for key in ["a", "b", "taken"] {
        bursts.send(&client, &[(key, Write::Put)]).await;
    }
    (bursts, client)
}

/// Draws a burst. It begins with a single put, and then a shared batch with keys on both sides of the split.
fn draw_burst(bursts: &Bursts) -> Vec<(&'static str, Write)> {
    let mut writes = ["a", "a", "b", "a"].map(|key| (key, Write::Put)).to_vec();
    writes.extend([("missing", Write::Delete), ("taken", Write::PutIf(Condition::Absent))]);
    writes.extend(bursts.draw(&["a", "b", "c"]));
    writes.push(("last", Write::Put));
    writes
}

/// Returns conditional writes with keys on both sides of the split, which the node accepts as one run.
fn accepted_run(bursts: &Bursts) -> Vec<(&'static str, Write)> {
    let version = |key| bursts.last_version(key).unwrap();
    vec![
        ("a", Write::PutIf(Condition::Version(version("a")))),
        ("b", Write::DeleteIf(version("b"))),
        ("last", Write::PutIf(Condition::Absent)),
    ]
}

/// A run that the node refuses for two changes. It would accept the run after a put of `missing` and a delete of `taken`.
const REFUSED_RUN: [(&str, Write); 4] = [
    ("a", Write::Put),
    ("missing", Write::Delete),
    ("taken", Write::PutIf(Condition::Absent)),
    ("last", Write::Put),
];

/// Checks the bursts. Their client never gives up, so it must also know the outcome of every write.
async fn check(run: &Run, bursts: &Bursts) {
    Box::pin(bursts.check(run, &run.hosts.client(None).await)).await;
    assert_eq!(
        (run.counted("refused_writes"), run.counted("unknown_writes")),
        (0, 0),
        "writes have failed"
    );
}

/// A burst is committed, but its responses are lost. The client retries it after each kind of event.
pub(super) async fn lost_responses(run: &Run, form: Form) {
    start_with_shards(run, 2).await;
    for (situation, event) in [
        ("retries_after_split", Event::Split),
        ("retries_after_reset", Event::Nothing),
        ("retries_after_move", Event::Move),
        ("retries_after_transfer", Event::Transfer),
        ("retries_after_restart", Event::Restart),
        ("retries_after_leader_crash", Event::LeaderCrash),
    ] {
        reach(run, &[situation], async || {
            run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
            operator::await_healthy(run).await;
            let (bursts, client) = prepare(run).await;
            let writes =
                if form == Form::Single { draw_burst(&bursts) } else { accepted_run(&bursts) };
            network::hold(Direction::Responses);
            let fault = async {
                let observer = run.hosts.client(None).await;
                let last = Get::new(&bursts.collection, "last");
                let is_committed =
                    async || observer.get(last.clone()).await.unwrap().value.is_some();
                assert_soon("the burst is not committed", is_committed).await;
                event.cause(run, &bursts.collection).await;
                let is_waiting = bursts.last_version("last").is_none();
                network::disconnect_clients().await;
                is_waiting
            };
            let ((), was_waiting) =
                tokio::join!(bursts.send_as(form, &client, &writes), Box::pin(fault));
            // The producers must continue with the right sequences.
            bursts.send_as(form, &client, &draw_burst(&bursts)).await;
            let before = run.counted("retried_shared_puts");
            check(run, &bursts).await;
            if was_waiting {
                run.count_up(situation, run.counted("retried_shared_puts") - before);
            }
        })
        .await;
    }
}

/// The first attempt of a burst arrives after its retry, and after later writes of its keys.
pub(super) async fn late_attempts(run: &Run, form: Form) {
    start_with_shards(run, 2).await;
    for (situation, events) in [
        ("late_attempts", [Event::Nothing, Event::Nothing]),
        ("late_attempts_retried_in_child", [Event::Split, Event::Nothing]),
        ("late_attempts_after_split", [Event::Nothing, Event::Split]),
        ("late_attempts_after_move", [Event::Nothing, Event::Move]),
        ("late_attempts_after_transfer", [Event::Transfer, Event::Nothing]),
    ] {
        let [before_retry, after_retry] = events;
        reach(run, &[situation], async || {
            let (bursts, client) = prepare(run).await;
            let writes =
                if form == Form::Single { draw_burst(&bursts) } else { REFUSED_RUN.into() };
            network::hold(Direction::Requests);
            let fault = async {
                // The bytes that were sent before the hold must arrive first.
                sleep(Duration::from_millis(100)).await;
                before_retry.cause(run, &bursts.collection).await;
                network::disconnect_clients().await
            };
            let ((), late) = tokio::join!(bursts.send_as(form, &client, &writes), Box::pin(fault));
            // Now the delete and the conditional put that had no effect would have one.
            bursts.send(&client, &[("missing", Write::Put), ("taken", Write::Delete)]).await;
            bursts.send(&client, &["a", "b", "c", "last"].map(|key| (key, Write::Put))).await;
            after_retry.cause(run, &bursts.collection).await;
            for requests in late {
                if requests.deliver().await {
                    run.count_up(situation, writes.len());
                }
            }
            check(run, &bursts).await;
        })
        .await;
    }
}

/// Writes depend on the puts of a shared batch that is not applied yet.
pub(super) async fn keys_of_shared_batches(run: &Run) {
    start_with_shards(run, 1).await;
    let situations = ["keys_repeated_in_batch", "deletes_after_batch", "conditions_after_batch"];
    reach(run, &situations, async || {
        let (bursts, client) = prepare(run).await;
        let replaced = Condition::Version(bursts.last_version("b").unwrap());
        let mut writes = ["a", "b", "c", "c", "d"].map(|key| (key, Write::Put)).to_vec();
        writes.extend([
            ("b", Write::PutIf(replaced)),
            ("c", Write::PutIf(Condition::Absent)),
            ("d", Write::Delete),
        ]);
        bursts.send(&client, &writes).await;
        for _ in 0..40 {
            bursts.send(&client, &bursts.draw(&["a", "b", "c"])).await;
        }
        check(run, &bursts).await;
    })
    .await;
}

/// Two clients write the same keys in bulk, and a third sends bursts in bulk. Each seed draws lost responses, late requests and an
/// election among them. It is short, so that many values of `PRKDB_SCENARIO_SEED` can run.
pub(super) async fn bulk_writes_beside_faults(run: &Run) {
    start_with_shards(run, 1).await;
    let (bursts, owner) = prepare(run).await;
    let (keys, is_over) = (Keys::default(), Cell::new(false));
    let write_keys = async || {
        let client = run.hosts.client(Some(chance::millis(500..6000))).await;
        while !is_over.get() {
            keys.call_mostly_in_bulk(run, &client).await;
            sleep(chance::millis(0..40)).await;
        }
    };
    let send_bursts = async {
        while !is_over.get() {
            bursts.send_as(Form::Bulk(2), &owner, &bursts.draw(&["a", "b", "c", "d", "e"])).await;
            sleep(chance::millis(0..40)).await;
        }
    };
    let faults = async {
        let election = chance::one_of(&[Event::Transfer, Event::LeaderCrash]);
        let mut late = Vec::new();
        for event in chance::one_of(&[[election, Event::Nothing], [Event::Nothing, election]]) {
            sleep(chance::millis(20..100)).await;
            network::hold(chance::one_of(&[Direction::Requests, Direction::Responses]));
            sleep(chance::millis(20..60)).await;
            event.cause(run, &bursts.collection).await;
            late.extend(network::disconnect_clients().await);
            // The clients must get a leader again before the next fault.
            run.hosts.client(None).await.get(Get::new(&bursts.collection, "a")).await.unwrap();
        }
        sleep(chance::millis(50..300)).await;
        for requests in late {
            run.count_up("late_requests", requests.deliver().await.into());
        }
        is_over.set(true);
    };
    tokio::join!(
        Box::pin(write_keys()),
        Box::pin(write_keys()),
        Box::pin(send_bursts),
        Box::pin(faults)
    );
    keys.check(&owner).await;
    Box::pin(bursts.check(run, &owner)).await;
}
