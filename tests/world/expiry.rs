//! Values with a time to live, in a collection that splits and moves. Each lasts as long as it was meant to, and stays away.

use std::{ops::Range, time::Duration};

use prkdb_client::{Client, Get, Put, wire};
use tokio::time::sleep;

use crate::{
    chance, network,
    run::{Run, refuse_internal},
    scheduler,
};

pub(crate) const COLLECTION: &str = "sessions";
/// A value may expire about a second late.
const SLACK: Duration = Duration::from_secs(2);

struct Session {
    key: String,
    /// It expires at some time in this range.
    end: Range<Duration>,
    is_gone: bool,
}

pub(crate) async fn create(client: &Client) {
    let settings = wire::CollectionSettings::default();
    client.create_range_collection(COLLECTION, settings, ["5"]).await.unwrap();
}

impl Session {
    async fn check(&mut self, run: &Run, client: &Client) {
        let (key, asked) = (&self.key, scheduler::now());
        let Ok(read) =
            client.get(Get::new(COLLECTION, key.clone())).await.inspect_err(refuse_internal)
        else {
            return;
        };
        let remaining = read.value.map(|value| value.expires.unwrap().remaining);
        assert!(!self.is_gone || remaining.is_none(), "the expired value of {key} is back");
        run.count_up("expired", (!self.is_gone && remaining.is_none()).into());
        self.is_gone = remaining.is_none();
        // A node with an empty disk has only its clock to go by.
        if run.hosts.has_guessed_time() {
            return;
        }
        let (end, left) = (&self.end, remaining.unwrap_or_default());
        assert!(
            scheduler::now() + left + SLACK >= end.start,
            "{key} expires early: {remaining:?} for {end:?}"
        );
        // The shard's time passes the end of a value only with a commit.
        let due = if left.is_zero() { end.end.max(network::lag_end()) } else { end.end };
        assert!(
            self.is_gone || asked + left <= due + SLACK,
            "{key} expires late: {left:?} for {end:?}"
        );
    }
}

/// Writes and reads until the run ends.
pub(crate) async fn work(run: &Run) {
    let client = run.hosts.client(Some(Duration::from_secs(3))).await;
    let mut sessions: Vec<Session> = Vec::new();
    for number in (0..).take_while(|_| !run.is_ending()) {
        if sessions.is_empty() || chance::one_in(4) {
            let (key, ttl, begun) = (
                format!("{}-{number}", chance::below(10)),
                chance::millis(100..20_000),
                scheduler::now(),
            );
            let put = client.put(Put::new(COLLECTION, key.clone(), "1").ttl(ttl)).await;
            if put.inspect_err(refuse_internal).is_ok() {
                sessions.push(Session {
                    key,
                    end: begun + ttl..scheduler::now() + ttl,
                    is_gone: false,
                });
            }
        } else if chance::one_in(20) {
            let at = chance::below(10).to_string();
            let split = client
                .split_partition(COLLECTION, chance::one_of(&[0, 1, 2]), Some(at.as_bytes()))
                .await;
            let _refused = split.inspect_err(refuse_internal);
        } else {
            let drawn = usize::try_from(chance::below(sessions.len() as u64)).unwrap();
            sessions[drawn].check(run, &client).await;
        }
        sleep(chance::millis(0..200)).await;
    }
}
