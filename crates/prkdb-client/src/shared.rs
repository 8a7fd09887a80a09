//! The state that all clones of a client share, and the calls that are neither single operations nor batches.

use std::{pin::pin, sync::Arc};

use prkdb_proto::v1;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use crate::{
    attempts::{Attempts, Effect, Fault, Next},
    detail,
    error::ClientError,
    failing::FailingServers,
    lanes::{LaneGuard, Lanes},
    link::Link,
    numbering::Numbering,
    options::ClientOptions,
    pool::Pool,
    routes::{Partitions, Routes},
};

/// The state that all clones of a client share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Arc<ClientOptions>,
    pub(crate) pool: Pool,
    pub(crate) lanes: Arc<Lanes>,
    pub(crate) routes: Routes,
}

impl Shared {
    pub(crate) fn new(options: ClientOptions, failing: FailingServers) -> Self {
        let options = Arc::new(options);
        Self {
            pool: Pool::new(Arc::clone(&options), failing),
            options,
            lanes: Lanes::new(),
            routes: Routes::default(),
        }
    }

    /// Begins to count the attempts of an operation.
    pub(crate) fn attempts(
        &self,
        operation: &'static str,
        effect: Effect,
        deadline: Option<Instant>,
    ) -> Attempts {
        Attempts::new(operation, effect, deadline, self.options.retries)
            .among_several(self.pool.knows_several())
            .outlasting_restart(self.options.timeout.filter(|_| effect == Effect::Sequenced))
    }

    /// Takes a lane. The timer for the deadline is started only if none is free.
    pub(crate) async fn take_lane(&self, attempts: &Attempts) -> Result<LaneGuard, Fault> {
        if let Some(lane) = self.lanes.try_take() {
            return lane.map_err(Fault::Final);
        }
        attempts.within(false, async { self.lanes.take().await.map_err(Fault::Final) }).await
    }

    /// Returns a connection for operations on keys. The timer for the deadline is started only if none is open.
    pub(crate) async fn link_for_operations(
        &self,
        address: &str,
        attempts: &Attempts,
    ) -> Result<Arc<Link>, Fault> {
        match self.pool.ready(address, |_| true) {
            Some(link) => Ok(link),
            None => Box::pin(attempts.within(false, self.pool.for_operations(address))).await,
        }
    }

    /// Sends one call, with retries, until it has a final answer.
    pub(crate) async fn call<Ask, Answer, Call>(
        &self,
        attempts: Attempts,
        message: Ask,
        call: impl Fn(Arc<Link>, Request<Ask>) -> Call,
    ) -> Result<Answer, ClientError>
    where
        Ask: Clone,
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        self.call_at(attempts, String::new(), message, call).await
    }

    /// As [`Shared::call`], at an address first; empty = wherever the client sends its calls.
    pub(crate) async fn call_at<Ask, Answer, Call>(
        &self,
        mut attempts: Attempts,
        address: String,
        message: Ask,
        call: impl Fn(Arc<Link>, Request<Ask>) -> Call,
    ) -> Result<Answer, ClientError>
    where
        Ask: Clone,
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        let mut numbering = Numbering::of(attempts.effect());
        let answer = self
            .call_until_answered((&mut attempts, &mut numbering), address, &message, &call)
            .await;
        if let Some(numbering) = numbering.filter(|_| answer.is_err()) {
            // Boxed, or every call would be as large.
            Box::pin(numbering.withdraw(self, &attempts)).await;
        }
        answer
    }

    /// As [`Shared::call_at`], for a call without an effect that no other node can serve.
    pub(crate) async fn call_only_at<Ask, Answer, Call>(
        &self,
        mut attempts: Attempts,
        address: &str,
        message: Ask,
        call: impl Fn(Arc<Link>, Request<Ask>) -> Call,
    ) -> Result<Answer, ClientError>
    where
        Ask: Clone,
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        loop {
            match self.call_once((&attempts, None), address, &message, &call).await {
                Ok(answer) => return Ok(answer),
                Err(fault) => drop(attempts.next(fault).await?),
            }
        }
    }

    /// Sends attempts until one is answered, or no more may be made.
    pub(crate) async fn call_until_answered<Ask, Answer, Call>(
        &self,
        (attempts, numbering): (&mut Attempts, &mut Option<Numbering>),
        mut address: String,
        message: &Ask,
        call: &impl Fn(Arc<Link>, Request<Ask>) -> Call,
    ) -> Result<Answer, ClientError>
    where
        Ask: Clone,
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        loop {
            let fault = match self.call_once((attempts, *numbering), &address, message, call).await
            {
                Ok(answer) => return Ok(answer),
                Err(fault) => fault,
            };
            if let Some(numbering) = numbering {
                numbering.count(&fault);
            }
            address = match attempts.next(fault).await? {
                Next::Again => String::new(),
                Next::Follow(leader) => leader,
            };
        }
    }

    /// As [`Shared::call`], at the leader of a key. Also returns the address that has answered; empty for the home server.
    pub(crate) async fn call_leader<Ask, Answer, Call>(
        &self,
        mut attempts: Attempts,
        (partitions, key): (&Arc<Partitions>, &[u8]),
        message: Ask,
        call: impl Fn(Arc<Link>, Request<Ask>) -> Call,
    ) -> Result<(Answer, String), ClientError>
    where
        Ask: Clone,
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        let mut address = partitions.leader(partitions.of(key)).to_owned();
        loop {
            let fault = match self.call_once((&attempts, None), &address, &message, &call).await {
                Ok(answer) => return Ok((answer, address)),
                Err(fault) => fault,
            };
            self.routes.forget(partitions);
            address = match attempts.next(fault).await? {
                Next::Again => String::new(),
                Next::Follow(leader) => leader,
            };
        }
    }

    async fn call_once<Ask, Answer, Call>(
        &self,
        (attempts, numbering): (&Attempts, Option<Numbering>),
        address: &str,
        message: &Ask,
        call: &impl Fn(Arc<Link>, Request<Ask>) -> Call,
    ) -> Result<Answer, Fault>
    where
        Ask: Clone,
        Call: Future<Output = Result<Response<Answer>, Status>>,
    {
        let link = attempts.within(false, self.pool.at(address)).await?;
        let mut request = attempts.request(message.clone());
        if let Some(numbering) = numbering {
            numbering.mark(&mut request);
        }
        let answer = pin!(async {
            match call(Arc::clone(&link), request).await {
                Ok(response) => Ok(response.into_inner()),
                Err(status) if detail::is_connect_error(&status) => Err(link.unsent(status)),
                Err(status) => Err(link.fault(status)),
            }
        });
        // This change is never retried, so giving up early on a slow server would only make its outcome unknown. The
        // connection's pings still detect a frozen server.
        if attempts.effect() == Effect::Once {
            return attempts.within(true, answer).await;
        }
        attempts.within(true, link.watch(answer)).await
    }

    /// Returns the partitions of a collection, from the cache or from the home server, in one attempt.
    pub(crate) async fn partitions(&self, collection: &str) -> Result<Arc<Partitions>, Fault> {
        self.partitions_for(collection, Effect::None).await
    }

    /// As [`Shared::partitions`]. If the caller has no right to the collection, the error names the one for `effect`.
    pub(crate) async fn partitions_for(
        &self,
        collection: &str,
        effect: Effect,
    ) -> Result<Arc<Partitions>, Fault> {
        if let Some(known) = self.routes.unexpired(collection) {
            return Ok(known);
        }
        // Boxed, because it would make the future of every write larger.
        Box::pin(self.ask_for_partitions(collection, effect)).await
    }

    async fn ask_for_partitions(
        &self,
        collection: &str,
        effect: Effect,
    ) -> Result<Arc<Partitions>, Fault> {
        // Never connect during the turn: each caller would wait for its own failure, one after the other.
        let mut link = self.pool.home().await?;
        let turn = self.routes.turn().await;
        if let Some(known) = self.routes.known(collection) {
            return Ok(known);
        }
        if !link.is_usable() {
            drop(turn);
            link = self.pool.home().await?;
        }
        let asked = link.lookup(collection, effect).response();
        let asked = pin!(async { asked.await.map_err(|status| link.fault(status)) });
        let reply = match link.watch(asked).await {
            Ok(reply) => reply,
            // Only a read was sent, even if the caller is about to write.
            Err(Fault::Broken { address, status }) => {
                return Err(Fault::Unsent { address, status });
            }
            Err(fault) => return Err(fault),
        };
        let is_it = |found: &v1::Collection| found.name.eq_ignore_ascii_case(collection);
        let found = reply.collections.into_iter().find(is_it);
        let found = found.ok_or_else(|| link.wrong_answer("about the requested collection"))?;
        let mut partitions = Partitions::new(&found).map_err(|reason| {
            Fault::Final(ClientError::Protocol { address: link.address().to_owned(), reason })
        })?;
        partitions.accepts_put_runs = reply.accepts_put_runs;
        partitions.accepts_change_runs = reply.accepts_change_runs;
        partitions.message_bytes_max =
            usize::try_from(link.message_bytes_max()).unwrap_or(usize::MAX);
        Ok(self.routes.store(partitions))
    }
}
