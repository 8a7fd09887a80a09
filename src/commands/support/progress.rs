//! Progress on a terminal: a bar for a file, a spinner if the size is unknown.

use indicatif::{ProgressBar, ProgressStyle};

/// The progress display; hidden if progress is off.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Starts the display.
    pub(crate) fn new(is_on: bool, size: Option<u64>) -> Self {
        if !is_on {
            return Self(ProgressBar::hidden());
        }
        let (bar, template) = match size {
            Some(size) => (ProgressBar::new(size), "{bar:30} {bytes}/{total_bytes} {eta} {msg}"),
            None => (ProgressBar::no_length(), "{spinner} {elapsed} {msg}"),
        };
        match ProgressStyle::with_template(template) {
            Ok(style) => Self(bar.with_style(style)),
            Err(_) => Self(bar),
        }
    }

    /// Starts a bar for a task with `total` steps.
    pub(crate) fn of_task(is_on: bool, task: &'static str, total: u64) -> Self {
        if !is_on {
            return Self(ProgressBar::hidden());
        }
        let bar = ProgressBar::new(total).with_message(task);
        match ProgressStyle::with_template("{bar:30} {percent}% {eta} {msg}") {
            Ok(style) => Self(bar.with_style(style)),
            Err(_) => Self(bar),
        }
    }

    /// Adds completed steps.
    pub(crate) fn advance(&self, steps: u64) {
        self.0.inc(steps);
    }

    /// Sets the number of completed steps.
    pub(crate) fn reach(&self, steps: u64) {
        self.0.set_position(steps);
    }

    /// Returns a function that adds bytes to the display, from any thread.
    pub(crate) fn counter(&self) -> impl Fn(u64) + Send + Sync + use<> {
        let bar = self.0.clone();
        move |bytes| bar.inc(bytes)
    }

    /// Updates the display.
    pub(crate) fn set(&self, bytes: u64, records: u64) {
        if !self.0.is_hidden() {
            self.0.set_position(bytes);
            self.0.set_message(format!("{records} records"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
