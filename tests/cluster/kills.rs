//! Kills under load: of the leader, of a follower, of all.

use std::{io::Write as _, sync::Arc};

use prkdb_client::Transport;
use prkdb_testkit::TIME_LIMIT;
use tokio::time::timeout;

use crate::{
    clients::client_of,
    ledger::{Ledger, check_kept, find},
    nodes::Cluster,
    writers::Writers,
};

const ALL: [usize; 3] = [0, 1, 2];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_of_any_node_lose_nothing_and_repeat_nothing() {
    let mut cluster = Cluster::start_for_failovers(3);
    let ledger = Arc::new(Ledger::new());
    let writers = Writers::start(&cluster.addresses, &ledger, false).await;
    let reader = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    for round in 0..7 {
        timeout(TIME_LIMIT, ledger.wait_for(100)).await.expect("writes are answered");
        let leader = cluster.leader_among(&ALL).await;
        let killed: Vec<usize> = match round % 3 {
            0 => vec![leader],
            1 => vec![(leader + 1) % 3],
            _ => ALL.to_vec(),
        };
        cluster.kill(&killed);
        let acked = ledger.acked();
        if killed.len() < 3 {
            // The others go on.
            timeout(TIME_LIMIT, ledger.wait_for(100)).await.expect("a majority goes on");
        }
        cluster.start_again(&killed);
        ledger.pause(true);
        check_kept(&acked, &find(&reader).await).unwrap();
        ledger.pause(false);
    }
    timeout(TIME_LIMIT, writers.finish()).await.expect("writers end");
    ledger.judge(&find(&reader).await).unwrap();
    // Each replica has all of it: any of them may be what is left.
    for address in &cluster.addresses {
        let one = client_of(&[*address], Transport::Unary, u32::MAX).await;
        ledger.judge(&find(&one).await).unwrap();
    }
    let figures = format!(
        "7 kills, {} records acknowledged and kept, {} writes were applied and their answer lost\n",
        ledger.acked().len(),
        ledger.repeats()
    );
    std::io::stdout().write_all(figures.as_bytes()).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_restarted_one_by_one_without_an_error() {
    let mut cluster = Cluster::start(3);
    let ledger = Arc::new(Ledger::new());
    let writers = Writers::start(&cluster.addresses, &ledger, false).await;
    for node in ALL {
        timeout(TIME_LIMIT, ledger.wait_for(100)).await.expect("writes are answered");
        cluster.signal(node, "TERM");
        assert_eq!(cluster.ended(node), Some(0));
        timeout(TIME_LIMIT, ledger.wait_for(100)).await.expect("a majority goes on");
        cluster.start_again(&[node]);
    }
    timeout(TIME_LIMIT, writers.finish()).await.expect("writers end");
    let reader = client_of(&cluster.addresses, Transport::Stream, u32::MAX).await;
    ledger.judge(&find(&reader).await).unwrap();
}
