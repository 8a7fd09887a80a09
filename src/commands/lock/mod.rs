//! `prkdb lock`: runs a command while it holds a lock in the cluster.

mod lease;

use std::{ffi::OsString, io, os::fd::AsFd as _, time::Duration};

use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
    values,
};
use prkdb_types::ErrorCode;
use rustix::process::Signal;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) use self::lease::is_holder;
use self::lease::{Attempt, Lease};
use crate::support::{
    complete,
    input::{self, Encoding},
    job::{Command, Event, Job, Received, is_stop_request},
    output::escape_bytes,
    runtime::runtime,
    session::Session,
    stderr::{Stderr, stderr_is_terminal},
};

const EXAMPLES: &str = "\
Examples:
  prkdb lock nightly-report -- date
  prkdb lock deploy --wait 5m -- printenv PRKDB_LOCK_TOKEN
  prkdb lock cleanup --wait 0 --conflict-exit-code 0 -- echo started

The exit code is that of COMMAND. It is 2 if COMMAND cannot be started, 7 if the lock is still held after --wait, its key has \
another value or its collection has the client partitioner, and 5 if the lock is lost. PRKDB_LOCK_TOKEN is a number that is higher for each new holder of the lock.

The lock is a key whose value has the host and process ID of the holder. It is renewed after each fifth of --ttl. If that fails, \
COMMAND and all its descendants get SIGTERM after 80 % of --ttl, and SIGKILL after 90 %. They are killed immediately if a \
renewal finds the key deleted or replaced, or if lock itself is killed.

If COMMAND fails, its remaining processes get SIGTERM after one second, and the lock is held until they have exited. The lock is \
also held for them after lock has forwarded SIGTERM or SIGINT. Daemons, which have their own session and whose parent has exited, \
are not stopped if they were already running. A daemon that starts after SIGTERM counts as a part of the job.

Under nested locks, COMMAND gets a signal from each of them. Under systemd, set KillMode=mixed, so that COMMAND gets SIGTERM only \
once.

On a terminal, Ctrl-C also stops the calling script if COMMAND dies from it. Ctrl-Z has no effect. COMMAND cannot read from the \
terminal if its input is redirected or its output goes into a pipe: it is suspended, with a warning, if it prompts.";

/// How long the processes of a failed command have before SIGTERM, so that `tee` can write its last lines.
const EXIT_GRACE: Duration = Duration::from_secs(1);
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
    values::duration(text).and_then(|ttl| {
        TTL_RANGE.contains(&ttl).then_some(ttl).ok_or_else(|| "must be from 1s to 24h".to_owned())
    })
}

/// Runs `lock`.
///
/// # Errors
/// The exit code of the command; 2 if it cannot be started, 5 if the lock is lost, 7 if the lock is not free.
pub fn run(session: &mut Session, args: &Args) -> Result {
    let key = input::key(&args.name, Encoding::Bytes)?;
    let name = escape_bytes(&key);
    session.wait_for_nodes(args.wait);
    let give_up = args.wait.and_then(|wait| Instant::now().checked_add(wait));
    let runtime = runtime()?;
    let ended = runtime.block_on(async {
        let mut signals =
            Received::from_user().map_err(|error| Failure::io("listen for signals", &error))?;
        let client = tokio::select! {
            client = session.streaming_client() => client?,
            signal = signals.next() => return Err(interrupted(signal)),
        };
        let parent = session.settings.for_children(client.cluster_id());
        let mut lease = Lease::new(client, args.collection.clone(), key, args.ttl)?;
        let job = Job::start(session.stderr).await?;
        let taken = tokio::select! {
            taken = take(session, args, &name, give_up, &mut lease) => Ok(taken?),
            signal = signals.next() => Err(interrupted(signal)),
        };
        let ended = match taken {
            Ok(token) => {
                let holder = Holder {
                    args,
                    name: &name,
                    job,
                    signals,
                    stderr: session.stderr,
                    exit_code: None,
                    grace_ends: None,
                    must_stop: false,
                    is_terminated: false,
                };
                Box::pin(holder.run(command(args, token, parent), &mut lease)).await
            }
            // The signal may have interrupted a write.
            Err(stop) => Err(stop),
        };
        if let Some(error) = &lease.renewal_error {
            session.stderr.warning(&format!("cannot renew lock '{name}': {error}"));
        }
        match timeout(args.ttl / 3, lease.release()).await {
            Ok(Ok(false)) if !matches!(ended, Err(Stop::Failed(_))) => {
                let message = format!("the key of lock '{name}' was deleted or replaced while the command ran");
                let hint = "check the results of the command, because another holder may have run beside it";
                return Err(Failure::of(ErrorCode::Deadline, message).hint(hint).asking_nodes(false).into());
            }
            Ok(Ok(_)) => {}
            _ => {
                let ttl = humantime::format_duration(args.ttl);
                session
                    .stderr
                    .warning(&format!("cannot release lock '{name}'; it expires within {ttl}"));
            }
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
async fn take(
    session: &Session,
    args: &Args,
    name: &str,
    give_up: Option<Instant>,
    lease: &mut Lease,
) -> Result<u64> {
    // The option of `flock` with this name limits the wait for the lock.
    let mut has_misleading_timeout =
        args.wait.is_none() && session.settings.timeout.option().flatten().is_some();
    let (mut pause, mut reported) = (PAUSES.0, String::new());
    loop {
        let attempt = lease.try_take().await;
        let is_over = give_up.is_some_and(|at| Instant::now() >= at);
        if matches!(attempt, Ok(Attempt::Held(_))) && std::mem::take(&mut has_misleading_timeout) {
            session.stderr.warning(&format!(
                "lock '{name}' is held, and --timeout does not limit the wait for it; pass --wait for that"
            ));
        }
        let obstacle = match attempt {
            Ok(Attempt::Taken(token)) => return Ok(token),
            Ok(Attempt::Held(holder)) if is_over => {
                return Err(match args.conflict_exit_code {
                    Some(code) => Stop::Quiet(code),
                    None => {
                        let message = format!("lock '{name}' is held by {holder}");
                        let hint = "pass a longer --wait, or omit it to wait without a limit";
                        Failure::of(ErrorCode::VersionMismatch, message).hint(hint).into()
                    }
                });
            }
            Ok(Attempt::Held(holder)) => format!("it is held by {holder}"),
            Ok(Attempt::Foreign { may_wait: true }) if !is_over => {
                "its key has another value, which will expire".to_owned()
            }
            Ok(Attempt::Foreign { .. }) => {
                let message = format!("key '{name}' has a value that is not a lock");
                let failure = Failure::of(ErrorCode::VersionMismatch, message);
                return Err(failure.hint("choose another name, or delete the key").into());
            }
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

fn command(args: &Args, token: u64, parent: (&'static str, Option<OsString>)) -> Command {
    let variables = [("PRKDB_LOCK_TOKEN", Some(token.to_string().into())), parent];
    let mut words = args.command.iter().cloned();
    Command {
        program: words.next().unwrap_or_default(),
        arguments: words.collect(),
        variables: variables.map(|(name, value)| (name.to_owned(), value)).into(),
    }
}

/// A job under its lock.
struct Holder<'a> {
    args: &'a Args,
    name: &'a str,
    job: Job,
    signals: Received,
    stderr: Stderr,
    /// The exit code of the command, once it has exited.
    exit_code: Option<u8>,
    /// When the remaining processes get SIGTERM.
    grace_ends: Option<Instant>,
    /// SIGTERM or SIGINT was sent, so the whole job must exit even if the command succeeds.
    must_stop: bool,
    /// SIGTERM was sent. Many programs skip their clean shutdown at a second one.
    is_terminated: bool,
}

impl Holder<'_> {
    /// Runs the command, and returns when the lock may be released.
    async fn run(mut self, command: Command, lease: &mut Lease) -> Result {
        match self.hold(command, lease).await {
            Ok(ended) => {
                self.job.release().await;
                ended
            }
            Err(failure) => {
                let survivors = self.job.kill().await.err();
                let outcome = survivors.as_deref().unwrap_or("the command was stopped");
                Err(failure.context(format!("lock '{}'", self.name)).after(outcome).into())
            }
        }
    }

    /// Renews the lock until the job has ended, and returns the result of the command.
    ///
    /// # Errors
    /// The lock or the supervisor is lost, so the job must be killed.
    async fn hold(
        &mut self,
        command: Command,
        lease: &mut Lease,
    ) -> std::result::Result<Result, Failure> {
        let lost = |why: &str| {
            let hint =
                "check the cluster with: prkdb status; a longer --ttl tolerates longer outages";
            Failure::of(ErrorCode::Deadline, why).hint(hint)
        };
        let unrenewed = || lost("it could not be renewed in time");
        if Instant::now() >= lease.after(TERMINATE_PERCENT) {
            return Err(unrenewed());
        }
        self.job.kill_at(lease.after(KILL_PERCENT));
        self.job.take_terminal();
        self.job.run(command, io::stdin().as_fd());
        loop {
            let [renew_at, terminate_at, kill_at] =
                [RENEW_PERCENT, TERMINATE_PERCENT, KILL_PERCENT]
                    .map(|percent| lease.after(percent));
            let renewing = async {
                sleep_until(renew_at).await;
                lease.renew().await
            };
            let is_renewed = tokio::select! {
                biased;
                () = sleep_until(terminate_at) => {
                    self.signal(Signal::TERM);
                    let _ended = tokio::time::timeout_at(kill_at, self.ended()).await;
                    return Err(unrenewed());
                }
                // After that time, the supervisor has killed the job while this process was stopped.
                ended = self.ended() => return if Instant::now() < kill_at { ended } else { Err(unrenewed()) },
                is_renewed = renewing => is_renewed,
            };
            if !is_renewed {
                return Err(lost("its key was deleted or replaced"));
            }
            self.job.kill_at(lease.after(KILL_PERCENT));
        }
    }

    /// Forwards signals until the command has succeeded or the whole job is gone, and returns the result of the command.
    ///
    /// Cancel safety: a later call continues where this one was dropped.
    async fn ended(&mut self) -> std::result::Result<Result, Failure> {
        loop {
            let grace = sleep_until(self.grace_ends.unwrap_or_else(Instant::now));
            tokio::select! {
                biased;
                signal = self.signals.next() => self.signal(signal),
                event = self.job.next_event() => match event? {
                    Event::NotStarted(why) => return Ok(Err(not_started(self.args, &why).into())),
                    Event::Exited(exit::OK) if !self.must_stop => return Ok(Ok(())),
                    Event::Exited(code) => {
                        self.exit_code = Some(code);
                        self.grace_ends = Some(Instant::now() + EXIT_GRACE);
                    }
                    Event::Gone => {
                        let failed = self.exit_code.filter(|code| *code != exit::OK);
                        return Ok(failed.map_or(Ok(()), |code| Err(Stop::Quiet(code))));
                    }
                },
                () = grace, if self.grace_ends.is_some() => self.terminate_rest(),
            }
        }
    }

    fn signal(&mut self, signal: Signal) {
        self.must_stop |= is_stop_request(signal);
        self.is_terminated |= signal == Signal::TERM;
        self.job.signal(signal);
    }

    fn terminate_rest(&mut self) {
        self.grace_ends = None;
        let running = self.job.running();
        if !self.is_terminated {
            self.signal(Signal::TERM);
        }
        if let Some(list) = running {
            self.stderr.warning(&format!(
                "the command has exited; holding lock '{}' until its remaining processes exit after SIGTERM: {list}",
                self.name
            ));
        }
    }
}

fn not_started(args: &Args, why: &str) -> Failure {
    let program = args.command.first().map_or_default(|it| it.to_string_lossy());
    let hint = "COMMAND is run without a shell; for a pipeline, write: -- sh -c '...'";
    Failure::usage(format!("cannot run {program}: {why}")).hint(hint)
}
