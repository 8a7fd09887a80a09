//! `prkdb profile`: edits the connection profiles of the client's configuration file, and keeps its comments.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use dialoguer::Password;
use prkdb_documents::failure::{Failure, Result};
use prkdb_tls::Token;
use prkdb_types::ErrorCode;
use rustix::fs::OFlags;
use toml_edit::{Array, DocumentMut, Item, Table, TableLike, value};

use super::{
    credentials::{self, Source},
    files,
};
use crate::support::{
    config::{self, Config, File, Files, Layer},
    global::Global,
    output::{Cell, Column, Kind, Listing, Object},
    session::Session,
    settings::{self, Environment, Settings, Variable},
};

const PROFILES: Listing = Listing {
    schema: "prkdb.profile-list/1",
    columns: &[
        Column::new("PROFILE", "profile", Kind::Text),
        Column::new("CURRENT", "current", Kind::Text),
        Column::new("SERVERS", "servers", Kind::Text),
        Column::new("CREDENTIALS", "credentials", Kind::Text),
    ],
    empty: "(no profiles)",
};

/// Arguments of `profile`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb profile create prod --server db1.lan,db2.lan\n  prkdb profile list"
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Save the --server addresses and a token as a profile, and select it
    ///
    /// The command prompts for the token, or reads one line from standard input. Enter an empty line for a profile
    /// without a token. There is no prompt with --token-file or --tls-cert. The profile also stores the options --tls-ca,
    /// --timeout, --connect-timeout and --retries.
    #[command(after_help = "Examples:\n  prkdb profile create prod --server db1.lan,db2.lan")]
    Create {
        /// Name of the profile
        #[arg(value_parser = new_name)]
        name: String,
    },
    /// List the profiles
    #[command(after_help = "Examples:\n  prkdb profile list")]
    List,
    /// Select the profile that commands use
    #[command(after_help = "Examples:\n  prkdb profile use prod")]
    Use {
        /// Name of the profile
        name: String,
    },
    /// Show one profile
    #[command(after_help = "Examples:\n  prkdb profile show prod")]
    Show {
        /// Name of the profile [default: the selected one]
        name: Option<String>,
    },
    /// Remove a profile, and its stored token unless another profile uses it
    #[command(after_help = "Examples:\n  prkdb profile delete prod --yes")]
    Delete {
        /// Name of the profile
        name: String,
    },
}

/// The name becomes that of the token's file.
fn new_name(text: &str) -> std::result::Result<String, &'static str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let is_name = (1..=64).contains(&text.len()) && text.chars().all(is_allowed);
    is_name
        .then(|| text.to_owned())
        .ok_or("a name must have 1 to 64 of the characters A-Z a-z 0-9 . _ -")
}

/// The configuration file, to be read and to be edited.
struct Profiles {
    path: PathBuf,
    file: File,
    document: DocumentMut,
}

/// Runs `profile`.
///
/// # Errors
/// 2 if the profile does not exist, 7 if a new one does, 13 if the file cannot be written.
pub(crate) fn run(global: &Global, environment: &Environment, args: Args) -> Result {
    // The file may be missing, or select a profile that it does not have.
    let mut session = Session::new(global, Settings::of(global, environment, &Config::default())?)?;
    session.output.refuse_special_formats()?;
    let named = settings::config_file(global, environment);
    let path = config::own_file(named.as_deref()).ok_or_else(|| {
        Failure::usage("profiles need a configuration file").hint("--config FILE")
    })?;
    let profiles = Profiles::read(&path)?;
    let system = config::system_file(named.as_deref())?;
    let visible =
        |own: &Profiles| Files { path: None, contents: vec![own.file.clone(), system.clone()] };
    let files = visible(&profiles);
    let in_use = settings::profile_in_use(global, environment, &path, files.current())?;
    let kept_profile = match &args.command {
        Command::Create { name } | Command::Use { name } => std::path::absolute(&path)
            .ok()
            .and_then(|file| settings::kept_profile_warning(environment, &file, name)),
        _ => None,
    };
    let (verb, done, name) = match args.command {
        Command::List => return print(&mut session, rows(&files, &path, in_use.as_ref(), None)),
        Command::Show { name } => {
            if name.is_none() {
                report_overrides(&session, environment);
            }
            let name = name.or_else(|| in_use.clone()).ok_or_else(|| {
                Failure::usage("no profile is selected").hint("prkdb profile list")
            })?;
            files.select(Some(&name))?;
            return print(&mut session, rows(&files, &path, in_use.as_ref(), Some(&name)));
        }
        Command::Create { name } => {
            profiles.check_new(&name)?;
            let profile = new_profile(&session, global)?;
            let token = read_token(&session, global)?;
            check_tls(&mut session, token.as_ref())?;
            Profiles::edit(&path, |profiles| profiles.create(&name, profile, token))?;
            ("create", "created and selected", name)
        }
        Command::Use { name } => {
            files.select(Some(&name))?;
            Profiles::edit(&path, |profiles| {
                visible(profiles).select(Some(&name))?;
                profiles.select(&name)
            })?;
            ("use", "selected", name)
        }
        Command::Delete { name } => {
            files.select(Some(&name))?;
            if !profiles.file.profiles.contains_key(&name) {
                let message = format!("profile '{name}' is defined in {}", config::SYSTEM_FILE);
                let hint = format!("pass --config {} to change that file", config::SYSTEM_FILE);
                return Err(Failure::usage(message).hint(hint).into());
            }
            if profiles.own_token(&name)?.is_some() {
                session.confirmation.reversible(&format!("delete profile {name} and its token"))?;
            }
            Profiles::edit(&path, |profiles| profiles.delete(&name))?;
            ("delete", "deleted", name)
        }
    };
    if let Some(warning) = kept_profile {
        session.stderr.warning(&warning);
    }
    let done = format!("{done} profile {name}");
    let mut document = Object::document(&format!("prkdb.profile-{verb}/1"));
    session.output.done(document.add("profile", name), &done)?;
    session.output.flush()
}

/// Returns the rows of the profiles of all files. As for other commands, the first file with a name defines that profile.
fn rows(files: &Files, own: &Path, in_use: Option<&String>, only: Option<&str>) -> Vec<Vec<Cell>> {
    let all: BTreeMap<_, _> = files.contents.iter().rev().flat_map(|file| &file.profiles).collect();
    let shown = all.into_iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
    let row = |(name, layer): (&String, &Layer)| {
        let file = layer.token_file.as_ref().or(layer.tls_cert.as_ref());
        vec![
            Cell::Text(name.clone()),
            Cell::Flag(in_use == Some(name)),
            Cell::List(layer.servers.clone().unwrap_or_default()),
            // The paths of the system's file are already absolute.
            file.map_or(Cell::Absent, |file| {
                Cell::Text(own.with_file_name(file).display().to_string())
            }),
        ]
    };
    shown.map(row).collect()
}

fn print(session: &mut Session, rows: Vec<Vec<Cell>>) -> Result {
    session.output.list(PROFILES, rows, &session.stderr)?;
    session.output.flush()
}

fn report_overrides(session: &Session, environment: &Environment) {
    for variable in session.settings.overriding_variables() {
        let value = environment.get(variable).filter(|_| variable != Variable::Token);
        let value = value.map_or_default(|value| format!("={}", value.display()));
        let message = format!("{}{value} overrides the profile", variable.name());
        session.stderr.warning(&prkdb_tls::hide_tokens(&message));
    }
}

/// Returns the entries of a new profile, except for its token.
fn new_profile(session: &Session, global: &Global) -> Result<Table> {
    let mut profile = Table::new();
    let servers = session.options.servers.iter().map(|it| format!("{}{it}", it.scheme_prefix()));
    profile.insert("servers", value(servers.collect::<Array>()));
    for (key, path) in [("tls_cert", &global.tls_cert), ("tls_ca", &global.tls_ca)] {
        let Some(path) = path else { continue };
        files::read(path)?;
        let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
        profile.insert(key, value(path.display().to_string()));
    }
    for (key, limit) in [("timeout", global.timeout), ("connect_timeout", global.connect_timeout)] {
        let Some(limit) = limit else { continue };
        profile.insert(key, value(humantime::format_duration(limit).to_string()));
    }
    if let Some(retries) = global.retries {
        profile.insert("retries", value(i64::from(retries)));
    }
    Ok(profile)
}

fn read_token(session: &Session, global: &Global) -> Result<Option<Token>> {
    match &global.token_file {
        Some(path) => credentials::read_token(path).map(Some),
        None if global.tls_cert.is_some() => Ok(None),
        None => {
            let prompt = Password::new().with_prompt("Token (empty for none)");
            let text = files::ask(session, prompt.allow_empty_password(true))?;
            (!text.is_empty()).then(|| credentials::parse_token(&text, "the token")).transpose()
        }
    }
}

/// Refuses a new profile whose addresses or `--tls-ca` contradict its credentials, as other commands do.
fn check_tls(session: &mut Session, token: Option<&Token>) -> Result {
    if let Some(token) = token {
        session.settings.credentials.value = Source::Token(token.clone());
    }
    session.settings.check_tls_ca()?;
    if session.options.servers.iter().any(|server| !server.scheme_prefix().is_empty()) {
        session.read_credentials()?;
    }
    Ok(session.options.check_schemes()?)
}

/// Waits for the lock of a configuration file. The file itself cannot be locked, because a change replaces it.
fn lock(path: &Path) -> io::Result<fs::File> {
    if let Some(dir) = path.parent() {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    // Read access is enough, so a lock file that was created under `sudo` does not lock out the file's owner.
    let mut options = fs::OpenOptions::new();
    options.read(true).custom_flags(OFlags::CREATE.bits().cast_signed());
    let file = options.open(resolved(path.to_owned()).with_added_extension("lock"))?;
    file.lock().map(|()| file)
}

/// Returns a path without symbolic links, if it exists.
fn resolved(path: PathBuf) -> PathBuf {
    fs::canonicalize(&path).unwrap_or(path)
}

impl Profiles {
    fn read(path: &Path) -> Result<Self> {
        let text = if path.exists() { config::read_text(path)? } else { String::new() };
        let file = config::parse_toml(&text, path.display())?;
        let document =
            text.parse().map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
        Ok(Self { path: path.to_owned(), file, document })
    }

    /// Reads and changes the file under its lock. `change` must not prompt, because other commands would wait for the answer.
    fn edit(path: &Path, change: impl FnOnce(&mut Self) -> Result) -> Result {
        let _lock = lock(path)
            .map_err(|error| Failure::io(format_args!("lock {}", path.display()), &error))?;
        change(&mut Self::read(path)?)
    }

    fn find(&self, name: &str) -> Result<&Layer> {
        let unknown = || config::unknown_profile(name, std::slice::from_ref(&self.file));
        Ok(self.file.profiles.get(name).ok_or_else(unknown)?)
    }

    fn table(&mut self) -> Option<&mut dyn TableLike> {
        let mut implicit = Table::new();
        implicit.set_implicit(true);
        self.document.entry("profiles").or_insert(implicit.into()).as_table_like_mut()
    }

    fn select(&mut self, name: &str) -> Result {
        *self.document.entry("current").or_insert(Item::None) = value(name);
        files::replace(&self.path, &self.document.to_string())
    }

    fn check_new(&self, name: &str) -> Result {
        if self.file.profiles.contains_key(name) {
            let failure = Failure::of(ErrorCode::AlreadyExists, format!("profile '{name}' exists"));
            return Err(failure
                .hint(format!("prkdb profile delete {}", prkdb_types::shell::name_with(name, "")))
                .into());
        }
        Ok(())
    }

    fn create(&mut self, name: &str, mut profile: Table, token: Option<Token>) -> Result {
        self.check_new(name)?;
        if let Some(token) = token {
            files::create(&self.path.with_file_name(token_file(name)), &(token.expose() + "\n"))?;
            profile.insert("token_file", value(token_file(name)));
        }
        if let Some(table) = self.table() {
            table.insert(name, profile.into());
        }
        self.select(name)
    }

    /// Returns the token file that `create` has written for a profile, unless another entry uses it too.
    fn own_token(&self, name: &str) -> Result<Option<PathBuf>> {
        if self.find(name)?.token_file != Some(token_file(name).into()) {
            return Ok(None);
        }
        let own = self.path.with_file_name(token_file(name));
        let layers = self.file.profiles.values().chain([&self.file.defaults]);
        let used = layers
            .filter_map(|it| Some(resolved(self.path.with_file_name(it.token_file.as_ref()?))));
        let target = resolved(own.clone());
        Ok((used.filter(|path| *path == target).count() == 1).then_some(own))
    }

    fn delete(&mut self, name: &str) -> Result {
        let token = self.own_token(name)?;
        if let Some(table) = self.table() {
            table.remove(name);
        }
        if self.file.current.as_deref() == Some(name) {
            self.document.remove("current");
        }
        files::replace(&self.path, &self.document.to_string())?;
        if let Some(token) = token.filter(|token| token.exists()) {
            fs::remove_file(&token)
                .map_err(|error| Failure::io(format_args!("remove {}", token.display()), &error))?;
        }
        Ok(())
    }
}

fn token_file(profile: &str) -> String {
    format!("{profile}.token")
}

#[cfg(test)]
mod tests {
    use super::*;

    // The profile commands read only the user's file, although all other commands also used the system's file.
    #[test]
    fn profiles_of_both_files_are_listed_and_the_own_file_wins() {
        let file = |text| config::parse_toml(text, "config.toml").unwrap();
        let own = file("profiles.both.servers = ['own']");
        let system = file(
            "current = 'prod'\nprofiles.both.servers = ['other']\n\
             profiles.prod = { servers = ['db'], token_file = '/etc/prkdb/token' }",
        );
        let files = Files { path: None, contents: vec![own, system] };
        let row = |name: &str, is_current, server: &str, credentials| {
            vec![
                Cell::Text(name.into()),
                Cell::Flag(is_current),
                Cell::List(vec![server.into()]),
                credentials,
            ]
        };
        assert_eq!(
            rows(&files, Path::new("/home/ann/config.toml"), files.current().as_ref(), None),
            [
                row("both", false, "own", Cell::Absent),
                row("prod", true, "db", Cell::Text("/etc/prkdb/token".into()))
            ]
        );
    }
}
