//! The table of peers, with a paused clock.

use prkdb_proto::v1::{ClusterShard, Links};
use tokio::time::advance;

use super::*;

fn said(node_id: u64, down: &[u64]) -> Introduction {
    let links = Some(Links { down: down.to_vec(), ..Links::default() });
    Introduction { node_id, ready_ms: 1, level: 3, links, ..Introduction::default() }
}

#[test]
fn the_leader_is_the_node_that_is_up_and_claims_the_highest_term() {
    let peers = Peers::default();
    let leader = |shard| peers.leader_of(shard).map(|said| said.node_id);
    for (node, term) in [(2, 9), (3, 8)] {
        let led = vec![ClusterShard { shard: 1, term, ..ClusterShard::default() }];
        peers.note_call(Introduction { led, ..said(node, &[]) });
    }
    assert_eq!([1, 2].map(leader), [Some(2), None]);
    peers.set_down(2, true);
    assert_eq!(leader(1), Some(3));
    peers.forget(3);
    assert!(peers.is_down(3));
    peers.set_down(3, false);
    assert_eq!(leader(1), None, "a lost node has no report");
}

#[test]
fn only_an_answer_counts_for_the_level_and_the_links() {
    let (peers, down) = (Peers::default(), BTreeSet::new());
    peers.note_call(said(2, &[3]));
    assert_eq!((peers.level(2), peers.is_worse_connected(2, &down)), (0, false));
    peers.note_answer(said(2, &[3]), &down);
    assert_eq!((peers.level(2), peers.is_worse_connected(2, &down)), (3, true));
    assert!(!peers.is_worse_connected(2, &[3].into()));
}

#[tokio::test(start_paused = true)]
async fn a_link_is_broken_when_a_voter_has_reached_its_far_end_for_a_while() {
    let (peers, down, voters) = (Peers::default(), [3].into(), [1, 2, 3].into());
    peers.note_answer(said(2, &[]), &down);
    assert_eq!(peers.better_connected(&down, &voters), None);
    advance(LINK_BROKEN_AFTER).await;
    peers.note_answer(said(2, &[]), &down);
    assert_eq!(peers.better_connected(&down, &voters), Some((2, vec![3])));
    assert_eq!(peers.better_connected(&down, &[1, 3].into()), None, "it has no vote");
    peers.note_answer(said(2, &[3]), &down);
    peers.note_answer(said(2, &[]), &down);
    assert_eq!(peers.better_connected(&down, &voters), None, "the time begins again");
}

#[tokio::test(start_paused = true)]
async fn a_silent_broker_is_named_until_it_expires() {
    let peers = Peers::default();
    peers.note_broker(2, vec!["b:1".to_owned()]);
    advance(BROKER_SILENCE_MAX).await;
    peers.note_broker(3, vec!["c:1".to_owned(), "c:2".to_owned()]);
    assert_eq!([0, 1, 2].map(|listener| peers.brokers(listener).len()), [2, 1, 0]);
    peers.expire_brokers(&[2].into());
    assert_eq!(peers.brokers(0).len(), 2, "the round of probes was slow");
    peers.expire_brokers(&BTreeSet::new());
    assert_eq!(peers.brokers(0), [(3, "c:1".to_owned())].into());
}

#[test]
fn announced_addresses_are_limited_and_override_nothing() {
    let peers = Peers::default();
    (0..2000).for_each(|node| peers.announce(node, "a:1"));
    peers.announce(1, "b:1");
    assert_eq!([1, 1999].map(|node| peers.announced(node)), [Some("b:1".to_owned()), None]);
    assert_eq!(peers.address(1), None);
}

#[tokio::test(start_paused = true)]
async fn a_report_wakes_the_tasks_only_if_it_has_news() {
    let peers = Peers::default();
    let mut wakeups = peers.wake.subscribe();
    let mut is_woken = async || {
        let began = Instant::now();
        wakeups.wait(Duration::ZERO).await;
        began.elapsed() < crate::wake::FALLBACK
    };
    peers.note_call(said(2, &[]));
    assert!(is_woken().await);
    peers.note_call(Introduction { wall_ms: 5, ready_ms: 9, disk_free_bytes: 7, ..said(2, &[]) });
    peers.set_down(2, false);
    assert!(!is_woken().await);
    peers.note_answer(said(2, &[]), &BTreeSet::new());
    assert!(is_woken().await, "only an answer sets the level");
    peers.set_down(2, true);
    assert!(is_woken().await);
}

#[test]
fn replica_runs_only_if_a_node_that_is_up_reports_its_shard_and_its_id() {
    let peers = Peers::default();
    let replicas = vec![ReplicaReport { shard: 1, replica: 7, ..ReplicaReport::default() }];
    peers.note_call(Introduction { replicas, ..said(2, &[]) });
    let runs = |(node, shard, replica)| peers.runs(node, shard, replica);
    assert_eq!([(2, 1, 7), (3, 1, 7), (2, 0, 7), (2, 1, 8)].map(runs), [true, false, false, false]);
    peers.set_down(2, true);
    assert!(!peers.runs(2, 1, 7));
}
