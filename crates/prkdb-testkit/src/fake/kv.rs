//! The keys of the fake server: single operations and scans.

use bytes::Bytes;
use prkdb_proto::v1::{
    self, Outcome, exchange_reply::Result as Answer, exchange_request::Operation, kv_server,
    put_request::Condition, scan_reply,
};
use prkdb_types::ErrorCode;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{Call, Fake, Replies, State, Step, refusal, status_with};

/// What the server does after an operation.
enum Reaction {
    Reply(Box<Answer>),
    Silence,
    Cut,
}

/// Returns the producer and the partition of a write.
fn identity(operation: &Operation) -> (v1::Producer, u32) {
    match operation {
        Operation::Put(request) => (request.producer.unwrap(), request.partition.unwrap()),
        Operation::Delete(request) => (request.producer.unwrap(), request.partition.unwrap()),
        Operation::PutRun(request) => (request.producer.unwrap(), request.partition),
        _ => unreachable!("a read has no producer"),
    }
}

impl State {
    /// Sets or removes a key at the next offset.
    pub fn put(&mut self, key: &[u8], value: Option<&[u8]>) -> v1::WriteReply {
        let offset = self.next_offset;
        self.next_offset += 1;
        let before = match value {
            Some(value) => self.keys.insert(key.to_vec(), (value.to_vec(), offset)),
            None => self.keys.remove(key),
        };
        v1::WriteReply {
            offset,
            existed: before.is_some(),
            previous: before.map(|(value, _)| value.into()),
            ..v1::WriteReply::default()
        }
    }

    fn get(&self, key: &[u8]) -> v1::GetReply {
        let found = self.keys.get(key).map(|(value, version)| v1::Value {
            value: value.clone().into(),
            version: *version,
            ..v1::Value::default()
        });
        v1::GetReply { found, revision: self.next_offset }
    }

    fn operate(&mut self, operation: &Operation) -> Answer {
        match operation {
            Operation::Get(get) => Answer::Get(self.get(&get.key)),
            Operation::MultiGet(get) => Answer::MultiGet(v1::MultiGetReply {
                replies: get.keys.iter().map(|key| self.get(key)).collect(),
            }),
            Operation::GetRun(run) => {
                let get = |get: &v1::get_run_request::Get| {
                    let v1::GetReply { found, revision } = self.get(&get.key);
                    v1::get_run_reply::Get { id: get.id, found, revision }
                };
                // A node may respond in any order.
                Answer::GetRun(v1::GetRunReply { gets: run.gets.iter().rev().map(get).collect() })
            }
            Operation::Put(put) => self.write(operation, &put.key, Some(&put.value), put.condition),
            Operation::PutRun(run) => Answer::PutRun(self.put_run(run)),
            Operation::Delete(delete) => self.write(operation, &delete.key, None, None),
            Operation::ChangeRun(_) => unreachable!("this server does not offer runs of changes"),
        }
    }

    fn put_run(&mut self, run: &v1::PutRunRequest) -> v1::PutRunReply {
        let producer = run.producer.unwrap();
        let name = (producer.id, run.partition, producer.sequence);
        if let Some(before) = self.answered.get(&name) {
            let first = Some(v1::WriteReply { duplicate: true, ..before.clone() });
            return v1::PutRunReply { first, existed: vec![true; run.puts.len()] };
        }
        let replies: Vec<_> =
            run.puts.iter().map(|put| self.put(&put.key, Some(&put.value))).collect();
        let first = v1::WriteReply { partition: run.partition, ..replies.first().unwrap().clone() };
        self.answered.insert(name, first.clone());
        v1::PutRunReply {
            first: Some(first),
            existed: replies.iter().map(|it| it.existed).collect(),
        }
    }

    fn write(
        &mut self,
        operation: &Operation,
        key: &[u8],
        value: Option<&[u8]>,
        condition: Option<Condition>,
    ) -> Answer {
        let (producer, partition) = identity(operation);
        let name = (producer.id, partition, producer.sequence);
        if let Some(before) = self.answered.get(&name) {
            return Answer::Write(v1::WriteReply { duplicate: true, ..before.clone() });
        }
        let version = self.keys.get(key).map(|(_, version)| *version);
        let holds = match condition {
            None => true,
            Some(Condition::IfAbsent(_)) => version.is_none(),
            Some(Condition::IfVersion(wanted)) => version == Some(wanted),
        };
        if !holds {
            return Answer::Error(refusal(ErrorCode::VersionMismatch, Outcome::NotApplied));
        }
        if value.is_none() && self.kept.as_deref() == Some(key) {
            return Answer::Error(refusal(ErrorCode::DiskFull, Outcome::NotApplied));
        }
        if value.is_none() && version.is_none() {
            return Answer::Write(v1::WriteReply { partition, ..v1::WriteReply::default() });
        }
        self.changes += 1;
        let reply = v1::WriteReply { partition, ..self.put(key, value) };
        self.answered.insert(name, reply.clone());
        Answer::Write(reply)
    }

    /// Returns the pages of a scan, with one row each.
    fn pages(&self, scan: &v1::ScanRequest) -> Vec<v1::ScanReply> {
        let is_wanted = |key: &[u8]| {
            key.starts_with(&scan.prefix)
                && *key >= *scan.from
                && (scan.to.is_empty() || *key < *scan.to)
        };
        let rows = self.keys.iter().filter(|(key, _)| is_wanted(key));
        let count = rows.clone().count() as u64;
        let page = |(key, (value, version)): (&Vec<u8>, &(Vec<u8>, u64))| {
            let row = scan_reply::Row {
                key: key.clone().into(),
                value: if scan.keys_only { Bytes::new() } else { value.clone().into() },
                version: *version,
                ..scan_reply::Row::default()
            };
            v1::ScanReply { rows: vec![row], ..v1::ScanReply::default() }
        };
        let mut pages: Vec<_> = rows.filter(|_| !scan.count_only).map(page).collect();
        if pages.is_empty() {
            pages.push(v1::ScanReply::default());
        }
        let revision = scan_reply::ShardRevision { shard: 1, revision: self.next_offset };
        pages.first_mut().unwrap().revisions.push(revision);
        pages.last_mut().unwrap().count = Some(count);
        pages
    }
}

impl Fake {
    /// Returns the producer of each put and delete that arrived.
    pub fn producers(&self) -> Vec<v1::Producer> {
        self.state().writes.iter().map(|write| identity(write).0).collect()
    }

    /// Runs the script's next action for one operation.
    fn answer(&self, operation: &Operation) -> Reaction {
        let mut state = self.state();
        match operation {
            Operation::Put(_)
            | Operation::PutRun(_)
            | Operation::ChangeRun(_)
            | Operation::Delete(_) => {
                state.writes.push(operation.clone());
            }
            Operation::Get(_) | Operation::MultiGet(_) => state.reads += 1,
            Operation::GetRun(run) => {
                state.reads += run.gets.len();
                state.get_runs.push(run.clone());
            }
        }
        let step = state.script.pop_front().unwrap_or(Step::Serve);
        if matches!(step, Step::ApplyAndCut | Step::ApplyAndHold) {
            state.operate(operation);
        }
        self.received.send_modify(|count| *count += 1);
        match step {
            Step::Serve => Reaction::Reply(Box::new(state.operate(operation))),
            Step::Refuse(detail) => Reaction::Reply(Box::new(Answer::Error(detail))),
            Step::Cut | Step::ApplyAndCut => Reaction::Cut,
            Step::Hold | Step::ApplyAndHold => Reaction::Silence,
        }
    }

    /// Answers an operation that arrived as a call of its own.
    fn answer_call(&self, operation: &Operation) -> Result<Answer, Status> {
        let Reaction::Reply(answer) = self.answer(operation) else {
            return Err(Status::unavailable("cut"));
        };
        match *answer {
            Answer::Error(detail) => Err(status_with(Code::Aborted, &detail)),
            answer => Ok(answer),
        }
    }
}

#[tonic::async_trait]
impl kv_server::Kv for Fake {
    type ExchangeStream = Replies<v1::ExchangeReply>;
    type BatchPutStream = Replies<v1::ProduceReply>;
    type ScanStream = Replies<v1::ScanReply>;

    unimplemented_calls! {
        delete(v1::DeleteRequest) -> v1::WriteReply;
        expire(v1::ExpireRequest) -> v1::ExpireReply;
        multi_get(v1::MultiGetRequest) -> v1::MultiGetReply;
    }

    async fn put(&self, put: Request<v1::PutRequest>) -> Result<Response<v1::WriteReply>, Status> {
        match self.answer_call(&Operation::Put(put.into_inner()))? {
            Answer::Write(reply) => Ok(Response::new(reply)),
            other => unreachable!("a put is answered with {other:?}"),
        }
    }

    async fn get(&self, get: Request<v1::GetRequest>) -> Result<Response<v1::GetReply>, Status> {
        match self.answer_call(&Operation::Get(get.into_inner()))? {
            Answer::Get(reply) => Ok(Response::new(reply)),
            other => unreachable!("a get is answered with {other:?}"),
        }
    }

    async fn exchange(
        &self,
        request: Request<Streaming<v1::ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        self.check_call(Call::Exchange)?;
        let mut requests = request.into_inner();
        let (replies, receiver) = mpsc::channel(512);
        let fake = self.clone();
        tokio::spawn(async move {
            while let Ok(Some(request)) = requests.message().await {
                fake.state().timeouts_ms.push(request.timeout_ms);
                let reply = match fake.answer(&request.operation.unwrap()) {
                    Reaction::Silence => continue,
                    Reaction::Reply(answer) => {
                        Ok(v1::ExchangeReply { id: request.id, result: Some(*answer) })
                    }
                    Reaction::Cut => Err(Status::unavailable("cut")),
                };
                let is_cut = reply.is_err();
                if replies.send(reply).await.is_err() || is_cut {
                    break;
                }
            }
        });
        self.wait_if_held(Call::Exchange).await;
        let mut response = Response::new(Box::pin(ReceiverStream::new(receiver)) as Replies<_>);
        if self.state().accepts_get_runs {
            response.metadata_mut().insert(prkdb_proto::GET_RUNS_HEADER, 1.into());
        }
        Ok(response)
    }

    async fn batch_put(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::BatchPutStream>, Status> {
        Ok(self.serve_batches(request))
    }

    async fn scan(
        &self,
        request: Request<v1::ScanRequest>,
    ) -> Result<Response<Self::ScanStream>, Status> {
        let mut state = self.state();
        let mut pages = state.pages(request.get_ref());
        if matches!(state.script.pop_front(), Some(Step::Cut)) {
            pages.truncate(1);
        }
        let received = self.received.clone();
        let pages = pages.into_iter().inspect(move |_| received.send_modify(|count| *count += 1));
        Ok(Response::new(Box::pin(tokio_stream::iter(pages.map(Ok)))))
    }
}
