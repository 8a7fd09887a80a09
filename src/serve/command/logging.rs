//! Sets up the log of a node: on stderr, and its last lines in memory.

use std::{
    io::{self, IsTerminal as _},
    sync::{Arc, OnceLock},
    time::Duration,
};

use prkdb_commands::{
    serve::LogFormat,
    support::{
        journal::{Priority, with_priority},
        stderr::Stderr,
    },
};
use prkdb_documents::failure::{Failure, Result};
use prkdb_node::LogQueue;
use tracing::{Level, Metadata, level_filters::LevelFilter};
use tracing_subscriber::{EnvFilter, fmt, layer::SubscriberExt as _};

use super::recent::Recent;

/// How long [`flush`] waits for a blocked standard error.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);

static QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// Waits until the lines that were logged so far are on standard error.
pub(super) fn flush() {
    QUEUE.get().iter().for_each(|queue| queue.wait_until_written(FLUSH_TIME_MAX));
}

/// Changes the log filter of a running node.
pub(super) type Refilter = Arc<dyn Fn(Option<&str>) -> Result + Send + Sync>;

/// Installs the logger of a node; returns a function that changes its filter.
///
/// # Errors
/// Exit 2 for an invalid filter.
pub(super) fn server(format: LogFormat, level: Option<&str>) -> Result<Refilter> {
    let queue = LogQueue::start(io::stderr())
        .map_err(|error| Failure::io("start a thread for the log", &error))?;
    let queue = QUEUE.get_or_init(|| queue);
    let builder = fmt()
        .with_env_filter(server_filter(level)?)
        .with_writer(EventWriter(queue.clone(), None))
        .with_ansi(false)
        // Errors of the logger itself also go to stderr: if that is closed, they would end the node by a panic.
        .log_internal_errors(false);
    let is_journal = std::env::var_os("JOURNAL_STREAM").is_some();
    let is_text = match format {
        LogFormat::Auto => is_journal || io::stderr().is_terminal(),
        LogFormat::Text => true,
        LogFormat::Json => false,
    };
    // The builders for text and JSON have different types.
    macro_rules! install {
        ($builder:expr) => {{
            let builder = $builder.with_filter_reloading();
            let handle = builder.reload_handle();
            // Tests install it repeatedly in one process: the first one stays.
            let _installed =
                tracing::subscriber::set_global_default(builder.finish().with(Recent::new()));
            Arc::new(move |level: Option<&str>| {
                // Fails only if another logger is installed.
                let _changed = handle.reload(server_filter(level)?);
                Ok(())
            })
        }};
    }
    Ok(match (is_text, is_journal) {
        (true, false) => install!(builder),
        // The journal adds its own timestamps.
        (true, true) => install!(builder.without_time()),
        (false, _) => install!(builder.json()),
    })
}

/// Queues an event for stderr, with its priority for the journal. The logger passes each event in one write.
#[derive(Clone)]
struct EventWriter(LogQueue, Option<Priority>);

impl fmt::MakeWriter<'_> for EventWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> Self {
        let priority = match *event.level() {
            Level::ERROR => Some(Priority::Error),
            Level::WARN => Some(Priority::Warning),
            _ => None,
        };
        Self(self.0.clone(), priority)
    }
}

impl io::Write for EventWriter {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.write_all(&with_priority(event, self.1)).map(|()| event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn server_filter(level: Option<&str>) -> Result<EnvFilter> {
    // Any other word selects a module of that name, so the filter would also hide a logged warning about it.
    let is_unknown = |word: &&str| {
        word.bytes().all(|it| it.is_ascii_alphabetic())
            && word.parse::<LevelFilter>().is_err()
            && *word != "prkdb"
    };
    if let Some(word) = level.filter(|it| is_unknown(it)) {
        Stderr::plain().warning(&format!(
            "the log level '{word}' is read as the name of a module, so other messages and errors are not logged; write error, warn, info, debug or trace"
        ));
    }
    EnvFilter::try_new(prkdb_node::log_filter(level)).map_err(|error| {
        let level = level.unwrap_or_default();
        Failure::usage(format!("--log-level: '{level}': {error}")).into()
    })
}
