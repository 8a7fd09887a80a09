//! The output and the connection of a client command, built from its settings.

use std::{cell::Cell, io::IsTerminal as _, rc::Rc, str::FromStr as _, time::Duration};

use prkdb_client::{Client, ClientOptions};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use crate::support::{
    config::Files,
    confirm::Confirmation,
    global::{Global, Units},
    output::{Format, Output, OutputOptions, TimeStyle, UnitStyle},
    settings::{self, Environment, Origin, Settings},
    stderr::{self, Stderr},
    token_expiry, zone,
};
pub(crate) use prkdb_documents::client_error::failure;

/// Default of `--reconnect-timeout`.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_mins(5);
/// First and longest pause between two attempts to make the first connection.
const CONNECT_PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));

/// How long the first connection is attempted. Only options on the command line extend that: with settings from the
/// environment or a profile, a command fails at once if no node accepts the connection.
#[derive(Clone, Copy, Debug)]
struct Patience {
    retries: u32,
    time: Duration,
    /// `--timeout`, if it was given.
    limit: Option<Duration>,
}

/// What a command does with its client.
#[derive(Clone, Copy, Debug)]
enum Purpose<'a> {
    Any,
    /// Gets, or puts and deletes in the collection `written`.
    Keys {
        written: Option<&'a str>,
    },
}

/// Context of a client command.
pub struct Session {
    /// Output to stdout.
    pub output: Output,
    /// Output to stderr.
    pub stderr: Stderr,
    /// How questions are answered.
    pub confirmation: Confirmation,
    /// Connection options.
    pub options: ClientOptions,
    /// Time limit of the whole command.
    pub timeout: Option<Duration>,
    /// Set while a write is in progress, so that an interrupt can report it.
    pub is_writing: Rc<Cell<bool>>,
    /// Whether an option on the command line selects the output format.
    pub is_format_named: bool,
    pub(crate) settings: Settings,
    patience: Patience,
}

impl Session {
    /// Reads the configuration files, and creates the context.
    ///
    /// # Errors
    /// Exit 2 for an invalid setting, 13 if a file cannot be read.
    pub(crate) fn open(global: &Global, environment: &Environment) -> Result<Self> {
        let files = Files::read(settings::config_file(global, environment).as_deref())?;
        Self::new(global, settings::resolve(global, environment, &files)?)
    }

    /// Creates the context.
    ///
    /// # Errors
    /// Exit 2 for an invalid option of the output.
    pub(crate) fn new(global: &Global, settings: Settings) -> Result<Self> {
        let output = Output::stdout(output_options(global, &settings)?);
        let stderr = Stderr {
            is_quiet: global.quiet,
            is_json: output.options.format.is_json(),
            is_coloured: stderr::is_coloured(global.color, stderr::stderr_is_terminal()),
            has_progress: has_progress(global),
        };
        if output.options.limit == Some(u64::MAX) {
            stderr.notice("--limit is too large, so all rows are printed");
        }
        let timeout = settings.timeout.value;
        Ok(Self {
            patience: Patience {
                retries: settings.retries.option().unwrap_or(0),
                time: settings.connect_timeout.option().unwrap_or_default(),
                limit: timeout.filter(|_| settings.timeout.origin != Origin::Default),
            },
            output,
            stderr,
            confirmation: settings.confirmation.clone(),
            options: ClientOptions {
                servers: settings.servers.value.clone(),
                timeout,
                connect_timeout: settings.connect_timeout.value,
                retries: settings.retries.value,
                ..ClientOptions::default()
            },
            timeout,
            is_writing: Rc::default(),
            is_format_named: settings.output.is_option(),
            settings,
        })
    }

    /// Adds the credentials to the connection options.
    ///
    /// # Errors
    /// 13 if a file cannot be read, 2 or 6 if its content is invalid.
    pub fn read_credentials(&mut self) -> Result {
        self.options =
            self.options.clone().with_credentials(self.settings.credentials.value.read()?);
        if let crate::access::credentials::Source::Certificate(file, _) =
            &self.settings.credentials.value
        {
            token_expiry::warn_of_certificate(self.stderr, file, self.options.clock.now_ms());
        }
        Ok(())
    }

    /// Connects. All operations of the client end with the deadline of the command.
    ///
    /// # Errors
    /// Exit 4 if no server answers.
    pub async fn client(&self) -> Result<Client> {
        self.client_of(&self.options).await
    }

    /// Like [`Session::client`], for any cluster.
    pub(crate) async fn client_of(&self, options: &ClientOptions) -> Result<Client> {
        self.connect(options, Purpose::Any).await
    }

    /// Like [`Session::client`], with fewer round trips for a command that only gets keys.
    pub(crate) async fn client_to_read(&self) -> Result<Client> {
        self.connect(&self.options, Purpose::Keys { written: None }).await
    }

    /// Like [`Session::client`], with fewer round trips for a command that only puts or deletes keys of one collection.
    pub(crate) async fn client_to_write(&self, collection: &str) -> Result<Client> {
        self.connect(&self.options, Purpose::Keys { written: Some(collection) }).await
    }

    /// Refuses servers that may belong to another cluster than the user has meant.
    ///
    /// # Errors
    /// Exit 2.
    pub(crate) async fn check_cluster(&self) -> Result {
        let Some(conflict) = &self.settings.cluster_conflict else { return Ok(()) };
        if conflict.allowed_cluster.is_some()
            && let Ok(client) =
                self.client_until(&self.options, Purpose::Any, self.deadline()).await
            && client.cluster_id() == conflict.allowed_cluster
        {
            return Ok(());
        }
        Err(conflict.failure.clone().into())
    }

    async fn connect(&self, options: &ClientOptions, purpose: Purpose<'_>) -> Result<Client> {
        if options.servers == self.options.servers {
            Box::pin(self.check_cluster()).await?;
        }
        let Patience { mut retries, time, limit } = self.patience;
        let (started, mut pause) = (Instant::now(), CONNECT_PAUSES.0);
        loop {
            let deadline = limit.map(|limit| started + limit).or_else(|| self.deadline());
            let connected = self.client_until(options, purpose, deadline).await;
            let is_refused = matches!(&connected, Err(Stop::Failed(failure))
                if failure.code() == ErrorCode::Unreachable.name());
            let next = started.elapsed() + pause;
            let is_over = retries == 0 && next >= time;
            if !is_refused || is_over || limit.is_some_and(|limit| next >= limit) {
                return connected;
            }
            tokio::time::sleep(pause).await;
            retries = retries.saturating_sub(1);
            pause = (pause * 2).min(CONNECT_PAUSES.1);
        }
    }

    /// Discards `--limit` for a command that prints a plan and executes it, so that no change is hidden.
    pub fn ignore_limit(&mut self) {
        if self.output.options.limit.take().is_some() {
            self.stderr.warning("--limit has no effect: the plan lists every change");
        }
    }

    /// Keeps attempting the first connection for at least this time.
    pub fn wait_for_nodes(&mut self, time: Option<Duration>) {
        self.patience.time = self.patience.time.max(time.unwrap_or_default());
    }

    /// Makes the writes of a load wait for a restarting node without a limit if there is no timeout. The client waits for a
    /// restart only as long as its timeout, so it would otherwise not wait at all.
    pub(crate) fn wait_for_restarts(&mut self) {
        self.options.timeout.get_or_insert(settings::UNLIMITED);
    }

    /// Returns the deadline of an operation that starts now; `None` = no limit.
    pub fn deadline(&self) -> Option<Instant> {
        self.timeout.map(|timeout| Instant::now() + timeout)
    }

    /// Connects with a deadline, which does not apply to the operations of the client: for streaming commands.
    ///
    /// # Errors
    /// As [`Session::client`].
    pub async fn streaming_client(&self) -> Result<Client> {
        Ok(self.client().await?.with_deadline(None))
    }

    async fn client_until(
        &self,
        options: &ClientOptions,
        purpose: Purpose<'_>,
        deadline: Option<Instant>,
    ) -> Result<Client> {
        let connecting = async {
            match purpose {
                Purpose::Any => Client::connect(options.clone()).await,
                Purpose::Keys { written } => {
                    Client::connect_for_keys(options.clone(), written).await
                }
            }
        };
        // Boxed, or the future of every command would be larger.
        let connecting = Box::pin(connecting);
        let connected = match deadline {
            None => connecting.await,
            Some(deadline) => match tokio::time::timeout_at(deadline, connecting).await {
                Ok(connected) => connected,
                Err(_) => return Err(self.deadline_passed("connect").into()),
            },
        };
        let client = connected?;
        client.write_as_command();
        token_expiry::warn(self.stderr, &client);
        Ok(client.with_deadline(deadline))
    }

    /// Returns the error of a command that timed out before it sent anything.
    pub fn deadline_passed(&self, what: &str) -> Failure {
        let timeout = humantime::format_duration(self.timeout.unwrap_or_default());
        Failure::of(ErrorCode::Deadline, format!("{what}: no response within {timeout}"))
    }

    /// Runs a future, and marks a write as in progress meanwhile.
    pub async fn writing<T>(&self, write: impl Future<Output = T>) -> T {
        self.is_writing.set(true);
        let done = write.await;
        self.is_writing.set(false);
        done
    }
}

fn output_options(global: &Global, settings: &Settings) -> Result<OutputOptions> {
    if settings.time.value == TimeStyle::Local {
        zone::check_local()
            .map_err(|why| Failure::usage(format!("--time local: {why}")).hint("--time utc"))?;
    }
    let is_terminal = std::io::stdout().is_terminal();
    let format =
        settings.output.value.unwrap_or(if is_terminal { Format::Table } else { Format::Plain });
    let units = match (global.units, format) {
        (Units::Auto, Format::Table) => UnitStyle::Readable,
        _ => UnitStyle::Raw,
    };
    Ok(OutputOptions {
        format,
        has_headers: !global.no_headers,
        columns: global.columns.clone(),
        sort: global.sort.as_deref().map(sort_key).transpose()?,
        limit: global.limit,
        units,
        time: settings.time.value,
        is_coloured: stderr::is_coloured(global.color, is_terminal),
        is_quiet: global.quiet,
        escapes_formulas: (global.escape_formulas || global.no_escape_formulas)
            .then_some(!global.no_escape_formulas),
        has_int_strings: global.json_int_strings,
        width: terminal_width(),
    })
}

fn sort_key(text: &str) -> Result<(String, bool)> {
    match text.split_once(':') {
        None => Ok((text.to_owned(), false)),
        Some((column, "asc")) => Ok((column.to_owned(), false)),
        Some((column, "desc")) => Ok((column.to_owned(), true)),
        Some((_, other)) => {
            let message = format!("--sort: unknown direction '{other}'");
            Err(Failure::usage(message).hint("one of: asc, desc").into())
        }
    }
}

/// `COLUMNS` takes precedence over the terminal, as usual.
fn terminal_width() -> Option<u16> {
    let columns = std::env::var("COLUMNS").ok().and_then(|text| u16::from_str(&text).ok());
    columns.or_else(|| terminal_size::terminal_size().map(|(width, _)| width.0))
}

fn has_progress(global: &Global) -> bool {
    !global.quiet
        && !global.no_progress
        && stderr::stderr_is_terminal()
        && std::env::var_os("CI").is_none()
        && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
}
