//! Writes the lines of a node's log on a thread of its own, so that a full pipe or a hanging disk blocks no other thread.

use std::{
    collections::VecDeque,
    io::{self, Write},
    sync::{Arc, Condvar, Mutex, PoisonError},
    thread,
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_storage::bug::bug;

/// Lines are dropped while this many bytes wait to be written.
const BYTES_MAX: usize = 4 << 20;

/// A bounded queue of log lines. Each write to it is one line. A clone is another handle.
#[derive(Clone, Debug)]
pub struct LogQueue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines`, and of the line that is being written.
    bytes: usize,
    dropped: u64,
}

impl LogQueue {
    /// Starts the thread that writes the lines to `output`. It runs until the process exits.
    ///
    /// # Errors
    /// The system cannot create a thread.
    pub fn start(mut output: impl Write + Send + 'static) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let queue = Self(Arc::clone(&shared));
        thread::Builder::new().name("log".to_owned()).spawn(move || {
            loop {
                shared.write_next(&mut output);
            }
        })?;
        Ok(queue)
    }

    /// Waits until all lines are written, but at most for `time_max`.
    pub fn wait_until_written(&self, time_max: Duration) {
        let state = lock(&self.0.state);
        drop(self.0.changed.wait_timeout_while(state, time_max, |state| state.bytes > 0));
    }
}

impl Shared {
    fn write_next(&self, output: &mut impl Write) {
        let waited = self.changed.wait_while(lock(&self.state), |state| state.lines.is_empty());
        let line =
            waited.unwrap_or_else(PoisonError::into_inner).lines.pop_front().unwrap_or_default();
        // There is no other place to report that the log cannot be written.
        let _failed = output.write_all(&line);
        let mut state = lock(&self.state);
        state.bytes -= line.len();
        if state.lines.is_empty() {
            let dropped = std::mem::take(&mut state.dropped);
            drop(state);
            if dropped > 0 {
                tracing::warn!(
                    dropped,
                    "log lines were dropped, because standard error was blocked"
                );
            }
            self.changed.notify_all();
        }
    }
}

impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = lock(&self.0.state);
        if state.bytes >= BYTES_MAX {
            state.dropped += 1;
            return Ok(line.len());
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        drop(state);
        self.0.changed.notify_all();
        if bug!(LogBlocksCaller) {
            self.wait_until_written(Duration::from_hours(1));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use prkdb_testkit::TIME_LIMIT;

    use super::*;

    #[test]
    fn lines_beyond_the_limit_are_counted_while_nobody_reads_and_the_others_keep_their_order() {
        const LINE_BYTES: usize = BYTES_MAX / 4;
        let (mut reader, writer) = io::pipe().unwrap();
        let mut queue = LogQueue::start(writer).unwrap();
        for number in 0..6 {
            queue.write_all(&vec![number; LINE_BYTES]).unwrap();
        }
        queue.wait_until_written(Duration::ZERO);
        assert_eq!(lock(&queue.0.state).dropped, 2);

        let mut line = vec![0; LINE_BYTES];
        for number in 0..4 {
            reader.read_exact(&mut line).unwrap();
            assert!(line.iter().all(|byte| *byte == number));
        }
        queue.wait_until_written(TIME_LIMIT);
        assert_eq!(lock(&queue.0.state).dropped, 0);
        queue.write_all(b"later").unwrap();
        assert_eq!(reader.read(&mut line).unwrap(), 5);
    }
}
