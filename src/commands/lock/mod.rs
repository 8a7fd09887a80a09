//! `prkdb lock`: runs a command while it holds a lock in the cluster.

mod lease;

use std::{
    ffi::OsString, os::unix::process::ExitStatusExt, pin::pin, process::Command, time::Duration,
};

use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
    values,
};
use prkdb_types::ErrorCode;
use rustix::process::Signal;
use tokio::time::{Instant, sleep_until, timeout};

use self::lease::{Attempt, Lease};
use crate::support::{
    complete,
    input::{self, Encoding},
    output::escape_bytes,
    process_group::{self, ProcessGroup, Received},
    runtime::runtime,
    session::Session,
    stderr::stderr_is_terminal,
};

const EXAMPLES: &str = "\
Examples:
  prkdb lock nightly-report -- date
  prkdb lock deploy --wait 5m -- printenv PRKDB_LOCK_TOKEN
  prkdb lock cleanup --wait 0 --conflict-exit-code 0 -- echo started

The exit code is that of COMMAND. It is 7 if the lock is still held after --wait, and 5 if the lock could not be renewed; \
COMMAND and its child processes are then stopped before the lock expires. PRKDB_LOCK_TOKEN is a number that is higher for each \
new holder of the lock.";

/// How often `lock` looks whether the processes of a stopped command have exited.
const CHECK_PROCESSES: Duration = Duration::from_millis(50);
/// When the lock is renewed, in percent of its time to live.
const RENEW_PERCENT: u32 = 20;
/// When the command gets SIGTERM, if the lock is still not renewed.
const TERMINATE_PERCENT: u32 = 80;
/// When the command is killed.
const KILL_PERCENT: u32 = 90;
/// Range of `--ttl`.
const TTL_RANGE: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_hours(24);
/// First and longest pause between two attempts to take the lock.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));

/// Arguments of `lock`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of the lock, which is a key
    name: OsString,
    /// Collection of the lock. Profiles and the environment do not change it, so that all machines use the same key
    #[arg(short, long, alias = "topic", value_name = "NAME", default_value = "default", add = complete::collections())]
    collection: String,
    /// Time after which the lock of a failed holder expires, from 1s to 24h
    #[arg(long, value_name = "DUR", default_value = "15s", value_parser = ttl)]
    ttl: Duration,
    /// Give up if the lock is not free within this time; 0 tries once [default: no limit]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    wait: Option<Duration>,
    /// Exit code if the lock is not free within --wait [default: 7]
    #[arg(long, value_name = "CODE")]
    conflict_exit_code: Option<u8>,
    /// Command and its arguments; no shell interprets them
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

fn ttl(text: &str) -> std::result::Result<Duration, String> {
    let ttl = values::duration(text)?;
    TTL_RANGE.contains(&ttl).then_some(ttl).ok_or_else(|| "must be from 1s to 24h".to_owned())
}

/// Runs `lock`.
///
/// # Errors
/// The exit code of the command; 2 if it cannot be started, 5 if the lock is lost, 7 if the lock is not free.
pub fn run(session: &mut Session, args: &Args) -> Result {
    let key = input::key(&args.name, Encoding::Bytes)?;
    let name = escape_bytes(&key);
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let mut signals = Received::from_user()?;
        let client = tokio::select! {
            client = session.streaming_client() => client?,
            signal = signals.next() => return Err(interrupted(signal)),
        };
        let mut lease = Lease::new(client, args.collection.clone(), key, args.ttl)?;
        let group = ProcessGroup::start()?;
        let taken = tokio::select! {
            taken = take(session, args, &name, &mut lease) => Ok(taken?),
            signal = signals.next() => Err(interrupted(signal)),
        };
        let ended = match taken {
            Ok(token) => {
                Box::pin(hold(args, (&name, token), &mut lease, group, &mut signals)).await
            }
            // The signal may have interrupted a write.
            Err(stop) => Err(stop),
        };
        if let Some(error) = &lease.renewal_error {
            session.stderr.warning(&format!("cannot renew lock '{name}': {error}"));
        }
        if !matches!(timeout(args.ttl / 3, lease.release()).await, Ok(Ok(()))) {
            let ttl = humantime::format_duration(args.ttl);
            session
                .stderr
                .warning(&format!("cannot release lock '{name}'; it expires within {ttl}"));
        }
        ended
    });
    runtime.shutdown_background();
    ended
}

fn interrupted(signal: Signal) -> Stop {
    Stop::Quiet(u8::try_from(128 + signal.as_raw()).unwrap_or(exit::FAILURE))
}

/// Waits for the lock, and returns its fencing token.
async fn take(session: &Session, args: &Args, name: &str, lease: &mut Lease) -> Result<u64> {
    let describe = |holder: Option<String>| holder.unwrap_or_else(|| "another value".to_owned());
    let give_up = args.wait.and_then(|wait| Instant::now().checked_add(wait));
    let (mut pause, mut reported, mut has_warned) = (PAUSES.0, String::new(), false);
    loop {
        let attempt = lease.try_take().await;
        let is_over = give_up.is_some_and(|at| Instant::now() >= at);
        if matches!(attempt, Ok(Attempt::Held(None))) && !std::mem::replace(&mut has_warned, true) {
            session.stderr.warning(&format!(
                "key '{name}' has a value that is not a lock; choose another name, or delete the key"
            ));
        }
        let obstacle = match attempt {
            Ok(Attempt::Taken(token)) => return Ok(token),
            Ok(Attempt::Held(holder)) if is_over => {
                return Err(match args.conflict_exit_code {
                    Some(code) => Stop::Quiet(code),
                    None => {
                        let message = format!("lock '{name}' is held by {}", describe(holder));
                        let hint = "pass a longer --wait, or omit it to wait without a limit";
                        Failure::of(ErrorCode::VersionMismatch, message).hint(hint).into()
                    }
                });
            }
            Ok(Attempt::Held(holder)) => format!("it is held by {}", describe(holder)),
            Err(failure) if failure.is_transient() && !is_over => {
                "the cluster is unavailable".to_owned()
            }
            Err(failure) => return Err(failure.context(format!("lock '{name}'")).into()),
        };
        if obstacle != reported && stderr_is_terminal() {
            session.stderr.notice(&format!("waiting for lock '{name}': {obstacle}"));
            reported = obstacle;
        }
        let next = Instant::now() + pause;
        sleep_until(give_up.map_or(next, |at| at.min(next))).await;
        pause = (pause * 2).min(PAUSES.1);
    }
}

/// Runs the command, and renews the lock until the command has exited. After an error, all its processes are killed.
async fn hold(
    args: &Args,
    (name, token): (&str, u64),
    lease: &mut Lease,
    mut group: ProcessGroup,
    signals: &mut Received,
) -> Result {
    let lost = |why: &str| {
        let message = format!("lock '{name}': {why}, so the command was stopped");
        let hint = "check the cluster with: prkdb status; a longer --ttl tolerates longer outages";
        Stop::from(Failure::of(ErrorCode::Deadline, message).hint(hint))
    };
    let unrenewed = || lost("it could not be renewed in time");
    if Instant::now() >= lease.after(TERMINATE_PERCENT) {
        return Err(unrenewed());
    }
    group.kill_at(lease.after(KILL_PERCENT));
    group.take_terminal();
    let (child, mark) = (spawn(&group, &args.command, token)?, group.mark());
    let is_stopping = std::cell::Cell::new(false);
    let mut exited = pin!(async {
        let status = process_group::wait(child).await;
        // The signal may have reached only the command, as Ctrl-C does.
        if status.as_ref().ok().and_then(ExitStatusExt::signal).is_some() {
            is_stopping.set(true);
        }
        // A shell exits at a signal, while its children may still be shutting down.
        while is_stopping.get() && mark.has_processes() {
            tokio::time::sleep(CHECK_PROCESSES).await;
        }
        status
    });
    loop {
        let [renew_at, terminate_at, kill_at] =
            [RENEW_PERCENT, TERMINATE_PERCENT, KILL_PERCENT].map(|percent| lease.after(percent));
        let mut renewed = pin!(async {
            sleep_until(renew_at).await;
            lease.renew().await.then(|| lease.after(KILL_PERCENT))
        });
        let next_kill = loop {
            tokio::select! {
                biased;
                () = sleep_until(terminate_at) => {
                    is_stopping.set(true);
                    group.signal(Signal::TERM);
                    let _ended = tokio::time::timeout_at(kill_at, &mut exited).await;
                    return Err(unrenewed());
                }
                status = &mut exited => {
                    let code = process_group::exit_code(status?);
                    // The supervisor has killed the command while this process was stopped.
                    if Instant::now() >= kill_at {
                        return Err(unrenewed());
                    }
                    group.release();
                    return if code == exit::OK { Ok(()) } else { Err(Stop::Quiet(code)) };
                }
                signal = signals.next() => {
                    is_stopping.set(is_stopping.get() || [Signal::TERM, Signal::INT].contains(&signal));
                    group.signal(signal);
                }
                next_kill = &mut renewed => break next_kill,
            }
        };
        group.kill_at(next_kill.ok_or_else(|| lost("its key was deleted or replaced"))?);
    }
}

fn spawn(group: &ProcessGroup, words: &[OsString], token: u64) -> Result<std::process::Child> {
    let (program, arguments) =
        words.split_first().ok_or_else(|| Failure::usage("lock: no COMMAND"))?;
    let mut command = Command::new(program);
    command.args(arguments).env("PRKDB_LOCK_TOKEN", token.to_string());
    group.spawn(&mut command).map_err(|error| {
        let (program, why) = (program.display(), prkdb_documents::failure::reason(&error));
        let hint = "COMMAND is run without a shell; for a pipeline, write: -- sh -c '...'";
        Failure::usage(format!("cannot run {program}: {why}")).hint(hint).into()
    })
}
