//! Starts a node, and reloads its configuration file.

use std::{collections::BTreeSet, path::Path};

use prkdb_commands::{
    serve::Args,
    support::{global::Global, owner, panic, stderr::Stderr},
};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_node::{Process, security::SecurityConfig};
use prkdb_storage::dir::IDENTITY;
use prkdb_types::shell::quoted;
use rustix::process::{Signal, geteuid, getpid, kill_process};

use super::{
    announce::{Facts, announce},
    check, config,
    files::Announced,
    in_effect::InEffect,
    logging::{self, Refilter},
    security, supervisor,
};

/// Checks a node's configuration file.
///
/// # Errors
/// 13 if it cannot be read, 2 if it is invalid.
pub(crate) fn check_file(path: &Path) -> Result {
    let args = Args::default().with_file(path)?;
    config::config(&args).map(drop)
}

/// Runs a node until a signal ends it.
///
/// # Errors
/// As the table of exit codes says.
pub(super) fn run(global: &Global, flags: &Args, file: Option<&Path>) -> Result {
    panic::end_process();
    // The lines before a panic are needed to explain it.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        logging::flush();
        report(info);
    }));
    let result = serve(global, flags, file);
    logging::flush();
    result
}

fn serve(global: &Global, flags: &Args, file: Option<&Path>) -> Result {
    let args = with_file(flags, file)?;
    let config = config::config(&args)?;
    let refilter = logging::server(args.log_format.unwrap_or_default(), args.log_level.as_deref())?;
    security::check_audit_log(&config);
    refuse_nested(&config.data_dir)?;
    if args.check {
        args.warnings.iter().for_each(|warning| Stderr::plain().warning(warning));
        return check::run(&config, global);
    }
    log_warnings(&args);
    let data_dir = config.data_dir.clone();
    if let Some(mismatch) = owner::new_files(&data_dir).filter(|_| geteuid().is_root()) {
        tracing::warn!("{mismatch}");
    }
    if args.exit_with_stdin {
        exit_with_stdin()?;
    }
    let _signs = supervisor::SignsOfLife::begin()
        .map_err(|error| Failure::io("start a thread for the supervisor", &error))?;
    let in_effect = InEffect::new(args.clone(), config.clone(), refilter.clone());
    prkdb_admin::set_program(Box::new(in_effect.clone()));
    let mut announced = Announced::default();
    let (flags, file) = (flags.clone(), file.map(Path::to_path_buf));
    let started_with = file.as_deref().map(Args::file_keys).transpose()?.unwrap_or_default();
    let (read_file, read_keys) = (file.clone(), started_with.clone());
    let names = args.http_name.iter().flatten().chain(&args.http).chain(&args.advertise);
    let api = prkdb_http::Settings { is_on: args.http_api, names: names.cloned().collect() };
    let process = Process::new(|ready| {
        let facts = Facts {
            node_id: ready.node_id,
            grpc: ready.grpc,
            http: ready.http,
            kafka: ready.kafka,
        };
        // systemd does not pass on a reload that is requested during the start. Compare before the announcement, because
        // a script that waits for it may edit the file next.
        let has_changed = read_file
            .as_deref()
            .is_some_and(|it| !Args::file_keys(it).is_ok_and(|keys| keys == read_keys));
        logging::flush();
        announce(&facts, &args, &mut announced)?;
        supervisor::ready();
        if has_changed {
            kill_process(getpid(), Signal::HUP)?;
        }
        Ok(())
    })
    .on_waiting(supervisor::waiting)
    .on_aside(supervisor::aside)
    .on_stopping(supervisor::stopping)
    .before_exit(logging::flush)
    .on_reload(move || reload(&flags, (file.as_deref(), &started_with), &refilter, &in_effect));
    let stopped =
        crate::serve::run_with_api(config, process, move |port| Some(prkdb_http::start(api, port)));
    // These files say that the node is ready, so remove them before the process ends.
    drop(announced);
    stopped.map(|_| ()).map_err(|error| config::failure_in(&data_dir, &error).into())
}

/// Ends the process when the command that has started this temporary node is gone.
fn exit_with_stdin() -> Result {
    let watch = || {
        let _ended = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        #[expect(clippy::exit, reason = "nobody needs the data of this node any more")]
        std::process::exit(1);
    };
    let started = std::thread::Builder::new().name("prkdb-stdin".to_owned()).spawn(watch);
    Ok(started.map(drop).map_err(|error| Failure::io("start a thread", &error))?)
}

/// Refuses a new data directory inside another one. A restore into the parent would otherwise be followed by an empty cluster.
fn refuse_nested(data_dir: &Path) -> Result {
    let Ok(dir) = std::path::absolute(data_dir) else { return Ok(()) };
    if dir.join(IDENTITY).exists() {
        return Ok(());
    }
    let existing = dir.ancestors().find_map(|it| it.canonicalize().ok()).unwrap_or_default();
    let outer = existing.ancestors().find(|it| prkdb_node::owner(it).is_some());
    let Some(outer) = outer else { return Ok(()) };
    let message = format!(
        "refusing to create the data directory {} inside the data directory {}",
        dir.display(),
        outer.display()
    );
    let hint = format!(
        "to serve that data, pass --data-dir {}, or move its files; for a new node, choose a directory outside of it",
        quoted(outer.as_os_str())
    );
    Err(Failure::usage(message).hint(hint).into())
}

fn log_warnings(args: &Args) {
    args.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
}

fn with_file(flags: &Args, file: Option<&Path>) -> Result<Args> {
    match file {
        Some(path) => flags.clone().with_file(path),
        None => Ok(flags.clone()),
    }
}

/// Reloads the settings that a running node can change: the log level and security. An invalid file changes nothing.
/// `started_with` is the content of the file when the node started.
fn reload(
    flags: &Args,
    (file, started_with): (Option<&Path>, &toml::Table),
    refilter: &Refilter,
    in_effect: &InEffect,
) -> Option<SecurityConfig> {
    supervisor::reloading();
    let read = with_file(flags, file).and_then(|args| {
        let config = config::config(&args)?;
        refilter(args.log_level.as_deref())?;
        security::check_audit_log(&config);
        let security = config.security;
        log_warnings(&args);
        in_effect.reloaded(args.log_level, security.clone());
        Ok((file.map(Args::file_keys).transpose()?.unwrap_or_default(), security))
    });
    match &read {
        Ok((keys, _)) => {
            tracing::info!("configuration reloaded: the log level is set");
            let waiting = changed(started_with, keys);
            if !waiting.is_empty() {
                tracing::warn!(
                    keys = waiting.join(", "),
                    "some changed settings take effect only after a restart"
                );
            }
        }
        Err(Stop::Failed(failure)) => {
            let error = failure.message();
            tracing::error!(error, "configuration not reloaded: the previous settings stay");
        }
        Err(Stop::Quiet(_)) => {}
    }
    // The operator looks for the result in the log as soon as the reload has ended.
    logging::flush();
    supervisor::reloaded();
    read.ok().map(|(_, security)| security)
}

/// Returns the changed keys that need a restart.
fn changed(before: &toml::Table, now: &toml::Table) -> Vec<String> {
    let keys: BTreeSet<&String> = before.keys().chain(now.keys()).collect();
    let is_reloaded = |key: &str| key == "log_level" || security::KEYS.contains(&key);
    let is_changed = |key: &&String| !is_reloaded(key) && before.get(*key) != now.get(*key);
    keys.into_iter().filter(is_changed).cloned().collect()
}
