//! `prkdb user`: manages users, their roles, passwords and certificates.

use std::{path::PathBuf, time::Duration};

use dialoguer::Password;
use prkdb_client::wire::{self, AlterUserRequest};
use prkdb_documents::{
    failure::{Failure, Result},
    values,
};
use prkdb_tls::Holder;
use prkdb_types::role::{Role, user_name};

use super::{
    credentials::{CLUSTER_KEY, issue},
    files, token,
};
use crate::support::{
    output::{Cell, Column, Kind, Listing, Object},
    session::Session,
};

const USERS: Listing = Listing {
    schema: "prkdb.user-list/1",
    columns: &[
        Column::new("USER", "user", Kind::Text),
        Column::new("ROLES", "roles", Kind::Text),
        Column::new("TOKENS", "tokens", Kind::Number),
        Column::new("PASSWORD", "password", Kind::Text),
        Column::new("CREATED", "created", Kind::Time).minor(),
    ],
    empty: "(no users)",
};

const ROLES: &str = "monitor, backup, reader:PATTERN, writer:PATTERN, owner:PATTERN or admin; PATTERN is the name of a collection or \
    group, or a prefix followed by '*'";

/// Arguments of `user`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  prkdb user create shop --role 'writer:orders.*'\n  prkdb user list"
)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a user, and print their token once
    #[command(
        after_help = "Examples:\n  prkdb user create shop --role 'writer:orders.*'\n  prkdb user create ann --role admin --no-token"
    )]
    Create(CreateArgs),
    /// List the users and their roles
    #[command(after_help = "Examples:\n  prkdb user list")]
    List,
    /// Grant roles to a user
    #[command(after_help = "Examples:\n  prkdb user grant shop 'reader:metrics.*'")]
    Grant(RoleArgs),
    /// Revoke roles from a user, and close the streams that require them
    #[command(after_help = "Examples:\n  prkdb user revoke shop 'reader:metrics.*'")]
    Revoke(RoleArgs),
    /// Set a user's password, from the terminal or one line of standard input
    #[command(
        after_help = "Examples:\n  prkdb user password ann < password.txt\n  prkdb user password ann --remove"
    )]
    Password {
        /// Name of the user
        #[arg(value_parser = user_name)]
        name: String,
        /// Remove the password
        #[arg(long)]
        remove: bool,
    },
    /// Write a client certificate for a user, signed by the cluster key
    #[command(after_help = "Examples:\n  prkdb user certificate shop --expires 90d")]
    Certificate(CertificateArgs),
    /// Remove a user and all their tokens
    #[command(after_help = "Examples:\n  prkdb user drop shop --yes")]
    Drop {
        /// Name of the user
        #[arg(value_parser = user_name)]
        name: String,
    },
}

#[derive(Debug, clap::Args)]
struct CreateArgs {
    /// Name of the user: up to 64 characters from A-Z a-z 0-9 . _ @ -
    #[arg(value_parser = user_name)]
    name: String,
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',', value_parser = role, help = ROLES)]
    roles: Vec<String>,
    /// Lifetime of the token [default: unlimited]
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    expires: Option<Duration>,
    /// Do not create a token, for a user who will authenticate with a password or a certificate
    #[arg(long, conflicts_with = "expires")]
    no_token: bool,
}

#[derive(Debug, clap::Args)]
struct RoleArgs {
    /// Name of the user
    #[arg(value_parser = user_name)]
    name: String,
    #[arg(value_name = "ROLE", required = true, value_delimiter = ',', value_parser = role, help = ROLES)]
    roles: Vec<String>,
}

#[derive(Debug, clap::Args)]
struct CertificateArgs {
    /// Name of the user
    #[arg(value_parser = user_name)]
    name: String,
    /// Lifetime of the certificate, ten years at most
    #[arg(long, value_name = "DUR", default_value = "90d", value_parser = values::duration)]
    expires: Duration,
    /// File to write [default: NAME.pem]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Path of the cluster key file
    #[arg(long, value_name = "FILE", env = CLUSTER_KEY, hide_env_values = true, default_value = "cluster.key")]
    cluster_key: PathBuf,
}

fn role(text: &str) -> std::result::Result<String, String> {
    text.trim().parse().map(|role: Role| role.to_string())
}

/// Runs `user`.
///
/// # Errors
/// 3 if the user does not exist, 7 if a new one does, 6 if the caller lacks the right.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    let change = |name| AlterUserRequest { name, ..Default::default() };
    let request = match args.command {
        Command::Create(args) => return create(session, args).await,
        Command::List => return list(session).await,
        Command::Certificate(args) => return certificate(session, args),
        Command::Drop { name } => return remove(session, name).await,
        Command::Grant(RoleArgs { name, roles }) => {
            AlterUserRequest { grant: roles, ..change(name) }
        }
        Command::Revoke(RoleArgs { name, roles }) => {
            AlterUserRequest { revoke: roles, ..change(name) }
        }
        Command::Password { name, remove } => {
            let password = if remove { String::new() } else { ask_password(session, &name)? };
            AlterUserRequest { password: Some(password), ..change(name) }
        }
    };
    alter(session, request).await
}

async fn create(session: &mut Session, args: CreateArgs) -> Result {
    const SCHEMA: &str = "prkdb.user-create/1";
    let CreateArgs { name, roles, expires, no_token } = args;
    let lifetime_ms = expires.map(token::millis);
    let request =
        wire::CreateUserRequest { name: name.clone(), roles, without_token: no_token, lifetime_ms };
    let client = session.client().await?;
    match session.writing(client.create_user(request)).await?.token {
        Some(token) => token::print(session, SCHEMA, token),
        None => {
            let done = format!("created user {name}");
            session.output.done(Object::document(SCHEMA).add("user", name), &done)
        }
    }
}

async fn list(session: &mut Session) -> Result {
    session.output.begin(USERS)?;
    let listed = session.client().await?.list_users().await;
    let row = |user: wire::User| {
        vec![
            Cell::Text(user.name),
            Cell::List(user.roles),
            Cell::Number(user.tokens.into()),
            Cell::Flag(user.has_password),
            Cell::Time(user.created_ms),
        ]
    };
    let users = listed?.users;
    session.output.list(USERS, users.into_iter().map(row).collect(), &session.stderr)
}

fn ask_password(session: &Session, name: &str) -> Result<String> {
    let prompt = Password::new()
        .with_prompt(format!("New password of {name}"))
        .with_confirmation("Again", "the passwords differ");
    let password = files::ask(session, prompt)?;
    if password.is_empty() {
        return Err(Failure::usage("the password is empty")
            .hint("--remove removes a password")
            .into());
    }
    Ok(password)
}

async fn alter(session: &mut Session, request: AlterUserRequest) -> Result {
    let is_password = request.password.is_some();
    let client = session.client().await?;
    let altered = session.writing(client.alter_user(request)).await?;
    let wire::User { name, roles, has_password, .. } = altered.user.unwrap_or_default();
    let done = match (is_password, has_password) {
        (true, true) => format!("set the password of {name}"),
        (true, false) => format!("{name} has no password"),
        (false, _) if roles.is_empty() => format!("{name} has no role"),
        (false, _) => format!("roles of {name}: {}", roles.join(", ")),
    };
    if is_password {
        session.stderr.notice(&format!(
            "tokens stay valid, and so do sessions from version 0.1.6 or earlier; to revoke them, see: prkdb token list --user {name}"
        ));
    }
    let mut document = Object::document("prkdb.user-alter/1");
    document.add("user", name).add("roles", roles).add("password", has_password);
    session.output.done(document.add("changed", altered.changed), &done)
}

async fn remove(session: &mut Session, name: String) -> Result {
    session.confirmation.destructive(&format!("drop user {name} and their tokens"))?;
    let client = session.client().await?;
    let dropped = client.drop_user(wire::DropUserRequest { name: name.clone() });
    session.writing(dropped).await?;
    let done = format!("dropped user {name}");
    session.output.done(Object::document("prkdb.user-drop/1").add("user", name), &done)
}

fn certificate(session: &mut Session, args: CertificateArgs) -> Result {
    let CertificateArgs { name, expires, file, cluster_key } = args;
    let file = file.unwrap_or_else(|| format!("{name}.pem").into());
    files::create(&file, &issue(&cluster_key, &Holder::User(name.clone()), expires)?)?;
    let (word, file) = (prkdb_types::shell::quoted(file.as_os_str()), file.display().to_string());
    let done = format!("wrote {file}: use it with --tls-cert {word}");
    let mut document = Object::document("prkdb.user-certificate/1");
    session.output.done(document.add("user", name).add("file", file), &done)
}
