//! Options of all commands. Their variables are declared here for the help, but only `settings.rs` reads them.

use std::{path::PathBuf, time::Duration};

use clap::{ArgAction, Args, ValueEnum, builder::FalseyValueParser};
use prkdb_documents::values;

use crate::support::output::{Format, TimeStyle};

/// When to use colours.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ColorChoice {
    /// On a terminal, unless an environment variable overrides it.
    #[default]
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// Units of numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Units {
    /// 12.3 MiB and 3m 2s in tables, integers elsewhere.
    Auto,
    /// Integers: bytes, milliseconds.
    Raw,
}

/// Options of every command.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Global options")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub struct Global {
    /// Addresses of cluster nodes; one is enough
    ///
    /// HOST, HOST:PORT, [V6]:PORT or http://... [default port: 9090]
    #[arg(short, long = "server", value_name = "ADDR", global = true, env = "PRKDB_SERVER",
        value_delimiter = ',', action = ArgAction::Append, hide_env_values = true,
        help = "Addresses of nodes; one is enough")]
    pub servers: Vec<String>,
    /// Connection profile from the configuration file
    #[arg(
        long,
        value_name = "NAME",
        global = true,
        env = "PRKDB_PROFILE",
        hide_env_values = true,
        hide_short_help = true
    )]
    pub profile: Option<String>,
    /// Configuration file; 'none' reads no file
    #[arg(
        long,
        value_name = "FILE",
        global = true,
        env = "PRKDB_CONFIG",
        hide_env_values = true,
        hide_short_help = true
    )]
    pub config: Option<PathBuf>,
    /// File with your token; '-' reads a line of standard input
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    pub token_file: Option<PathBuf>,
    /// File with your client certificate and its private key, in place of a token
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    pub tls_cert: Option<PathBuf>,
    /// Cluster CA from 'prkdb auth ca'; needed with a client certificate from another CA
    #[arg(long, value_name = "FILE", global = true, hide_short_help = true)]
    pub tls_ca: Option<PathBuf>,
    /// Output format
    ///
    /// One of table, plain, json, ndjson, csv, raw, prometheus [default: table on a terminal, plain elsewhere]
    #[arg(
        short,
        long,
        value_name = "FMT",
        global = true,
        env = "PRKDB_OUTPUT",
        hide_env_values = true,
        hide_possible_values = true
    )]
    pub output: Option<Format>,
    /// Write integers in JSON as strings, for programs that round integers above 2^53
    #[arg(long, global = true, hide_short_help = true)]
    pub json_int_strings: bool,
    /// In CSV, mark text that a spreadsheet would run as a formula; this is the default
    ///
    /// An apostrophe and the invisible U+2060 are inserted before =, +, - and @ at the start of a cell, and after a semicolon, a
    /// tab or a line break. Numbers stay unchanged. The commands batch-put and produce remove the marker.
    #[arg(long, global = true, hide_short_help = true)]
    pub escape_formulas: bool,
    /// In CSV, write the exact cells, for programs other than spreadsheets
    #[arg(long, global = true, conflicts_with = "escape_formulas", hide_short_help = true)]
    pub no_escape_formulas: bool,
    /// Do not print a header row
    #[arg(long, global = true, hide_short_help = true)]
    pub no_headers: bool,
    /// Select and order columns
    #[arg(
        long,
        value_name = "A,B,...",
        global = true,
        value_delimiter = ',',
        hide_short_help = true
    )]
    pub columns: Vec<String>,
    /// Sort a list by a column
    #[arg(long, value_name = "COL[:desc]", global = true, hide_short_help = true)]
    pub sort: Option<String>,
    /// Print at most N rows
    #[arg(long, value_name = "N", global = true, value_parser = values::limit,
        hide_short_help = true)]
    pub limit: Option<u64>,
    /// Units of sizes and durations
    #[arg(long, global = true, default_value = "auto", hide_short_help = true)]
    pub units: Units,
    /// Format of timestamps [default: utc]
    #[arg(long, global = true, env = "PRKDB_TIME", hide_env_values = true, hide_short_help = true)]
    pub time: Option<TimeStyle>,
    /// When to use colours.
    #[arg(
        long,
        help = "When to use colours; respects NO_COLOR and CLICOLOR_FORCE",
        value_name = "WHEN",
        global = true,
        default_value = "auto",
        hide_short_help = true
    )]
    pub color: ColorChoice,
    /// Do not print confirmations, hints or progress
    #[arg(short, long, global = true, hide_short_help = true)]
    pub quiet: bool,
    /// Number of `-v` options.
    #[arg(short, long, help = "Log to stderr; repeat for more (PRKDB_LOG takes filters)", global = true, action = ArgAction::Count, hide_short_help = true)]
    pub verbose: u8,
    /// Do not show progress bars
    #[arg(long, global = true, hide_short_help = true)]
    pub no_progress: bool,
    /// Confirm all prompts, except those that require typing a name
    #[arg(short, long, global = true, env = "PRKDB_YES", hide_env_values = true,
        value_parser = FalseyValueParser::new(), hide_short_help = true)]
    pub yes: bool,
    /// Never prompt, even on a terminal
    #[arg(long, global = true, env = "PRKDB_NO_INPUT", hide_env_values = true,
        value_parser = FalseyValueParser::new(), hide_short_help = true)]
    pub no_input: bool,
    /// Timeout of the command, or of the first response for a streaming command; 0 = none [default: 10s]
    #[arg(long, value_name = "DUR", global = true, env = "PRKDB_TIMEOUT",
        value_parser = values::duration, hide_env_values = true, hide_short_help = true)]
    pub timeout: Option<Duration>,
    /// Timeout for connecting to one address. If given on the command line, a refused connection is also retried for
    /// this long; 0 = no limit [default: 2s]
    #[arg(long, value_name = "DUR", global = true, env = "PRKDB_CONNECT_TIMEOUT",
        value_parser = values::duration, hide_env_values = true, hide_short_help = true)]
    pub connect_timeout: Option<Duration>,
    /// Number of retries of an operation; a retried write is applied only once. If given on the command line, refused
    /// connections are also retried [default: 3]
    #[arg(
        long,
        value_name = "N",
        global = true,
        env = "PRKDB_RETRIES",
        hide_env_values = true,
        hide_short_help = true
    )]
    pub retries: Option<u32>,
}
