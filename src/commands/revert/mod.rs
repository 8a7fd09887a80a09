//! `prkdb revert`: gives each key the value that it would have if the selected records had never been written.
//!
//! If the log cannot prove that value, the command refuses before its first write. [`history`] decides the action for one key.
//! [`plan`] reads the log for that, [`review`] describes the plan, and [`execution`] writes it. A dry run stops after the review.

mod beginnings;
mod execution;
mod history;
mod list;
#[cfg(test)]
mod model;
mod plan;
mod report;
mod review;
mod store;

use std::{cell::Cell, ffi::OsString};

use prkdb_documents::{
    exit,
    failure::{Failure, Result, Stop},
};
use prkdb_types::ErrorCode;

pub(crate) use self::plan::{certain_lag_ms, obstacle};
use self::{
    execution::{Execution, Written},
    history::{Action, Allowances},
    plan::{Counts, Plan, Selection},
    review::Review,
};
use crate::support::{
    collection_arg::CollectionArg,
    conditional::Remote,
    input::{self, Encoding},
    log::Entry,
    moment::{self, Moment, Zone, parse_zone, understood, zone_of},
    output::{Cell as Field, Column, Kind, Listing, Object, Output},
    runtime::{block_on_beside, block_on_with_output},
    session::Session,
    writer::Writer,
};

const EXAMPLES: &str = "\
Examples:
  prkdb revert -c prices --list
  prkdb revert -c prices 4f1c09aa6b2dd6f0 --dry-run
  prkdb revert -c prices 4f1c09aa6b2dd6f0 --yes
  prkdb revert -c prices --between -1h -0s --prefix eu/ --dry-run

A WRITER is one run of batch-put, delete or revert, the HTTP requests of one user, or the producer of another client. The last two need \
--between if their records have several timestamps. Each key gets the value \
that it would have if the selected records had never been written, so later writes of other clients are kept. If the log cannot \
prove that value for every key, the command exits with code 7 before its first write.

A revert is not atomic. After its first write, every failure other than a signal exits with code 8; run the command from its hint to complete it. An age such as \
-2h selects other records at each run.

TIME is RFC 3339, a date, an age (-2h), 'yesterday 14:00', or @ and a number of 10 digits (seconds) or 13 digits \
(milliseconds) since 1970. A time without a zone is UTC, unless you pass --tz or --time local.";

const PLAN: Listing = Listing {
    schema: "prkdb.revert-plan/1",
    columns: &[
        Column::new("KEY", "key", Kind::Bytes),
        Column::new("ACTION", "action", Kind::Text),
        Column::new("VALUE", "value", Kind::Bytes),
        Column::new("SOURCE", "source", Kind::Text),
    ],
    empty: "(no keys)",
};

/// Arguments of `revert`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Writers whose records are reverted
    #[arg(value_name = "WRITER", value_parser = Writer::parse)]
    writers: Vec<Writer>,
    #[command(flatten)]
    collection: CollectionArg,
    /// List the last 20 writers that have several records, or as many as --limit
    #[arg(long, conflicts_with_all = [
        "writers", "between", "prefix", "dry_run", "restart_ttl", "drop_headers", "partial",
    ])]
    list: bool,
    /// Select the records whose timestamp is at or after the first time, and before the second
    #[arg(long, num_args = 2, value_names = ["TIME", "TIME"], allow_hyphen_values = true,
        action = clap::ArgAction::Set, value_parser = moment::argument)]
    between: Vec<Moment>,
    /// Time zone for times that do not specify one [default: UTC]
    #[arg(long, value_name = "local|+HH:MM", value_parser = parse_zone, requires = "between")]
    tz: Option<Zone>,
    /// Select only records whose key has this prefix
    #[arg(long, value_name = "PREFIX", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Encoding of PREFIX [default: raw bytes]
    #[arg(long, visible_alias = "encoding", value_name = "ENC", value_enum)]
    key_encoding: Option<Encoding>,
    /// Print the action for each key without writing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    allowances: Allowances,
}

impl Args {
    fn selection(&self, session: &Session) -> Result<Selection> {
        if self.writers.is_empty() && self.between.is_empty() {
            let hint = "pass a WRITER or --between; --list shows the writers";
            return Err(Failure::usage("revert: no records are selected").hint(hint).into());
        }
        if self.prefix.as_ref().is_some_and(|prefix| prefix.is_empty()) {
            return Err(Failure::usage("--prefix: is empty")
                .hint("omit it to select all keys")
                .into());
        }
        let encoding = self.key_encoding.unwrap_or_default();
        let prefix = self.prefix.as_ref().map(|it| input::key(it, encoding)).transpose()?;
        let mut between = None;
        if let [from, to] = *self.between {
            let zone = self.tz.unwrap_or_else(|| zone_of(session));
            let (from, to) = (
                understood(from, session, "from", zone)?,
                understood(to, session, "before", zone)?,
            );
            if to > session.options.clock.now_ms() {
                let failure = Failure::usage(
                    "--between: the second time is in the future, so it would select new records",
                );
                return Err(failure.hint("write -0s for the present").into());
            }
            if from >= to {
                return Err(
                    Failure::usage("--between: the first time must be before the second").into()
                );
            }
            between = Some(from..to);
        }
        Ok(Selection {
            writers: self.writers.iter().copied().collect(),
            between,
            prefix: prefix.unwrap_or_default(),
        })
    }
}

/// Runs `revert`.
///
/// # Errors
/// 3 if nothing is selected, 7 if the revert is refused, 8 if it is partial, 9 if it is not confirmed.
pub fn run(session: &mut Session, args: &Args) -> Result {
    session.output.refuse_special_formats()?;
    let collection = args.collection.name(session)?;
    if args.list {
        return block_on_beside(session, async |session| list::run(session, &collection).await);
    }
    if session.output.options.sort.is_some() {
        return Err(
            Failure::usage("revert --sort: the plan is printed in the order of the log").into()
        );
    }
    if session.output.options.limit.is_some() && !args.dry_run {
        let failure = Failure::usage("revert --limit: it does not limit the keys that are written");
        return Err(failure.hint("narrow the selection with --prefix").into());
    }
    let selection = args.selection(session)?;
    let run = Run {
        args,
        collection: &collection,
        writer: Writer::draw_for_revert()?,
        written: Written::default(),
        command: report::command(session, &collection, &selection, args.allowances),
        is_done: Cell::new(false),
    };
    session.wait_for_restarts();
    block_on_with_output(session, async |session, output| {
        Box::pin(run.revert(session, output, selection)).await
    })
    .map_err(|stop| run.explain(session, stop))
}

struct Run<'a> {
    args: &'a Args,
    collection: &'a str,
    writer: Writer,
    written: Written,
    /// The command that selects the same records again.
    command: String,
    /// The result is known, so an error already describes it.
    is_done: Cell<bool>,
}

impl Run<'_> {
    async fn revert(&self, session: &Session, output: &mut Output, selection: Selection) -> Result {
        let store =
            &Remote { session, client: session.streaming_client().await?, name: self.collection };
        let is_dry = self.args.dry_run;
        let mut rows = is_dry.then(|| output.begin(PLAN)).transpose()?;
        let mut plan = Plan::make(store, selection, self.args.allowances).await?;
        let print = |entry: &Entry<'_>, action| match &mut rows {
            Some(rows) => rows.row(output, &row(entry, action)),
            None => Ok(()),
        };
        let mut review = Review::of(store, &mut plan, print).await?;
        if let Some(rows) = rows {
            rows.end(output, &session.stderr)?;
        }
        let mut counts = plan.counts();
        report::describe(session, &plan, &review);
        if counts.of(Action::Restore) > 0 {
            report::warn_of_groups(session, &store.client, self.collection).await;
        }
        let is_refused = plan.is_partial(&counts) && !self.args.allowances.partial;
        if is_dry || is_refused || counts.writes() > 0 {
            session.stderr.notice(&format!("plan: {}", report::summary(&counts, true)));
        }
        if is_refused {
            return Err(report::refusal(session, &plan, &review, &counts).into());
        }
        if !is_dry && counts.writes() > 0 {
            session.confirmation.destructive(&format!(
                "restore {} and delete {} keys of collection '{}'",
                counts.of(Action::Restore),
                counts.of(Action::Delete),
                self.collection
            ))?;
            store.client.pin_writes(self.writer.producer_ids(), plan.state.collection.id);
            let announce = &|| self.writer.print_undo(session, self.collection);
            let (writer, written) = (self.writer, &self.written);
            Execution { store, plan: &mut plan, writer, kept: &mut review.kept, written, announce }
                .run()
                .await?;
            counts = plan.counts();
        }
        report::warn_of_kept(session, &plan, &review.kept);
        self.conclude(output, &plan, &counts)
    }

    fn own_writer(&self) -> Option<Writer> {
        self.written.has_begun.get().then_some(self.writer)
    }

    fn conclude(&self, output: &mut Output, plan: &Plan, counts: &Counts) -> Result {
        let add_result = |mut object: Object| {
            object.add("collection", self.collection).add("writer", self.own_writer());
            report::add_counts(&mut object, counts);
            object.add("complete", !plan.is_partial(counts));
            object
        };
        if !self.args.dry_run {
            output.done(
                &add_result(Object::document("prkdb.revert/1")),
                &report::summary(counts, false),
            )?;
        }
        self.is_done.set(true);
        if !plan.is_partial(counts) {
            return Ok(());
        }
        let message = format!("the revert is partial: {}", report::reasons(plan, counts));
        let hint = "--dry-run lists the action for each key";
        Err(Failure::partial(message)
            .hint(hint)
            .details(add_result(Object::default()).into())
            .into())
    }

    /// Adds the collection to an error, and what was written before it.
    fn explain(&self, session: &Session, stop: Stop) -> Stop {
        let Written { has_begun, is_announced, restored, deleted } = &self.written;
        let (restored, deleted) = (restored.get(), deleted.get());
        let failure = match stop {
            _ if self.is_done.get() => return stop,
            Stop::Failed(failure) => *failure,
            Stop::Quiet(code) if has_begun.get() => Failure::interrupted(code, "interrupted"),
            Stop::Quiet(_) => return stop,
        };
        let failure = if failure.code() == ErrorCode::QuotaExceeded.name() {
            failure.hint(
                "raise the quota with prkdb quota set; do not truncate the collection or shorten its retention, because that \
                 can remove the earlier values",
            )
        } else {
            failure
        };
        let is_signal = [exit::INTERRUPTED, exit::TERMINATED].contains(&failure.exit());
        let is_in_doubt = has_begun.get() && (is_signal || failure.exit() == exit::TIMEOUT);
        if restored + deleted == 0 && !is_in_doubt {
            return match failure.exit() {
                exit::USAGE | exit::NOT_CONFIRMED => failure.into(),
                _ => failure
                    .context(format_args!("cannot revert collection '{}'", self.collection))
                    .into(),
            };
        }
        if !is_announced.get() {
            self.writer.print_undo(session, self.collection);
        }
        let mut details = Object::default();
        details.add("writer", self.writer).add("restored", restored).add("deleted", deleted);
        let cause = failure
            .hint_text()
            .filter(|_| !failure.is_transient() && failure.exit() != exit::NOT_FOUND);
        let first = cause.map_or_default(|hint| format!("{hint}; "));
        let hint = format!("{first}complete the revert with: {}", self.command);
        let failure = failure.context(format_args!("revert of collection '{}'", self.collection));
        let done = format!("at least {restored} restored and {deleted} deleted before it");
        let failure = if is_signal { failure.after(done) } else { failure.into_partial(done) };
        failure.hint(hint).details(details.into()).into()
    }
}

/// Returns the row of a key. Its value is the one that the key has after the revert, or the one that cannot be restored.
fn row(entry: &Entry<'_>, action: Action) -> [Field; 4] {
    let (value, source) = match action {
        Action::Delete | Action::Unknown => (Field::Absent, Field::Absent),
        _ => (entry.value_cell(), entry.writer_cell()),
    };
    [Field::Bytes(entry.key.to_vec()), action.name().into(), value, source]
}
