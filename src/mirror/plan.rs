//! The plans of `mirror run --dry-run` and `mirror promote`.

use std::collections::BTreeSet;

use prkdb_client::wire;
use prkdb_documents::failure::Failure;

use crate::{
    Copier, Result,
    copier::state::Copy,
    groups::{GroupState, share_group_warning},
};

/// What a command does with a topic or a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The topic gets a mirror.
    Create,
    /// The mirror or the group follows the source.
    Copy,
    Promote,
    /// The collection was promoted earlier.
    Promoted,
    /// The group keeps the offsets that clients have committed at the target.
    Keep,
    /// It is not copied.
    Skip,
    /// It has an error.
    Refuse,
}

impl Action {
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Copy => "copy",
            Self::Promote => "promote",
            Self::Promoted => "promoted",
            Self::Keep => "keep",
            Self::Skip => "skip",
            Self::Refuse => "refuse",
        }
    }
}

/// One row of a plan.
#[derive(Clone, Debug)]
pub struct Step {
    pub is_group: bool,
    pub name: String,
    pub action: Action,
    /// The offsets of the source that are not copied yet.
    pub lag: Option<u64>,
    /// The latest time at which the mirror had all of its source, in milliseconds since 1970.
    pub synced_ms: Option<i64>,
    /// The settings that the mirror gets.
    pub collection: Option<wire::Collection>,
    pub detail: String,
}

#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// Why the command, or a part of it, would fail.
    pub refusals: Vec<Failure>,
    pub warnings: Vec<String>,
}

impl Step {
    pub(crate) fn topic(name: &str, action: Action) -> Self {
        let (lag, synced_ms, collection) = (None, None, None);
        Self {
            is_group: false,
            name: name.to_owned(),
            action,
            lag,
            synced_ms,
            collection,
            detail: String::new(),
        }
    }

    pub(crate) fn group(name: &str, action: Action) -> Self {
        Self { is_group: true, ..Self::topic(name, action) }
    }

    /// Returns the row of a topic that the patterns omit.
    pub(crate) fn omitted(name: &str) -> Self {
        Self::topic(name, Action::Skip).with_detail("only a pattern that begins with __ selects it")
    }

    pub(crate) fn with_detail(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }
}

impl Plan {
    pub(crate) fn add_copy(&mut self, copy: &Copy, action: Action) {
        let step = match &copy.trouble {
            Some(trouble) => {
                Step::topic(&copy.name, Action::Refuse).with_detail(trouble.failure.message())
            }
            None => Step { lag: Some(copy.lag()), ..Step::topic(&copy.name, action) },
        };
        self.steps.push(step);
        self.refusals.extend(copy.failure());
    }

    /// Adds the groups. If there are topics but no groups, the source may hide them from the user.
    pub(crate) fn add_groups(&mut self, groups: &[GroupState], copier: &Copier<'_>) {
        let expects_groups = copier.copies.values().any(|copy| copy.is_ready)
            && !copier.options.skipped_groups.matches_all();
        if expects_groups
            && groups.iter().all(|state| state.offsets.is_empty() && state.obstacle.is_none())
        {
            let warning = "no group is copied; if these topics have groups, check that the user at the source may see them";
            self.warnings.push(warning.to_owned());
        }
        groups.iter().for_each(|state| self.add_group(state));
    }

    fn add_group(&mut self, state: &GroupState) {
        self.warnings.extend(state.early_use());
        let mut topics: Vec<&str> = state.offsets.keys().map(|(topic, _)| topic.as_str()).collect();
        topics.dedup();
        let (action, detail) = match &state.obstacle {
            _ if state.group.is_share_group => {
                self.warnings.push(share_group_warning(&state.group.name));
                (Action::Skip, "a share group".to_owned())
            }
            Some(obstacle) => (Action::Skip, obstacle.message()),
            None if state.offsets.is_empty() => {
                self.warnings.push(format!(
                    "group '{}' has members at the source, but no offsets; if it reads these topics, stop it before the promotion",
                    state.group.name
                ));
                (Action::Skip, "it has members, but no offsets".to_owned())
            }
            None if state.has_own_commits => {
                (Action::Keep, "a client has committed at the target".to_owned())
            }
            None => (Action::Copy, topics.join(", ")),
        };
        self.steps.push(Step::group(&state.group.name, action).with_detail(detail));
    }
}

impl Copier<'_> {
    /// Returns what [`Copier::run`] would copy, and changes nothing.
    pub async fn plan(&mut self) -> Result<Plan> {
        let (groups, mut plan) = (self.survey().await?, Plan::default());
        for copy in self.copies.values() {
            plan.add_copy(copy, if copy.stored.is_some() { Action::Copy } else { Action::Create });
            if let Some(step) = plan.steps.last_mut().filter(|step| step.action != Action::Refuse) {
                step.collection = copy.collection().cloned();
            }
        }
        let topics = self.found.iter().flat_map(|(catalog, _)| &catalog.topics);
        let omitted = topics.filter(|topic| self.options.topics.omits_topic(&topic.name));
        let omitted: BTreeSet<_> = omitted.map(|topic| &topic.name).collect();
        plan.steps.extend(omitted.into_iter().map(|name| Step::omitted(name)));
        plan.add_groups(&groups, self);
        Ok(plan)
    }
}
