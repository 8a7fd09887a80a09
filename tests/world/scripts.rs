//! Fixed stories for defects that seeds have found. They need no luck, so they outlast changes of the code.

use std::time::Duration;

use prkdb_client::{Client, Get, Isolation, Put, Scan, latest::wire};
use tokio::time::{sleep, timeout};

use crate::{
    backups::Backups, faults, hosts, log, network, operator, run::Run, table::Table,
    transfers::Transfers,
};

const TIME_MAX: Duration = Duration::from_secs(60);
/// Longer than a node waits before it looks for a silent member at other addresses.
const REPLACE_AFTER: Duration = Duration::from_secs(36);

/// Returns how many nodes a script has.
pub(crate) fn nodes(number: u64) -> u8 {
    match number {
        3 => 1,
        4 => 4,
        _ => 3,
    }
}

pub(crate) async fn live(run: &Run, number: u64) {
    let story = async {
        if number == 4 {
            run.hosts
                .configure(|_, config| (config.replace_after, config.shards) = (REPLACE_AFTER, 1));
        }
        run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
        operator::await_healthy(run).await;
        operator::create_collections(run).await;
        let client = run.hosts.client(None).await;
        match number {
            1 => transactions_follow_the_leader(run, &client).await,
            2 => stale_backup_in_a_change_of_members(run, &client).await,
            3 => time_to_live_in_an_idle_shard(&client).await,
            4 => silent_node_is_replaced(run, &client).await,
            _ => panic!("there is no script {number}"),
        }
    };
    timeout(TIME_MAX, Box::pin(story)).await.expect("the script ends");
}

/// Clients that know only the old leader commit at the next one, and soon as fast as before.
async fn transactions_follow_the_leader(run: &Run, client: &Client) {
    Transfers::create(client).await;
    let commit = async |client: &Client, reads: bool| {
        let committed = client.transact(Isolation::Serializable, async |tx| {
            if reads {
                tx.get("accounts", "key").await?;
            }
            tx.put("accounts", "key", "1")
        });
        committed.await.unwrap();
    };
    let clients = [(run.hosts.client(None).await, true), (run.hosts.client(None).await, false)];
    for (client, reads) in &clients {
        commit(client, *reads).await;
    }
    let leader = client.latest().list_shards().await.unwrap().shards[1].leader;
    run.hosts.kill(leader.try_into().unwrap(), Some(faults::draw_loss()));
    for (client, reads) in &clients {
        commit(client, *reads).await;
        for _ in 0..20 {
            let committed = timeout(Duration::from_secs(1), commit(client, *reads)).await;
            committed.expect("no transaction waits for the old leader");
            sleep(Duration::from_millis(300)).await;
        }
    }
}

/// The last node has a membership in its log, which is not committed. Its backup must serve.
async fn stale_backup_in_a_change_of_members(run: &Run, client: &Client) {
    Transfers::create(client).await;
    Table::create(client).await;
    let leader = client.latest().list_shards().await.unwrap().shards[0].leader;
    let leader = u8::try_from(leader).unwrap();
    let (last, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let standby = run.hosts.add_standby();
    sleep(Duration::from_millis(500)).await;
    let (mut tail, address) = (log::Tail::new(), hosts::address(standby));
    tokio::select! {
        _ = tail.next(&["replicas are added shard=0"]) => sleep(Duration::from_millis(1)).await,
        added = client.start_replication(&address, false) => panic!("the answer came first: {added:?}"),
    }
    // The entry reaches the followers, and their answers are lost.
    network::cut([(last, leader), (third, leader)]);
    sleep(Duration::from_millis(50)).await;
    [leader, third, standby].into_iter().for_each(|host| run.hosts.kill(host, None));
    network::cut([]);
    let backups = Backups::default();
    backups.take_stale(run, last).await;
    assert_eq!(run.counted("stale_backups"), 1);
    backups.check(run).await;
}

/// The time that a value has left goes down although nothing is written.
async fn time_to_live_in_an_idle_shard(client: &Client) {
    client.put(Put::new("default", "key", "1").ttl(Duration::from_secs(60))).await.unwrap();
    sleep(Duration::from_millis(5500)).await;
    let value = client.get(Get::new("default", "key")).await.unwrap().value.unwrap();
    assert_eq!(value.expires.unwrap().remaining.as_secs(), 54);
    let row = client.scan(Scan::new("default")).await.unwrap().next_row().await.unwrap().unwrap();
    assert_eq!(row.ttl_ms.unwrap() / 1000, 54);
}

/// A machine without power refuses no connection. `--replace-after` counts its whole silence.
async fn silent_node_is_replaced(run: &Run, client: &Client) {
    let request = wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 1 };
    client.latest().rebalance(request).await.unwrap();
    operator::await_healthy(run).await;
    let shard = client.latest().list_shards().await.unwrap().shards.swap_remove(1);
    let silent = shard.replicas.iter().find(|it| !it.is_leader).unwrap().node;
    run.hosts.kill(silent.try_into().unwrap(), Some(faults::draw_loss()));
    log::Tail::new().next(&["a replica has moved here shard=1"]).await;
}
