//! `prkdb health`: checks whether a node serves, for scripts.

use std::time::Duration;

use prkdb_client::{Client, ClientError, ClientOptions, Get, Health, wire};
use prkdb_documents::{
    failure::{Failure, Result, Stop},
    status, values,
};
use prkdb_proto::OPEN_READINESS_SERVICE;
use prkdb_types::{ErrorCode, ErrorKind};
use tokio::time::Instant;

use crate::{
    access::credentials::Source,
    support::{
        diagnosis, node_arg::NodeArg, output::Object, session::Session, settings::UNLIMITED,
    },
};

const EXAMPLES: &str = "\
Examples:
  prkdb health
  prkdb health --live
  prkdb health --ready --wait 30s";

/// Pause between two attempts of `--wait`.
const PAUSE: Duration = Duration::from_millis(100);

/// Arguments of `health`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Check only that the process responds
    #[arg(long, conflicts_with = "ready")]
    live: bool,
    /// Check that the node serves a linearizable read, and has caught up since its start (default)
    #[arg(long)]
    ready: bool,
    /// Node to check, given as an ID or HOST:PORT
    #[arg(long, value_name = "NODE")]
    node: Option<NodeArg>,
    /// Retry for this long, and then exit with code 5; 0 makes one attempt
    #[arg(long, value_name = "DUR", value_parser = values::duration)]
    wait: Option<Duration>,
}

/// Answer of a node.
enum Answer {
    Yes,
    No(String),
    /// No, and the caller may not ask why.
    Unexplained,
}

const UNEXPLAINED: &str = "the node is not serving requests; see its /readyz for the reason";

/// Runs `health`.
///
/// # Errors
/// 10 if the node answers that it does not serve, 4 if it does not answer, 5 after `--wait`.
pub async fn run(session: &mut Session, args: Args) -> Result {
    session.output.refuse_special_formats()?;
    if let Err(Stop::Failed(failure)) = session.read_credentials() {
        session.stderr.warning(&format!("connecting without credentials: {}", failure.message()));
    }
    // The package replaces this command while the old node still runs.
    session.options.accepts_old_nodes = true;
    let options = match &args.node {
        Some(node) => Box::pin(node.options(session)).await?,
        None => session.options.clone(),
    };
    let answer = match args.wait {
        None => ask(session, &options, &args).await?,
        Some(wait) => wait_for(session, &options, &args, wait).await?,
    };
    let word = if args.live { "live" } else { "ready" };
    let reason = match answer {
        Answer::Yes => return print(session, word, None),
        Answer::Unexplained => UNEXPLAINED.to_owned(),
        Answer::No(reason) => match diagnosis::why(&options).await {
            Some(why) if !reason.contains(&why) => format!("{reason}; {why}"),
            _ => reason,
        },
    };
    print(session, word, Some(&reason))?;
    session.output.flush()?;
    Err(Failure::unhealthy(format!("not {word}: {reason}")).into())
}

async fn wait_for(
    session: &Session,
    options: &ClientOptions,
    args: &Args,
    wait: Duration,
) -> Result<Answer> {
    let deadline = Instant::now() + wait.min(UNLIMITED);
    let (mut last, mut may_ask) = ("no answer".to_owned(), true);
    loop {
        let attempt = ask(session, options, args);
        // `--wait 0` makes one attempt, which needs time to complete.
        let result = if wait.is_zero() {
            Ok(attempt.await)
        } else {
            tokio::time::timeout_at(deadline, attempt).await
        };
        match result {
            Ok(Ok(Answer::Yes)) => return Ok(Answer::Yes),
            Ok(Ok(Answer::No(reason))) => (last, may_ask) = (reason, true),
            // A secured node would refuse the question of a probe, and write that to its audit log.
            Ok(Ok(Answer::Unexplained)) => (last, may_ask) = (UNEXPLAINED.to_owned(), false),
            Ok(Err(error)) => (last, may_ask) = (error.to_string(), true),
            Err(_) => {}
        }
        if Instant::now() + PAUSE >= deadline {
            let waited = humantime::format_duration(wait);
            let after = if wait.is_zero() { String::new() } else { format!(" after {waited}") };
            let message = format!("not ready{after}: {last}");
            return Err(Failure::of(ErrorCode::Deadline, message).asking_nodes(may_ask).into());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn ask(
    session: &Session,
    options: &ClientOptions,
    args: &Args,
) -> std::result::Result<Answer, ClientError> {
    let probe = Client::connect(ClientOptions { is_probe: true, ..options.clone() }).await?;
    probe.health("").await?;
    // A node that starts answers "not serving", and must not be killed for it.
    if args.live {
        return Ok(Answer::Yes);
    }
    match probe.readiness().await? {
        Some(true) => return Ok(Answer::Yes),
        // A secured node would refuse the question, and write that to its audit log.
        Some(false) if matches!(session.settings.credentials.value, Source::None) => {
            return Ok(Answer::Unexplained);
        }
        Some(false) => return why_not_ready(options, &probe).await,
        None => {}
    }
    let client = Client::connect(options.clone()).await?;
    crate::support::token_expiry::warn(session.stderr, &client);
    match read(session, &client).await {
        Err(error) if error.code() == ErrorCode::Unauthenticated => Ok(Answer::Unexplained),
        Err(error) if error.code() == ErrorCode::PermissionDenied => {
            let is_ready = probe.health(OPEN_READINESS_SERVICE).await? == Health::Serving;
            Ok(if is_ready { Answer::Yes } else { Answer::Unexplained })
        }
        Ok(Answer::Yes) => {
            // The read may have redirected `client` to another node.
            let status = Client::connect(options.clone()).await?.status().await?;
            if probe.is_catching_up().await? {
                let view = status.view.unwrap_or_default();
                return Ok(Answer::No(why_not_caught_up(&view.aside_because)));
            }
            let mut reasons = status.reasons.into_iter();
            let cut_off = reasons.find(|it| it.shard == Some(0) && status::says_no_leader(it));
            Ok(cut_off.map_or(Answer::Yes, |reason| Answer::No(reason.message)))
        }
        answer => answer,
    }
}

/// Requests the reason from a secured node. It uses `status`, because every user may call that.
async fn why_not_ready(
    options: &ClientOptions,
    probe: &Client,
) -> std::result::Result<Answer, ClientError> {
    let asked = async { Client::connect(options.clone()).await?.status().await };
    let status = match asked.await {
        Ok(status) => status,
        Err(error) if error.code() == ErrorCode::Unauthenticated => return Ok(Answer::Unexplained),
        Err(error) if error.code() == ErrorCode::Unreachable => return Err(error),
        Err(error) => return Ok(Answer::No(error.to_string())),
    };
    if probe.is_catching_up().await? {
        return Ok(Answer::No(why_not_caught_up(&status.view.unwrap_or_default().aside_because)));
    }
    let worst =
        status.reasons.into_iter().max_by_key(|it| it.severity() == wire::Severity::Critical);
    Ok(worst.map_or(Answer::Unexplained, |reason| Answer::No(reason.message)))
}

/// Returns why a node that serves reads cannot stand in for another node.
fn why_not_caught_up(aside_because: &str) -> String {
    let state = match aside_because {
        "" => "is catching up with its shards".to_owned(),
        cause => format!("has stepped aside, because {cause}"),
    };
    format!("the node {state}: do not stop another node")
}

/// Reads a key of the default collection; it does not matter whether it exists.
async fn read(session: &Session, client: &Client) -> std::result::Result<Answer, ClientError> {
    let collection = session.settings.health_collection.clone();
    match client.get(Get::new(collection, "health")).await {
        Ok(_) => writes(client).await,
        Err(error) if error.code() == ErrorCode::Unreachable => Err(error),
        Err(error) => match error.kind() {
            ErrorKind::NotFound => writes(client).await,
            ErrorKind::Unavailable | ErrorKind::Retry => Ok(Answer::No(error.to_string())),
            _ => Err(error),
        },
    }
}

/// Checks for writes: a node with a full disk answers reads and refuses writes.
async fn writes(client: &Client) -> std::result::Result<Answer, ClientError> {
    let reasons = client.status().await?.reasons;
    // If only this node is full, other nodes accept writes.
    let is_full = |reason: &wire::Reason| {
        reason.code == ErrorCode::DiskFull.name() && reason.severity() == wire::Severity::Critical
    };
    let full = reasons.into_iter().find(is_full);
    Ok(full.map_or(Answer::Yes, |reason| Answer::No(reason.message)))
}

fn print(session: &mut Session, word: &str, reason: Option<&str>) -> Result {
    if session.output.options.format.is_json() {
        let mut document = Object::document("prkdb.health/1");
        document.add("check", word).add("ok", reason.is_none()).add("reason", reason);
        return session.output.document(&document);
    }
    match reason {
        None => session.output.line(word),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_has_stepped_aside_is_not_reported_as_catching_up() {
        assert!(why_not_caught_up("").starts_with("the node is catching up with its shards:"));
        let aside = why_not_caught_up("its disk is stalled");
        assert!(aside.starts_with("the node has stepped aside, because its disk is stalled:"));
    }
}
