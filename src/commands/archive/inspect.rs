//! `archive list` and `archive verify`: read an archive without a cluster.

use prkdb_archive::{Folder, Gap, Location, verify::Verified};
use prkdb_documents::failure::Result;
use prkdb_types::ErrorCode;

use super::{Source, failure};
use crate::support::{
    load::progress::Progress,
    moment::time_text,
    output::{Cell, Column, Kind, Listing},
    session::Session,
};

/// How often a check begins again because a sweep has deleted objects under it.
const SWEEPS_MAX: usize = 5;

const SPANS: Listing = Listing {
    schema: "prkdb.archive-list/1",
    columns: &[
        Column::new("CLUSTER-ID", "cluster_id", Kind::Text),
        Column::new("FROM", "from", Kind::Time),
        Column::new("TO", "to", Kind::Time),
        Column::new("GAPS", "gaps", Kind::Text),
    ],
    empty: "(no points)",
};

const VERIFIED: Listing = Listing {
    schema: "prkdb.archive-verify/1",
    columns: &[
        Column::new("CLUSTER-ID", "cluster_id", Kind::Text),
        Column::new("POINTS", "points", Kind::Number),
        Column::new("OBJECTS", "objects", Kind::Number),
        Column::new("SIZE", "size", Kind::Size),
    ],
    empty: "(no points)",
};

/// Arguments of `archive list`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb archive list file:///var/lib/prkdb-archive\n  \
    prkdb archive list file:///var/lib/prkdb-archive -o json")]
#[expect(clippy::doc_markdown, reason = "the comments are the help, which is plain text")]
pub(super) struct ListArgs {
    /// URL of the archive: s3://BUCKET/PREFIX or file:///DIR
    #[arg(value_name = "URL")]
    location: Location,
}

/// Arguments of `archive verify`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb archive verify file:///var/lib/prkdb-archive\n  \
    prkdb archive verify file:///var/lib/prkdb-archive -o json")]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    source: Source,
}

pub(super) async fn list(session: &mut Session, args: &ListArgs) -> Result {
    session.output.begin(SPANS)?;
    let (mut rows, mut damage) = (Vec::new(), None);
    for folder in prkdb_s3::open(&args.location).folders().await.map_err(failure)? {
        match folder.newest_page().await.and_then(|page| Ok((folder.span(&page)?, page.gaps))) {
            Ok(((oldest, newest), gaps)) => {
                let kept = gaps.iter().filter(|gap| gap.end.page > oldest.page);
                let time = |ms| time_text(session, ms);
                let text = |gap: &Gap| format!("{}/{}", time(gap.from_ms), time(gap.end.clock_ms()));
                rows.push(vec![
                    Cell::Text(folder.cluster.to_string()),
                    Cell::Time(oldest.clock_ms()),
                    Cell::Time(newest.clock_ms()),
                    Cell::List(kept.map(text).collect()),
                ]);
            }
            Err(error) if error.code == ErrorCode::ArchiveNotFound => {
                session.stderr.notice(&error.message);
            }
            // The other clusters are listed all the same.
            Err(error) if error.is_damage() => damage = damage.or(Some(error)),
            Err(error) => return Err(failure(error)),
        }
    }
    session.output.list(SPANS, rows, &session.stderr)?;
    damage.map(failure).map_or(Ok(()), Err)
}

pub(super) async fn verify(session: &mut Session, args: &VerifyArgs) -> Result {
    session.output.begin(VERIFIED)?;
    let (mut rows, mut damaged, mut pointless) = (Vec::new(), Vec::new(), None);
    for folder in args.source.folders(session).await? {
        match verified(session, &folder).await {
            Ok(found) if found.damaged.is_empty() => rows.push(vec![
                Cell::Text(folder.cluster.to_string()),
                Cell::Number(found.points),
                Cell::Number(found.objects),
                Cell::Size(found.bytes),
            ]),
            Ok(found) => damaged.extend(found.damaged),
            Err(error) if error.is_damage() => damaged.push(error),
            Err(error) if error.code == ErrorCode::ArchiveNotFound => pointless = Some(error),
            Err(error) => return Err(failure(error)),
        }
    }
    let mut damaged = damaged.into_iter();
    if let Some(first) = damaged.next() {
        damaged.for_each(|other| session.stderr.warning(&other.message));
        return Err(failure(first));
    }
    match pointless {
        Some(error) if rows.is_empty() => return Err(failure(error)),
        Some(error) => session.stderr.notice(&error.message),
        None => {}
    }
    session.output.list(VERIFIED, rows, &session.stderr)
}

async fn verified(session: &Session, folder: &Folder) -> prkdb_archive::Result<Verified> {
    let (mut newest, mut sweeps) = (folder.newest_page().await?, 0);
    loop {
        let progress = Progress::new(session.stderr.has_progress, None);
        let found = folder.verify(folder.span(&newest)?, &progress.counter()).await?;
        if found.damaged.is_empty() || sweeps == SWEEPS_MAX {
            return Ok(found);
        }
        let now = folder.newest_page().await?;
        if now.oldest == newest.oldest {
            return Ok(found);
        }
        (newest, sweeps) = (now, sweeps + 1);
    }
}
