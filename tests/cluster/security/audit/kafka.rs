//! Sends the Kafka requests of the table.

use std::net::TcpStream;

use kafka_protocol::{
    messages::{
        AddOffsetsToTxnRequest, AlterClientQuotasRequest, AlterConfigsRequest,
        CreatePartitionsRequest, CreateTopicsRequest, DeleteGroupsRequest, DeleteRecordsRequest,
        DeleteTopicsRequest, DescribeAclsRequest, DescribeUserScramCredentialsRequest,
        EndTxnRequest, GroupId, IncrementalAlterConfigsRequest, InitProducerIdRequest,
        InitProducerIdResponse, MetadataRequest, OffsetCommitRequest, OffsetDeleteRequest,
        SaslAuthenticateRequest, SaslHandshakeRequest, TransactionalId, TxnOffsetCommitRequest,
        alter_client_quotas_request::{EntityData, EntryData, OpData},
        alter_configs_request,
        create_partitions_request::CreatePartitionsTopic,
        create_topics_request::CreatableTopic,
        delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic},
        incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
        metadata_request::MetadataRequestTopic,
        offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic},
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
        txn_offset_commit_request::{TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic},
    },
    protocol::{Request, StrBytes},
};

use crate::transactions::client::exchange;

const TOPIC: i8 = 2;

pub(super) struct Connection(TcpStream);

fn each<T>(names: &[&str], item: impl Fn(StrBytes) -> T) -> Vec<T> {
    names.iter().map(|name| item((*name).to_owned().into())).collect()
}

fn group() -> GroupId {
    GroupId("k".into())
}

fn transaction() -> TransactionalId {
    TransactionalId("id".into())
}

impl Connection {
    pub(super) fn open(address: &str, token: &str) -> Self {
        let mut connection = Self(TcpStream::connect(address).unwrap());
        connection.ask(1, &SaslHandshakeRequest::default().with_mechanism("PLAIN".into()));
        let login = format!("\0user\0{token}").into();
        connection.ask(1, &SaslAuthenticateRequest::default().with_auth_bytes(login));
        connection
    }

    fn ask(&mut self, version: i16, request: &impl Request) {
        exchange(&mut self.0, version, request).unwrap();
    }

    /// Sends a request about some objects. If the first name is `validate`, the request is a dry run.
    pub(super) fn send(&mut self, request: &str, names: &[&str]) {
        let is_dry = names.first() == Some(&"validate");
        let names = &names[usize::from(is_dry)..];
        match request {
            "CreateTopics" => {
                let topic =
                    CreatableTopic::default().with_num_partitions(1).with_replication_factor(-1);
                let topics = each(names, |name| topic.clone().with_name(name.into()));
                self.ask(
                    5,
                    &CreateTopicsRequest::default().with_topics(topics).with_validate_only(is_dry),
                );
            }
            "Metadata" => {
                let topics = each(names, |name| {
                    MetadataRequestTopic::default().with_name(Some(name.into()))
                });
                self.ask(9, &MetadataRequest::default().with_topics(Some(topics)));
            }
            "CreatePartitions" => {
                let topics = each(names, |name| {
                    CreatePartitionsTopic::default().with_name(name.into()).with_count(2)
                });
                self.ask(
                    2,
                    &CreatePartitionsRequest::default()
                        .with_topics(topics)
                        .with_validate_only(is_dry),
                );
            }
            "IncrementalAlterConfigs" => {
                let setting = AlterableConfig::default()
                    .with_name("retention.ms".into())
                    .with_value(Some("7200000".into()));
                let topic = AlterConfigsResource::default()
                    .with_resource_type(TOPIC)
                    .with_configs(vec![setting]);
                let topics = each(names, |name| topic.clone().with_resource_name(name));
                self.ask(
                    1,
                    &IncrementalAlterConfigsRequest::default()
                        .with_resources(topics)
                        .with_validate_only(is_dry),
                );
            }
            "AlterConfigs" => {
                let topic = alter_configs_request::AlterConfigsResource::default()
                    .with_resource_type(TOPIC);
                let topics = each(names, |name| topic.clone().with_resource_name(name));
                self.ask(2, &AlterConfigsRequest::default().with_resources(topics));
            }
            "DeleteTopics" => {
                self.ask(
                    4,
                    &DeleteTopicsRequest::default().with_topic_names(each(names, Into::into)),
                );
            }
            "DeleteRecords" => {
                let topic = DeleteRecordsTopic::default()
                    .with_partitions(vec![DeleteRecordsPartition::default().with_offset(4)]);
                let topics = each(names, |name| topic.clone().with_name(name.into()));
                self.ask(2, &DeleteRecordsRequest::default().with_topics(topics));
            }
            _ => self.send_about_users(request, names, is_dry),
        }
    }

    fn send_about_users(&mut self, request: &str, names: &[&str], is_dry: bool) {
        match request {
            "AlterClientQuotas" => {
                let rate =
                    OpData::default().with_key("producer_byte_rate".into()).with_value(4096.0);
                let entries = each(names, |name| {
                    let user = EntityData::default()
                        .with_entity_type("user".into())
                        .with_entity_name(Some(name));
                    EntryData::default().with_entity(vec![user]).with_ops(vec![rate.clone()])
                });
                self.ask(
                    1,
                    &AlterClientQuotasRequest::default()
                        .with_entries(entries)
                        .with_validate_only(is_dry),
                );
            }
            "DescribeAcls" => self.ask(2, &DescribeAclsRequest::default()),
            "DescribeUserScramCredentials" => {
                self.ask(0, &DescribeUserScramCredentialsRequest::default());
            }
            _ => self.send_about_group(request, names),
        }
    }

    fn send_about_group(&mut self, request: &str, names: &[&str]) {
        match request {
            "OffsetCommit" => {
                let partition = OffsetCommitRequestPartition::default().with_committed_offset(7);
                let topic = OffsetCommitRequestTopic::default().with_partitions(vec![partition]);
                let topics = each(names, |name| topic.clone().with_name(name.into()));
                self.ask(
                    8,
                    &OffsetCommitRequest::default().with_group_id(group()).with_topics(topics),
                );
            }
            "OffsetDelete" => {
                let topic = OffsetDeleteRequestTopic::default()
                    .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
                let topics = each(names, |name| topic.clone().with_name(name.into()));
                self.ask(
                    0,
                    &OffsetDeleteRequest::default().with_group_id(group()).with_topics(topics),
                );
            }
            "DeleteGroups" => {
                self.ask(
                    2,
                    &DeleteGroupsRequest::default().with_groups_names(each(names, Into::into)),
                );
            }
            "Begin" => drop(self.begin()),
            "TxnOffsetCommit" | "TxnRewind" => {
                let InitProducerIdResponse { producer_id, producer_epoch, .. } = self.begin();
                let offset = if request == "TxnRewind" { 5 } else { 8 };
                let partition =
                    TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
                let topic = TxnOffsetCommitRequestTopic::default().with_partitions(vec![partition]);
                let commit = TxnOffsetCommitRequest::default()
                    .with_transactional_id(transaction())
                    .with_producer_id(producer_id)
                    .with_producer_epoch(producer_epoch)
                    .with_group_id(group())
                    .with_topics(each(names, |name| topic.clone().with_name(name.into())));
                self.ask(3, &commit);
                let end = EndTxnRequest::default()
                    .with_transactional_id(transaction())
                    .with_producer_id(producer_id)
                    .with_producer_epoch(producer_epoch);
                self.ask(3, &end.with_committed(true));
            }
            _ => panic!("there is no Kafka request {request}"),
        }
    }

    /// Opens a transaction with the offsets of the group.
    fn begin(&mut self) -> InitProducerIdResponse {
        let init = InitProducerIdRequest::default().with_transactional_id(Some(transaction()));
        let started =
            exchange(&mut self.0, 4, &init.with_transaction_timeout_ms(3_600_000)).unwrap();
        let add = AddOffsetsToTxnRequest::default()
            .with_transactional_id(transaction())
            .with_producer_id(started.producer_id)
            .with_producer_epoch(started.producer_epoch)
            .with_group_id(group());
        assert_eq!(exchange(&mut self.0, 3, &add).unwrap().error_code, 0);
        started
    }
}
