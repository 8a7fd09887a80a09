//! `prkdb archive`: waits for a point of the continuous backup, lists and verifies its points, and restores one.

mod choice;
mod inspect;
mod restore;
mod sync;

use std::time::Duration;

use prkdb_archive::{Archive, Folder, Location, store::Patience};
use prkdb_documents::failure::{Failure, Result, Stop, without_numbers};
use prkdb_types::ErrorCode;

pub(crate) use self::sync::{PointBefore, RestorePointArg, point_before};
use crate::support::{
    moment::{Moment, advice},
    runtime::block_on,
    session::{self, Session},
};

/// How long `restore` and `verify` wait for a store that is unavailable, unless `--timeout` is given.
const STORE_WAIT_DEFAULT: Duration = Duration::from_mins(10);

const EXAMPLES: &str = "\
Examples:
  prkdb archive sync
  prkdb archive list file:///var/lib/prkdb-archive
  prkdb archive restore file:///var/lib/prkdb-archive --data-dir ./restored --at -10m";

/// Arguments of `archive`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Wait until every acknowledged write is archived, and print the time of the restore point
    Sync(sync::Args),
    /// Accept a new or different archive at the cluster's URL, after the earlier restore points were lost
    #[command(
        after_help = "Examples:\n  prkdb archive accept\n  prkdb archive accept --timeout 1h"
    )]
    Accept,
    /// List the clusters in an archive, and the times that can be restored
    List(inspect::ListArgs),
    /// Read and verify every object that the restore points require
    Verify(inspect::VerifyArgs),
    /// Restore a data directory, or a single collection, to a point in time
    Restore(restore::Args),
}

/// Runs `archive`.
///
/// # Errors
/// 2 for a time in the future, 3 if there is no archive or no such point, 4 if the store does not work, 6 if it refuses the credentials, 7 for a
/// conflict or several clusters, 12 for a missing or damaged object, 14 for a newer format.
pub fn run(session: &mut Session, args: &Args) -> Result {
    block_on(session, async |session| match &args.command {
        Command::Sync(args) => sync::run(session, args).await,
        Command::Accept => sync::accept(session).await,
        Command::List(args) => inspect::list(session, args).await,
        Command::Verify(args) => inspect::verify(session, args).await,
        Command::Restore(args) => Box::pin(restore::run(session, args)).await,
    })
}

/// The arguments that name an archive, and perhaps one of its clusters.
#[derive(Debug, clap::Args)]
#[expect(clippy::doc_markdown, reason = "the comments are the help, which is plain text")]
struct Source {
    /// URL of the archive: s3://BUCKET/PREFIX or file:///DIR [default: the archive of the cluster at --server]
    #[arg(value_name = "URL")]
    location: Option<Location>,
    /// ID of the cluster, if the archive contains several [default without URL: the cluster at --server]
    #[arg(long, value_name = "ID")]
    cluster: Option<String>,
}

/// Returns the archive that the cluster at `--server` writes, and the ID of that cluster.
async fn of_server(session: &Session) -> Result<(Location, String)> {
    let failed = |error| session::failure(&error);
    let hint = "specify the URL of the archive";
    let client = session.client().await?;
    let reply = sync::report(&client).await.map_err(|error| failed(error).hint(hint))?;
    let Ok(location) = reply.url.parse() else {
        let message = "the cluster has no archive, or its version does not report the URL";
        return Err(Failure::of(ErrorCode::ArchiveRefused, message).hint(hint).into());
    };
    sync::warn_if_behind(session, &reply);
    Ok((location, hex::encode(client.metadata(&[]).await?.cluster_id)))
}

/// Returns the folder of one cluster, or else all.
async fn folders(archive: &Archive, cluster: Option<&str>) -> Result<Vec<Folder>> {
    let Some(id) = cluster else { return archive.folders().await.map_err(failure) };
    // A listing fails if the store has one foreign name that is not a valid path.
    if let Some(folder) = archive.folder_named(&id.to_ascii_lowercase())
        && folder.newest_number().await.map_err(failure)? > 0
    {
        return Ok(vec![folder]);
    }
    let mut folders = archive.folders().await.map_err(failure)?;
    let all = ids(&folders);
    folders.retain(|folder| folder.cluster.to_string().eq_ignore_ascii_case(id));
    if folders.is_empty() {
        let message = format!("{} has no cluster {id}", archive.url());
        return Err(Failure::of(ErrorCode::ArchiveNotFound, message)
            .hint(format!("it has: {all}"))
            .into());
    }
    Ok(folders)
}

/// Reports the other clusters at a URL, because the cluster at `--server` may be the empty successor of a lost cluster.
async fn mention_other_clusters(session: &Session, location: &Location, own: &str) {
    // The command does not depend on this listing, and reports an unavailable store itself.
    let mut others = prkdb_s3::open(location).folders().await.unwrap_or_default();
    others.retain(|folder| folder.cluster.to_string() != own);
    if !others.is_empty() {
        session.stderr.notice(&format!(
            "using cluster {own}, but {location} also has: {}. Pass the URL to 'archive list' to see all clusters, \
             and select a cluster to restore with --cluster ID",
            ids(&others)
        ));
    }
}

impl Source {
    /// Returns the folder that `--cluster` or `--server` specifies, or else all.
    async fn folders(&self, session: &Session) -> Result<Vec<Folder>> {
        let (location, own) = match &self.location {
            Some(location) => (location.clone(), None),
            None => of_server(session).await.map(|(location, id)| (location, Some(id)))?,
        };
        if let (Some(own), None) = (&own, &self.cluster) {
            mention_other_clusters(session, &location, own).await;
        }
        let archive = prkdb_s3::open(&location).with_patience(patience(session));
        folders(&archive, self.cluster.as_deref().or(own.as_deref())).await
    }

    async fn folder(&self, session: &Session) -> Result<Folder> {
        <[Folder; 1]>::try_from(self.folders(session).await?).map(|[one]| one).map_err(|several| {
            let url = several.first().map_or("", Folder::url);
            let message = format!("{url} has several clusters: {}", ids(&several));
            let hint = format!("select one with --cluster ID; to see their time ranges, run: prkdb archive list {url}");
            Failure::of(ErrorCode::ArchiveRefused, message).hint(hint).into()
        })
    }
}

fn patience(session: &Session) -> Patience {
    let limit = if session.settings.timeout.is_given() {
        session.timeout
    } else {
        Some(STORE_WAIT_DEFAULT)
    };
    let how_long = limit.map_or("without a time limit".to_owned(), |limit| {
        format!("for up to {}", humantime::format_duration(limit))
    });
    let stderr = session.stderr;
    Patience::new(limit, move |error| {
        stderr.notice(&format!("the store is unavailable; waiting {how_long}: {error}"));
    })
}

fn moment(text: &str) -> std::result::Result<Moment, String> {
    Moment::parse(text.strip_prefix('@').unwrap_or(text))
        .ok_or_else(|| format!("not a time; {}", advice(text)))
}

fn ids(folders: &[Folder]) -> String {
    folders.iter().map(|folder| folder.cluster.to_string()).collect::<Vec<_>>().join(", ")
}

fn failure(error: prkdb_archive::Error) -> Stop {
    let prkdb_archive::Error { code, message, hint, .. } = error;
    let failure = Failure::of(code, without_numbers(&message));
    if hint.is_empty() { failure } else { failure.hint(hint) }.into()
}
