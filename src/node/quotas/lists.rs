//! The lists of quotas and of clients. The node that is asked adds the parts of all other nodes.

use std::{collections::HashMap, time::Duration};

use futures_util::future::join_all;
use prkdb_driver::signal::lock;
use prkdb_proto::v1::{self, access_client::AccessClient};
use prkdb_types::quota::{EACH_USER, is_in_space};
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{Direction, Rows, space};
use crate::{
    context::Context,
    fence::Channel,
    forward::parts::Part,
    outcome::Failure,
    security::{Action, Resource, Users},
};

/// How long another node may take to answer, unless the caller has less than twice that.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// Admits any user. Returns the caller's name if they may see only themselves.
fn admit(context: &Context) -> Result<Option<&str>, Failure> {
    context.authorise(Action::Observe, Resource::Cluster)?;
    Ok((!context.may(Action::Monitor, Resource::Cluster)).then(|| context.principal().name()))
}

/// Returns the answers of the other nodes, and the ids of those that gave none.
async fn ask_others<Q: Copy, R, F>(
    context: &Context,
    message: Q,
    call: impl Fn(AccessClient<Channel>, Request<Q>) -> F,
) -> (Vec<R>, Vec<u64>)
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let mut others = if context.part.is_none() { context.node.other_nodes() } else { Vec::new() };
    // Another node would respond at the address of a displaced member.
    let displaced = context.node.cluster().displaced();
    others.retain(|other| displaced.iter().all(|(member, _)| member.node_id != other.node_id));
    let (mut context, now) = (context.clone(), Instant::now());
    context.deadline =
        now + (context.deadline.saturating_duration_since(now) / 2).min(ANSWER_TIME_MAX);
    let mut asked = Vec::new();
    for other in &others {
        let call = |channel, request| {
            call(AccessClient::new(channel).max_decoding_message_size(usize::MAX), request)
        };
        asked.push(context.ask_part((other, Part::whole(0)), message, call));
    }
    let (mut answers, mut silent) = (Vec::new(), Vec::new());
    for (other, answer) in others.iter().zip(join_all(asked).await) {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(_) => silent.push(other.node_id),
        }
    }
    (answers, silent)
}

/// Lists the clients that the caller may see, by node. It needs no leader.
pub async fn list_clients(context: &Context) -> Result<v1::ListClientsReply, Failure> {
    let (only, node) = (admit(context)?, &context.node);
    let call = |mut client: AccessClient<Channel>, it| async move { client.list_clients(it).await };
    let (answers, silent_nodes) = ask_others(context, v1::ListClientsRequest {}, call).await;
    let mut clients = node.quotas().clients.describe(node.node_id(), only);
    let mut unlisted_connections = HashMap::new();
    if only.is_none() {
        let open = node.limits().open_connections();
        let listed = clients.iter().filter(|it| it.protocol != "http").count() as u64;
        if open >= node.config().max_connections as u64 && open > listed {
            unlisted_connections.insert(node.node_id(), open - listed);
        }
        unlisted_connections.extend(answers.iter().flat_map(|it| it.unlisted_connections.clone()));
    }
    clients.extend(answers.into_iter().flat_map(|answer| answer.clients));
    // A node that has no cluster key yet answers with all its clients.
    clients.retain(|client| only.is_none_or(|user| user == client.user));
    clients.sort_by(|a, b| (a.node, &a.user).cmp(&(b.node, &b.user)));
    Ok(v1::ListClientsReply { clients, silent_nodes, unlisted_connections })
}

/// Lists the quotas that the caller may see.
pub async fn list_quotas(
    context: &Context,
    request: v1::ListQuotasRequest,
) -> Result<v1::ListQuotasReply, Failure> {
    let (only, node) = (admit(context)?, &context.node);
    if context.part.is_some() {
        let rates = rates(context, &node.security().users().quotas, only);
        return Ok(v1::ListQuotasReply { rates, ..Default::default() });
    }
    let (users, catalog) = (Users::latest(node).await?, node.catalog());
    let is_visible = |pattern: &str| {
        let mut members = catalog.live().filter(|row| is_in_space(pattern, &row.name));
        context.lists(Resource::Collection(pattern))
            || members.any(|row| context.lists(Resource::Collection(row.name.as_str())))
    };
    let spaces = users.quotas.spaces.entries().filter(|(pattern, _)| is_visible(pattern));
    let mut spaces: Vec<_> = spaces.map(|(pattern, it)| it.row.describe(pattern)).collect();
    let mut rates = rates(context, &users.quotas, only);
    if !request.with_use {
        rates.iter_mut().for_each(|it| (it.write_use_bytes, it.read_use_bytes) = (0, 0));
        return Ok(v1::ListQuotasReply {
            rates,
            spaces,
            silent_nodes: Vec::new(),
            access_version: users.version,
        });
    }
    let patterns: Vec<&str> = spaces.iter().map(|it| it.collections.as_str()).collect();
    let call = |mut client: AccessClient<Channel>, it| async move { client.list_quotas(it).await };
    let of_others = async {
        if rates.is_empty() { Default::default() } else { ask_others(context, request, call).await }
    };
    let ((answers, silent_nodes), measured) =
        tokio::join!(of_others, space::measure(node, &patterns));
    for (space, used) in spaces.iter_mut().zip(measured) {
        space.used_bytes = (!used.is_partial).then_some(used.bytes);
    }
    for other in answers.into_iter().flat_map(|answer| answer.rates) {
        let at = rates.binary_search_by(|own| own.user.cmp(&other.user));
        if let Some(own) = at.ok().and_then(|at| rates.get_mut(at)) {
            own.write_use_bytes = own.write_use_bytes.max(other.write_use_bytes);
            own.read_use_bytes = own.read_use_bytes.max(other.read_use_bytes);
        }
    }
    Ok(v1::ListQuotasReply { rates, spaces, silent_nodes, access_version: users.version })
}

/// Returns the rates of all users or of one, in the order of their names, with their use on this node.
fn rates(context: &Context, rows: &Rows, only: Option<&str>) -> Vec<v1::RateQuota> {
    let (accounts, now) = (lock(&context.node.quotas().accounts), Instant::now());
    let is_visible = |user: &str| only.is_none_or(|only| only == user);
    let used = |user: &str, direction| {
        if user != EACH_USER {
            return accounts.get(user).map_or(0, |it| it.traffic.rate(direction, now));
        }
        let others = accounts
            .iter()
            .filter(|(user, _)| is_visible(user) && rows.own_rate(user, direction).is_none());
        others.map(|(_, it)| it.traffic.rate(direction, now)).max().unwrap_or(0)
    };
    let visible = rows.rates.entries().filter(|(user, _)| *user == EACH_USER || is_visible(user));
    visible
        .map(|(user, stored)| v1::RateQuota {
            write_use_bytes: used(user, Direction::Write),
            read_use_bytes: used(user, Direction::Read),
            ..stored.row.describe(user)
        })
        .collect()
}
