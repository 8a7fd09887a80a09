//! A Kafka client that sends one request at a time, and tries one node after the other.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        ApiVersionsRequest, FetchRequest, JoinGroupRequest, RequestHeader, ResponseHeader,
        SyncGroupRequest,
        fetch_request::{FetchPartition, FetchTopic},
    },
    protocol::{Decodable as _, Encodable as _, HeaderVersion as _, Request, StrBytes},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{deadlines, hosts, run::Run, scheduler};

const CONNECT_TIME_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Kafka<'a> {
    run: &'a Run,
    answer_time_max: Duration,
    connections: BTreeMap<u8, TcpStream>,
    /// The host that gave the last final answer about a partition, or as the coordinator (`None`).
    leaders: BTreeMap<Option<i32>, u8>,
    /// The requests that got no answer. Each may still arrive.
    pub(crate) unanswered: usize,
}

pub(crate) fn text<T: From<StrBytes>>(text: &'static str) -> T {
    StrBytes::from_static_str(text).into()
}

pub(crate) async fn exchange<R: Request>(
    socket: &mut TcpStream,
    version: i16,
    request: &R,
) -> Option<R::Response> {
    let mut bytes = BytesMut::new();
    let header =
        RequestHeader::default().with_request_api_key(R::KEY).with_request_api_version(version);
    header.encode(&mut bytes, R::header_version(version)).unwrap();
    request.encode(&mut bytes, version).unwrap();
    let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
    socket.write_all(&[&length, &*bytes].concat()).await.ok()?;
    let mut bytes = vec![0; socket.read_u32().await.ok()? as usize];
    socket.read_exact(&mut bytes).await.ok()?;
    let mut bytes = Bytes::from(bytes);
    ResponseHeader::decode(&mut bytes, R::Response::header_version(version)).unwrap();
    Some(R::Response::decode(&mut bytes, version).unwrap())
}

/// Connects as real clients do: no other request is sent before the node has answered one.
pub(crate) async fn connect(host: u8) -> Option<TcpStream> {
    let mut socket = TcpStream::connect(hosts::kafka_address(host)).await.ok()?;
    exchange(&mut socket, 0, &ApiVersionsRequest::default()).await?;
    Some(socket)
}

impl<'a> Kafka<'a> {
    pub(crate) fn new(run: &'a Run, answer_time_max: Duration) -> Self {
        Self {
            run,
            answer_time_max,
            connections: BTreeMap::new(),
            leaders: BTreeMap::new(),
            unanswered: 0,
        }
    }

    /// Returns the host that was the coordinator at the last answer.
    pub(crate) fn coordinator(&self) -> Option<u8> {
        self.leaders.get(&None).copied()
    }

    async fn ask_host<R: Request>(
        &mut self,
        host: u8,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let mut socket = match self.connections.remove(&host) {
            Some(socket) => socket,
            None => timeout(CONNECT_TIME_MAX, connect(host)).await.ok()??,
        };
        let answer = timeout(self.answer_time_max, exchange(&mut socket, version, request)).await;
        let answer = answer.ok().flatten();
        match answer {
            Some(_) => drop(self.connections.insert(host, socket)),
            None => self.unanswered += 1,
        }
        answer
    }

    /// Fetches the batches of a partition from an offset on, with `read_committed`.
    pub(crate) async fn fetch(&mut self, topic: &'static str, partition: i32, from: i64) -> Bytes {
        let asked = FetchPartition::default()
            .with_partition(partition)
            .with_fetch_offset(from)
            .with_partition_max_bytes(i32::MAX);
        let topic = FetchTopic::default().with_topic(text(topic)).with_partitions(vec![asked]);
        let request = FetchRequest::default()
            .with_isolation_level(1)
            .with_max_bytes(i32::MAX)
            .with_topics(vec![topic]);
        let fetched = self
            .ask((Some(partition), 11), &request, |it| it.responses[0].partitions[0].error_code);
        fetched.await.unwrap().responses.remove(0).partitions.remove(0).records.unwrap_or_default()
    }

    /// Repeats a request until the leader of a partition, or else the coordinator, gives a final answer.
    pub(crate) async fn ask<R: Request>(
        &mut self,
        (partition, version): (Option<i32>, i16),
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<R::Response, ResponseError> {
        let began = scheduler::now();
        loop {
            let mut hosts = self.run.hosts.all();
            hosts.sort_by_key(|host| self.leaders.get(&partition) != Some(host));
            for host in hosts {
                let Some(response) = self.ask_host(host, version, request).await else { continue };
                let error = ResponseError::try_from_code(code(&response));
                assert_ne!(error, Some(ResponseError::UnknownServerError), "request {}", R::KEY);
                if error.is_none_or(|it| {
                    !it.is_retriable() && it != ResponseError::ConcurrentTransactions
                }) {
                    // These two requests wait for the other members of their group.
                    if ![JoinGroupRequest::KEY, SyncGroupRequest::KEY].contains(&R::KEY) {
                        deadlines::check_call(&format!("Kafka request {}", R::KEY), began);
                    }
                    self.leaders.insert(partition, host);
                    return error.map_or(Ok(response), Err);
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
}
