//! Settings, output and connection of a client command.
//!
//! It combines global options, environment variables and configuration files into settings, and turns errors of the
//! client into those of commands.

use std::{cell::Cell, io::IsTerminal as _, rc::Rc, str::FromStr as _, time::Duration};

use clap::ValueEnum as _;
use prkdb_client::{Client, ClientOptions, Endpoint};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_types::ErrorCode;
use tokio::time::Instant;

use crate::{
    access::credentials::Source,
    support::{
        config::Config,
        confirm::Confirmation,
        global::{Global, Units},
        output::{Format, Output, OutputOptions, TimeStyle, UnitStyle},
        stderr::{self, Stderr},
        zone,
    },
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
    /// Where [`Session::read_credentials`] finds them.
    pub credentials: Source,
    /// Time limit of the whole command.
    pub timeout: Option<Duration>,
    /// Whether `--timeout` or its environment variable is set.
    pub is_timeout_given: bool,
    /// Set while a write is in progress, so that an interrupt can report it.
    pub is_writing: Rc<Cell<bool>>,
    /// Whether an option names a server.
    pub is_server_named: bool,
    /// Whether an option on the command line selects the output format.
    pub is_format_named: bool,
    /// Collection that the configuration names.
    pub configured_collection: Option<String>,
    patience: Patience,
}

impl Session {
    /// Creates the context from options, environment and configuration files. `is_option` returns whether a field of
    /// `global` comes from the command line.
    ///
    /// # Errors
    /// Exit 2 for an invalid configuration or address.
    pub fn new(global: &Global, is_option: impl Fn(&str) -> bool) -> Result<Self> {
        let is_server_named = is_option("servers");
        let config = Config::load(global.config.as_deref(), global.profile.as_deref())?;
        let output = Output::stdout(output_options(global, &config)?);
        let stderr = Stderr {
            is_quiet: global.quiet,
            is_json: output.options.format.is_json(),
            is_coloured: stderr::is_coloured(global.color, stderr::stderr_is_terminal()),
            has_progress: has_progress(global),
        };
        let other_servers = replaced_servers(global, &config);
        if let Some(servers) =
            other_servers.as_ref().filter(|_| is_option("profile") && !is_server_named)
        {
            stderr.warning(&format!(
                "PRKDB_SERVER overrides the servers of --profile: using {servers}"
            ));
        }
        let confirmation = Confirmation {
            is_yes: global.yes && (is_option("yes") || is_yes_variable(stderr)),
            is_silent: global.no_input,
            policy: config.confirm_policy(),
            protected_profile: other_servers
                .or_else(|| config.profile.clone())
                .filter(|_| config.is_protected()),
        };
        let timeout = global.timeout.or_else(|| config.get(|layer| layer.timeout));
        let patience = Patience {
            retries: global.retries.filter(|_| is_option("retries")).unwrap_or(0),
            time: global
                .connect_timeout
                .filter(|_| is_option("connect_timeout"))
                .unwrap_or_default(),
            limit: timeout.filter(|timeout| !timeout.is_zero()),
        };
        let timeout = timeout.unwrap_or(Duration::from_secs(10));
        let timeout = (!timeout.is_zero()).then_some(timeout);
        if output.options.limit == Some(u64::MAX) {
            stderr.notice("--limit is too large, so all rows are printed");
        }
        let options = client_options(global, &config, timeout)?;
        if is_server_named && global.servers.iter().all(|address| address.trim().is_empty()) {
            stderr.warning("--server is empty, so the default address is used");
        }
        Ok(Self {
            patience,
            output,
            stderr,
            confirmation,
            options,
            credentials: Source::of(global, &config),
            timeout,
            is_timeout_given: global.timeout.is_some(),
            is_writing: Rc::default(),
            is_server_named,
            is_format_named: is_option("output"),
            configured_collection: config.get(|layer| layer.collection.clone()),
        })
    }

    /// Adds the credentials to the connection options.
    ///
    /// # Errors
    /// As [`Source::read`].
    pub fn read_credentials(&mut self) -> Result {
        self.options = self.options.clone().with_credentials(self.credentials.read()?);
        Ok(())
    }

    /// Connects. All operations of the client end with the deadline of the command.
    ///
    /// # Errors
    /// Exit 4 if no server answers.
    pub async fn client(&self) -> Result<Client> {
        let Patience { mut retries, time, limit } = self.patience;
        let (started, mut pause) = (Instant::now(), CONNECT_PAUSES.0);
        loop {
            let deadline = limit.map(|limit| started + limit).or_else(|| self.deadline());
            let connected = self.client_until(deadline).await;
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

    async fn client_until(&self, deadline: Option<Instant>) -> Result<Client> {
        let connecting = Client::connect(self.options.clone());
        let connected = match deadline {
            None => connecting.await,
            Some(deadline) => match tokio::time::timeout_at(deadline, connecting).await {
                Ok(connected) => connected,
                Err(_) => return Err(self.deadline_passed("connect").into()),
            },
        };
        Ok(connected.map_err(|error| failure(&error))?.with_deadline(deadline))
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

fn output_options(global: &Global, config: &Config) -> Result<OutputOptions> {
    if global.time == TimeStyle::Local {
        zone::check_local()
            .map_err(|why| Failure::usage(format!("--time local: {why}")).hint("--time utc"))?;
    }
    let is_terminal = std::io::stdout().is_terminal();
    let format = match (global.output, config.get(|layer| layer.output.clone())) {
        (Some(format), _) => format,
        (None, Some(name)) => Format::from_str(&name, true).map_err(|_| {
            Failure::usage(format!("configuration: unknown output format '{name}'"))
        })?,
        (None, None) if is_terminal => Format::Table,
        (None, None) => Format::Plain,
    };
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
        time: global.time,
        is_coloured: stderr::is_coloured(global.color, is_terminal),
        is_quiet: global.quiet,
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

/// Returns the servers of the option or variable, if they are not among those of the configuration.
fn replaced_servers(global: &Global, config: &Config) -> Option<String> {
    let configured = config.get(|layer| layer.servers.clone())?;
    let is_replaced = global.servers.iter().any(|server| !configured.contains(server));
    is_replaced.then(|| global.servers.join(","))
}

/// Reads `PRKDB_YES`, which may have kept the quotes or the line ending of an environment file.
fn is_yes_variable(stderr: Stderr) -> bool {
    let text = std::env::var("PRKDB_YES").unwrap_or_else(|_| "1".to_owned()).to_lowercase();
    match text.trim().trim_matches(['"', '\'']) {
        "" | "0" | "f" | "false" | "n" | "no" | "off" | "never" => false,
        "1" | "t" | "true" | "y" | "yes" | "on" => true,
        other => {
            stderr.warning(&format!("PRKDB_YES={other} confirms all prompts; write 1 or 0"));
            true
        }
    }
}

fn has_progress(global: &Global) -> bool {
    !global.quiet
        && !global.no_progress
        && stderr::stderr_is_terminal()
        && std::env::var_os("CI").is_none()
        && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
}

fn client_options(
    global: &Global,
    config: &Config,
    timeout: Option<Duration>,
) -> Result<ClientOptions> {
    let named = if global.servers.is_empty() {
        config.get(|layer| layer.servers.clone()).unwrap_or_default()
    } else {
        global.servers.clone()
    };
    let mut servers = Vec::new();
    // Lists written by people or scripts can contain spaces, and a comma at the end.
    for address in named.iter().map(|address| address.trim()).filter(|address| !address.is_empty())
    {
        servers.push(Endpoint::parse(address).map_err(|error| failure(&error))?);
    }
    let defaults = ClientOptions::default();
    let connect_timeout =
        global.connect_timeout.or_else(|| config.get(|layer| layer.connect_timeout));
    Ok(ClientOptions {
        servers: if servers.is_empty() { defaults.servers } else { servers },
        timeout,
        connect_timeout: connect_timeout.unwrap_or(defaults.connect_timeout),
        retries: global
            .retries
            .or_else(|| config.get(|layer| layer.retries))
            .unwrap_or(defaults.retries),
        connections: defaults.connections,
        transport: defaults.transport,
        clock: defaults.clock,
    })
}
