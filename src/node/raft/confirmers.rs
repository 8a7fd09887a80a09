//! The followers that confirm a leader's term for reads. A round contacts only as many of them as a quorum needs.

use std::{
    future::poll_fn,
    pin::pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{StreamExt as _, stream::BoxStream};
use prkdb_proto::tally::quorum_of;
use prkdb_proto::v1;

use super::membership::Member;

/// A round contacts all followers if its first choice has not responded within this time.
const FIRST_CHOICE_TIME_MAX: Duration = Duration::from_millis(2);

/// Whether a follower is in the leader's term. The request for an item is sent when that item is first polled.
pub(super) type Confirmations = BoxStream<'static, bool>;

/// The transport of confirmations.
pub(super) trait ConfirmationNetwork: Send + Sync + 'static {
    /// Returns an endless stream, in which a failed request counts as a refusal.
    fn confirmations(&self, replica: u64, member: &Member, leader: v1::Ballot) -> Confirmations;
}

/// The other voters of one membership, for one term. Those that confirmed the last round come first.
pub(super) struct Confirmers(Vec<Follower>);

struct Follower {
    responses: Confirmations,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Confirmed,
    Idle,
    Requested,
    /// The next response belongs to an earlier round, and so proves nothing about the reads of this round.
    Behind,
    Refused,
}

impl Confirmers {
    pub(super) fn new(followers: impl Iterator<Item = Confirmations>) -> Self {
        Self(followers.map(|responses| Follower { responses, state: State::Idle }).collect())
    }

    /// Returns whether enough followers to form a quorum with the leader have confirmed its term after the call.
    ///
    /// Cancel safety: the next round ignores the responses to this one.
    pub(super) async fn round(&mut self) -> bool {
        self.0.sort_by_key(|follower| follower.state);
        for follower in &mut self.0 {
            let is_behind = matches!(follower.state, State::Requested | State::Behind);
            follower.state = if is_behind { State::Behind } else { State::Idle };
        }
        let needed = quorum_of(self.0.len() + 1) - 1;
        let mut first_choice = pin!(tokio::time::sleep(FIRST_CHOICE_TIME_MAX));
        poll_fn(|task| {
            match self.poll_quorum(needed, needed, task) {
                Poll::Ready(true) => return Poll::Ready(true),
                Poll::Ready(false) => {}
                Poll::Pending => ready!(first_choice.as_mut().poll(task)),
            }
            self.poll_quorum(self.0.len(), needed, task)
        })
        .await
    }

    /// Returns whether `needed` of the first `contacted` followers confirm.
    fn poll_quorum(
        &mut self,
        contacted: usize,
        needed: usize,
        task: &mut Context<'_>,
    ) -> Poll<bool> {
        let mut confirmed = 0;
        let mut pending = 0;
        for follower in self.0.iter_mut().take(contacted) {
            match follower.poll(task) {
                Poll::Ready(confirms) => confirmed += usize::from(confirms),
                Poll::Pending => pending += 1,
            }
        }
        if confirmed < needed && confirmed + pending >= needed {
            return Poll::Pending;
        }
        Poll::Ready(confirmed >= needed)
    }
}

impl Follower {
    fn poll(&mut self, task: &mut Context<'_>) -> Poll<bool> {
        if self.state == State::Behind {
            ready!(self.responses.poll_next_unpin(task));
            self.state = State::Idle;
        }
        if matches!(self.state, State::Idle | State::Requested) {
            self.state = State::Requested;
            let confirms = ready!(self.responses.poll_next_unpin(task)) == Some(true);
            self.state = if confirms { State::Confirmed } else { State::Refused };
        }
        Poll::Ready(self.state == State::Confirmed)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};

    use super::*;

    /// Each follower has the delay in milliseconds and the result of its responses. A further request fails the test.
    fn confirmers(followers: &[&'static [(u64, bool)]]) -> Confirmers {
        Confirmers::new(followers.iter().map(|responses| {
            let responses = stream::iter(responses.to_vec()).then(|(delay, confirms)| async move {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                confirms
            });
            responses.chain(stream::poll_fn(|_| panic!("a needless request"))).boxed()
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn round_needs_exactly_a_quorum() {
        const YES: &[(u64, bool)] = &[(1, true)];
        const NO: &[(u64, bool)] = &[(1, false)];
        assert!(confirmers(&[YES, &[]]).round().await);
        assert!(confirmers(&[YES, YES, &[], &[]]).round().await);
        assert!(confirmers(&[NO, YES, NO, YES]).round().await);
        assert!(!confirmers(&[NO]).round().await);
        assert!(!confirmers(&[YES, NO, NO]).round().await);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_follower_is_replaced_and_its_late_response_does_not_count() {
        let mut all = confirmers(&[&[(50, true), (1, false)], &[(1, true), (1, true), (1, false)]]);
        assert!(all.round().await);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(all.round().await);
        assert!(!all.round().await);
    }

    #[tokio::test(start_paused = true)]
    async fn response_to_a_cancelled_round_does_not_count() {
        let mut all = confirmers(&[&[(1, true), (1, false)]]);
        assert_eq!(all.round().now_or_never(), None);
        assert!(!all.round().await);
    }
}
