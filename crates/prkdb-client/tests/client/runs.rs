//! Concurrent puts share a request, and still have their own results.

use prkdb_client::{Client, ClientError, Delete, ErrorCode, Outcome, Put, Written};
use prkdb_proto::v1::{self, exchange_request::Operation};
use prkdb_testkit::fake::{Step, refusal};

use crate::server::Fake;

/// Returns a client whose stream is open, and whose operations have no deadline.
async fn connected(accepts_put_runs: bool) -> (Fake, Client) {
    let fake = Fake::start().await;
    fake.state().accepts_put_runs = accepts_put_runs;
    let client = fake.client().await.with_deadline(None);
    client.put(Put::new("default", "other", "0")).await.unwrap();
    fake.state().writes.clear();
    (fake, client)
}

fn put(value: &'static str) -> Put {
    Put::new("default", "k", value)
}

/// Starts three puts at once. The first is sent alone; returns the results of the others.
async fn burst(client: &Client) -> [Result<Written, ClientError>; 2] {
    let alone = client.put(Put::new("default", "other", "1"));
    let (_, second, third) =
        tokio::join!(biased; alone, client.put(put("2")), client.put(put("3")));
    [second, third]
}

fn runs(fake: &Fake) -> Vec<v1::PutRunRequest> {
    let writes = fake.state().writes.clone();
    let run = |write| if let Operation::PutRun(run) = write { Some(run) } else { None };
    writes.into_iter().filter_map(run).collect()
}

#[tokio::test]
async fn concurrent_puts_form_a_run_only_if_the_cluster_accepts_runs() {
    for accepts in [false, true] {
        let (fake, client) = connected(accepts).await;
        let results = burst(&client).await.map(Result::unwrap);
        assert_eq!(results.map(|it| (it.offset, it.existed)), [(2, Some(false)), (3, Some(true))]);
        assert_eq!(runs(&fake).len(), usize::from(accepts));
    }
}

#[tokio::test]
async fn a_put_does_not_overtake_an_earlier_delete() {
    let (fake, client) = connected(true).await;
    let delete = client.delete(Delete::new("default", "k"));
    let (_, deleted, last) = tokio::join!(biased; burst(&client), delete, client.put(put("4")));
    assert_eq!((deleted.unwrap().offset, last.unwrap().offset), (4, 5));
    assert_eq!(runs(&fake).len(), 2);
}

#[tokio::test]
async fn a_run_whose_response_is_lost_is_retried_unchanged() {
    let (fake, client) = connected(true).await;
    fake.script([Step::Serve, Step::ApplyAndCut]);
    let results = burst(&client).await.map(Result::unwrap);
    assert_eq!(results.map(|it| (it.offset, it.duplicate)), [(2, true), (3, true)]);
    let [mut first, retry] = runs(&fake).try_into().unwrap();
    first.producer.as_mut().unwrap().is_first_attempt = false;
    assert_eq!(first, retry);
}

fn full_index() -> Step {
    Step::Refuse(refusal(ErrorCode::IndexMemory, v1::Outcome::NotApplied))
}

#[tokio::test]
async fn a_refused_put_does_not_fail_the_rest_of_its_run() {
    let (fake, client) = connected(true).await;
    fake.script([Step::Serve, full_index(), full_index()]);
    let [second, third] = burst(&client).await;
    assert_eq!(second.unwrap_err().code(), ErrorCode::IndexMemory);
    assert_eq!(third.unwrap().offset, 2);
}

#[tokio::test]
async fn a_refused_retry_is_not_split_because_the_first_attempt_may_still_arrive() {
    let (fake, client) = connected(true).await;
    fake.script([Step::Serve, Step::Cut, full_index(), full_index()]);
    for result in burst(&client).await {
        assert_eq!(result.unwrap_err().outcome(), Some(Outcome::Unknown));
    }
    assert_eq!(runs(&fake).len(), 2);
}
