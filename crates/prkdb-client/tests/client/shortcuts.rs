//! A client for a few operations saves round trips, and still reports refusals and outcomes correctly.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ClientOptions, ErrorCode, Get, Outcome, Put};
use prkdb_proto::v1;
use prkdb_testkit::{
    TIME_LIMIT,
    fake::{Call, refusal, status_with},
};
use tokio::time::Instant;
use tonic::{Code, Status};

use crate::server::Fake;

async fn connect(options: ClientOptions) -> Client {
    Client::connect_for_keys(options, Some("default")).await.unwrap()
}

fn put(value: &str) -> Put {
    Put::new("default", "key", value.to_owned())
}

fn refused(code: ErrorCode) -> Status {
    status_with(Code::FailedPrecondition, &refusal(code, v1::Outcome::NotApplied))
}

fn hold(fake: &Fake, call: Call) {
    fake.state().held_call = Some(call);
    fake.hold_acks();
}

/// Each call fails only once, so a second call would succeed.
#[tokio::test]
async fn refusal_of_a_call_is_the_result_of_the_first_write() {
    for call in [Call::Lookup, Call::Exchange] {
        let fake = Fake::start().await;
        fake.state().failing_call = Some((call, refused(ErrorCode::PermissionDenied)));
        let client = connect(fake.options()).await;
        let error = client.put(put("1")).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::PermissionDenied, "{call:?}");
        assert_eq!(error.outcome(), Some(Outcome::NotApplied), "{call:?}");
        assert!(fake.state().writes.is_empty());
        client.put(put("2")).await.unwrap();
    }
}

#[tokio::test]
async fn temporary_refusal_of_a_call_is_retried() {
    for call in [Call::Lookup, Call::Exchange] {
        let fake = Fake::start().await;
        fake.state().failing_call = Some((call, refused(ErrorCode::NoLeader)));
        connect(fake.options()).await.put(put("1")).await.unwrap();
        assert!(fake.state().failing_call.is_none());
    }
}

#[tokio::test]
async fn limits_of_the_server_apply_whether_or_not_the_lookup_is_refused() {
    for failing_call in [None, Some((Call::Lookup, refused(ErrorCode::NoLeader)))] {
        let fake = Fake::start().await;
        fake.state().failing_call = failing_call;
        let client = connect(fake.options()).await;
        let error = client.put(put(&"v".repeat(100_001))).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::ValueTooLarge);
        assert!(fake.state().writes.is_empty());
    }
}

#[tokio::test]
async fn first_lookup_is_not_used_for_another_collection_or_for_a_read() {
    for is_read in [false, true] {
        let fake = Fake::start().await;
        fake.state().failing_call = Some((Call::Lookup, refused(ErrorCode::PermissionDenied)));
        let client = connect(fake.options()).await;
        if is_read {
            client.partitions("default").await.unwrap();
        } else {
            client.put(Put::new("other", "key", "1")).await.unwrap();
        }
    }
}

#[tokio::test]
async fn next_server_gets_the_lookup_after_a_broken_connection() {
    let (broken, fake) = (Fake::start().await, Fake::start().await);
    broken.state().failing_call = Some((Call::Lookup, Status::unavailable("cut")));
    fake.state().failing_call = Some((Call::Lookup, refused(ErrorCode::NoLeader)));
    let mut options = broken.options();
    options.servers.extend(fake.options().servers);
    let client = connect(options).await;
    assert_eq!(client.server(), fake.address);
    assert!(fake.state().failing_call.is_none(), "the lookup is sent before the write");
}

#[tokio::test]
async fn slow_lookup_delays_the_write_but_does_not_fail_the_connection() {
    let (short, long) = (TIME_LIMIT / 4, Duration::from_hours(10));
    let check = async |connect_timeout, timeout| {
        let fake = Fake::start().await;
        hold(&fake, Call::Lookup);
        let client = connect(ClientOptions { timeout, connect_timeout, ..fake.options() }).await;
        let impatient = client.with_deadline(Some(Instant::now() + Duration::from_millis(50)));
        let error = impatient.put(put("1")).await.unwrap_err();
        assert!(matches!(error, ClientError::Deadline { .. }), "{error}");
        fake.release_acks();
        client.put(put("2")).await.unwrap();
        assert_eq!(fake.state().writes.len(), 1);
    };
    let cases = [(short, None), (short, Some(long)), (long, Some(short))];
    let [one, two, three] = cases.map(|(connect, whole)| Box::pin(check(connect, whole)));
    tokio::join!(one, two, three);
}

#[tokio::test]
async fn write_has_an_unknown_outcome_only_if_it_was_sent_with_the_call_that_broke() {
    for (has_shortcuts, outcome) in [(true, Outcome::Unknown), (false, Outcome::NotApplied)] {
        let fake = Fake::start().await;
        fake.state().failing_call = Some((Call::Exchange, Status::unavailable("cut")));
        let options = ClientOptions { retries: 0, ..fake.options() };
        let client = if has_shortcuts {
            connect(options).await
        } else {
            Client::connect(options).await.unwrap()
        };
        assert_eq!(client.put(put("1")).await.unwrap_err().outcome(), Some(outcome));
    }
}

#[tokio::test]
async fn write_that_times_out_before_the_stream_is_open_has_an_unknown_outcome() {
    let fake = Fake::start().await;
    hold(&fake, Call::Exchange);
    let client = connect(fake.options()).await;
    let impatient = client.with_deadline(Some(Instant::now() + Duration::from_millis(50)));
    let error = impatient.put(put("1")).await.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::Unknown));
}

#[tokio::test]
async fn write_that_is_dropped_before_the_stream_is_open_does_not_hide_the_next_write() {
    let fake = Fake::start().await;
    hold(&fake, Call::Exchange);
    let client = connect(fake.options()).await;
    tokio::select! {
        written = client.put(put("1")) => panic!("the response was not held: {written:?}"),
        () = fake.received(1) => {}
    }
    fake.release_acks();
    client.put(put("2")).await.unwrap();
    assert_eq!(client.get(Get::new("default", "key")).await.unwrap().value.unwrap().value, "2");
}
