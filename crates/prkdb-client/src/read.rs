//! One read: its server, its attempts. A read changes nothing, so it is retried after every broken connection.

use std::pin::pin;

use prkdb_proto::v1::{self, exchange_reply, exchange_request::Operation};
use tonic::Response;

use crate::{
    attempts::{Attempts, Fault, Next},
    error::ClientError,
    link::Link,
    options::Transport,
    routes::Partitions,
    shared::Shared,
    write::check_message,
};

impl Shared {
    /// Reads one key.
    pub(crate) async fn get(
        &self,
        request: v1::GetRequest,
        attempts: Attempts,
    ) -> Result<v1::GetReply, ClientError> {
        let route = Route {
            collection: &request.collection,
            key: &request.key,
            consistency: request.consistency(),
        };
        match self.read(&route, || Operation::Get(request.clone()), attempts).await? {
            exchange_reply::Result::Get(reply) => Ok(reply),
            _ => Err(wrong_answer()),
        }
    }

    /// Reads many keys; the replies are in the order asked.
    pub(crate) async fn multi_get(
        &self,
        request: v1::MultiGetRequest,
        attempts: Attempts,
    ) -> Result<Vec<v1::GetReply>, ClientError> {
        let asked = request.keys.len();
        let Some(first) = request.keys.first() else { return Ok(Vec::new()) };
        let route = Route {
            collection: &request.collection,
            key: first,
            consistency: request.consistency(),
        };
        match self.read(&route, || Operation::MultiGet(request.clone()), attempts).await? {
            exchange_reply::Result::MultiGet(reply) if reply.replies.len() == asked => {
                Ok(reply.replies)
            }
            _ => Err(wrong_answer()),
        }
    }

    async fn read(
        &self,
        route: &Route<'_>,
        operation: impl Fn() -> Operation,
        mut attempts: Attempts,
    ) -> Result<exchange_reply::Result, ClientError> {
        let mut leader = None;
        loop {
            let known = self.routes.known(route.collection);
            let address = match (&leader, &known) {
                (Some(leader), _) => String::as_str(leader),
                (None, Some(partitions)) => route.address(partitions),
                (None, None) => "",
            };
            let is_for_only_leader =
                !address.is_empty() && known.as_ref().is_some_and(|it| it.has_one_leader);
            let server = (address, is_for_only_leader);
            let fault = match self.try_read(server, operation(), &attempts).await {
                Ok(result) => return Ok(result),
                Err(fault) => fault,
            };
            if let Some(partitions) = known {
                self.routes.forget(&partitions);
            }
            leader = match Box::pin(attempts.next(fault)).await? {
                Next::Again => None,
                Next::Follow(leader) => Some(leader),
            };
        }
    }

    async fn try_read(
        &self,
        (address, is_for_only_leader): (&str, bool),
        operation: Operation,
        attempts: &Attempts,
    ) -> Result<exchange_reply::Result, Fault> {
        let link = self.link_for_operations(address, attempts).await?;
        check_message(&link, &operation)?;
        match self.options.transport {
            Transport::Stream if link.direct().is_none() => {
                link.note_get(is_for_only_leader);
                let ticket = link.submit(operation, attempts, || {}).await?;
                link.answer(ticket, attempts).await
            }
            Transport::Stream | Transport::Unary => {
                Box::pin(unary(&link, operation, attempts)).await
            }
        }
    }
}

/// The inputs for choosing the server.
struct Route<'a> {
    collection: &'a str,
    key: &'a [u8],
    consistency: v1::Consistency,
}

impl Route<'_> {
    /// Returns the leader's address if the read needs the leader; else none.
    fn address<'p>(&self, partitions: &'p Partitions) -> &'p str {
        match self.consistency {
            v1::Consistency::Linearizable => partitions.leader(partitions.of(self.key)),
            v1::Consistency::Stale | v1::Consistency::Follower => "",
        }
    }
}

async fn unary(
    link: &Link,
    operation: Operation,
    attempts: &Attempts,
) -> Result<exchange_reply::Result, Fault> {
    let call = pin!(async {
        let answer = match (operation, link.direct()) {
            (Operation::Get(request), direct) => {
                let request = attempts.request(request);
                let answer = match direct {
                    Some(direct) => direct.get(request).await,
                    None => link.kv().get(request).await,
                };
                answer.map(Response::into_inner).map(exchange_reply::Result::Get)
            }
            (Operation::MultiGet(request), _) => {
                let answer = link.kv().multi_get(attempts.request(request)).await;
                answer.map(Response::into_inner).map(exchange_reply::Result::MultiGet)
            }
            _ => return Err(link.wrong_answer("about a read")),
        };
        answer.map_err(|status| link.fault(status))
    });
    attempts.within(true, link.watch(call)).await
}

fn wrong_answer() -> ClientError {
    ClientError::Protocol {
        address: "the server".to_owned(),
        reason: "the response does not match the requested keys".to_owned(),
    }
}
