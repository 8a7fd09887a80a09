//! A leader that is frozen, replaced meanwhile, and wakes up without knowing it.

use prkdb_client::{Get, Put, Transport};
use prkdb_testkit::TIME_LIMIT;
use tokio::{task::JoinSet, time::timeout};

use crate::{clients::client_of, ledger::COLLECTION, nodes::Cluster};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_was_frozen_answers_no_read_from_the_past() {
    let cluster = Cluster::start_for_failovers(3);
    for round in 0..3 {
        let frozen = cluster.leader_among(&[0, 1, 2]).await;
        let address = |node: usize| *cluster.addresses.get(node).unwrap();
        let others: Vec<_> = (0..3).filter(|node| *node != frozen).map(address).collect();
        let direct = client_of(&[address(frozen)], Transport::Unary, 0).await;
        let rest = client_of(&others, Transport::Unary, u32::MAX).await;
        direct.put(Put::new(COLLECTION, "k", format!("old {round}"))).await.unwrap();
        cluster.signal(frozen, "STOP");
        let value = format!("new {round}");
        let put = rest.put(Put::new(COLLECTION, "k", value.clone()));
        timeout(TIME_LIMIT, put).await.expect("the others elect a leader").unwrap();
        // They wait for it in its sockets, and are the first that it reads.
        let mut reads = JoinSet::new();
        for _ in 0..20 {
            let direct = direct.clone();
            reads.spawn(async move { direct.get(Get::new(COLLECTION, "k")).await });
        }
        tokio::task::yield_now().await;
        cluster.signal(frozen, "CONT");
        // It may also say that it does not know.
        for read in reads.join_all().await.into_iter().flatten() {
            assert_eq!(read.value.unwrap().value, value, "a read from the past");
        }
    }
}
