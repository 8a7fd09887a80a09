//! The process of a mirror between a model of a broker and a real shard, on a paused clock.
//!
//! `PRKDB_SEEDS` sets how many seeds of the model run, from `PRKDB_SEED` on.

#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]
#![expect(clippy::indexing_slicing, reason = "a partition that is missing is a defect of the test")]

mod broker;
mod cases;
mod engine;
mod model;
mod responses;
mod shard;

use std::{cell::RefCell, time::Duration};

use prkdb_documents::failure::Failure;
use prkdb_mirror::{Observer, Options, Patterns};

/// Keeps what a process has told its operator.
#[derive(Default)]
struct Messages {
    lines: RefCell<Vec<String>>,
    progress: RefCell<Vec<(u64, u64)>>,
}

impl Observer for Messages {
    fn warning(&self, message: &str) {
        self.lines.borrow_mut().push(format!("warning: {message}"));
    }

    fn failed(&self, failure: &Failure) {
        self.lines.borrow_mut().push(format!("failed: {}", failure.message()));
    }

    fn notice(&self, message: &str) {
        self.lines.borrow_mut().push(message.to_owned());
    }

    fn progress(&self, copied: u64, total: u64) {
        self.progress.borrow_mut().push((copied, total));
    }
}

fn patterns(list: &[&str]) -> Patterns {
    Patterns::new(list.iter().map(|pattern| (*pattern).to_owned()).collect())
}

fn options(exits_at_end: bool) -> Options {
    let timeout = Some(Duration::from_secs(10));
    Options {
        topics: patterns(&["*"]),
        skipped_groups: patterns(&[]),
        no_index: false,
        exits_at_end,
        timeout,
    }
}

/// Runs a test on a clock that jumps whenever all tasks wait.
fn paused<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    let limited = async { tokio::time::timeout(Duration::from_hours(2), Box::pin(test)).await };
    runtime.block_on(limited).expect("the test does not end")
}
