//! Decides until when members are alive. Pure: the time is an argument.
//!
//! Each heartbeat extends a member's session. If the connection of a member with recent heartbeats ends, its process
//! has ended, or it reconnects in a moment. A member without recent heartbeats hangs and keeps its session, because
//! the transport also closes connections that are merely silent.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// Time for a member to reconnect after its connection ended.
const BACK: Duration = Duration::from_secs(1);
/// A member without a heartbeat for this long hangs. Heartbeats come more often than that.
const HANGS: Duration = Duration::from_secs(8);

/// Last heartbeat and deadline of each member.
#[derive(Clone, Debug, Default)]
pub(super) struct Attendance {
    members: BTreeMap<String, Presence>,
}

#[derive(Clone, Copy, Debug)]
struct Presence {
    session: Duration,
    /// `None`: no heartbeat since this node coordinates the group.
    last_heartbeat: Option<Instant>,
    until: Instant,
}

/// How long to wait for a member whose connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Wait {
    /// [`BACK`].
    Moment,
    /// Wait for its session timeout: it rejoins under its instance id.
    Session,
}

impl Attendance {
    /// Starts a session of a member.
    pub(super) fn expect(&mut self, id: &str, session: Duration, now: Instant) {
        let presence = Presence { session, last_heartbeat: None, until: now + session };
        self.members.insert(id.to_owned(), presence);
    }

    /// Returns whether a member has a session.
    pub(super) fn has(&self, id: &str) -> bool {
        self.members.contains_key(id)
    }

    /// Records a heartbeat.
    pub(super) fn heartbeat(&mut self, id: &str, now: Instant) {
        if let Some(presence) = self.members.get_mut(id) {
            presence.last_heartbeat = Some(now);
            presence.until = now + presence.session;
        }
    }

    /// Records that the connection of a member ended.
    pub(super) fn lose(&mut self, id: &str, wait: Wait, now: Instant) {
        if let Some(presence) = self.members.get_mut(id)
            && wait == Wait::Moment
            && presence
                .last_heartbeat
                .is_some_and(|last_heartbeat| now.duration_since(last_heartbeat) < HANGS)
        {
            presence.until = presence.until.min(now + BACK);
        }
    }

    /// Removes all members except these.
    pub(super) fn retain(&mut self, is_member: impl Fn(&str) -> bool) {
        self.members.retain(|id, _| is_member(id));
    }

    /// Returns the members whose deadline has passed.
    pub(super) fn lapsed(&self, now: Instant) -> Vec<String> {
        let over = self.members.iter().filter(|(_, presence)| presence.until <= now);
        over.map(|(id, _)| id.clone()).collect()
    }

    /// Returns the next deadline.
    pub(super) fn next_lapse(&self) -> Option<Instant> {
        self.members.values().map(|presence| presence.until).min()
    }

    /// Returns the time since the last heartbeat of a member; `None` if there was none.
    pub(super) fn idle_time(&self, id: &str, now: Instant) -> Option<Duration> {
        Some(now.duration_since(self.members.get(id)?.last_heartbeat?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: Duration = Duration::from_secs(45);

    fn after(change: impl Fn(&mut Attendance, Instant)) -> Duration {
        let began = Instant::now();
        let mut attendance = Attendance::default();
        attendance.expect("a", SESSION, began);
        change(&mut attendance, began);
        let lapse = attendance.next_lapse().unwrap();
        assert_eq!(attendance.lapsed(lapse - Duration::from_millis(1)), Vec::<String>::new());
        assert_eq!(attendance.lapsed(lapse), ["a"]);
        lapse - began
    }

    #[test]
    fn a_member_is_waited_for_as_long_as_it_may_still_come() {
        let second = Duration::from_secs(1);
        assert_eq!(after(|_, _| {}), SESSION, "it has not come back yet");
        assert_eq!(after(|members, began| members.heartbeat("a", began + 9 * second)), 54 * second);
        let lost = |silent: u32, wait| {
            after(move |members, began| {
                members.heartbeat("a", began);
                members.lose("a", wait, began + silent * second);
            })
        };
        assert_eq!(lost(3, Wait::Moment), 3 * second + BACK, "its process ended");
        assert_eq!(lost(30, Wait::Moment), SESSION, "it hangs");
        assert_eq!(lost(3, Wait::Session), SESSION, "it is restarted");
    }
}
