//! `archive sync`, `archive accept`, and the restore point that a command takes or reports before it overwrites or removes records.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ErrorCode, wire};
use prkdb_documents::failure::{Failure, Result};
use prkdb_types::shell::quoted;
use tokio::time::Instant;

use crate::support::{
    moment::time_text,
    output::Object,
    session::{self, Session},
};

/// How long one call waits at the node.
const WAIT_MS: u64 = 30_000;
/// No further call begins if less than this is left of the command's time.
const CALL_TIME_MIN: Duration = Duration::from_millis(500);
/// How long a drop or a truncation waits for its point.
const POINT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a command waits for the time of the newest restore point.
const REPORT_TIME_MAX: Duration = Duration::from_millis(500);

/// Arguments of `archive sync`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb archive sync\n  prkdb archive sync --base --timeout 1h")]
pub(super) struct Args {
    /// Take a new base backup of every shard, for example after the archive was damaged
    #[arg(long)]
    base: bool,
}

pub(super) async fn run(session: &mut Session, args: &Args) -> Result {
    let request = wire::SyncArchiveRequest { base: args.base, ..Default::default() };
    wait_for_point(session, request).await
}

pub(super) async fn accept(session: &mut Session) -> Result {
    let request = wire::SyncArchiveRequest { accept_folder: true, ..Default::default() };
    wait_for_point(session, request).await
}

async fn wait_for_point(session: &mut Session, request: wire::SyncArchiveRequest) -> Result {
    session.output.refuse_special_formats()?;
    let deadline = session.deadline();
    let client = session.client().await?;
    let time_ms =
        take_point(session, &client, request, deadline).await.map_err(|failure| *failure)?;
    let time = time_text(session, time_ms);
    let mut document = Object::document("prkdb.archive-sync/1");
    document.add("time", time.as_str());
    session.output.done(&document, &format!("all writes can be restored with --at {time}"))
}

/// Waits for a new restore point, and returns its time.
async fn take_point(
    session: &Session,
    client: &Client,
    request: wire::SyncArchiveRequest,
    deadline: Option<Instant>,
) -> std::result::Result<i64, Box<Failure>> {
    let client = client.with_deadline(deadline);
    let mut request = wire::SyncArchiveRequest { wait_ms: WAIT_MS, ..request };
    loop {
        let reply = match client.sync_archive(request.clone()).await {
            Err(error) if error.code() == ErrorCode::Deadline => wire::SyncArchiveReply {
                cause: "the node has not responded".to_owned(),
                ..Default::default()
            },
            reply => reply.map_err(|error| session::failure(&error))?,
        };
        if let Some(time_ms) = reply.time_ms {
            return Ok(time_ms);
        }
        // Only a cluster without an archive sends an empty reply, and only before a change.
        if reply == wire::SyncArchiveReply::default() {
            let failure = Failure::of(ErrorCode::ArchiveRefused, "the cluster has no archive");
            return Err(failure.hint("take a backup with prkdb backup create FILE").into());
        }
        if deadline.is_some_and(|deadline| Instant::now() + CALL_TIME_MIN >= deadline) {
            let timeout = humantime::format_duration(session.timeout.unwrap_or_default());
            let message =
                format!("the archive has no new restore point after {timeout}: {}", reply.cause);
            let hint = match reply.hint.as_str() {
                "" => "the cluster keeps trying; wait longer with --timeout",
                hint => hint,
            };
            return Err(Failure::of(ErrorCode::ArchiveUnavailable, message).hint(hint).into());
        }
        request.bases_from_page = reply.bases_from_page.max(request.bases_from_page);
    }
}

/// The point that has a collection as it was before a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct PointBefore(i64);

impl PointBefore {
    /// Says how the change can be undone, and returns the time of the point.
    pub(crate) fn announce(self, session: &Session, collection: &str) -> String {
        let (time, name) = (time_text(session, self.0), quoted(collection.as_ref()));
        let restore = format!("archive restore --collection {name} --as NAME --at {time}");
        let restore = session.settings.command(restore);
        session.stderr.notice(&format!("the archive has the earlier state: {restore}"));
        time
    }
}

// The option of the commands that overwrite or remove many records. A doc comment would replace their help.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct RestorePointArg {
    /// First take a new restore point in the cluster's archive, and change nothing if that fails
    #[arg(long)]
    restore_point: bool,
}

impl RestorePointArg {
    pub(crate) fn is_set(self) -> bool {
        self.restore_point
    }

    /// Prints the restore point that undoes a change of a collection: a new one with the option, and else the newest one.
    /// Returns the new one.
    ///
    /// # Errors
    /// With the option: 4 if the archive has no new point within the timeout, and 7 if the cluster has no archive or cannot use it.
    pub(crate) async fn announce(
        self,
        session: &Session,
        client: &Client,
        collection: &str,
    ) -> std::result::Result<Option<PointBefore>, Box<Failure>> {
        if !self.restore_point {
            announce_newest(session, client).await;
            return Ok(None);
        }
        let request = wire::SyncArchiveRequest {
            before_change_of: collection.to_owned(),
            ..Default::default()
        };
        let taken = take_point(session, client, request, session.deadline()).await;
        let point = PointBefore(taken.map_err(|failure| without_point(*failure))?);
        point.announce(session, collection);
        Ok(Some(point))
    }

    /// Prints the point that the first run of a resumed load has taken. Any later one includes records of that load.
    ///
    /// # Errors
    /// With the option: 7 if that run took none.
    pub(crate) fn announce_again(
        self,
        session: &Session,
        first: Option<PointBefore>,
        collection: &str,
    ) -> Result {
        if let Some(point) = first {
            point.announce(session, collection);
        } else if self.restore_point {
            let message = "--restore-point: the checkpoint has no restore point, and a new one would include the records of the first run";
            let failure = Failure::checkpoint_mismatch(message.to_owned());
            return Err(failure.hint("to continue the load, omit --restore-point").into());
        }
        Ok(())
    }
}

/// Returns the failure of a change whose restore point could not be taken.
fn without_point(failure: Failure) -> Failure {
    let is_of_archive = [ErrorCode::ArchiveRefused, ErrorCode::ArchiveUnavailable]
        .iter()
        .any(|code| code.name() == failure.code());
    let failure = failure.context("--restore-point");
    if !is_of_archive {
        return failure;
    }
    let first = failure.hint_text().map_or_default(|hint| format!("{hint}; "));
    failure.hint(format!("{first}to continue without a restore point, omit --restore-point"))
}

async fn announce_newest(session: &Session, client: &Client) {
    let hasty = client.with_deadline(Some(Instant::now() + REPORT_TIME_MAX));
    // The change itself reports a cluster that does not work.
    let Ok(reply) = report(&hasty).await else { return };
    warn_if_behind(session, &reply);
    if let Some(time_ms) = reply.time_ms.filter(|_| !reply.url.is_empty()) {
        let time = time_text(session, time_ms);
        session.stderr.notice(&format!("the newest restore point before this change is {time}"));
    }
}

/// Prints why the archive is behind, according to a report.
pub(super) fn warn_if_behind(session: &Session, report: &wire::SyncArchiveReply) {
    if !report.cause.is_empty() {
        session.stderr.warning(&report.cause);
    }
}

/// Returns the URL of the cluster's archive and its newest restore point.
pub(super) async fn report(
    client: &Client,
) -> std::result::Result<wire::SyncArchiveReply, ClientError> {
    let request = wire::SyncArchiveRequest { report_only: true, ..Default::default() };
    client.sync_archive(request).await
}

/// Takes a point if the cluster has an archive. Returns a client whose deadline does not count that time.
pub(crate) async fn point_before(
    session: &Session,
    client: &Client,
    collection: &str,
) -> (Client, Option<PointBefore>) {
    let request = wire::SyncArchiveRequest {
        wait_ms: WAIT_MS,
        before_change_of: collection.to_owned(),
        ..Default::default()
    };
    let time_max = session.timeout.map_or(POINT_TIME_MAX, |it| it.min(POINT_TIME_MAX));
    let hasty = client.with_deadline(Some(Instant::now() + time_max));
    let (time_ms, cause) = match hasty.sync_archive(request).await {
        Ok(reply) => (reply.time_ms, reply.cause),
        Err(error) => match error.code() {
            // The change itself reports these errors.
            ErrorCode::PermissionDenied
            | ErrorCode::Unauthenticated
            | ErrorCode::Unreachable
            | ErrorCode::Replaying => (None, String::new()),
            _ => (None, session::failure(&error).message()),
        },
    };
    if !cause.is_empty() {
        session
            .stderr
            .warning(&format!("continuing without a new restore point in the archive: {cause}"));
    }
    (client.with_deadline(session.deadline()), time_ms.map(PointBefore))
}
