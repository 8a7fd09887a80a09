//! The context of every handler, for all protocols: the caller, the deadline, the node and its
//! access policy.
//!
//! The order of admission: may the caller do it, is the node ready, is there room. Sizes are checked
//! where a request is decoded, the rest by the sequencer.
//!
//! Does not know: gRPC, HTTP. Each protocol has its own way from a request to [`Admission::admit`].

use std::{
    fmt::Display,
    sync::{Arc, Mutex},
    time::Duration,
};

use prkdb_driver::signal::lock;
use prkdb_storage::bug::bug;
use prkdb_types::ErrorCode;
use tokio::time::{Instant, timeout};

use crate::{
    Node,
    core::Phase,
    forward::parts::Part,
    limits::{Connection, HeldBytes, REQUEST_TIME_MAX},
    metrics::Method,
    outcome::{Failure, Outcome},
    proposer::queue::Flow,
    quotas::Client,
    repeats::Attempt,
    router::Route,
    security::{self, Action, Caller, Policy, Principal, Resource, Subject},
};

/// An open stream checks its credential at least at this interval, in case the clock was set.
const RECHECK_EVERY: Duration = Duration::from_mins(1);

/// The node and its access policy. Services keep it, and each handler begins with the [`Context`] of its request.
#[derive(Clone, Debug)]
pub struct Admission {
    /// The node.
    pub node: Arc<Node>,
    policy: Arc<dyn Policy>,
}

/// The caller, the deadline and the node of a request.
#[derive(Clone, Debug)]
pub struct Context {
    /// The node.
    pub node: Arc<Node>,
    policy: Arc<dyn Policy>,
    caller: Caller,
    /// `None` on a node without a cluster key.
    audited: Option<Arc<Audited>>,
    connection: Option<Connection>,
    /// Who is charged for the request; `None` if a node has sent it.
    client: Option<Arc<Client>>,
    /// Which attempt of which request this is, if the client says so.
    pub(crate) attempt: Option<Attempt>,
    /// Set if another node asks for one shard's part of the answer.
    pub part: Option<Part>,
    /// When the caller of a single request stops waiting.
    pub deadline: Instant,
}

/// A call, as the audit log names it.
#[derive(Debug)]
struct Audited {
    call: String,
    /// The object that it is changing; `None` while it has not requested the permission to change one.
    subject: Mutex<Option<Subject>>,
}

impl Admission {
    /// Returns the admission to a node under its own users and roles.
    pub fn of_node(node: &Arc<Node>) -> Self {
        let policy = Arc::clone(node.security());
        Self::new(Arc::clone(node), policy)
    }

    /// Returns the admission to a node.
    pub fn new(node: Arc<Node>, policy: Arc<dyn Policy>) -> Self {
        Self { node, policy }
    }

    /// Returns the context of a request of `caller`, with the time limit `timeout`.
    pub fn admit(
        &self,
        caller: impl Into<Caller>,
        connection: Option<Connection>,
        timeout: Option<Duration>,
    ) -> Context {
        let caller = caller.into();
        Context {
            node: Arc::clone(&self.node),
            policy: Arc::clone(&self.policy),
            client: connection.as_ref().and_then(|it| it.clients().get(&caller.principal)),
            caller,
            audited: None,
            connection,
            attempt: None,
            part: None,
            deadline: deadline_after(timeout),
        }
    }
}

impl Context {
    /// Checks an action against the policy.
    ///
    /// # Errors
    /// [`ErrorCode::PermissionDenied`].
    pub fn permits(&self, action: Action, resource: Resource<'_>) -> Result<(), Failure> {
        let decision = self.decide(action, resource);
        let Some(audited) = &self.audited else { return decision };
        match (&decision, action) {
            (Err(failure), _) => {
                let object = self.audited_name(resource);
                self.node.security().audit(&self.caller, &audited.call, &object, Some(failure));
            }
            (_, Action::Manage | Action::Reset | Action::Delete) => {
                self.changes(self.audited_name(resource));
            }
            (_, Action::Administer | Action::BackUp) => self.note(|_| {}),
            _ => {}
        }
        decision
    }

    /// Returns the name of a resource for the audit log. A collection is spelled as in the catalogue, so that a search finds it.
    pub fn audited_name(&self, resource: Resource<'_>) -> String {
        match resource {
            Resource::Collection(name) => Resource::Collection(&self.spelled(name)).to_string(),
            _ => resource.to_string(),
        }
    }

    fn spelled(&self, collection: &str) -> String {
        let route = self.node.route(collection);
        route.map_or_else(|_| collection.to_owned(), |it| it.collection.name.to_string())
    }

    fn decide(&self, action: Action, resource: Resource<'_>) -> Result<(), Failure> {
        self.policy.authorise(self.principal(), action, resource)?;
        if let (Action::Read, Resource::Collection(name)) = (action, resource)
            && name.eq_ignore_ascii_case(security::COLLECTION)
        {
            let message = format!("no client may read {resource}");
            return Err(
                Failure::new(ErrorCode::PermissionDenied, message).with_hint("prkdb user list")
            );
        }
        Ok(())
    }

    /// Returns whether the caller has a right. The audit log does not record the question.
    pub fn may(&self, action: Action, resource: Resource<'_>) -> bool {
        self.decide(action, resource).is_ok()
    }

    /// Returns whether a list for this caller includes a collection or a group.
    pub fn lists(&self, resource: Resource<'_>) -> bool {
        self.may(Action::Observe, resource) || self.may(Action::Monitor, Resource::Cluster)
    }

    /// Waits until `check` fails, for a stream that stays open. It runs again when rights or names change, and when the
    /// caller's credential expires.
    pub async fn revoked(&self, check: impl Fn(&Self) -> Result<(), Failure>) -> Failure {
        let mut changes = self.node.security().rights_changes();
        let expires_ms = self.principal().login().and_then(|login| login.expires_ms);
        loop {
            if let Err(failure) = check(self) {
                return failure;
            }
            let left_ms =
                expires_ms.map_or(u64::MAX, |at| at.abs_diff(self.node.clock().wall_ms()));
            let _either =
                timeout(Duration::from_millis(left_ms).min(RECHECK_EVERY), changes.changed()).await;
        }
    }

    /// Returns the caller and its address.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the client that is charged for the request; `None` if a node has sent it.
    pub fn client(&self) -> Option<&Arc<Client>> {
        self.client.as_ref()
    }

    /// Returns the caller's identity.
    pub fn principal(&self) -> &Principal {
        &self.caller.principal
    }

    /// Names the call for the audit log, which records only calls that have a name.
    #[must_use]
    pub fn named(self, call: &str) -> Self {
        let audited = Audited { call: call.to_owned(), subject: Mutex::default() };
        Self { audited: Some(Arc::new(audited)), ..self }
    }

    fn note(&self, edit: impl FnOnce(&mut Subject)) {
        if let Some(audited) = &self.audited {
            edit(lock(&audited.subject).get_or_insert_default());
        }
    }

    /// Notes the object that the call changes, and then each detail of the change, for [`Context::audit`]. The permissions
    /// to manage, reset and delete note their resource as the object.
    pub fn changes(&self, part: impl Display) {
        self.note(|subject| subject.parts.push(part.to_string()));
    }

    /// Notes the new offset of a partition, or with `None` that its offset is removed.
    pub fn changes_offset(&self, collection: &str, partition: u32, offset: Option<u64>) {
        self.note(|subject| {
            subject.offsets.insert((self.spelled(collection), partition), offset);
        });
    }

    /// Notes a commit without a member. The audit log counts such commits, instead of writing a line for each.
    pub(crate) fn commits_to(&self, group: &str) {
        self.changes(Resource::Group(group));
        self.note(|subject| subject.is_commit = true);
    }

    /// Notes that the commit moves its group backwards. Such a commit has its own line.
    pub(crate) fn note_rewind(&self) {
        self.note(|subject| subject.is_rewind = true);
    }

    /// Notes whether the change that was noted is only a dry run.
    pub fn note_dry_run(&self, is_dry_run: bool) {
        self.note(|subject| subject.is_dry_run = is_dry_run);
    }

    /// Notes whether the call has changed its object. It has not if the object already was in the requested state.
    pub fn note_changed(&self, is_changed: bool) {
        self.note(|subject| subject.is_unchanged = !is_changed);
    }

    /// Writes the result of the noted change to the audit log, if the call has noted one or needed an admin. A call with
    /// several objects does this after each object.
    pub fn audit(&self, failure: Option<&Failure>) {
        let Some(audited) = &self.audited else { return };
        let Some(subject) = lock(&audited.subject).take() else { return };
        // The leader records the call when the client retries it there.
        let is_redirected =
            |it: &Failure| it.code == ErrorCode::NotLeader && it.outcome != Outcome::Unknown;
        if !failure.is_some_and(is_redirected) {
            self.node.security().audit_subject(&self.caller, &audited.call, &subject, failure);
        }
    }

    /// Checks an action against the policy. Refuses all actions while the node replays its log.
    ///
    /// # Errors
    /// [`ErrorCode::PermissionDenied`], [`ErrorCode::Replaying`].
    pub fn authorise(&self, action: Action, resource: Resource<'_>) -> Result<(), Failure> {
        self.permits(action, resource)?;
        self.check_open()
    }

    /// As [`Context::authorise`], for a call that is repeated all the time, or only accompanies an audited one. The audit log
    /// records only its refusal.
    pub fn authorise_routine(&self, action: Action, resource: Resource<'_>) -> Result<(), Failure> {
        if self.may(action, resource) {
            self.check_open()
        } else {
            self.authorise(action, resource)
        }
    }

    fn check_open(&self) -> Result<(), Failure> {
        if self.node.phase() == Phase::Replaying {
            return Err(self.node.not_open());
        }
        self.node.cluster().check_unclaimed()
    }

    /// As [`Context::route`], with every change of the catalogue that was acknowledged before the call.
    ///
    /// # Errors
    /// The same errors; [`ErrorCode::NoLeader`].
    pub async fn current_route(
        &self,
        action: Action,
        collection: &str,
    ) -> Result<Arc<Route>, Failure> {
        self.authorise(action, Resource::Collection(collection))?;
        if !bug!(StaleCatalog) {
            self.node.catch_up_catalog().await?;
        }
        self.route(action, collection)
    }

    /// As [`Context::route`], but says "not found" only of the current catalogue. For frequent requests, whose shard
    /// then shows whether the route is outdated: see [`Route::check_current`].
    ///
    /// # Errors
    /// As [`Context::current_route`].
    pub async fn known_route(
        &self,
        action: Action,
        collection: &str,
    ) -> Result<Arc<Route>, Failure> {
        match self.route(action, collection) {
            Err(failure) if failure.code == ErrorCode::CollectionNotFound => {
                Box::pin(self.current_route(action, collection)).await
            }
            found => found,
        }
    }

    /// Refuses to go on with an open stream whose caller may not read a collection any more, or which was renamed.
    pub(crate) fn check_readable(&self, opened: &Route) -> Result<(), Failure> {
        let name = &opened.collection.name;
        self.permits(Action::Read, Resource::Collection(name.as_str()))?;
        let catalog = self.node.catalog();
        let row = catalog.collections.get(&opened.collection.id);
        if row.is_none_or(|row| row.name.as_str().eq_ignore_ascii_case(name.as_str())) {
            return Ok(());
        }
        let message = format!("collection '{name}' was renamed");
        Err(Failure::new(ErrorCode::CollectionNotFound, message).with_hint("prkdb collection list"))
    }

    /// As [`Context::authorise`] on a collection, and returns its route as this node knows it.
    ///
    /// # Errors
    /// The same errors, and the errors of the route. [`ErrorCode::InvalidArgument`] for a write to
    /// a collection that the node keeps for itself.
    pub fn route(&self, action: Action, collection: &str) -> Result<Arc<Route>, Failure> {
        self.authorise(action, Resource::Collection(collection))?;
        let route = self.node.route(collection)?;
        if action == Action::Write && route.collection.name.is_system() {
            let message =
                format!("collection '{collection}' is internal, and clients cannot write to it");
            return Err(Failure::new(ErrorCode::InvalidArgument, message));
        }
        Ok(route)
    }

    /// Takes room for a request of a size, until the answer is dropped.
    ///
    /// # Errors
    /// [`ErrorCode::Overloaded`], counted under the name of the limit.
    pub fn hold(&self, bytes: usize) -> Result<HeldBytes, Failure> {
        let held = self.node.limits().hold(self.connection.as_ref(), bytes as u64);
        held.map_err(|refused| {
            self.node.metrics().limit(refused.limit);
            Failure::from(refused)
        })
    }

    /// Returns the time from which [`Context::count`] counts.
    pub fn now(&self) -> Duration {
        self.node.clock().monotonic()
    }

    /// Counts an answer; `None` is success.
    pub fn count(&self, method: Method, began: Duration, failure: Option<&Failure>) {
        let took = self.now().saturating_sub(began);
        // The node that has gathered the parts counts the call.
        if self.part.is_none() {
            self.node.metrics().rpc(method, failure.map(|failure| failure.code), took);
        }
        if let Some(failure) = failure {
            self.node.note_failure(failure);
        }
    }

    /// Counts the successful responses of a run, with one reading of the clock.
    pub(crate) fn count_successes(&self, method: Method, began: Duration, responses: usize) {
        if self.part.is_none() {
            self.node.metrics().successes(method, self.now().saturating_sub(began), responses);
        }
    }

    /// Returns the flow of the caller's single calls.
    pub fn flow(&self) -> Flow {
        self.connection.as_ref().map_or(Flow::Node, Connection::flow)
    }

    /// Refuses a request whose deadline has passed.
    ///
    /// # Errors
    /// [`ErrorCode::Deadline`].
    pub fn check_deadline(&self) -> Result<(), Failure> {
        check_deadline(self.deadline)
    }
}

/// Returns the deadline for a timeout, capped at the node's limit.
pub(crate) fn deadline_after(timeout: Option<Duration>) -> Instant {
    Instant::now() + timeout.unwrap_or(REQUEST_TIME_MAX).min(REQUEST_TIME_MAX)
}

/// Refuses a request whose deadline has passed.
pub(crate) fn check_deadline(deadline: Instant) -> Result<(), Failure> {
    if Instant::now() < deadline {
        return Ok(());
    }
    Err(Failure::new(ErrorCode::Deadline, "the deadline passed before the request was begun"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_begun_after_its_deadline_and_no_deadline_is_beyond_the_limit() {
        check_deadline(deadline_after(Some(Duration::from_secs(9)))).unwrap();
        let passed = check_deadline(deadline_after(Some(Duration::ZERO))).unwrap_err();
        assert_eq!((passed.code, passed.outcome), (ErrorCode::Deadline, Outcome::NotApplied));
        let latest = Instant::now() + REQUEST_TIME_MAX + Duration::from_secs(1);
        assert!(deadline_after(Some(Duration::from_hours(9))) < latest);
    }
}
