//! Nodes whose connections an application has used up. They respond, so nothing may treat them as down.

use std::time::Duration;

use prkdb_client::{Client, ClientOptions, ErrorCode, Put, wire};
use prkdb_documents::status;
use tokio::time::sleep;

use super::{half::client_of, half_reports::status_from, start_with_shards};
use crate::{hosts, network, run::Run};

async fn start(run: &Run) {
    run.hosts.configure(|_, config| config.max_connections = 40);
    start_with_shards(run, 1).await.transfer_leader(Some(1)).await.unwrap();
}

/// Opens connections to a node until it refuses one, and returns them.
async fn use_all_connections(host: u8) -> Vec<Client> {
    let mut held = Vec::new();
    loop {
        let client = client_of(host).await;
        match client.status().await {
            Ok(_) => held.push(client),
            Err(error) if error.code() == ErrorCode::Overloaded => return held,
            Err(error) => panic!("{error}"),
        }
    }
}

/// The client stopped at the first address that responded with `overloaded`.
pub(super) async fn full_follower(run: &Run) {
    start(run).await;
    let held = use_all_connections(2).await;
    let connect = async |servers: &[u8]| {
        let servers: Vec<String> = servers.iter().copied().map(hosts::address).collect();
        Client::connect(ClientOptions::at(&servers.join(",")).unwrap()).await.unwrap()
    };
    let client = connect(&[2, 3]).await;
    client.put(Put::new("default", "key", "value")).await.unwrap();
    let listed = client.list_clients().await.unwrap();
    assert!(listed.clients.iter().any(|it| it.node == 2), "{listed:?}");
    let [reason] = &status_from(3).await[..] else { panic!("one reason") };
    assert!(reason.message.contains("is running") && reason.hint.contains("--max-connections"));

    let alone = connect(&[2]).await;
    assert_eq!(alone.status().await.unwrap_err().code(), ErrorCode::Overloaded);
    drop(held);
    sleep(Duration::from_secs(1)).await;
    alone.status().await.expect("a retry uses a new connection");
}

/// A recovery took `overloaded` for silence, and discarded the writes of a working quorum.
pub(super) async fn full_quorum(run: &Run) {
    start(run).await;
    network::cut([(3, 1), (1, 3), (3, 2), (2, 3)]);
    sleep(Duration::from_secs(20)).await;
    let _held = [use_all_connections(1).await, use_all_connections(2).await];
    let reasons = status_from(3).await;
    let is_harmful =
        |it: &&wire::Reason| it.hint.contains("recover") || it.hint.contains("replace");
    assert_eq!(reasons.iter().find(is_harmful), None);
    let options = ClientOptions::at(&hosts::address(3)).unwrap();
    let check = async || status::check_lost(&options, &hosts::address(3), &[1, 2]).await;
    assert_eq!(check().await.unwrap_err().exit(), 7);
    [1, 2].into_iter().for_each(|host| run.hosts.kill(host, None));
    check().await.unwrap();
}
