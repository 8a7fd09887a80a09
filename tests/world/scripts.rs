//! Fixed stories for defects that seeds have found. They need no luck, so they outlast changes of the code.

use std::time::Duration;

use prkdb_client::{Client, Isolation};
use tokio::time::{sleep, timeout};

use crate::{
    backups::Backups, faults, hosts, log, network, operator, run::Run, table::Table,
    transfers::Transfers,
};

const TIME_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn live(run: &Run, number: u64) {
    let story = async {
        run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
        operator::await_healthy(run).await;
        operator::create_collections(run).await;
        let client = run.hosts.client(None).await;
        match number {
            1 => transactions_follow_the_leader(run, &client).await,
            _ => stale_backup_in_a_change_of_members(run, &client).await,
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
