//! Servers are tried in order, each within its time limit.

use std::time::Duration;

use prkdb_client::{Attempt, Client, ClientError, ClientOptions, Endpoint, Get, Put};
use tokio::net::TcpListener;

use crate::server::Fake;

/// Returns an address where nothing listens.
fn closed() -> Endpoint {
    Endpoint::parse(&prkdb_testkit::free_addresses(1).remove(0).to_string()).unwrap()
}

/// Returns an address that takes connections and says nothing.
async fn silent() -> (Endpoint, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap(), listener)
}

#[tokio::test]
async fn every_address_is_named_with_its_reason() {
    let (silent, _listener) = silent().await;
    let closed = closed();
    let servers = vec![closed.clone(), silent.clone()];
    let connect_timeout = Duration::from_millis(200);
    let options = ClientOptions { servers, connect_timeout, ..ClientOptions::default() };
    let error = Client::connect(options).await.unwrap_err();
    assert_eq!(error.exit_code(), 4);
    let ClientError::Unreachable { attempts } = &error else { panic!("{error}") };
    let addresses: Vec<&str> = attempts.iter().map(|attempt| attempt.address.as_str()).collect();
    let given = [closed, silent].map(|endpoint| endpoint.to_string());
    assert_eq!(addresses, given);
    assert!(attempts[0].reason.contains("refused"), "{}", attempts[0].reason);
    assert_eq!(attempts[1].reason, "no response within 200ms");
    for Attempt { address, reason, .. } in attempts {
        assert!(error.to_string().contains(&format!("{address}: {reason}")), "{error}");
    }
}

#[tokio::test]
async fn the_next_server_is_taken_where_one_is_gone() {
    let fake = Fake::start().await;
    let mut options = fake.options();
    options.servers.insert(0, closed());
    let client = Client::connect(options).await.unwrap();
    assert_eq!(client.server(), fake.address);
    client.get(Get::new("default", "a")).await.unwrap();
}

#[tokio::test]
async fn the_timeout_of_the_whole_bounds_connecting_too() {
    let (silent, _listener) = silent().await;
    let options = ClientOptions {
        servers: vec![silent],
        timeout: Some(Duration::from_millis(100)),
        connect_timeout: Duration::from_mins(1),
        ..ClientOptions::default()
    };
    let error = Client::connect(options).await.unwrap_err();
    assert_eq!(error.exit_code(), 5);
}

#[tokio::test]
async fn https_address_without_credentials_is_refused_instead_of_used_unencrypted() {
    let fake = Fake::start().await;
    let [plain, secure] = ["http", "https"]
        .map(|scheme| Endpoint::parse(&format!("{scheme}://{}", fake.address)).unwrap());
    let connect = |servers| Client::connect(ClientOptions { servers, ..fake.options() });
    connect(vec![plain.clone()]).await.unwrap();
    for servers in [vec![secure.clone()], vec![plain, secure]] {
        let error = connect(servers).await.unwrap_err();
        assert!(matches!(error, ClientError::Address { .. }), "{error}");
    }
}

#[tokio::test]
async fn attempts_at_a_dead_leader_use_no_retries_while_another_server_is_known() {
    let (fake, (leader, listener)) = (Fake::start().await, silent().await);
    fake.state().leader = leader.to_string();
    let options = ClientOptions { timeout: None, retries: 1, ..fake.options() };
    let client = Client::connect(options).await.unwrap();
    let election = async {
        for _ in 0..4 {
            drop(listener.accept().await.unwrap());
        }
        fake.state().leader.clear();
        loop {
            drop(listener.accept().await.unwrap());
        }
    };
    tokio::select! {
        written = client.put(Put::new("default", "a", "v")) => assert!(!written.unwrap().duplicate),
        () = election => {}
    }
    assert_eq!(fake.state().leader, "");
}
