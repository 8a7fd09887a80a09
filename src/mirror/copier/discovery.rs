//! Matches the source's topics with the target's mirrors, and gives each mirror the settings of its topic.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use futures_util::future::try_join;
use prkdb_client::wire::{self, define_mirror_request::Original};
use prkdb_documents::failure::Failure;
use prkdb_storage::bug::bug;
use prkdb_types::{shell, topic};
use tokio::time::Instant;

use super::{
    Connections, Copier, Scope,
    state::{Compaction, Copy, Stored, Synced},
};
use crate::{
    Result,
    errors::{broken, refused, ways_out},
    source::{Catalog, Topic},
    target::MirrorId,
};

pub(crate) fn is_promoted(mirror: &wire::Mirror) -> bool {
    mirror.state == "promoted"
}

/// Refuses a mirror of another cluster.
pub(crate) fn check_cluster(mirror: &wire::Mirror, catalog: &Catalog) -> Result<()> {
    let own = mirror.source.as_ref().map_or("", |source| &source.cluster_id);
    if own == catalog.cluster_id {
        return Ok(());
    }
    let message = format!(
        "it mirrors the cluster with the ID {own}, but the source has the ID {}",
        catalog.cluster_id
    );
    let hint = "check the address of the source, or select only the topics of this source";
    Err(refused(message).hint(if is_promoted(mirror) {
        hint.to_owned()
    } else {
        format!("{hint}; a restored source has a new ID, and {}", ways_out(&mirror.collection))
    }))
}

pub(crate) fn topic_id(mirror: &wire::Mirror) -> &str {
    mirror.source.as_ref().map_or("", |source| &source.topic_id)
}

pub(crate) fn nothing_matches(what: &str, pattern: &str) -> Failure {
    Failure::no_match(format!("no {what} matches '{pattern}'"))
}

/// Returns a listed mirror with its times in another clock, which is ahead of the target's by `shift_ms`.
pub(crate) fn stored(mirror: &wire::Mirror, shift_ms: i64) -> Stored {
    let compaction = |it: &wire::mirror::Compaction| Compaction {
        tombstone_retention_ms: it.tombstone_retention_ms,
        until_ms: it.until_ms.map_or(i64::MAX, |ms| ms.saturating_add(shift_ms)),
    };
    Stored {
        id: MirrorId { name: mirror.collection.clone(), id: mirror.collection_id },
        partitions: mirror.partitions,
        created_ms: mirror.created_ms.saturating_add(shift_ms),
        synced: Synced {
            at_ms: mirror.synced_ms.saturating_add(shift_ms),
            ends: mirror.synced_ends.clone(),
        },
        compactions: mirror.compactions.iter().map(compaction).collect(),
    }
}

impl Copier<'_> {
    /// Brings `copies` up to date, and marks those that can take part in a round as ready.
    pub(super) async fn discover(&mut self, is_dry_run: bool) -> Result<()> {
        let (listed, catalog) = try_join(self.target.list(), self.source.catalog()).await?;
        let shift_ms = self.clock.now_ms().saturating_sub(listed.now_ms);
        let selected = self.select(&catalog, &listed)?;
        // A cluster that has returned to a disk snapshot does not know it, so only a new connection shows that.
        let now =
            Connections { source: self.source.connections(), target: self.target.connections() };
        let before = std::mem::replace(&mut self.connections, now);
        let before = if bug!(MirrorIgnoresConnections) { now } else { before };
        let is_rewound = before.target != now.target
            || self.found.as_ref().is_some_and(|(_, it)| it.last_recovery != listed.last_recovery);
        let mut known = std::mem::take(&mut self.copies);
        for (name, (topic, mirror)) in selected {
            let own = mirror.filter(|mirror| check_cluster(mirror, &catalog).is_ok());
            // A mirror that was dropped begins again.
            let is_same = |copy: &Copy| {
                copy.stored.as_ref().map(|it| it.id.id) == own.map(|it| it.collection_id)
            };
            let mut copy = known.remove(name).filter(is_same).unwrap_or_else(|| Copy::new(name));
            copy.stored = own.map(|mirror| stored(mirror, shift_ms));
            copy.is_compared &=
                !is_rewound && before.source == now.source && copy.topic.as_ref() == topic;
            copy.defined.take_if(|_| is_rewound);
            copy.topic = topic.cloned();
            copy.is_ready = copy.may_retry()
                && copy.trouble.as_ref().is_none_or(|it| it.retry_at <= Instant::now());
            if copy.is_ready
                && let Err(failure) = self.check_pair(name, topic, mirror, &catalog).await
            {
                copy.fail(failure);
            }
            self.copies.insert(name.to_owned(), copy);
        }
        self.define_all(&catalog.cluster_id, is_dry_run).await;
        self.found = Some((catalog, listed));
        Ok(())
    }

    /// Returns the selected topics and mirrors by name, without those that were promoted.
    fn select<'f>(
        &self,
        catalog: &'f Catalog,
        listed: &'f wire::ListMirrorsReply,
    ) -> Result<BTreeMap<&'f str, (Option<&'f Rc<Topic>>, Option<&'f wire::Mirror>)>> {
        let mut pairs = BTreeMap::<&str, (_, _)>::new();
        for topic in &catalog.topics {
            pairs.entry(&topic.name).or_default().0 = Some(topic);
        }
        for mirror in &listed.mirrors {
            pairs.entry(&mirror.collection).or_default().1 = Some(mirror);
        }
        pairs.retain(|name, _| self.options.topics.has_topic(name));
        // A service continues if one of its topics is deleted.
        if (self.found.is_none() || pairs.is_empty())
            && let Some(pattern) =
                self.options.topics.unmatched(&pairs.keys().copied().collect::<Vec<_>>())
        {
            return Err(nothing_matches("topic of the source", pattern)
                .hint("check the name, and that the user at the source may see the topic; a name that begins with __ needs a pattern that does"));
        }
        // A promoted collection may have been renamed.
        let promoted = listed
            .mirrors
            .iter()
            .filter(|it| is_promoted(it) && check_cluster(it, catalog).is_ok());
        let promoted: BTreeSet<&str> = promoted.map(topic_id).collect();
        pairs.retain(|_, (topic, mirror)| match mirror {
            Some(mirror) => !is_promoted(mirror),
            None => topic.is_some_and(|topic: &Rc<Topic>| !promoted.contains(topic.id.as_str())),
        });
        Ok(pairs)
    }

    /// Refuses a mirror that does not belong to the topic of its name.
    async fn check_pair(
        &self,
        name: &str,
        topic: Option<&Rc<Topic>>,
        mirror: Option<&wire::Mirror>,
        catalog: &Catalog,
    ) -> Result<()> {
        let Some(mirror) = mirror else {
            if self.scope == Scope::AllTopics {
                return Ok(());
            }
            let hint = format!(
                "copy it with prkdb mirror run {}, or select the other topics by name",
                shell::name_with(name, "")
            );
            return Err(refused("the topic has no mirror").hint(hint));
        };
        check_cluster(mirror, catalog)?;
        if mirror.is_broken {
            return Err(broken(mirror.error.clone()));
        }
        if topic.is_some_and(|topic| topic.id == topic_id(mirror)) {
            return Ok(());
        }
        self.source.confirm_deleted(name, topic_id(mirror)).await?;
        let and_created = if topic.is_some() { ", and another one has its name" } else { "" };
        Err(broken(format!("the topic was deleted at the source{and_created}")))
    }

    async fn define_all(&mut self, cluster_id: &str, is_dry_run: bool) {
        let topics: Vec<_> = self.copies.values().filter_map(Copy::ready_topic).cloned().collect();
        for (topic, original) in topics.iter().zip(self.source.settings(&topics).await) {
            let Some(copy) = self.copies.get_mut(&topic.name) else { continue };
            let mut original = match original {
                Ok(original) => original,
                Err(failure) => {
                    copy.fail(failure);
                    continue;
                }
            };
            if let (Original::Topic(topic), true) = (&mut original, self.options.no_index) {
                topic.settings.insert(topic::KEY_INDEX.to_owned(), "false".to_owned());
            }
            let is_stored = |stored: &Stored| stored.partitions as usize == topic.leaders.len();
            if copy.defined.as_ref().is_some_and(|(known, _)| *known == original)
                && copy.stored.as_ref().is_some_and(is_stored)
                && !copy.is_previewed
            {
                continue;
            }
            let request = wire::DefineMirrorRequest {
                name: topic.name.clone(),
                source: Some(wire::MirrorSource {
                    cluster_id: cluster_id.to_owned(),
                    topic_id: topic.id.clone(),
                }),
                original: Some(original.clone()),
                dry_run: is_dry_run,
            };
            match self.target.define(request).await {
                Ok(collection) if is_dry_run => {
                    (copy.defined, copy.is_previewed) = (Some((original, collection)), true);
                }
                Ok(collection) => {
                    if copy.stored.is_none() {
                        self.observer.notice(&format!("created the mirror {}", topic.name));
                    }
                    copy.take_definition(original, collection, self.clock.now_ms());
                }
                Err(failure) => copy.fail(failure),
            }
        }
    }
}

impl Copy {
    fn take_definition(&mut self, original: Original, collection: wire::Collection, now_ms: i64) {
        let id = MirrorId { name: self.name.clone(), id: collection.id };
        let new = Stored {
            id,
            partitions: 0,
            created_ms: now_ms,
            synced: Synced { at_ms: now_ms, ends: Vec::new() },
            compactions: Vec::new(),
        };
        let stored = self.stored.get_or_insert(new);
        stored.partitions = collection.settings.map_or(0, |settings| settings.partitions);
        (self.defined, self.is_previewed) = (Some((original, collection)), false);
    }
}
