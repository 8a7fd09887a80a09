//! Actions, resources, and the trait that decides whether a principal may perform an action on a resource.

use std::fmt;

use super::{Principal, rights::denied};
use crate::outcome::Failure;

/// An action that needs a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Records are read, or the offsets that a group has committed.
    Read,
    /// Records are written.
    Write,
    /// Collections are created or dropped.
    Manage,
    /// State, settings and sizes are read. Every user may observe the cluster.
    Observe,
    /// Metrics are read, which name all collections and groups.
    Monitor,
    /// A backup is created, which has all records.
    BackUp,
    /// Full access to the cluster and its data.
    Administer,
    /// A node takes part in the cluster.
    Replicate,
    /// Offsets of a group are committed, by its members or by a reader alone.
    Commit,
    /// The offsets of a group are set, or a member is removed from it.
    Reset,
    /// A group, or some of its committed offsets, is deleted.
    Delete,
}

/// The object of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource<'a> {
    /// A collection, by name.
    Collection(&'a str),
    /// A consumer group, by name.
    Group(&'a str),
    /// A transactional id of Kafka clients.
    TransactionalId(&'a str),
    /// The cluster as a whole.
    Cluster,
}

impl fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Collection(name) => write!(f, "collection '{name}'"),
            Self::Group(name) => write!(f, "group '{name}'"),
            Self::TransactionalId(id) => write!(f, "transactional id '{id}'"),
            Self::Cluster => f.write_str("the cluster"),
        }
    }
}

/// Decides which actions are allowed.
pub trait Policy: Send + Sync + fmt::Debug {
    /// Refuses an action that is not allowed.
    ///
    /// # Errors
    /// `PermissionDenied`, or `Unauthenticated` if the credential is missing or has ended.
    fn authorise(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Failure>;
}

/// Allows everything.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllowAll;

impl Policy for AllowAll {
    fn authorise(&self, _: &Principal, _: Action, _: Resource<'_>) -> Result<(), Failure> {
        Ok(())
    }
}

/// Allows nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct DenyAll;

impl Policy for DenyAll {
    fn authorise(
        &self,
        principal: &Principal,
        action: Action,
        resource: Resource<'_>,
    ) -> Result<(), Failure> {
        Err(denied(principal, action, resource))
    }
}

/// Says whether the caller may learn the name of a collection.
pub type MaySee<'a> = &'a dyn Fn(&str) -> bool;
