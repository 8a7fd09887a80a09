//! Which error and outcome a series of faults ends in.

use super::*;

#[tokio::test(start_paused = true)]
async fn only_a_verdict_on_the_write_settles_an_attempt_without_an_answer() {
    for (effect, refusal, outcome) in [
        (Effect::Sequenced, ErrorCode::VersionMismatch, Outcome::NotApplied),
        (Effect::Sequenced, ErrorCode::PermissionDenied, Outcome::Unknown),
        (Effect::Sequenced, ErrorCode::Unauthenticated, Outcome::Unknown),
        (Effect::Sequenced, ErrorCode::CollectionNotFound, Outcome::Unknown),
        (Effect::Repeatable, ErrorCode::CollectionExists, Outcome::Unknown),
    ] {
        let mut attempts = Attempts::new("write", effect, None, 3);
        let (address, status) = ("a:1".to_owned(), Arc::new(Status::unavailable("reset")));
        attempts.next(Fault::Broken { address, status }).await.unwrap();
        let mut refused = detail::of_status(&Status::invalid_argument("no"));
        (refused.code, refused.outcome) = (refusal, Some(Outcome::NotApplied));
        let error = attempts.next(Fault::Refused(Box::new(refused))).await.unwrap_err();
        assert_eq!(error.outcome(), Some(outcome), "{refusal:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_while_connecting_again_keeps_the_reason() {
    for (sent, code) in [(false, "unreachable"), (true, "unknown_outcome")] {
        let deadline = Instant::now() + Duration::from_secs(1);
        let mut attempts = Attempts::new("put", Effect::Sequenced, Some(deadline), 3);
        let refused = Attempt::new("a:1", "refused".into());
        attempts.next(Fault::Unreachable(vec![refused])).await.unwrap();
        let error = attempts.next(Fault::Expired { sent }).await.unwrap_err();
        assert_eq!(error.code().name(), code);
    }
}

#[tokio::test(start_paused = true)]
async fn no_attempt_begins_so_late_that_it_would_lose_the_reason() {
    let began = Instant::now();
    let mut attempts = Attempts::new("get", Effect::None, Some(began + Duration::from_secs(1)), 3);
    sleep_until(began + Duration::from_millis(800)).await;
    let refused = Attempt::new("a:1", "refused".into());
    let error = attempts.next(Fault::Unreachable(vec![refused])).await.unwrap_err();
    assert_eq!(error.code().name(), "unreachable");
}

#[tokio::test(start_paused = true)]
async fn write_without_a_deadline_waits_for_a_single_node_until_the_timeout() {
    for (retries, timeout_secs, waited_secs) in [(3, 10, 10), (3, 100, 100), (0, 10, 0)] {
        let began = Instant::now();
        let mut attempts = Attempts::new("put", Effect::Sequenced, None, retries)
            .outlasting_restart(Some(Duration::from_secs(timeout_secs)));
        let error = loop {
            let refused = Attempt::new("a:1", "refused".into());
            if let Err(error) = attempts.next(Fault::Unreachable(vec![refused])).await {
                break error;
            }
        };
        assert_eq!(error.code().name(), "unreachable");
        assert!((waited_secs..waited_secs + 5).contains(&began.elapsed().as_secs()));
    }
}
