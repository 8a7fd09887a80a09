//! `archive list` and `archive verify`: read an archive, which needs no cluster if its URL is given.

use prkdb_archive::{Folder, Gap, Location, Point, verify::Verified};
use prkdb_documents::failure::Result;
use prkdb_types::ErrorCode;

use super::{
    Source, choice::check_clocks, failure, folders, mention_other_clusters, moment, of_server,
};
use crate::support::{
    moment::{Moment, time_text, understood, zone_of},
    output::{Cell, Column, Kind, Listing},
    progress::Progress,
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

const RESTORABLE: Listing = Listing {
    schema: "prkdb.archive-verify-since/1",
    columns: &[
        Column::new("CLUSTER-ID", "cluster_id", Kind::Text),
        Column::new("FROM", "from", Kind::Time),
        Column::new("TO", "to", Kind::Time),
    ],
    empty: "(no restore point is intact)",
};

/// Arguments of `archive list`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb archive list file:///var/lib/prkdb-archive\n  \
    prkdb archive list file:///var/lib/prkdb-archive -o json")]
#[expect(clippy::doc_markdown, reason = "the comments are the help, which is plain text")]
pub(super) struct ListArgs {
    /// URL of the archive: s3://BUCKET/PREFIX or file:///DIR [default: the archive of the cluster at --server]
    #[arg(value_name = "URL")]
    location: Option<Location>,
}

/// Arguments of `archive verify`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  prkdb archive verify file:///var/lib/prkdb-archive\n  \
    prkdb archive verify file:///var/lib/prkdb-archive --since -2h -o json")]
pub(super) struct VerifyArgs {
    #[command(flatten)]
    source: Source,
    /// Check only the restore points from this time on, and list the periods that can be restored
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = moment)]
    since: Option<Moment>,
}

pub(super) async fn list(session: &mut Session, args: &ListArgs) -> Result {
    session.output.begin(SPANS)?;
    let (mut rows, mut damage) = (Vec::new(), None);
    let (location, cluster) = match &args.location {
        Some(location) => (location.clone(), None),
        None => of_server(session).await.map(|(location, id)| (location, Some(id)))?,
    };
    if let Some(own) = &cluster {
        mention_other_clusters(session, &location, own).await;
    }
    for folder in folders(&prkdb_s3::open(&location), cluster.as_deref()).await? {
        match folder.newest_page().await.and_then(|page| Ok((folder.span(&page)?, page.gaps))) {
            Ok(((oldest, newest), gaps)) => {
                let kept = gaps.iter().filter(|gap| gap.end.page > oldest.page);
                let time = |ms| time_text(session, ms);
                let text =
                    |gap: &Gap| format!("{}/{}", time(gap.from_ms), time(gap.end.clock_ms()));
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
    let listing = if args.since.is_some() { RESTORABLE } else { VERIFIED };
    session.output.begin(listing)?;
    let since = args.since.map(|since| understood(since, session, "--since", zone_of(session)));
    let since_ms = since.transpose()?;
    let (mut rows, mut damaged, mut pointless) = (Vec::new(), Vec::new(), None);
    for folder in args.source.folders(session).await? {
        let id = || Cell::Text(folder.cluster.to_string());
        if let Some(since_ms) = since_ms
            && let Ok(newest) = folder.newest_page().await
        {
            check_clocks(session, &newest, since_ms, session.options.clock.now_ms())?;
        }
        match verified(session, &folder, since_ms).await {
            Ok(found) if since_ms.is_some() => {
                let time = |point: &Point| Cell::Time(point.clock_ms());
                rows.extend(
                    found.restorable.iter().map(|(from, to)| vec![id(), time(from), time(to)]),
                );
                damaged.extend(found.damaged);
            }
            Ok(found) if found.damaged.is_empty() => rows.push(vec![
                id(),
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
        if since_ms.is_some() {
            session.output.list(listing, rows, &session.stderr)?;
        } else {
            session.stderr.hint("--since TIME lists the periods that can still be restored");
        }
        return Err(failure(first));
    }
    match pointless {
        Some(error) if rows.is_empty() => return Err(failure(error)),
        Some(error) => session.stderr.notice(&error.message),
        None => {}
    }
    session.output.list(listing, rows, &session.stderr)
}

async fn verified(
    session: &Session,
    folder: &Folder,
    since_ms: Option<i64>,
) -> prkdb_archive::Result<Verified> {
    let (mut newest, mut sweeps) = (folder.newest_page().await?, 0);
    loop {
        let (mut first, last) = folder.span(&newest)?;
        if let Some(since_ms) = since_ms {
            match folder.point_at(&newest, since_ms, session.options.clock.now_ms()).await {
                Ok(found) => first = found.point,
                // The time is before the oldest point, or its own point is lost.
                Err(error) if error.is_damage() || error.code == ErrorCode::ArchiveNotFound => {}
                Err(error) => return Err(error),
            }
        }
        let progress = Progress::new(session.stderr.has_progress, None);
        let found = folder.verify((first, last), &progress.counter()).await?;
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
