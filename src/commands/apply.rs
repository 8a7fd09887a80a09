//! `prkdb apply`: gives collections, users and quotas the settings of a file.
//!
//! `file` has the text, `read` parses it, and `plan` compares it with the cluster. The command keeps no state: the node
//! decides each change of a collection, first in a dry run.

mod code;
mod file;
mod plan;
pub(crate) mod quotas;
pub(crate) mod read;
pub(crate) mod risks;
pub(crate) mod settings;

use std::path::PathBuf;

use prkdb_client::Client;
use prkdb_documents::{
    failure::{Failure, Result},
    object::Object,
};
use serde_json::json;

pub(crate) use self::file::File;
use self::plan::{Request, Step};
use crate::support::{
    output::{Cell, Column, Kind, Listing},
    runtime::block_on,
    session::{self, Session},
};

const PLAN: Listing = Listing {
    schema: "prkdb.apply/1",
    columns: &[
        Column::new("ACTION", "action", Kind::Text),
        Column::new("KIND", "kind", Kind::Text),
        Column::new("NAME", "name", Kind::Text),
        Column::new("SETTING", "setting", Kind::Text),
        Column::new("FROM", "from", Kind::Text),
        Column::new("TO", "to", Kind::Text),
    ],
    empty: "(no changes)",
};

const EXAMPLES: &str = "\
Examples:
  prkdb apply shop.toml --dry-run
  prkdb apply shop.toml
  prkdb export | prkdb apply - --check

The file is TOML, in the format of prkdb export. A table [collections.\"NAME\"] accepts the options of collection \
create, with _ instead of -, and kafka = { \"SETTING\" = \"VALUE\" }. A table [users.NAME] accepts roles (the \
complete list), write_rate and read_rate. The table [space] accepts \"PATTERN\" = \"SIZE\". The value \"none\" \
clears a setting.

Collections, users and settings that are not in the file are left unchanged. A change that removes data or \
permissions, or that cannot be undone, requires a confirmation: at the prompt, with --confirm and the code that \
--dry-run prints, or with --yes.

The whole file is checked before the first change. The exit code is 2 for an invalid file, 6 for a missing \
permission, 7 for an impossible change, and 9 if the changes were not confirmed. If only some changes were applied, \
the exit code is 8; run the command again to apply the rest.";

/// Arguments of `apply`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Settings file, or - for standard input
    file: PathBuf,
    /// Print the plan without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Like --dry-run, but exit with code 7 if the plan contains changes
    #[arg(long)]
    check: bool,
    /// Confirm the risky changes for which --dry-run printed this code; others are applied too
    ///
    /// The option is ignored with --yes, and if the plan does not need a confirmation.
    #[arg(long, value_name = "CODE")]
    confirm: Option<String>,
}

/// Runs `apply`.
///
/// # Errors
/// 2 for a wrong file, 6 for a missing right, 7 for an impossible change, 8 after a failure halfway, 9 without a
/// confirmation.
pub fn run(session: &mut Session, args: &Args) -> Result {
    if !args.dry_run && !args.check {
        session.ignore_limit();
    }
    session.output.begin(PLAN)?;
    // Read before the signal handlers are installed, so that Ctrl-C ends a wait for standard input.
    let file = File::open(&args.file)?;
    let wanted = read::parse(&file)?;
    block_on(session, async |session| {
        let client = session.client().await?;
        let steps = plan::make(session, &client, &file, &wanted).await?;
        let code = code::of(session, &client, &steps).await?;
        print(session, &steps, code.as_deref())?;
        if steps.is_empty() {
            return Ok(());
        }
        if let Some(code) = code.as_ref().filter(|_| args.dry_run || args.check) {
            // Scripts need the code, so --quiet does not suppress it.
            session.stderr.text(&format!("to apply this plan, pass --confirm {code}\n"));
        }
        if args.check {
            let message = format!("{}: the cluster differs in {}", file.name(), counted(&steps));
            return Err(Failure::differs(message).hint("apply the file without --check").into());
        }
        if args.dry_run {
            return Ok(());
        }
        let question = format!("change {}", counted(&steps));
        match code {
            Some(code) => session.confirmation.plan(&question, &code, args.confirm.as_deref())?,
            None => session.confirmation.routine(&question)?,
        }
        let retry_hint = if args.confirm.is_some() {
            "the remaining changes can have another code: run the command with --dry-run, and confirm that plan"
        } else {
            "run the command again to apply the remaining changes"
        };
        carry_out(session, &client, &steps, retry_hint).await
    })
}

fn print(session: &mut Session, steps: &[Step], code: Option<&str>) -> Result {
    let cell = |text: &Option<String>| text.clone().map_or(Cell::Absent, Cell::Text);
    let mut rows = Vec::new();
    for step in steps {
        let action = if step.is_new() { "create" } else { "alter" };
        for change in &step.changes {
            let names = [action, step.kind(), &step.name, &change.setting].map(Cell::from);
            rows.push(names.into_iter().chain([cell(&change.from), cell(&change.to)]).collect());
        }
    }
    let risks = steps.iter().flat_map(|step| {
        step.risks
            .iter()
            .map(|risk| json!({ "kind": step.kind(), "name": step.name, "message": risk }))
    });
    let mut fields = Object::default();
    fields.add("risks", risks.collect::<Vec<_>>()).add("confirm", code);
    session.output.list_with(PLAN, rows, &fields, &session.stderr)?;
    for step in steps {
        for risk in &step.risks {
            session.stderr.warning(&format!("{} '{}': {risk}", step.kind(), step.name));
        }
    }
    Ok(())
}

async fn carry_out(session: &Session, client: &Client, steps: &[Step], retry_hint: &str) -> Result {
    let mut done = 0;
    let mut ended = Ok(());
    for step in steps {
        // The time limit holds for each step: a file may have thousands.
        let client = client.with_deadline(session.deadline());
        let sent = async {
            match step.request.clone() {
                Request::Define(request) => client.define_collection(*request).await.map(drop),
                Request::CreateUser(request) => client.create_user(request).await.map(drop),
                Request::AlterUser(request) => client.alter_user(request).await.map(drop),
                Request::SetQuota(request) => client.set_quota(request).await.map(drop),
            }
        };
        if let Err(error) = session.writing(sent).await {
            let failure = session::failure(&error).context(format!("apply {}", step.name));
            ended = Err(failure.hint(retry_hint));
            break;
        }
        done += 1;
    }
    let done = steps.get(..done).unwrap_or(steps);
    for step in done.iter().filter(|step| matches!(step.request, Request::CreateUser(_))) {
        let name = &step.name;
        let create = session.settings.command(format!("token create --user={name}"));
        session.stderr.notice(&format!("user {name} has no token yet: {create}"));
    }
    let spaces: Vec<_> =
        done.iter().filter(|step| step.sets_space()).map(|step| step.name.as_str()).collect();
    if !spaces.is_empty() {
        let client = client.with_deadline(session.deadline());
        crate::access::quota::warn_of_expiring_values(session, &client, &spaces).await;
    }
    match ended {
        Ok(()) => {
            session.stderr.notice(&format!("changed {}", counted(steps)));
            Ok(())
        }
        Err(failure) if done.is_empty() => Err(failure.into()),
        Err(failure) => {
            Err(failure.into_partial(format!("changed {} before", counted(done))).into())
        }
    }
}

/// Returns the objects of some steps in words, such as `2 collections and 1 user`.
fn counted(steps: &[Step]) -> String {
    let of = |kind| match steps.iter().filter(|step| step.kind() == kind).count() {
        0 => None,
        1 => Some(format!("1 {kind}")),
        count => Some(format!("{count} {kind}s")),
    };
    let all: Vec<_> = ["collection", "user", "quota"].into_iter().filter_map(of).collect();
    match all.as_slice() {
        [first, second, third] => format!("{first}, {second} and {third}"),
        _ => all.join(" and "),
    }
}
