//! Dynamic completion: the shell runs the program to complete a line.
//!
//! It answers within 300 ms, writes nothing to stderr, and prints nothing instead of an error. Names of collections
//! and groups come from the server, and are cached for a few seconds.

use std::{
    ffi::OsString,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::{Duration, UNIX_EPOCH},
};

use clap::FromArgMatches as _;
use clap_complete::{ArgValueCandidates, CompleteEnv, CompletionCandidate};
use etcetera::{BaseStrategy as _, base_strategy::Xdg};
use prkdb_client::{Client, ClientOptions, Listing};
use prkdb_documents::exit;
use prkdb_types::crc32c;

use crate::support::{global::Global, runtime::runtime, session::Session, settings::Environment};

/// Time limit for asking a server.
const BUDGET: Duration = Duration::from_millis(300);
/// Time for which a cached answer is used.
const FRESH_MS: i64 = 5000;
/// Largest cache file that is read: enough for the names of thousands of collections.
const CACHE_BYTES_MAX: u64 = 4 << 20;

/// Returns the tree of commands; set when a shell asks.
static TREE: OnceLock<fn() -> clap::Command> = OnceLock::new();

/// Answers a shell that asks for completions. Returns the exit code, or `None` if no shell asks. Must run before
/// anything is written to stdout.
pub fn hook(cli: fn() -> clap::Command) -> Option<u8> {
    let cli = *TREE.get_or_init(|| cli);
    // Other programs may set the variable too. A shell passes no arguments, or begins them with `--`.
    if std::env::args_os().nth(1).is_some_and(|first| first != "--") {
        return None;
    }
    let answered = CompleteEnv::with_factory(cli)
        .bin("prkdb")
        .completer("prkdb")
        .try_complete(std::env::args_os(), std::env::current_dir().ok().as_deref());
    match answered {
        Ok(false) => None,
        Ok(true) => Some(exit::OK),
        // An unknown shell, or stdout is closed.
        Err(_) => Some(exit::USAGE),
    }
}

/// Kinds of names that the server can complete.
#[derive(Clone, Copy, Debug)]
enum Named {
    Collections,
    Groups,
}

/// Completes the name of a collection.
pub(crate) fn collections() -> ArgValueCandidates {
    ArgValueCandidates::new(|| candidates(Named::Collections))
}

/// Completes the name of a consumer group.
pub(crate) fn groups() -> ArgValueCandidates {
    ArgValueCandidates::new(|| candidates(Named::Groups))
}

fn candidates(named: Named) -> Vec<CompletionCandidate> {
    // Bash inserts a candidate without quotes.
    let is_plain =
        |name: &String| name.chars().all(|it| it.is_alphanumeric() || "._-:/@+".contains(it));
    ask(named)
        .unwrap_or_default()
        .into_iter()
        .filter(is_plain)
        .map(CompletionCandidate::new)
        .collect()
}

/// Returns the names that a server knows; `None` without an answer in time.
fn ask(named: Named) -> Option<Vec<String>> {
    let options = options()?;
    let now_ms = options.clock.now_ms();
    let cache = cache(&options, named);
    if let Some(names) = cache.as_deref().and_then(|path| cached(path, now_ms)) {
        return Some(names);
    }
    let asking = async {
        let client = Client::connect(options).await.ok()?;
        let mut names: Vec<String> = match named {
            Named::Collections => {
                let states = client.list_collections(Listing::Named).await.ok()?;
                states.into_iter().filter_map(|state| Some(state.collection?.name)).collect()
            }
            Named::Groups => {
                let groups = client.list_groups().await.ok()?;
                groups.into_iter().map(|group| group.name).collect()
            }
        };
        names.sort();
        Some(names)
    };
    let runtime = runtime().ok()?;
    let names =
        runtime.block_on(async { tokio::time::timeout(BUDGET, asking).await.ok().flatten() })?;
    if let Some(path) = cache {
        // Without a cache the next call asks again.
        let _kept = keep(&path, &names);
    }
    Some(names)
}

/// Returns the connection options of the line that is being completed.
fn options() -> Option<ClientOptions> {
    // The arguments before `--` are for the hook itself.
    let line: Vec<OsString> = std::env::args_os().skip_while(|word| word != "--").skip(1).collect();
    let cli = TREE.get()?;
    let matches = crate::tree::without_resolved_variables(cli())
        .ignore_errors(true)
        .try_get_matches_from(line)
        .ok();
    let global = matches.and_then(|matches| Global::from_arg_matches(&matches).ok())?;
    let mut session = Session::open(&global, &Environment::of_process()).ok()?;
    // Completion must not wait for standard input.
    if global.token_file.is_none_or(|file| file.as_os_str() != "-") {
        session.read_credentials().ok()?;
    }
    Some(ClientOptions {
        timeout: Some(BUDGET),
        connect_timeout: BUDGET,
        retries: 0,
        ..session.options
    })
}

/// Returns the cache file for the servers of a line; `None` without a home directory.
fn cache(options: &ClientOptions, named: Named) -> Option<PathBuf> {
    let servers: Vec<String> = options.servers.iter().map(|server| format!("{server:?}")).collect();
    let of = match named {
        Named::Collections => "collections",
        Named::Groups => "groups",
    };
    let name = format!("{of}-{:08x}", crc32c(servers.join(",").as_bytes()));
    Some(Xdg::new().ok()?.cache_dir().join("prkdb").join(name))
}

fn cached(path: &Path, now_ms: i64) -> Option<Vec<String>> {
    let metadata = fs::metadata(path).ok()?;
    let written = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let age_ms = now_ms.checked_sub(i64::try_from(written.as_millis()).ok()?)?;
    if metadata.len() > CACHE_BYTES_MAX || !(0..FRESH_MS).contains(&age_ms) {
        return None;
    }
    let text = fs::read_to_string(path).ok()?;
    Some(text.lines().map(str::to_owned).collect())
}

/// Replaces the file in one step, since other shells may be reading it.
fn keep(path: &Path, names: &[String]) -> Option<()> {
    let dir = path.parent()?;
    fs::create_dir_all(dir).ok()?;
    let mut file = tempfile::Builder::new().prefix(".prkdb-").tempfile_in(dir).ok()?;
    for name in names {
        writeln!(file, "{name}").ok()?;
    }
    file.persist(path).ok()?;
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_is_read_while_it_is_fresh() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("prkdb").join("collections");
        let names = ["a".to_owned(), "b".to_owned()];
        keep(&path, &names).unwrap();
        let written = fs::metadata(&path).unwrap().modified().unwrap();
        let written = written.duration_since(UNIX_EPOCH).unwrap().as_millis();
        let now_ms = i64::try_from(written).unwrap();
        assert_eq!(cached(&path, now_ms).unwrap(), names);
        assert_eq!(cached(&path, now_ms + FRESH_MS), None);
        assert_eq!(cached(&path, now_ms - 1), None, "a clock that was put back");
        assert_eq!(cached(&dir.path().join("nothing"), now_ms), None);
    }
}
