//! Checks that no other program uses the machine during a measurement.

use std::{fs, time::Duration};

use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;

/// Duration of a sample, and number of samples before the machine counts as busy.
const SAMPLE: Duration = Duration::from_millis(500);
const SAMPLES: u32 = 10;
/// Largest load of a quiet machine, in percent of all processors.
const BUSY_PERCENT: u64 = 5;

/// Processor time since the machine was started, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Ticks {
    busy: u64,
    all: u64,
}

/// Refuses to measure while other programs use the processors. The node and the kernel may still be working after an
/// earlier measurement, so only a machine that stays busy is refused.
///
/// # Errors
/// Exit 1 if the machine is busy, unless `allow_busy` is set.
pub(super) async fn check_quiet(allow_busy: bool) -> Result {
    if allow_busy {
        return Ok(());
    }
    let Some(mut before) = ticks() else { return Ok(()) };
    let mut least = 100;
    for _ in 0..SAMPLES {
        tokio::time::sleep(SAMPLE).await;
        let Some(after) = ticks() else { return Ok(()) };
        least = least.min(percent(before, after));
        if least <= BUSY_PERCENT {
            return Ok(());
        }
        before = after;
    }
    let message = format!("the machine is busy: CPU usage is {least} %, limit {BUSY_PERCENT} %");
    Err(Failure::measurement(message).hint("stop other programs, or add --allow-busy").into())
}

/// Returns the processor time; `None` if the system does not provide it.
fn ticks() -> Option<Ticks> {
    parse(&fs::read_to_string("/proc/stat").ok()?)
}

/// Parses the fields user, nice, system, idle, iowait, irq, softirq and steal; idle and iowait are not busy.
fn parse(text: &str) -> Option<Ticks> {
    let line = text.lines().next()?.strip_prefix("cpu ")?;
    let mut all = 0;
    let mut idle = 0;
    for (index, word) in line.split_whitespace().take(8).enumerate() {
        let value: u64 = word.parse().ok()?;
        all += value;
        if matches!(index, 3 | 4) {
            idle += value;
        }
    }
    Some(Ticks { busy: all - idle, all })
}

fn percent(before: Ticks, after: Ticks) -> u64 {
    let all = after.all.saturating_sub(before.all).max(1);
    after.busy.saturating_sub(before.busy) * 100 / all
}

/// Returns random bytes for payloads, which cannot be compressed.
///
/// # Errors
/// Exit 1 if the system has none.
pub(super) fn random(length: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::of(ErrorCode::Internal, format!("generate random bytes: {error}"))
    })?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_and_idle_time_is_not_busy() {
        let before = parse("cpu  10 0 10 100 5 0 0 0 0 0\ncpu0 1\n").unwrap();
        let after = parse("cpu  20 0 10 180 15 0 0 0 0 0\n").unwrap();
        assert_eq!(before, Ticks { busy: 20, all: 125 });
        assert_eq!(percent(before, after), 10);
        assert_eq!(percent(before, before), 0);
    }
}
