//! Runs a command until it ends, or until a signal stops it.

use std::{cell::Cell, os::fd::AsFd as _, time::Duration};

use futures_util::future::LocalBoxFuture;
use prkdb_documents::{
    exit,
    failure::{Failure, Outcome, Result, Stop},
};
use tokio::{
    io::Interest,
    net::unix::pipe,
    signal::unix::{Signal, SignalKind, signal},
};

use crate::support::{interrupt, output::Output, session::Session};

/// Time for a command to clean up after a signal.
pub(crate) const CLEARING_UP: Duration = Duration::from_secs(5);
/// Time to wait for the reader of stdout after a signal.
const STUCK: Duration = Duration::from_secs(2);

/// Runs a command on the calling thread.
///
/// # Errors
/// Errors of the command; 130 or 143 after a signal.
pub fn block_on(
    session: &mut Session,
    command: impl AsyncFnOnce(&mut Session) -> Result,
) -> Result {
    run_in(runtime()?, &session.is_writing.clone(), Box::pin(command(session)))
}

/// Like [`block_on`], for a command with unlimited output. A slow reader of stdout blocks neither its connection nor,
/// for long, a signal.
///
/// # Errors
/// As [`block_on`].
pub fn block_on_beside(
    session: &mut Session,
    command: impl AsyncFnOnce(&mut Session) -> Result,
) -> Result {
    let runtime = threaded_runtime()?;
    runtime.spawn(end_a_stuck_process());
    run_in(runtime, &session.is_writing.clone(), Box::pin(command(session)))
}

/// Like [`block_on_beside`], for a command that prints while other parts of it use the session.
///
/// # Errors
/// As [`block_on`].
pub(crate) fn block_on_with_output(
    session: &mut Session,
    command: impl AsyncFnOnce(&Session, &mut Output) -> Result,
) -> Result {
    let unused = Output::to(Box::new(std::io::sink()), session.output.options.clone());
    let mut output = std::mem::replace(&mut session.output, unused);
    let ended = block_on_beside(session, async |session| command(session, &mut output).await);
    session.output = output;
    ended
}

/// Takes the command boxed, so that the runtime's code is compiled once and not for each command.
fn run_in(
    runtime: tokio::runtime::Runtime,
    is_writing: &Cell<bool>,
    command: LocalBoxFuture<'_, Result>,
) -> Result {
    let ended = runtime.block_on(async {
        let mut signals = Signals::new()?;
        tokio::select! {
            ended = command => ended,
            code = signals.next() => Err(interrupted(code, is_writing.get())),
        }
    });
    // Blocking work on other threads gets some time to clean up.
    runtime.shutdown_timeout(CLEARING_UP);
    ended
}

/// Ends the process after a signal if the main thread is blocked by the reader of stdout. Does nothing if the runtime
/// ends in time, since it is dropped with it.
pub async fn end_a_stuck_process() {
    let Ok(mut signals) = Signals::new() else { return };
    let code = signals.next().await;
    tokio::time::sleep(STUCK).await;
    #[expect(clippy::exit, reason = "the thread that would return from main does not come back")]
    std::process::exit(interrupt::pass_on(code).into());
}

/// Runs a read that may wait for a pipe on its own thread, so that a signal can stop the command meanwhile. The thread is never
/// joined.
///
/// # Errors
/// Errors of the read; exit 13 if the thread cannot be started.
pub(crate) async fn read_beside<T: Send + 'static>(
    read: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().spawn(move || drop(sender.send(read())));
    thread.map_err(|error| Failure::io("start the reading thread", &error))?;
    result.await.map_err(|ended| Failure::io("read the input", &std::io::Error::other(ended)))?
}

/// Waits until the reader of stdout has ended; forever if that cannot be detected.
pub async fn reader_gone() {
    let watched = std::io::stdout().as_fd().try_clone_to_owned();
    if let Ok(stdout) = watched.and_then(pipe::Sender::from_owned_fd_unchecked)
        && stdout.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    std::future::pending::<()>().await;
}

/// Returns a runtime on the calling thread, which starts faster than one with threads.
///
/// # Errors
/// Exit 13.
pub fn runtime() -> Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::io("start the runtime", &error).into())
}

/// Returns a runtime with one thread, for a command that blocks the calling thread.
///
/// # Errors
/// Exit 13.
pub fn threaded_runtime() -> Result<tokio::runtime::Runtime> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    runtime.map_err(|error| Failure::io("start the runtime", &error).into())
}

fn interrupted(code: u8, is_writing: bool) -> Stop {
    if is_writing {
        let message = "interrupted: the pending write may or may not be applied";
        return Failure::interrupted(code, message).outcome(Outcome::Unknown).into();
    }
    Stop::Quiet(code)
}

/// The signals that stop a client command.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    /// Installs handlers for the signals. Needs a tokio runtime.
    ///
    /// # Errors
    /// Exit 13.
    pub fn new() -> Result<Self> {
        let listen = |kind| -> Result<Signal> {
            signal(kind).map_err(|error| Failure::io("listen for signals", &error).into())
        };
        let signals = Self {
            interrupt: listen(SignalKind::interrupt())?,
            terminate: listen(SignalKind::terminate())?,
        };
        interrupt::listen().map_err(|error| Failure::io("listen for signals", &error))?;
        Ok(signals)
    }

    /// Waits for a second signal after one at `first`. An immediate one is part of the same request, because `timeout`
    /// signals both its child and its process group.
    pub async fn second(&mut self, first: tokio::time::Instant) -> u8 {
        loop {
            let code = self.next().await;
            if first.elapsed() >= prkdb_types::limits::SAME_SIGNAL {
                return code;
            }
        }
    }

    /// Waits for a signal; returns the exit code for it.
    ///
    /// Cancel safety: dropping the future loses no signal.
    pub async fn next(&mut self) -> u8 {
        tokio::select! {
            _ = self.interrupt.recv() => {
                // The handler that records it may not have run yet.
                interrupt::record();
                exit::INTERRUPTED
            }
            _ = self.terminate.recv() => exit::TERMINATED,
        }
    }
}
