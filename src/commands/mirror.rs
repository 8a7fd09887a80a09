//! `prkdb mirror`: copies topics with their offsets, lists the mirrors, and promotes them. The logic is in [`prkdb_mirror`].

mod args;
mod display;

use std::time::Duration;

use prkdb_client::{Client, ErrorCode};
use prkdb_documents::{
    failure::{Failure, Result, Stop},
    mirrors::{MIRRORS, row},
};
use prkdb_mirror::{
    Copier, NativeSource, Options, Patterns, Source, Target as _,
    kafka::{Config, KafkaSource},
    plan::{Action, Plan},
    promotion::{LostSource, Promotion},
    target::ClusterTarget,
};

pub use self::args::Args;
use self::{
    args::{Command, PromoteArgs, RunArgs, SourceArgs},
    display::Terminal,
};
use crate::support::{
    output::{Object, Output},
    remote::Remote,
    runtime::{block_on, block_on_with_output},
    session::Session,
};

/// How long a request to Kafka may make no progress if there is no timeout.
const KAFKA_PATIENCE: Duration = Duration::from_secs(30);
/// The pause between two attempts of a service to make its first connection to the target.
const CONNECT_PAUSE: Duration = Duration::from_secs(1);

/// Runs `mirror`.
///
/// # Errors
/// See the help of each subcommand.
pub fn run(session: &mut Session, args: Args) -> Result {
    match args.command {
        Command::List(_) => block_on(session, async |session| list(session).await),
        Command::Run(args) => {
            session.output.refuse_special_formats()?;
            block_on_with_output(session, async |session, output| {
                Box::pin(copy(session, output, args)).await
            })
        }
        Command::Promote(args) => {
            session.output.refuse_special_formats()?;
            session.ignore_limit();
            block_on_with_output(session, async |session, output| {
                Box::pin(promote(session, output, args)).await
            })
            .map_err(explain_interruption)
        }
    }
}

fn explain_interruption(stop: Stop) -> Stop {
    match stop {
        Stop::Failed(failure) if failure.code() == "interrupted" => failure
            .hint("some mirrors may be promoted, which prkdb mirror list shows; run the command again to promote the rest")
            .into(),
        other => other,
    }
}

async fn list(session: &mut Session) -> Result {
    session.output.begin(MIRRORS)?;
    let listed = ClusterTarget::new(session.client().await?).list().await?;
    session.output.list(MIRRORS, listed.mirrors.iter().map(row).collect(), &session.stderr)
}

fn source(session: &Session, args: &SourceArgs) -> Result<Box<dyn Source>> {
    if let Some(servers) = &args.source_kafka {
        let config =
            args.source_config.as_deref().map(Config::read).transpose()?.unwrap_or_default();
        return Ok(Box::new(KafkaSource::new(
            servers.0.clone(),
            config,
            session.timeout.unwrap_or(KAFKA_PATIENCE),
        )));
    }
    let (profile, servers) = (args.source_profile.as_deref(), args.source_server.as_deref());
    let remote =
        Remote { role: "source", profile, servers, token_file: args.source_token_file.as_deref() };
    let options = remote.options(session)?.ok_or_else(|| {
        Failure::usage("mirror: the source is missing")
            .hint("pass --source-kafka, --source-profile or --source-server")
    })?;
    Ok(Box::new(NativeSource::new(options)))
}

fn options(session: &Session, args: SourceArgs, no_index: bool, exits_at_end: bool) -> Options {
    let (topics, skipped_groups) = (Patterns::new(args.patterns), Patterns::new(args.skip_groups));
    Options { topics, skipped_groups, no_index, exits_at_end, timeout: session.timeout }
}

/// Connects to the target. A service waits for it, so that it may start before the nodes.
async fn target(session: &Session, waits: bool) -> Result<ClusterTarget> {
    let mut has_warned = false;
    let client: Client = loop {
        match session.client().await {
            Err(Stop::Failed(failure))
                if waits
                    && [ErrorCode::Unreachable, ErrorCode::Deadline]
                        .iter()
                        .any(|it| it.name() == failure.code()) =>
            {
                if !std::mem::replace(&mut has_warned, true) {
                    session.stderr.warning(&format!("{}; waiting", failure.message()));
                }
                tokio::time::sleep(CONNECT_PAUSE).await;
            }
            connected => break connected?,
        }
    };
    Ok(ClusterTarget::new(client.with_own_timeouts()))
}

async fn copy(session: &Session, output: &mut Output, args: RunArgs) -> Result {
    let RunArgs { source: selected, no_index, dry_run, exit_at_end } = args;
    let (source, terminal) = (source(session, &selected)?, Terminal::new(session.stderr));
    let target = target(session, !dry_run && !exit_at_end).await?;
    let mut copier = Copier::new(
        &*source,
        &target,
        &terminal,
        options(session, selected, no_index, exit_at_end),
    );
    if dry_run {
        let mut plan = copier.plan().await?;
        display::print(session, output, &plan)?;
        let topics = plan.steps.iter().filter(|it| !it.is_group && it.action != Action::Skip);
        let (failed, all) = (plan.refusals.len(), topics.count());
        if (1..all).contains(&failed) {
            plan.refusals
                .insert(0, Failure::partial(format!("{failed} of {all} collections would fail")));
        }
        return refuse(session, &plan);
    }
    let summary = copier.run().await?;
    terminal.end_progress();
    let mut document = Object::document("prkdb.mirror-run/1");
    document
        .add("collections", summary.collections.clone())
        .add("records", summary.records)
        .add("groups", summary.groups);
    let text = match summary.collections.len() {
        0 => "all selected mirrors are promoted".to_owned(),
        count => format!(
            "copied {} to {}, with the offsets of {}",
            display::counted(summary.records, "record"),
            display::counted(count as u64, "collection"),
            display::counted(summary.groups as u64, "group")
        ),
    };
    output.done(&document, &text)
}

/// Fails with the first refusal of a plan, after printing the others.
fn refuse(session: &Session, plan: &Plan) -> Result {
    let Some((first, others)) = plan.refusals.split_first() else { return Ok(()) };
    others.iter().for_each(|failure| display::failed(session.stderr, failure));
    Err(first.clone().into())
}

/// Prints a plan, and returns whether it is confirmed and is to be executed.
fn confirm(
    session: &Session,
    output: &mut Output,
    plan: &Plan,
    is_dry_run: bool,
    how: &str,
) -> Result<bool> {
    display::print(session, output, plan)?;
    refuse(session, plan)?;
    let count = plan.steps.iter().filter(|step| step.action == Action::Promote).count();
    if count > 0 && !is_dry_run {
        let mirrors = display::counted(count as u64, "mirror");
        session
            .confirmation
            .destructive(&format!("promote {mirrors}{how}, which cannot be undone"))?;
    }
    Ok(!is_dry_run)
}

async fn promote(session: &Session, output: &mut Output, args: PromoteArgs) -> Result {
    let PromoteArgs { source: selected, source_lost, dry_run } = args;
    let promoted = if source_lost {
        let target = target(session, false).await?;
        let lost = LostSource::plan(&target, &Patterns::new(selected.patterns)).await?;
        if !confirm(session, output, &lost.plan, dry_run, " without the source")? {
            return Ok(());
        }
        session.writing(lost.execute()).await?
    } else {
        let (source, terminal) = (source(session, &selected)?, Terminal::new(session.stderr));
        let target = target(session, false).await?;
        let promotion =
            Promotion::plan(&*source, &target, &terminal, options(session, selected, false, true))
                .await?;
        if !confirm(session, output, &promotion.plan, dry_run, "")? {
            return Ok(());
        }
        session.writing(Box::pin(promotion.execute())).await?
    };
    session.stderr.notice(&match promoted.len() {
        0 if source_lost => "all selected mirrors were already promoted".to_owned(),
        0 => {
            "all selected mirrors were already promoted, and no remaining topic of the source has grown since"
                .to_owned()
        }
        count => format!(
            "promoted {}; start the clients with the address of this cluster",
            display::counted(count as u64, "mirror")
        ),
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interrupted_promotion_gets_the_hint_to_repeat_it() {
        let has_hint = |failure: Failure| matches!(explain_interruption(failure.into()), Stop::Failed(it) if it.hint_text().is_some());
        assert!(has_hint(Failure::interrupted(130, "interrupted")));
        assert!(!has_hint(Failure::not_confirmed("declined")));
    }
}
