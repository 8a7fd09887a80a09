//! A consumer group whose node is killed, and whose members are.

use std::time::Duration;

use prkdb_testkit::speed_goal;

use crate::{moves, readers, server::Server};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_leaves_nothing_out_whatever_happens_to_its_members() {
    let mut server = Server::start();
    let (address, home) = (server.address, server.home());
    let restart = async || {
        server.kill();
        server.start_again();
    };
    readers::churn(&[address], home, restart).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_move_while_others_are_read_on() {
    let server = Server::start();
    moves::measure(&[server.address], &server.home(), async || {}).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_of_the_node_is_a_pause() {
    let mut server = Server::start();
    let pause = moves::interruption(&[server.address], async || {
        server.kill();
        server.start_again();
    })
    .await;
    readers::say(&format!("nothing was read for {pause:?}"));
    speed_goal("the pause of a restart", pause, Duration::from_secs(10));
}
