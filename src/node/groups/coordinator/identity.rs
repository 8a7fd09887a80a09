//! Decides under which ID a member joins: pure functions.
//!
//! A member that was removed gets a new ID, so that it drops its positions. That ID ends with `~` and a checksum of the member's
//! first ID. If the response is lost, the retry finds the new ID by this suffix.

use prkdb_storage::bug;
use ring::digest::{SHA256, digest};

use crate::groups::Roster;

const CHECKSUM_BYTES: usize = 6;

/// Returns the ID of a joining member, whose `former` ID is empty at its first join. `unused` is the beginning of a new ID.
/// `None`: another process has taken the instance ID since the member was removed.
pub(super) fn choose(
    roster: &Roster,
    former: &str,
    instance: &str,
    unused: &str,
) -> Option<String> {
    if former.is_empty() {
        return Some(unused.to_owned());
    }
    if roster.members.get(former).is_some_and(|known| known.instance == instance) {
        return Some(former.to_owned());
    }
    let suffix = suffix(former);
    let mut is_taken = false;
    for (id, _) in roster.members.iter().filter(|(_, known)| known.instance == instance) {
        if id.ends_with(&suffix) && !bug!(OwnJoinNotRecognised) {
            return Some(id.clone());
        }
        is_taken = !instance.is_empty();
    }
    (!is_taken).then(|| format!("{unused}{suffix}"))
}

/// All later IDs of a member have the same suffix, so that it also recognises a join that was delayed beyond its next removal.
fn suffix(former: &str) -> String {
    let inherited = former.rsplit_once('~').and_then(|(_, it)| u64::from_str_radix(it, 16).ok());
    let checksum = inherited.unwrap_or_else(|| {
        let hash = digest(&SHA256, former.as_bytes());
        hash.as_ref().iter().take(CHECKSUM_BYTES).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    });
    format!("~{checksum:x}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::groups::Member;

    #[test]
    fn removed_member_recognises_its_own_joins_only() {
        for instance in ["", "pod"] {
            let mut roster = Roster::default();
            let second = choose(&roster, "first", instance, "second").unwrap();
            let third = choose(&roster, &second, instance, "third").unwrap();
            roster.join(&third, Member { instance: instance.to_owned(), ..Member::default() });
            for former in ["first", &second, &third] {
                assert_eq!(choose(&roster, former, instance, "new").as_ref(), Some(&third));
            }
            let other = choose(&roster, "other", instance, "new");
            assert_eq!(other.map(|id| id.starts_with("new~")), instance.is_empty().then_some(true));
        }
    }
}
