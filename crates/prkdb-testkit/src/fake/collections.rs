//! The collections of the fake server.

use prkdb_proto::v1::{self, collections_server};
use prkdb_types::ErrorCode;
use tonic::{Code, Request, Response, Status};

use super::{COLLECTION_ID, Fake, PARTITIONS, State, refusal, status_with};

fn refused(code: Code, error: ErrorCode) -> Status {
    status_with(code, &refusal(error, v1::Outcome::NotApplied))
}

fn not_found() -> Status {
    refused(Code::NotFound, ErrorCode::CollectionNotFound)
}

impl State {
    /// Creates a collection, and returns whether it is new. Settings that are not given get their defaults.
    ///
    /// # Errors
    /// The collection exists with other settings.
    pub fn create(&mut self, name: &str, given: v1::CollectionSettings) -> Result<bool, Status> {
        let mut settings = given;
        if settings.partitions == 0 {
            settings.partitions = PARTITIONS;
        }
        settings.set_partitioner(v1::Partitioner::Ring);
        settings.set_durability(v1::Durability::Sync);
        match self.collections.get(name) {
            Some(before) if *before != settings => {
                Err(refused(Code::AlreadyExists, ErrorCode::CollectionExists))
            }
            _ => Ok(self.collections.insert(name.to_owned(), settings).is_none()),
        }
    }
}

impl Fake {
    /// Describes a collection that was created.
    fn created(&self, state: &State, name: &str) -> Result<v1::Collection, Status> {
        Ok(self.collection(state, name, *state.collections.get(name).ok_or_else(not_found)?))
    }

    /// Describes a collection for the metadata.
    pub(super) fn routed(&self, state: &State, name: &str) -> Result<v1::Collection, Status> {
        if !state.has_every_collection {
            return self.created(state, name);
        }
        let settings = v1::CollectionSettings {
            partitions: state.partitions,
            partitioner: state.stream.partitioner.into(),
            key_index: state.stream.key_index.into(),
            ..v1::CollectionSettings::default()
        };
        Ok(self.collection(state, name, settings))
    }

    fn collection(
        &self,
        state: &State,
        name: &str,
        settings: v1::CollectionSettings,
    ) -> v1::Collection {
        let leader = if state.leader.is_empty() { &self.address } else { &state.leader };
        let place = |number| {
            let leader_address = state.stream.leaders.get(&number).unwrap_or(leader).clone();
            v1::PartitionPlace { number, shard: 1, leader_address }
        };
        v1::Collection {
            id: COLLECTION_ID,
            name: name.to_owned(),
            settings: Some(settings),
            partitions: (0..settings.partitions).map(place).collect(),
            ..v1::Collection::default()
        }
    }
}

fn with_partitions(collection: v1::Collection) -> v1::CollectionState {
    let partition = |place: &v1::PartitionPlace| v1::PartitionState {
        place: Some(place.clone()),
        leader_node: 1,
        ..v1::PartitionState::default()
    };
    let partitions = collection.partitions.iter().map(partition).collect();
    v1::CollectionState { collection: Some(collection), partitions, ..Default::default() }
}

#[tonic::async_trait]
impl collections_server::Collections for Fake {
    unimplemented_calls! {
        define(v1::DefineCollectionRequest) -> v1::DefineCollectionReply;
        rename(v1::RenameCollectionRequest) -> v1::RenameCollectionReply;
        split(v1::SplitPartitionRequest) -> v1::SplitPartitionReply;
        r#move(v1::MovePartitionRequest) -> v1::MovePartitionReply;
        truncate(v1::TruncateCollectionRequest) -> v1::TruncateCollectionReply;
    }

    async fn list(
        &self,
        request: Request<v1::ListCollectionsRequest>,
    ) -> Result<Response<v1::ListCollectionsReply>, Status> {
        let state = self.state();
        let is_shown = |name: &&String| request.get_ref().internal || !name.starts_with("__");
        // Backwards, so that a test notices a command that does not sort.
        let names = state.collections.keys().rev().filter(is_shown);
        let described = names.map(|name| self.created(&state, name).map(with_partitions));
        let collections = described.collect::<Result<_, _>>()?;
        Ok(Response::new(v1::ListCollectionsReply { collections }))
    }

    async fn create(
        &self,
        request: Request<v1::CreateCollectionRequest>,
    ) -> Result<Response<v1::CreateCollectionReply>, Status> {
        let (mut state, request) = (self.state(), request.into_inner());
        let changed = state.create(&request.name, request.settings.unwrap_or_default())?;
        state.changes += 1;
        let collection = Some(self.created(&state, &request.name)?);
        Ok(Response::new(v1::CreateCollectionReply { collection, changed, ..Default::default() }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeCollectionRequest>,
    ) -> Result<Response<v1::DescribeCollectionReply>, Status> {
        let collection = self.created(&self.state(), &request.get_ref().name)?;
        Ok(Response::new(v1::DescribeCollectionReply { state: Some(with_partitions(collection)) }))
    }

    async fn alter(
        &self,
        request: Request<v1::AlterCollectionRequest>,
    ) -> Result<Response<v1::AlterCollectionReply>, Status> {
        let (mut state, request) = (self.state(), request.into_inner());
        let settings = state.collections.get_mut(&request.name).ok_or_else(not_found)?;
        let changed = request.partitions.is_some_and(|count| count != settings.partitions);
        settings.partitions = request.partitions.unwrap_or(settings.partitions);
        state.changes += 1;
        let collection = Some(self.created(&state, &request.name)?);
        Ok(Response::new(v1::AlterCollectionReply { collection, changed }))
    }

    async fn drop(
        &self,
        request: Request<v1::DropCollectionRequest>,
    ) -> Result<Response<v1::DropCollectionReply>, Status> {
        let mut state = self.state();
        state.collections.remove(&request.get_ref().name).ok_or_else(not_found)?;
        state.changes += 1;
        Ok(Response::new(v1::DropCollectionReply {}))
    }
}
