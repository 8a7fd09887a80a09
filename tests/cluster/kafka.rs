//! What a Kafka client sees of a node that starts or is cut off, and of a topic that is renamed.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
};

use bytes::{Bytes, BytesMut};
use kafka_protocol::{
    ResponseError,
    messages::{
        MetadataRequest, MetadataResponse, RequestHeader, ResponseHeader,
        metadata_request::MetadataRequestTopic,
    },
    protocol::{Decodable as _, Encodable as _, Request as _, StrBytes},
};
use prkdb_client::Transport;
use prkdb_testkit::{TIME_LIMIT, free_addresses, wait_until, wait_until_async};

use crate::{clients::client_of, nodes::Cluster};

const VERSION: i16 = 12;
const ON_A_FREE_PORT: [&str; 4] = ["--segment-bytes", "1MiB", "--kafka", "127.0.0.1:0"];

struct Connection(TcpStream);

impl Connection {
    async fn to(cluster: &Cluster, node: usize) -> Self {
        let client = client_of(&[*cluster.addresses.get(node).unwrap()], Transport::Unary, 0).await;
        let status = client.status().await.unwrap();
        Self(TcpStream::connect(status.node.unwrap().kafka_address).unwrap())
    }

    fn ask(&mut self, topics: Vec<MetadataRequestTopic>) {
        let mut bytes = BytesMut::new();
        let header = RequestHeader::default()
            .with_request_api_key(MetadataRequest::KEY)
            .with_request_api_version(VERSION);
        header.encode(&mut bytes, 2).unwrap();
        MetadataRequest::default().with_topics(Some(topics)).encode(&mut bytes, VERSION).unwrap();
        let length = u32::try_from(bytes.len()).unwrap().to_be_bytes();
        let _closed = self.0.write_all(&[&length, &*bytes].concat());
    }

    /// Returns `None` if the node has closed the connection.
    fn answer(&mut self) -> Option<MetadataResponse> {
        let mut length = [0; 4];
        self.0.set_read_timeout(Some(TIME_LIMIT)).unwrap();
        self.0.read_exact(&mut length).ok()?;
        let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut bytes).ok()?;
        let mut bytes = Bytes::from(bytes);
        ResponseHeader::decode(&mut bytes, 1).unwrap();
        Some(MetadataResponse::decode(&mut bytes, VERSION).unwrap())
    }

    fn metadata(&mut self, topics: Vec<MetadataRequestTopic>) -> Option<MetadataResponse> {
        self.ask(topics);
        self.answer()
    }
}

#[test]
fn a_connection_to_a_starting_node_waits_for_it() {
    let mut cluster = Cluster::new(2);
    let address = free_addresses(1).pop().unwrap();
    cluster.spawn(0, &["--kafka", &address.to_string()]);
    let mut socket = None;
    wait_until("the port is open", || {
        socket = TcpStream::connect(address).ok();
        socket.is_some()
    });
    let mut connection = Connection(socket.unwrap());
    connection.ask(Vec::new());
    cluster.start_again(&[1]);
    assert_eq!(connection.answer().unwrap().brokers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_names_the_other_brokers_and_closes_the_connection() {
    let cluster = Cluster::new(3).with(&ON_A_FREE_PORT).start_with_wires().await;
    let mut connection = Connection::to(&cluster, 0).await;
    wait_until("all brokers are known", || {
        connection.metadata(Vec::new()).unwrap().brokers.len() == 3
    });
    cluster.wires().cut([(0, 1), (1, 0), (0, 2), (2, 0)]);
    wait_until("the connection is closed", || connection.metadata(Vec::new()).is_none());
    let client = client_of(&cluster.addresses[..1], Transport::Unary, 0).await;
    let uptime_ms = async || client.status().await.unwrap().node.unwrap().uptime_ms;
    let cut_ms = uptime_ms().await;
    wait_until_async("a node with a majority would have forgotten the silent ones", async || {
        let is_late = uptime_ms().await > cut_ms + 6000;
        let answer = Connection::to(&cluster, 0).await.metadata(Vec::new());
        assert_eq!(answer.unwrap().brokers.len(), 3);
        is_late
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_id_of_a_topic_ends_with_its_name() {
    let mut cluster = Cluster::new(1).with(&ON_A_FREE_PORT);
    cluster.start_again(&[0]);
    cluster.must(0, "collection create a");
    let mut connection = Connection::to(&cluster, 0).await;
    let by_name =
        MetadataRequestTopic::default().with_name(Some(StrBytes::from_static_str("a").into()));
    let id = connection.metadata(vec![by_name]).unwrap().topics.pop().unwrap().topic_id;
    let by_id = MetadataRequestTopic::default().with_name(None).with_topic_id(id);
    let mut error_code =
        || connection.metadata(vec![by_id.clone()]).unwrap().topics.pop().unwrap().error_code;
    assert_eq!(error_code(), 0);
    let renamed = cluster.line(0, "collection rename a b").output().unwrap();
    assert!(String::from_utf8_lossy(&renamed.stderr).contains("a Kafka producer"), "{renamed:?}");
    assert_eq!(error_code(), ResponseError::UnknownTopicId.code());
}
