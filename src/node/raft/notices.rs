//! Saves a saturated leader the requests that only announce a commit.
//!
//! openraft sends a request without entries after each commit, and the replica answers it. Under load that is half of all
//! messages, although the next entry follows at once and has the same news.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, StreamExt as _, stream};
use openraft::raft::AppendEntriesRequest;

use super::types::TypeConfig;

/// How long a request without entries waits for the next request.
const NOTICE_WAIT: Duration = Duration::from_millis(1);

type Request = AppendEntriesRequest<TypeConfig>;

/// Returns whether `next` says everything that `notice` does, and gets the same refusal if there is one.
fn replaces(next: &Request, notice: &Request) -> bool {
    assert!(notice.entries.is_empty(), "no entry is left out");
    (next.vote == notice.vote && next.prev_log_id == notice.prev_log_id)
        && next.leader_commit >= notice.leader_commit
}

/// Returns the requests in their order. While `is_saturated`, it omits one without entries if the next one replaces it soon.
pub(super) fn with_next_entry(
    requests: impl Stream<Item = Request> + Unpin,
    is_saturated: Arc<AtomicBool>,
) -> impl Stream<Item = Request> {
    let state = (requests.fuse(), None, is_saturated);
    stream::unfold(state, |(mut requests, mut later, is_saturated)| async move {
        let mut request: Request = match later.take() {
            Some(request) => request,
            None => requests.next().await?,
        };
        if request.entries.is_empty()
            && is_saturated.load(Ordering::Relaxed)
            && let Ok(Some(next)) = tokio::time::timeout(NOTICE_WAIT, requests.next()).await
        {
            if replaces(&next, &request) {
                request = next;
            } else {
                later = Some(next);
            }
        }
        Some((request, (requests, later, is_saturated)))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use openraft::{Entry, EntryPayload, impls::Vote};
    use prkdb_storage::log::entry::LogId;

    use super::*;
    use crate::raft::types::to_log_id;

    /// The term of the vote, the entry before, the number of entries, and the commit.
    type Shape = (u64, u64, u64, u64);

    fn request((term, before, entries, commit): Shape) -> Request {
        let id = |index| to_log_id(LogId { term: 1, index });
        let entry = |at| Entry { log_id: id(before + at), payload: EntryPayload::Blank };
        Request {
            vote: Vote::new_committed(term, 1),
            prev_log_id: Some(id(before)),
            entries: (1..=entries).map(entry).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    async fn assert_sent(is_saturated: bool, given: &[Shape], expected: &[Shape]) {
        let given = stream::iter(given.iter().copied().map(request));
        let sent: Vec<_> = with_next_entry(given, Arc::new(is_saturated.into())).collect().await;
        let expected: Vec<_> = expected.iter().copied().map(request).collect();
        assert_eq!(format!("{sent:?}"), format!("{expected:?}"));
    }

    #[tokio::test]
    async fn only_a_notice_that_the_next_request_repeats_is_omitted() {
        let usual = [(1, 4, 1, 4), (1, 5, 0, 5), (1, 5, 2, 5), (1, 7, 0, 7)];
        assert_sent(false, &usual, &usual).await;
        assert_sent(true, &usual, &[usual[0], usual[2], usual[3]]).await;
        for other in [(2, 5, 1, 5), (1, 6, 1, 5), (1, 5, 1, 4)] {
            assert_sent(true, &[usual[1], other], &[usual[1], other]).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_notice_is_sent_although_nothing_follows() {
        for is_saturated in [false, true] {
            let given = stream::iter([request((1, 5, 0, 5))]).chain(stream::pending());
            let mut sent = pin!(with_next_entry(given, Arc::new(is_saturated.into())));
            assert_eq!(sent.next().now_or_never().is_none(), is_saturated);
            if is_saturated {
                assert!(sent.next().await.is_some());
            }
        }
    }
}
