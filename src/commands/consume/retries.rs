//! Decides what follows when the command of `--exec` has failed.

use std::{fmt, time::Duration};

use super::args::Args;

/// The exit code with which a command rejects its record: `EX_DATAERR` of `sysexits.h`.
const REJECTED: u8 = 65;
const DELAY_DEFAULT: Duration = Duration::from_secs(1);
/// The pause does not double beyond this time.
const DELAY_MAX: Duration = Duration::from_hours(1);
/// More failures without a success indicate an outage, which must not turn the whole collection into dead letters.
pub(super) const DEAD_LETTERS_IN_A_ROW_MAX: u32 = 10;

/// Why a delivery has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Exited(u8),
    TimedOut(Duration),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "exit code {code}"),
            Self::TimedOut(limit) => {
                write!(f, "timed out after {}", humantime::format_duration(*limit))
            }
        }
    }
}

/// What follows a failed delivery.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Deliver the record again after this pause.
    Retry(Duration),
    DeadLetter,
    /// Exit, because there is no collection for dead letters.
    Stop,
    /// Exit, because too many records in a row have failed.
    Outage,
}

/// The retry policy of a run.
pub(super) struct Retries {
    deliveries_max: u32,
    first_delay: Duration,
    has_dead_letters: bool,
    /// Dead letters since the last success, without the records that the command has rejected.
    failed_in_a_row: u32,
}

impl Retries {
    pub(super) fn of(args: &Args) -> Self {
        Self {
            deliveries_max: args.max_deliveries.unwrap_or(1),
            first_delay: args.retry_delay.unwrap_or(DELAY_DEFAULT),
            has_dead_letters: args.dead_letters.is_some(),
            failed_in_a_row: 0,
        }
    }

    pub(super) fn note_success(&mut self) {
        self.failed_in_a_row = 0;
    }

    /// Decides what follows the failure of a delivery. Deliveries count from 1.
    pub(super) fn after(&mut self, fault: Fault, delivery: u32) -> Next {
        let is_rejected = fault == Fault::Exited(REJECTED);
        if !is_rejected && delivery < self.deliveries_max {
            let doubled = self.first_delay.saturating_mul(2_u32.saturating_pow(delivery - 1));
            return Next::Retry(doubled.min(DELAY_MAX).max(self.first_delay));
        }
        if !self.has_dead_letters {
            return Next::Stop;
        }
        if !is_rejected {
            if self.failed_in_a_row == DEAD_LETTERS_IN_A_ROW_MAX {
                return Next::Outage;
            }
            self.failed_in_a_row += 1;
        }
        Next::DeadLetter
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAILED: Fault = Fault::Exited(1);

    fn retries(deliveries_max: u32, first_delay: Duration) -> Retries {
        Retries { deliveries_max, first_delay, has_dead_letters: true, failed_in_a_row: 0 }
    }

    #[test]
    fn pause_doubles_up_to_an_hour_and_is_never_below_the_first_pause() {
        let mut usual = retries(1000, DELAY_DEFAULT);
        for (delivery, seconds) in [(1, 1), (2, 2), (12, 2048), (13, 3600), (999, 3600)] {
            assert_eq!(usual.after(FAILED, delivery), Next::Retry(Duration::from_secs(seconds)));
        }
        assert_eq!(usual.after(FAILED, 1000), Next::DeadLetter);
        let long = Duration::from_hours(2);
        assert_eq!(retries(5, long).after(FAILED, 3), Next::Retry(long));
    }

    #[test]
    fn rejected_records_neither_count_as_an_outage_nor_end_it() {
        let mut policy = retries(2, DELAY_DEFAULT);
        for _ in 0..DEAD_LETTERS_IN_A_ROW_MAX {
            assert_eq!(policy.after(FAILED, 2), Next::DeadLetter);
            assert_eq!(policy.after(Fault::Exited(REJECTED), 1), Next::DeadLetter);
        }
        assert_eq!(policy.after(Fault::TimedOut(DELAY_DEFAULT), 2), Next::Outage);
        policy.note_success();
        assert_eq!(policy.after(FAILED, 2), Next::DeadLetter);
    }
}
