//! `archive restore`: creates a data directory from a point, as a new cluster, or copies one collection of the point.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use prkdb_archive::{
    Error, Folder, Page,
    plan::Plan,
    restore::{CancellationToken, Restore},
};
use prkdb_documents::failure::{Failure, Result, Stop};
use prkdb_storage::{
    dir::ClusterId,
    disk::{Disk as _, RealDisk},
    kv::catalog::Catalog,
};
use prkdb_types::ErrorCode;

use super::{
    Source,
    choice::{self, Wanted},
    failure, moment,
};
use crate::{
    backup::{
        collection,
        contents::Contents,
        directory::{self, Guard, NewNode},
    },
    support::{
        moment::{Moment, time_text},
        output::{Object, readable_size},
        progress::Progress,
        session::Session,
    },
};

/// Arguments of `archive restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  \
    prkdb archive restore file:///var/lib/prkdb-archive --data-dir ./restored\n  \
    prkdb archive restore file:///var/lib/prkdb-archive --data-dir ./restored --at 2027-01-04T14:03:00Z --dry-run\n  \
    prkdb archive restore file:///var/lib/prkdb-archive --collection orders --as orders-before --at -10m")]
pub(super) struct Args {
    #[command(flatten)]
    source: Source,
    /// Use the newest restore point at or before this time, such as 2027-01-04T14:03:00Z or -2h [default: the newest
    /// restore point]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = moment)]
    at: Option<Moment>,
    /// Directory to create; it must not exist, or must be empty
    #[arg(
        long,
        value_name = "DIR",
        env = "PRKDB_DATA_DIR",
        hide_env_values = true,
        required_unless_present = "collection"
    )]
    data_dir: Option<PathBuf>,
    /// Restore only this collection, into the running cluster at --server. The target collection must not exist
    #[arg(long, value_name = "NAME", conflicts_with_all = ["node_id", "dry_run"])]
    collection: Option<String>,
    /// Name of the restored collection [default: its original name]
    #[arg(long = "as", value_name = "NAME", requires = "collection")]
    new_name: Option<String>,
    #[command(flatten)]
    node: NewNode,
    /// Print the restore point and the required disk space without writing anything
    #[arg(long)]
    dry_run: bool,
}

/// The point that is restored.
struct Chosen {
    folder: Folder,
    plan: Plan,
    next_ms: Option<i64>,
}

pub(super) async fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    let wanted = Wanted::of(session, args.at)?;
    if let Some(name) = &args.collection {
        collection::refuse_directory(args.data_dir.as_deref())?;
        let chosen = choose(session, &args.source, wanted).await?;
        return copy_collection(session, &chosen, (name, args.new_name.as_deref().unwrap_or(name)))
            .await;
    }
    let dir = args.data_dir.as_deref().unwrap_or(Path::new(""));
    directory::check_unused(dir, args.dry_run)?;
    let chosen = choose(session, &args.source, wanted).await?;
    directory::explain_options(session, args.node, args.new_name.as_deref());
    crate::support::owner::warn_of_new_files(session.stderr, dir);
    let mut new = None;
    if !args.dry_run {
        let (id, contents) = chosen.restore(session, dir, args.node).await?;
        directory::announce(session, args.node, ("point", chosen.plan.point.clock_ms()), &contents);
        session
            .stderr
            .notice("the new cluster has no archive unless its nodes start with --archive");
        new = Some(id);
    } else if let Err(Stop::Failed(failure)) = chosen.check_space(dir) {
        session.stderr.warning(&failure.message());
    }
    let (mut document, point) = chosen.describe(session, "prkdb.archive-restore/1");
    document
        .add("data_dir", dir.display().to_string())
        .add("node_id", args.node.node_id)
        .add("cluster_id", new.map(|id| id.to_string()))
        .add("bytes", chosen.plan.bytes())
        .add("dry_run", args.dry_run);
    let (size, dir) = (readable_size(chosen.plan.bytes()), dir.display());
    let text = match new {
        None => format!("would restore {size} to {dir}, {point}"),
        Some(id) => {
            format!("restored {size} to {dir} as cluster {id}, node {}, {point}", args.node.node_id)
        }
    };
    session.output.done(&document, &text)
}

async fn copy_collection(
    session: &mut Session,
    chosen: &Chosen,
    (name, target): (&str, &str),
) -> Result {
    let node = NewNode::TEMPORARY;
    let fill =
        async |session: &Session, dir: &Path| chosen.restore(session, dir, node).await.map(drop);
    let records = collection::restore(session, (name, target), "point", fill).await?;
    let (mut document, point) = chosen.describe(session, "prkdb.archive-restore-collection/1");
    document.add("collection", target).add("records", records);
    session
        .output
        .done(&document, &format!("restored collection {target}, {records} records, {point}"))
}

async fn choose(session: &Session, source: &Source, wanted: Wanted) -> Result<Chosen> {
    let folder = source.folder(session).await?;
    let newest: Page = folder.newest_page().await.map_err(failure)?;
    let found = choice::point(session, &folder, &newest, wanted).await?;
    let plan = match folder.plan(found.point).await {
        Ok(plan) => plan,
        Err(error) => return Err(explained(&folder, found.point.page, error).await),
    };
    let next_ms = found.next.map(|next| next.clock_ms());
    if let Ok(Some(how)) = folder.conflict().await {
        session.stderr.warning(&format!("two copies of this cluster have used the archive: {how}"));
    }
    Ok(Chosen { folder, plan, next_ms })
}

/// Returns the failure of a restore. An object may be missing because the window has passed the point meanwhile.
async fn explained(folder: &Folder, page: u64, error: Error) -> Stop {
    let is_swept = error.is_damage()
        && folder.newest_page().await.is_ok_and(|now| now.oldest.is_some_and(|it| it.page > page));
    if !is_swept {
        return failure(error);
    }
    let message =
        "the restore point has left the archive window during the restore, and was deleted";
    Failure::of(ErrorCode::ArchiveNotFound, message)
        .hint("specify a later time, or raise serve --archive-window")
        .into()
}

impl Chosen {
    fn check_space(&self, dir: &Path) -> Result {
        let (place, needed) = (directory::nearest(dir), self.plan.bytes());
        let Some(space) = RealDisk.space(place).ok().filter(|space| space.free < needed) else {
            return Ok(());
        };
        let (needed, free) = (readable_size(needed), readable_size(space.free));
        let message =
            format!("the restore point needs {needed}, but {} has {free} free", place.display());
        let hint = "choose a larger disk with --data-dir, or with TMPDIR if you use --collection";
        Err(Failure::of(ErrorCode::Io, message).hint(hint).into())
    }

    /// Works on another thread. Dropping the future stops the work, which then removes its files.
    async fn restore(
        &self,
        session: &Session,
        dir: &Path,
        node: NewNode,
    ) -> Result<(ClusterId, Contents)> {
        self.check_space(dir)?;
        let (guard, progress) =
            (Guard::default(), Progress::new(session.stderr.has_progress, Some(self.plan.bytes())));
        let (folder, plan, dir) = (self.folder.clone(), self.plan.clone(), dir.to_path_buf());
        let (is_stopped, count) = (Arc::clone(&guard.0), progress.counter());
        let (runtime, stop) = (tokio::runtime::Handle::current(), CancellationToken::new());
        let _stops_when_dropped = stop.clone().drop_guard();
        let work = move || {
            let mut built = Ok(Contents::default());
            let new = directory::create(&dir, node, &is_stopped, |data_dir, cluster| {
                let restore = Restore {
                    runtime,
                    folder: &folder,
                    disk: Arc::new(RealDisk),
                    data_dir,
                    cluster,
                    progress: &count,
                    stop,
                };
                let mut checked = Ok(());
                let accepts = |catalog: &Catalog| {
                    checked = node.check_users("restore point", Some(catalog));
                    checked.is_ok()
                };
                built = restore.run_if(&plan, accepts).map(|catalog| Contents {
                    catalogs: [(0, catalog)].into(),
                    ..Contents::default()
                });
                checked?;
                built.as_ref().map_err(|error| failure(error.clone()))?;
                Ok((plan.point.clock_ms(), ()))
            });
            (new, built)
        };
        match prkdb_archive::blocking(work).await.map_err(failure)? {
            (new, Ok(contents)) => Ok((new?.0, contents)),
            (_, Err(error)) => Err(explained(&self.folder, self.plan.point.page, error).await),
        }
    }

    /// Returns the beginning of the result, as a document and as text.
    fn describe(&self, session: &Session, schema: &str) -> (Object, String) {
        let time = time_text(session, self.plan.point.clock_ms());
        let next = self.next_ms.map(|ms| time_text(session, ms));
        let text = match &next {
            Some(next) => format!("as of {time}; the next point is at {next}"),
            None => format!("as of {time}"),
        };
        let mut document = Object::document(schema);
        document.add("from_cluster_id", self.folder.cluster.to_string());
        document.add("time", time).add("next_time", next);
        (document, text)
    }
}
