//! Reduces the size of a lane's fetches after a timeout.
//!
//! A fetch or an append must end within the timeout, or it is repeated from its start. Over a slow link, or with a quota, one of the
//! largest size would never end.

use std::{cell::RefCell, collections::BTreeMap};

/// The bytes of the fetches of all lanes together.
const ALL_BYTES_MAX: usize = 16 << 20;
/// The bytes of a lane's smallest fetch.
pub(super) const BYTES_MIN: usize = 1 << 20;
/// The size grows by this much with each fetch, so that timeouts are rare on a link that stays slow.
const GROWTH_BYTES: usize = 256 << 10;

/// The size of the next fetch from each broker.
#[derive(Debug, Default)]
pub(super) struct FetchSizes(RefCell<BTreeMap<i32, usize>>);

impl FetchSizes {
    /// Returns the size of a lane's next fetch, if there are `lanes` in all.
    pub(super) fn next(&self, broker: i32, lanes: usize) -> usize {
        let largest = (ALL_BYTES_MAX / lanes.max(1)).max(BYTES_MIN);
        let mut sizes = self.0.borrow_mut();
        let next = sizes.entry(broker).or_insert(largest);
        let size = largest.min(*next);
        *next = size + GROWTH_BYTES;
        size
    }

    /// Records that a cluster has not responded to a lane's fetch or append.
    pub(super) fn note_timeout(&self, broker: i32) {
        self.0.borrow_mut().insert(broker, BYTES_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_smallest_after_a_timeout_and_grows_back_to_the_share_of_its_lane() {
        let sizes = FetchSizes::default();
        let kibibytes = |broker, lanes| sizes.next(broker, lanes) >> 10;
        assert_eq!([kibibytes(1, 1), kibibytes(1, 1), kibibytes(1, 64)], [16_384, 16_384, 1024]);
        sizes.note_timeout(1);
        assert_eq!(kibibytes(2, 8), 2048, "another lane has its own size");
        assert_eq!([8; 6].map(|lanes| kibibytes(1, lanes)), [1024, 1280, 1536, 1792, 2048, 2048]);
    }
}
