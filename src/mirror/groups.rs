//! Copies the committed offsets of groups.
//!
//! A group is read at the target, then at the source, and the commit is conditional on the first read. So of two processes, the
//! one with the older offsets cannot overwrite the newer ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use prkdb_types::{ErrorCode, shell};
use tokio::time::Instant;

use crate::{
    Observer, Options, REQUESTS_AT_ONCE, Result, Source, Target,
    copier::state::Copy,
    errors::{code, is_passing, outdated, refused},
    source::{Group, Offsets},
    streams::{kept_by_streams, still_running},
};

/// A group whose permission was denied is left alone for this long, because the target audits each denial.
const DENIED_TIME: Duration = Duration::from_mins(5);

/// The ID and the ends of the mirrors whose groups are copied, by name. A mirror of a dry run may not exist, and has the ID 0.
pub(crate) type Mirrors = BTreeMap<String, (u32, Vec<u64>)>;

/// Returns the mirrors that equal their source. The offsets of any other may belong to other records.
pub(crate) fn mirrors(copies: &BTreeMap<String, Copy>) -> Mirrors {
    let entry = |copy: &Copy| {
        (copy.name.clone(), (copy.stored.as_ref().map_or(0, |it| it.id.id), copy.ends().collect()))
    };
    copies.values().filter(|copy| copy.is_ready).map(entry).collect()
}

/// A group with offsets in the mirrors, on both sides.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupState {
    pub(crate) group: Group,
    /// Its offsets at the source.
    pub(crate) offsets: Offsets,
    /// Where it continues after a promotion, by topic and partition.
    pub(crate) positions: BTreeMap<String, BTreeMap<u32, u64>>,
    /// The other groups of the source whose names begin with its name. Only a survey sets them.
    pub(crate) namesakes: Vec<String>,
    /// The commits that the target lacks, and accepts.
    pub(crate) commits: Vec<wire::MirrorOffset>,
    /// A client has committed at the target.
    pub(crate) has_own_commits: bool,
    /// It has members at the target.
    is_active: bool,
    /// Why it stays behind the source.
    pub(crate) obstacle: Option<Failure>,
}

impl GroupState {
    /// Decides the commits. `present` was read at the target before `offsets` were read at the source.
    fn of(
        group: &Group,
        offsets: Offsets,
        present: &wire::ReadMirrorGroupReply,
        mirrors: &Mirrors,
    ) -> Self {
        let at_target: BTreeMap<_, _> =
            present.offsets.iter().map(|it| ((it.collection_id, it.partition), it)).collect();
        let mut state =
            Self { group: group.clone(), is_active: present.is_active, ..Self::default() };
        state.has_own_commits = present
            .offsets
            .iter()
            .any(|it| !it.is_mirrored && mirrors.contains_key(&it.collection));
        let mut is_behind = false;
        for ((name, partition), committed) in &offsets {
            let (Some((id, ends)), Some((offset, metadata))) = (mirrors.get(name), committed)
            else {
                continue;
            };
            let Some(end) = ends.get(*partition as usize) else { continue };
            let known = at_target.get(&(*id, *partition));
            let own = known.filter(|known| !known.is_mirrored).map(|known| known.offset);
            state
                .positions
                .entry(name.clone())
                .or_default()
                .insert(*partition, own.unwrap_or(*offset));
            // Another process may know of a later end.
            let wanted = (*offset).min(known.map_or(0, |known| known.offset).max(*end));
            if present.is_active || known.is_some_and(|known| !known.is_mirrored) {
                is_behind |= known.is_none_or(|known| known.offset < *offset);
            } else if known
                .is_none_or(|known| (known.offset, &known.metadata) != (wanted, metadata))
            {
                state.commits.push(wire::MirrorOffset {
                    collection: name.clone(),
                    collection_id: *id,
                    partition: *partition,
                    offset: wanted,
                    metadata: metadata.clone(),
                    is_mirrored: true,
                    continues: known.map(|known| known.offset),
                });
            }
        }
        state.obstacle = is_behind.then(|| {
            let (name, reason) = (&group.name, if present.is_active { "it has members" } else { "a client has committed for it" });
            let delete = shell::name_with(name, "");
            refused(format!("group '{name}' is further at the source, but is not updated, because {reason} at the target"))
                .hint(format!("stop its consumers at the target, and run: prkdb consumer delete {delete}; or pass --skip-groups"))
        });
        state.obstacle = state.obstacle.or_else(|| left_behind(group, &offsets, present, mirrors));
        Self { offsets, ..state }
    }

    /// Returns a warning if consumers use the group at the target, and no obstacle reports that.
    pub(crate) fn early_use(&self) -> Option<String> {
        let what = if self.is_active { "members" } else { "its own commits" };
        ((self.is_active || self.has_own_commits) && self.obstacle.is_none()).then(|| {
            format!(
                "group '{}' has {what} at the target before the promotion; if it also runs at the source, records are processed twice",
                self.group.name
            )
        })
    }

    /// Returns a warning if the group is not copied, or is in use at the target.
    fn warning(&self) -> Option<String> {
        match &self.obstacle {
            _ if self.group.is_share_group => Some(share_group_warning(&self.group.name)),
            Some(obstacle) => Some(obstacle.hint_text().map_or_else(
                || obstacle.message(),
                |hint| format!("{}; {hint}", obstacle.message()),
            )),
            None => self.early_use(),
        }
    }

    fn blocked(group: &Group, offsets: Offsets, failure: Failure) -> Self {
        let obstacle = Some(failure.context(format_args!("group '{}' is not copied", group.name)));
        Self { group: group.clone(), offsets, obstacle, ..Self::default() }
    }
}

/// Refuses copied commits that the source no longer has. They are not deleted, because a changed permission also hides a group.
fn left_behind(
    group: &Group,
    offsets: &Offsets,
    present: &wire::ReadMirrorGroupReply,
    mirrors: &Mirrors,
) -> Option<Failure> {
    let mut by_topic = BTreeMap::<&str, Vec<String>>::new();
    for it in present.offsets.iter().filter(|it| it.is_mirrored) {
        if mirrors.get(&it.collection).is_some_and(|(id, _)| *id == it.collection_id)
            && !offsets.contains_key(&(it.collection.clone(), it.partition))
        {
            by_topic.entry(&it.collection).or_default().push(it.partition.to_string());
        }
    }
    if by_topic.is_empty() || bug!(MirrorKeepsDeletedGroup) {
        return None;
    }
    let topics =
        by_topic.iter().map(|(name, numbers)| format!("--topic={name}:{}", numbers.join(",")));
    let delete = shell::name_with(&group.name, &topics.collect::<Vec<_>>().join(" "));
    let message = format!(
        "group '{}' has copied offsets in {} that the source no longer lists",
        group.name,
        by_topic.into_keys().collect::<Vec<_>>().join(", ")
    );
    Some(refused(message).hint(format!(
        "check that the user at the source may still see the group; if its offsets were deleted or have expired there, run: prkdb consumer delete-offsets {delete}"
    )))
}

/// Refuses to copy an offset before a tombstone that the target has removed. The commit has a new time, so the group would not be told.
fn check_removals(state: &GroupState, present: &wire::ReadMirrorGroupReply) -> Result<()> {
    let offsets: BTreeMap<_, _> =
        state.commits.iter().map(|it| ((&it.collection, it.partition), it.offset)).collect();
    let missed = present.removals.iter().find(|it| {
        let offset = offsets.get(&(&it.collection, it.partition));
        offset.is_some_and(|offset| (1..it.end).contains(offset))
    });
    let Some(removal) = missed else { return Ok(()) };
    let (topic, partition, end) = (&removal.collection, removal.partition, removal.end);
    Err(refused(format!(
        "compaction at the target has removed a deletion from {topic}/{partition} that is after the group's offset"
    ))
    .hint(format!(
        "let the group commit offset {end} or a later one at the source; if it has nothing left to read there, reset it to that offset; or pass --skip-groups"
    )))
}

/// One pass over all groups.
pub(crate) struct GroupPass<'a> {
    pub(crate) source: &'a dyn Source,
    pub(crate) target: &'a dyn Target,
    pub(crate) mirrors: &'a Mirrors,
    pub(crate) options: &'a Options,
}

impl GroupPass<'_> {
    /// Returns the source's groups by name, and why their list may be incomplete.
    async fn list(&self) -> Result<(Vec<Group>, Option<Failure>)> {
        let mut listed = if self.mirrors.is_empty() {
            return Ok((Vec::new(), None));
        } else {
            self.source.groups().await?
        };
        listed.groups.sort_by(|one, other| one.name.cmp(&other.name));
        Ok((listed.groups, listed.failure))
    }

    fn in_mirrors(&self, mut offsets: Offsets) -> Offsets {
        offsets.retain(|(topic, _), _| self.mirrors.contains_key(topic));
        offsets
    }

    /// Reads a group on both sides, and with `commits` also updates it. Returns `None` if it has no offsets in the mirrors,
    /// unless a survey finds members without any offsets, which may read any topic.
    async fn visit(&self, group: &Group, commits: bool) -> Result<Option<GroupState>> {
        if group.is_share_group {
            return Ok(Some(GroupState { group: group.clone(), ..GroupState::default() }));
        }
        let mut offsets = Offsets::new();
        let visited = async {
            // Most groups read other topics, and the user may lack the permission for them at the target.
            offsets = self.source.offsets(group).await?;
            let is_unknown_reader = offsets.is_empty() && group.has_members && !commits;
            offsets = self.in_mirrors(std::mem::take(&mut offsets));
            if offsets.is_empty() {
                let state = GroupState { group: group.clone(), ..GroupState::default() };
                return Ok(is_unknown_reader.then_some(state));
            }
            let topics: BTreeSet<_> = offsets.keys().map(|(topic, _)| topic).collect();
            let collections = topics.into_iter().cloned().collect();
            let request = wire::ReadMirrorGroupRequest { group: group.name.clone(), collections };
            let present = self.target.read_group(request).await?;
            let state = GroupState::of(group, offsets.clone(), &present, self.mirrors);
            self.check_deletions(&state).await?;
            check_removals(&state, &present)?;
            if state.commits.is_empty() || !commits {
                return Ok(Some(state));
            }
            let newest = self.in_mirrors(self.source.offsets(group).await?);
            let state = GroupState::of(group, newest, &present, self.mirrors);
            check_removals(&state, &present)?;
            let request = wire::CommitMirrorGroupRequest {
                group: group.name.clone(),
                offsets: state.commits.clone(),
            };
            self.target.commit(request).await.map_err(|failure| match code(&failure) {
                Some(ErrorCode::OffsetsMoved | ErrorCode::GroupActive) => {
                    outdated(failure.message())
                }
                _ => failure,
            })?;
            Ok(Some(state))
        };
        match visited.await {
            Err(failure) if !is_passing(&failure) => {
                Ok(Some(GroupState::blocked(group, offsets, failure)))
            }
            visited => visited,
        }
    }

    /// Refuses to copy an offset that has missed a deletion, because the target could not tell the group.
    async fn check_deletions(&self, state: &GroupState) -> Result<()> {
        if state.commits.is_empty() {
            return Ok(());
        }
        let missed = self.source.missed_deletions(&state.group).await?;
        let mut commits = state.commits.iter().map(|it| (it.collection.clone(), it.partition));
        let Some((topic, partition)) = commits.find(|it| missed.contains(it)) else {
            return Ok(());
        };
        let reset = shell::name_with(&state.group.name, &format!("--topic {topic} --to-earliest"));
        Err(refused(format!(
            "compaction at the source has removed a deletion from {topic}/{partition} that the group had not read"
        ))
        .hint(format!(
            "discard its copy of the keys, and run at the source: prkdb reset-offset {reset}; or pass --skip-groups"
        )))
    }

    async fn visit_all(&self, groups: &[Group], commits: bool) -> Vec<Result<GroupState>> {
        let groups = groups.iter().filter(|it| !self.options.skipped_groups.has_group(&it.name));
        let visits =
            stream::iter(groups).map(|group| self.visit(group, commits)).buffered(REQUESTS_AT_ONCE);
        visits.filter_map(async |visited| visited.transpose()).collect().await
    }

    /// Returns the groups that concern the mirrors, by name. Fails unless every broker has listed its groups.
    pub(crate) async fn survey(&self) -> Result<Vec<GroupState>> {
        let (groups, failure) = self.list().await?;
        failure.map_or(Ok(()), Err)?;
        let mut states = BTreeMap::new();
        for visited in self.visit_all(&groups, false).await {
            let mut state = visited?;
            let name = &state.group.name;
            let later = groups.iter().skip(groups.partition_point(|it| it.name <= *name));
            let namesakes = later.take_while(|it| it.name.starts_with(name));
            state.namesakes = namesakes.map(|it| it.name.clone()).collect();
            states.insert(state.group.name.clone(), state);
        }
        // An application writes to its changelog, but has no offsets there.
        for topic in self.mirrors.keys() {
            let owners = groups.iter().filter(|it| kept_by_streams(&it.name, topic).is_some());
            if let Some(owner) = owners.max_by_key(|it| it.name.len())
                && owner.has_members
                && !self.options.skipped_groups.has_group(&owner.name)
            {
                let state = states.entry(owner.name.clone()).or_default();
                if state.offsets.is_empty() {
                    (state.group, state.obstacle) =
                        (owner.clone(), Some(still_running(&owner.name)));
                }
            }
        }
        let mut others =
            if self.mirrors.is_empty() { Vec::new() } else { self.target.groups().await? };
        others.retain(|it| {
            it.collections.iter().any(|name| self.mirrors.contains_key(name))
                && !self.options.skipped_groups.has_group(&it.name)
                && states
                    .get(&it.name)
                    .is_none_or(|it| it.offsets.is_empty() && it.obstacle.is_none())
        });
        let visits = stream::iter(others).map(|it| self.visit_at_target(it.name));
        for visited in visits.buffered(REQUESTS_AT_ONCE).collect::<Vec<_>>().await {
            states.extend(visited?.map(|state| (state.group.name.clone(), state)));
        }
        Ok(states.into_values().collect())
    }

    /// Reads a group that has offsets in the mirrors only at the target. Returns it if a mirror has copied them.
    async fn visit_at_target(&self, name: String) -> Result<Option<GroupState>> {
        let request = wire::ReadMirrorGroupRequest { group: name.clone(), collections: Vec::new() };
        let present = match self.target.read_group(request).await {
            // This user cannot have copied the group.
            Err(failure) if code(&failure) == Some(ErrorCode::PermissionDenied) => return Ok(None),
            present => present?,
        };
        let group = Group { name, ..Group::default() };
        let state = GroupState::of(&group, Offsets::new(), &present, self.mirrors);
        Ok(state.obstacle.is_some().then_some(state))
    }
}

pub(crate) fn share_group_warning(name: &str) -> String {
    format!("share group '{name}' is not copied, because PrkDB has no share groups")
}

/// What the passes of one process remember.
#[derive(Debug, Default)]
pub(crate) struct GroupCopier {
    /// The last warning about each group.
    warned: BTreeMap<String, String>,
    /// When the target denied the permission for a group.
    denied: BTreeMap<String, Instant>,
    /// The topics of each group that is not copied, once a pass has ended. Without topics, they are unknown.
    uncopied: Option<BTreeMap<String, BTreeSet<String>>>,
    /// The number of consecutive passes that were incomplete.
    failed_passes: u32,
}

impl GroupCopier {
    /// Returns a copier that does not repeat the warnings of a plan.
    pub(crate) fn after_plan(groups: &[GroupState]) -> Self {
        let warned = groups.iter().filter_map(|it| Some((it.group.name.clone(), it.warning()?)));
        Self { warned: warned.collect(), ..Self::default() }
    }

    /// Returns the groups of a mirror that are not copied, if a pass has shown them.
    pub(crate) fn uncopied_in(&self, topic: &str) -> Option<wire::mirror_report::Groups> {
        let all = self.uncopied.as_ref()?.iter();
        let own = all.filter(|(_, topics)| topics.is_empty() || topics.contains(topic));
        Some(wire::mirror_report::Groups { names: own.map(|(name, _)| name.clone()).collect() })
    }

    /// Copies the groups that can be copied, and warns of the others. Returns the number of the former.
    pub(crate) async fn copy(
        &mut self,
        pass: &GroupPass<'_>,
        observer: &dyn Observer,
    ) -> Result<usize> {
        let copied = self.copy_once(pass, observer).await;
        self.failed_passes = if copied.is_ok() { 0 } else { self.failed_passes.saturating_add(1) };
        if let (Err(failure), 3) = (&copied, self.failed_passes) {
            observer.warning(&format!("some groups are not being copied: {}", failure.message()));
        }
        copied
    }

    async fn copy_once(&mut self, pass: &GroupPass<'_>, observer: &dyn Observer) -> Result<usize> {
        let (mut groups, mut failure) = pass.list().await?;
        let names: BTreeSet<&String> = groups.iter().map(|group| &group.name).collect();
        self.warned.retain(|name, _| names.contains(name));
        self.denied.retain(|_, since| since.elapsed() < DENIED_TIME);
        groups.retain(|group| !self.denied.contains_key(&group.name));
        let (mut copied, mut uncopied) = (0, BTreeMap::new());
        for visited in pass.visit_all(&groups, true).await {
            match visited {
                Ok(state) => {
                    copied += usize::from(self.note(&state, observer));
                    if state.obstacle.is_some() {
                        let topics = state.offsets.into_keys().map(|(topic, _)| topic);
                        uncopied.insert(state.group.name, topics.collect());
                    }
                }
                Err(passing) => failure = failure.or(Some(passing)),
            }
        }
        // The groups that this pass may have left out keep their state.
        let mut known = self.uncopied.take().unwrap_or_default();
        known.retain(|name, _| failure.is_some() || self.denied.contains_key(name));
        known.append(&mut uncopied);
        self.uncopied = (failure.is_none() || !known.is_empty()).then_some(known);
        failure.map_or(Ok(copied), Err)
    }

    /// Warns once of a group that is not copied, or is in use at the target. Returns whether it is copied.
    fn note(&mut self, state: &GroupState, observer: &dyn Observer) -> bool {
        let name = &state.group.name;
        if state.obstacle.as_ref().and_then(code) == Some(ErrorCode::PermissionDenied) {
            self.denied.insert(name.clone(), Instant::now());
        }
        let Some(warning) = state.warning() else {
            self.warned.remove(name);
            return true;
        };
        if self.warned.insert(name.clone(), warning.clone()).as_ref() != Some(&warning) {
            observer.warning(&warning);
        }
        false
    }
}
