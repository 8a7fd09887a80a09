//! How long the disk takes for a sync, which decides how long an election may take.
//!
//! A vote counts once it is synced, by the candidate and by the voters. With a slow disk and the
//! usual timeouts every candidate gives up before it can win.

use std::{io::IoSlice, path::Path, time::Duration};

use tracing::{info, warn};

use crate::Node;

/// The file that is written for the measurement.
const NAME: &str = "SYNC.tmp";
/// Number of measurements; the median counts.
const TRIES: usize = 3;
/// How many syncs fit into the shortest time without a leader: a vote of the candidate, one of its voters, and as much
/// for the disk's other work.
const SYNCS: u32 = 4;

/// Returns the shortest and longest time without a leader before an election: as configured, or longer on a slow disk.
pub(super) fn election_timeout(
    (shortest, longest): (Duration, Duration),
    dir: &Path,
    node: &Node,
) -> (Duration, Duration) {
    let sync = match measure(dir, node) {
        Ok(sync) => sync,
        Err(error) => {
            warn!(%error, "cannot measure the sync time");
            return (shortest, longest);
        }
    };
    let slower = follow((shortest, longest), sync);
    if slower.0 > shortest {
        let (sync_ms, election_ms) = (sync.as_millis(), slower.1.as_millis());
        info!(sync_ms, election_ms, "the disk is slow: elections take longer");
    }
    slower
}

fn follow((shortest, longest): (Duration, Duration), sync: Duration) -> (Duration, Duration) {
    let spread = longest.saturating_sub(shortest);
    let slow = sync * SYNCS;
    if slow <= shortest { (shortest, longest) } else { (slow, slow + spread + 2 * sync) }
}

fn measure(dir: &Path, node: &Node) -> std::io::Result<Duration> {
    let (path, disk, clock) = (dir.join(NAME), node.disk(), node.clock());
    // A start that was killed leaves it.
    let _missing = disk.remove(&path);
    let file = disk.create(&path)?;
    let mut times = Vec::with_capacity(TRIES);
    for _ in 0..TRIES {
        let began = clock.monotonic();
        file.write_at(file.len()?, &[IoSlice::new(&[0; 512])])?;
        file.sync_data()?;
        times.push(clock.monotonic().saturating_sub(began));
    }
    drop(file);
    disk.remove(&path)?;
    times.sort_unstable();
    Ok(times.get(TRIES / 2).copied().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elections_take_longer_on_a_slow_disk_alone() {
        let ms = Duration::from_millis;
        let usual = (ms(500), ms(800));
        assert_eq!(follow(usual, ms(5)), usual);
        assert_eq!(follow(usual, ms(125)), usual);
        assert_eq!(follow(usual, ms(600)), (ms(2400), ms(3900)));
    }
}
