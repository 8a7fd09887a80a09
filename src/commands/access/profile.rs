//! `prkdb profile`: edits the connection profiles of the client's configuration file, and keeps its comments.

use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use dialoguer::Password;
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::ErrorCode;
use toml_edit::{Array, DocumentMut, Item, Table, TableLike, value};

use super::{credentials, files};
use crate::support::{
    config::{self, File, Layer},
    global::Global,
    output::{Cell, Column, Kind, Listing, Object},
    session::Session,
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
    /// without a token. There is no prompt with --token-file or --tls-cert.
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
    /// Remove a profile and its stored token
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
pub fn run(global: &Global, args: Args) -> Result {
    // The file may be missing, or select a profile that it does not have.
    let without_file = Global { config: Some("none".into()), profile: None, ..global.clone() };
    let mut session = Session::new(&without_file, |_| false)?;
    session.output.refuse_special_formats()?;
    let mut profiles = Profiles::read(global)?;
    let (verb, done, name) = match args.command {
        Command::List => return profiles.print(&mut session, None),
        Command::Show { name } => {
            let name =
                name.or_else(|| global.profile.clone()).or_else(|| profiles.file.current.clone());
            let name = name.ok_or_else(|| {
                Failure::usage("no profile is selected").hint("prkdb profile list")
            })?;
            profiles.find(&name)?;
            return profiles.print(&mut session, Some(&name));
        }
        Command::Create { name } => {
            profiles.create(&session, global, &name)?;
            ("create", "created and selected", name)
        }
        Command::Use { name } => {
            profiles.find(&name)?;
            profiles.select(&name)?;
            ("use", "selected", name)
        }
        Command::Delete { name } => {
            profiles.delete(&session, &name)?;
            ("delete", "deleted", name)
        }
    };
    let done = format!("{done} profile {name}");
    let mut document = Object::document(&format!("prkdb.profile-{verb}/1"));
    session.output.done(document.add("profile", name), &done)?;
    session.output.flush()
}

impl Profiles {
    fn read(global: &Global) -> Result<Self> {
        let path = global
            .config
            .clone()
            .or_else(config::user_file)
            .filter(|path| path != Path::new("none"));
        let path = path.ok_or_else(|| {
            Failure::usage("profiles need a configuration file").hint("--config FILE")
        })?;
        let text = if path.exists() { config::read_text(&path)? } else { String::new() };
        let file = config::parse_toml(&text, path.display())?;
        let document =
            text.parse().map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
        Ok(Self { path, file, document })
    }

    fn find(&self, name: &str) -> Result<&Layer> {
        let unknown = || config::unknown_profile(name, std::slice::from_ref(&self.file));
        Ok(self.file.profiles.get(name).ok_or_else(unknown)?)
    }

    fn print(&self, session: &mut Session, only: Option<&str>) -> Result {
        let shown =
            self.file.profiles.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
        let rows = shown.map(|(name, layer)| {
            let file = layer.token_file.as_ref().or(layer.tls_cert.as_ref());
            vec![
                Cell::Text(name.clone()),
                Cell::Flag(self.file.current.as_ref() == Some(name)),
                Cell::List(layer.servers.clone().unwrap_or_default()),
                file.map_or(Cell::Absent, |file| {
                    Cell::Text(self.path.with_file_name(file).display().to_string())
                }),
            ]
        });
        session.output.list(PROFILES, rows.collect(), &session.stderr)?;
        session.output.flush()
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

    fn create(&mut self, session: &Session, global: &Global, name: &str) -> Result {
        if self.file.profiles.contains_key(name) {
            let failure = Failure::of(ErrorCode::AlreadyExists, format!("profile '{name}' exists"));
            return Err(failure
                .hint(format!("prkdb profile delete {}", prkdb_types::shell::name_with(name, "")))
                .into());
        }
        if let Some(dir) = self.path.parent() {
            let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
            created
                .map_err(|error| Failure::io(format_args!("create {}", dir.display()), &error))?;
        }
        let mut profile = Table::new();
        let servers: Array = session.options.servers.iter().map(ToString::to_string).collect();
        profile.insert("servers", value(servers));
        for (key, path) in [("tls_cert", &global.tls_cert), ("tls_ca", &global.tls_ca)] {
            let Some(path) = path else { continue };
            files::read(path)?;
            let path = std::path::absolute(path).unwrap_or_else(|_| path.clone());
            profile.insert(key, value(path.display().to_string()));
        }
        let token = match &global.token_file {
            Some(path) => Some(credentials::read_token(path)?),
            None if global.tls_cert.is_some() => None,
            None => {
                let prompt = Password::new().with_prompt("Token (empty for none)");
                let text = files::ask(session, prompt.allow_empty_password(true))?;
                (!text.is_empty())
                    .then(|| credentials::parse_token(&text, "the token"))
                    .transpose()?
            }
        };
        let wants_tls = global.servers.iter().any(|server| server.starts_with("https://"));
        if wants_tls && token.is_none() && global.tls_cert.is_none() {
            session.stderr.warning(
                "the profile has no token or certificate, so it does not use TLS despite https://",
            );
        }
        if let Some(token) = token {
            files::create(&self.path.with_file_name(token_file(name)), &(token.expose() + "\n"))?;
            profile.insert("token_file", value(token_file(name)));
        }
        if let Some(table) = self.table() {
            table.insert(name, profile.into());
        }
        self.select(name)
    }

    fn delete(&mut self, session: &Session, name: &str) -> Result {
        // A file that the user has named is not ours to remove.
        let has_token = self.find(name)?.token_file == Some(token_file(name).into());
        if has_token {
            session.confirmation.reversible(&format!("delete profile {name} and its token"))?;
        }
        if let Some(table) = self.table() {
            table.remove(name);
        }
        if self.file.current.as_deref() == Some(name) {
            self.document.remove("current");
        }
        files::replace(&self.path, &self.document.to_string())?;
        let token = self.path.with_file_name(token_file(name));
        if has_token && token.exists() {
            fs::remove_file(&token)
                .map_err(|error| Failure::io(format_args!("remove {}", token.display()), &error))?;
        }
        Ok(())
    }
}

fn token_file(profile: &str) -> String {
    format!("{profile}.token")
}
