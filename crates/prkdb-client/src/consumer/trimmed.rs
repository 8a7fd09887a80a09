//! Skips records that were removed before they were read.

use std::task::{Context, Poll, ready};

use prkdb_proto::v1::list_offsets_reply;
use prkdb_types::ErrorCode;

use super::Consumer;
use crate::{error::ClientError, work::Work};

/// A consumer's handling of removed records.
#[derive(Default)]
pub(super) struct Trimmed {
    /// Continue with the first record that is left; otherwise end with an error.
    pub(super) is_skipped: bool,
    /// Number of skipped offsets.
    pub(super) skipped: u64,
    /// A server's refusal of an offset, and the request for the current starts of the partitions that followed it.
    pub(super) asking: Option<(ClientError, Work<Bounds>)>,
}

pub(super) type Bounds = Result<Vec<list_offsets_reply::Item>, ClientError>;

impl std::fmt::Debug for Trimmed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Trimmed")
            .field("is_skipped", &self.is_skipped)
            .field("skipped", &self.skipped)
            .finish_non_exhaustive()
    }
}

impl Consumer {
    /// If records are removed before they are read, continues with the first one that is left. Default: it ends with
    /// `offset_out_of_range`.
    #[must_use]
    pub fn skip_trimmed(mut self) -> Self {
        self.trimmed.is_skipped = true;
        self
    }

    /// Returns the number of offsets that were skipped because their records had been removed.
    pub fn trimmed(&self) -> u64 {
        self.trimmed.skipped
    }

    /// Handles an error of a stream; returns it unless the consumer skips removed records.
    pub(super) fn take_refusal(&mut self, error: ClientError) -> Result<(), ClientError> {
        if !self.trimmed.is_skipped || error.code() != ErrorCode::OffsetOutOfRange {
            return Err(error);
        }
        self.trimmed.asking = Some((error, self.feeds.ask_bounds()));
        Ok(())
    }

    /// Moves the cursors to the first records that are left, after a server has refused an offset.
    pub(super) fn poll_trimmed(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), ClientError>> {
        let Some((_, asking)) = &mut self.trimmed.asking else { return Poll::Ready(Ok(())) };
        let bounds = ready!(asking.poll(context));
        let refusal = self.trimmed.asking.take().map(|(refusal, _)| refusal);
        let mut skipped = 0;
        for bound in bounds? {
            let next = self.cursors.get(bound.partition).map(super::cursors::Cursor::next);
            if let Some(next) = next.filter(|next| *next < bound.log_start) {
                skipped = u64::saturating_add(skipped, bound.log_start - next);
                self.cursors.advance(bound.partition, bound.log_start);
            }
        }
        // An open stream may still have records that a cursor has just skipped.
        self.feeds.restart();
        self.trimmed.skipped = self.trimmed.skipped.saturating_add(skipped);
        match refusal {
            // The refusal had another reason, and would be repeated.
            Some(refusal) if skipped == 0 => Poll::Ready(Err(refusal)),
            _ => Poll::Ready(Ok(())),
        }
    }
}
