//! Runs the machine of each classic group in a task, which lasts while the group has members and this node's term does.
//!
//! The task stores each change before it answers. After any failure it ends, and the next one starts from the row.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_types::ErrorCode;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, sleep_until},
};

use super::{Answer, Caller, Phase, Refusal, Request, machine::Machine};
use crate::{
    Node,
    groups::{Edit, Roster, RowEdit, commits, shard_of, store, topics},
    outcome::Failure,
};

/// Requests that wait for one group (`kafka-group-requests`).
const QUEUE_MAX: usize = 4096;
/// Pause before a group is loaded again after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

type Ticket = oneshot::Sender<Result<Answer, Refusal>>;

#[derive(Debug)]
enum Command {
    Member(Ticket, Caller, Request),
    /// An operator has changed the row.
    Reload,
}

/// The tasks of a node, by the name of their group.
#[derive(Debug, Default)]
pub(in crate::groups) struct Drivers(Mutex<BTreeMap<String, mpsc::Sender<Command>>>);

impl Drivers {
    /// Starts the task of a group, so that its members expire even if none returns.
    pub(in crate::groups) fn start(&self, node: &Arc<Node>, group: &str) {
        self.send(node, group, None);
    }

    /// Makes the task of a group continue from the row.
    pub(in crate::groups) fn reload(&self, node: &Arc<Node>, group: &str) {
        self.send(node, group, Some(Command::Reload));
    }

    pub(in crate::groups) async fn ask(
        &self,
        node: &Arc<Node>,
        group: &str,
        caller: Caller,
        request: Request,
    ) -> Result<Answer, Refusal> {
        let (ticket, answer) = oneshot::channel();
        self.send(node, group, Some(Command::Member(ticket, caller, request)));
        answer.await.unwrap_or_else(|_| Err(interrupted().into()))
    }

    fn send(&self, node: &Arc<Node>, group: &str, command: Option<Command>) {
        let mut tasks = lock(&self.0);
        let task = tasks.entry(group.to_owned()).or_insert_with(|| {
            let (sender, commands) = mpsc::channel(QUEUE_MAX);
            tokio::spawn(run(Arc::clone(node), group.to_owned(), commands));
            sender
        });
        // A full queue drops the ticket, and the client tries again.
        let _sent = command.map(|command| task.try_send(command));
    }
}

fn interrupted() -> Failure {
    Failure::new(ErrorCode::NoLeader, "the coordinator of the group has changed")
}

async fn run(node: Arc<Node>, name: String, mut commands: mpsc::Receiver<Command>) {
    loop {
        if let Err(failure) = Box::pin(serve(&node, &name, &mut commands)).await {
            tracing::debug!(group = name, %failure, "reloading a Kafka group");
            while commands.try_recv().is_ok() {}
            if store::check_coordinates(&node, Some(&name)).is_ok() {
                sleep(RETRY_PAUSE).await;
                continue;
            }
        }
        // Commands are sent under this lock, so none is lost.
        let mut tasks = lock(&node.coordinator().classic.0);
        if commands.is_empty() {
            tasks.remove(&name);
            return;
        }
    }
}

/// Loads a group and serves it until it has no members.
async fn serve(
    node: &Arc<Node>,
    name: &str,
    commands: &mut mpsc::Receiver<Command>,
) -> Result<(), Failure> {
    let shard = shard_of(node, name)?;
    let term = node.check_leads(shard)?;
    let mut terms = node.shard(shard)?.leading();
    let mut stored = store::read_commits(node, name, &[]).await?.roster;
    let has_other_kind = stored.classic.is_none() && !stored.members.is_empty();
    let started = Instant::now();
    let mut machine = Machine::new(*stored.classic.clone().unwrap_or_default(), Duration::ZERO);
    let (mut batch, mut checked_catalog) = (Vec::new(), Weak::new());
    let mut assigned_catalog = Weak::new();
    while machine.next_deadline().is_some() || !commands.is_empty() {
        let deadline = machine.next_deadline();
        tokio::select! {
            biased;
            _ = terms.wait_for(|now| *now != term) => return Err(interrupted()),
            _ = commands.recv_many(&mut batch, QUEUE_MAX) => {}
            () = sleep_until(started + deadline.unwrap_or_default()), if deadline.is_some() => {}
        }
        let catalog = Arc::downgrade(&node.catalog());
        if !catalog.ptr_eq(&checked_catalog) && !has_other_kind {
            follow_catalog(node, name, &stored, &mut machine).await?;
            checked_catalog = catalog;
        }
        // A consumer that knew a partition before a recovery lost it sees no change when the partition is added again.
        if node.fencing().number() > 0 && machine.group.phase() == Phase::Stable {
            let group = &machine.group;
            if !checked_catalog.ptr_eq(&assigned_catalog)
                && group.members.values().any(|it| group.misses_partitions(node, &stored, it))
            {
                machine.rebalance();
            }
            assigned_catalog.clone_from(&checked_catalog);
        }
        for command in batch.drain(..) {
            match command {
                Command::Reload if stored.classic.is_some() => return Err(interrupted()),
                Command::Reload => {}
                Command::Member(ticket, _, Request::Join(_)) if has_other_kind => {
                    machine.answers.push((ticket, Err(Refusal::InconsistentProtocol)));
                }
                Command::Member(ticket, caller, mut request) => {
                    if let Request::Join(join) = &mut request {
                        join.needs_assignment =
                            machine.group.is_outdated_for(node, &stored, &join.member);
                    }
                    machine.handle(ticket, &caller, request, started.elapsed());
                }
            }
        }
        for member in machine.tick(started.elapsed()) {
            tracing::info!(
                group = name,
                member,
                "removed a Kafka consumer whose session or rebalance timeout has expired"
            );
        }
        if std::mem::take(&mut machine.is_changed) {
            let roster = machine.group.roster(node, &stored.topics);
            replace(node, name, &mut stored, roster).await?;
        }
        for (ticket, answer) in machine.answers.drain(..) {
            // The member may have closed its connection.
            let _sent = ticket.send(answer);
        }
    }
    Ok(())
}

/// Compares the assigned topics with a changed catalogue. Fails if the group must be loaded again.
async fn follow_catalog(
    node: &Arc<Node>,
    name: &str,
    stored: &Roster,
    machine: &mut Machine<Ticket>,
) -> Result<(), Failure> {
    if topics::reused(node, stored).is_some() {
        topics::read_checked(node, name, &[]).await?;
        return Err(interrupted());
    }
    // The feature level or an assigned collection may be new to this node.
    machine.is_changed |= machine.group.topics(node, &stored.topics) != stored.topics;
    Ok(())
}

/// Stores the members, unless another request has changed them.
async fn replace(
    node: &Arc<Node>,
    name: &str,
    stored: &mut Arc<Roster>,
    roster: Roster,
) -> Result<(), Failure> {
    let roster = Arc::new(Roster { epoch: stored.epoch, ..roster });
    if roster == *stored {
        return Ok(());
    }
    let group = store::read_commits(node, name, &[]).await?;
    if group.roster != *stored {
        return Err(interrupted());
    }
    let edit = Edit { row: RowEdit::Roster(Arc::clone(&roster)), ..Edit::default() };
    commits::write(node, name, (&group, &[]), edit).await?;
    *stored = roster;
    Ok(())
}
