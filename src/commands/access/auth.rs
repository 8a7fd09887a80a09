//! `prkdb auth`: makes the cluster key, prints its authority, and shows who the caller is.

use std::path::{Path, PathBuf};

use prkdb_client::{Clock as _, ErrorCode, SystemClock, wire};
use prkdb_documents::{
    access::{CALLER, caller_row},
    failure::{Failure, Result},
};
use prkdb_tls::ClusterKey;

use super::{credentials::Source, files};
use crate::support::{output::Object, session::Session};

/// Arguments of `auth`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb auth init\n  prkdb auth whoami")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create or renew a cluster key
    #[command(after_help = "Examples:\n  prkdb auth init\n  prkdb auth init --renew")]
    Init {
        /// Path of the key file
        #[arg(default_value = "cluster.key")]
        file: PathBuf,
        /// Replace the key in the file with a new key that existing nodes and tokens trust
        #[arg(long)]
        renew: bool,
    },
    /// Print the cluster's CA certificate, for curl and other clients
    #[command(after_help = "Examples:\n  prkdb auth ca > ca.pem")]
    Ca,
    /// Show your user and roles
    #[command(after_help = "Examples:\n  prkdb auth whoami")]
    Whoami,
}

/// Runs `auth`.
///
/// # Errors
/// 7 if the key file exists, 6 if the credentials are missing or wrong.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    match args.command {
        Command::Init { file, renew } => init(session, &file, renew),
        Command::Ca => authority(session).await,
        Command::Whoami => {
            session.output.begin(CALLER)?;
            let caller = who_am_i(session).await?;
            let row = caller_row(caller);
            session.output.list(CALLER, vec![row], &session.stderr)
        }
    }
}

async fn who_am_i(session: &mut Session) -> Result<wire::WhoAmIReply> {
    session.read_credentials()?;
    Ok(session.client().await?.who_am_i().await?)
}

/// Writes a new cluster key, or the successor of the one in the file.
pub(crate) fn write_key(file: &Path, renew: bool) -> Result {
    let previous = renew.then(|| files::read_key(file)).transpose()?;
    let key = ClusterKey::generate(previous.as_ref(), SystemClock.now_ms())
        .map_err(|why| Failure::of(ErrorCode::Internal, format!("generate a key: {why}")))?;
    if renew { files::replace(file, key.expose()) } else { files::create(file, key.expose()) }
}

fn init(session: &mut Session, file: &Path, renew: bool) -> Result {
    write_key(file, renew)?;
    let shown = file.display().to_string();
    let done = if renew {
        format!("renewed {shown}: copy it to each node, and reload them")
    } else {
        format!("wrote {shown}: keep it secret, it gives full access to the cluster")
    };
    let mut document = Object::document("prkdb.auth-init/1");
    document.add("file", shown).add("renewed", renew);
    session.output.done(&document, &done)
}

async fn authority(session: &mut Session) -> Result {
    let pem = match &session.settings.credentials.value {
        Source::ClusterKey(path) => files::read_key(path)?.certificates_pem(),
        // Anybody on the network could answer an unencrypted question.
        Source::None => String::new(),
        _ => who_am_i(session).await?.authority_pem,
    };
    if pem.is_empty() {
        let failure = Failure::usage("auth ca needs the cluster key, or a token of the cluster");
        return Err(failure.hint("set PRKDB_CLUSTER_KEY or PRKDB_TOKEN").into());
    }
    if session.output.options.format.is_json() {
        return session.output.document(Object::document("prkdb.auth-ca/1").add("pem", pem));
    }
    session.output.bytes(pem.as_bytes())
}
