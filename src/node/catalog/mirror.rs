//! Decides the row of a mirror: its settings follow the source until its promotion.

use std::sync::Arc;

use prkdb_storage::{
    dir::ClusterId,
    kv::{
        catalog::CollectionEntry,
        compaction::{CLIENT_PARTITIONER, tombstone_retention_ms},
        layout::Layout,
        mirror::{Mirror, Promotion},
    },
    sequencer::{RECOVERY_GAP, is_gap},
};
use prkdb_types::{
    CollectionName, CollectionSettings, ErrorCode, KeyIndex,
    topic::{self, Configs, KEY_INDEX},
};

use super::{
    Declaration,
    decide::{Decision, changed_meanwhile},
    declaration,
};
use crate::{
    Node, fence,
    outcome::{Failure, invalid},
    router::Route,
};

/// The settings that a mirror's original has at the source.
#[derive(Clone, Debug)]
pub enum Original {
    /// A Kafka topic.
    Topic { partitions: u32, configs: Configs },
    /// A collection of another cluster.
    Collection(Box<Declaration>),
}

/// The request to promote a mirror.
#[derive(Clone, Debug)]
pub struct Ending {
    pub collection_id: u32,
    /// The offset up to which each partition was copied.
    pub final_ends: Vec<u64>,
    /// The source may have records beyond these ends.
    pub is_source_lost: bool,
}

impl Original {
    /// Returns the settings of the mirror. An existing one keeps the choices that are made at the creation.
    fn declaration(self, known: Option<&CollectionEntry>) -> Result<Declaration, Failure> {
        let mut wanted = match self {
            Self::Collection(declaration) => *declaration,
            Self::Topic { partitions, configs: mut properties } => {
                let mut plain = topic::new_settings(&properties, partitions);
                plain.check().map_err(|error| invalid(error.to_string()))?;
                if let Some(known) = known {
                    properties.remove(KEY_INDEX);
                    plain = CollectionSettings { partitions, ..known.settings };
                }
                let settings = topic::with_cleanup(&properties, plain);
                if settings.key_index == KeyIndex::On {
                    properties
                        .insert(CLIENT_PARTITIONER.0.to_owned(), CLIENT_PARTITIONER.1.to_owned());
                }
                Declaration { replaces: None, settings, layout: Layout::default(), properties }
            }
        };
        if !wanted.layout.ranges.is_empty() {
            return Err(refused("a collection with ranges cannot be mirrored".to_owned()));
        }
        wanted.layout.is_marked_movable |=
            known.is_some_and(|known| known.layout.is_marked_movable);
        Ok(wanted)
    }
}

fn refused(message: String) -> Failure {
    Failure::new(ErrorCode::MirrorRefused, message)
}

pub(super) fn define(
    node: &Node,
    name: &CollectionName,
    route: Result<Arc<Route>, Failure>,
    source: Mirror,
    original: Original,
) -> Result<Decision, Failure> {
    let Ok(route) = route else {
        let mut wanted = original.declaration(None)?;
        wanted.layout.mirror = Some(Box::new(source));
        return declaration::create(node, name, wanted);
    };
    let known = &route.collection;
    match &known.layout.mirror {
        _ if known.name != *name => {
            Err(refused(format!("'{name}' differs from collection '{}' only in case", known.name))
                .with_hint(
                    "a cluster can have only one of these names; select the other topics by name",
                ))
        }
        None if source.cluster_id == ClusterId(node.cluster_id()).to_string() => {
            Err(refused("the source and the target are the same cluster".to_owned())
                .with_hint("check the address of the source, and the target in --server"))
        }
        None => Err(Failure::new(
            ErrorCode::CollectionExists,
            format!("collection '{name}' exists, and is not a mirror"),
        )),
        Some(own)
            if known.is_mirror()
                && (&own.cluster_id, &own.topic_id) == (&source.cluster_id, &source.topic_id) =>
        {
            alter(node, &route, original.declaration(Some(known))?)
        }
        Some(_) => Err(refused(format!(
            "collection '{name}' was promoted, or is the mirror of another source"
        ))),
    }
}

/// Changes the settings of a mirror, and remembers the compaction that they replace.
fn alter(node: &Node, route: &Route, wanted: Declaration) -> Result<Decision, Failure> {
    let before = tombstone_retention_ms(route.collection.settings.cleanup, &route.properties);
    let after = tombstone_retention_ms(wanted.settings.cleanup, &wanted.properties);
    let mut decision = declaration::alter(node, route, wanted)?;
    if let Decision::Write(row, _) = &mut decision
        && let Some(mirror) = &mut row.layout.mirror
    {
        mirror.note_compaction(before, after, node.clock().wall_ms());
    }
    Ok(decision)
}

pub(super) fn promote(node: &Node, route: &Route, ending: Ending) -> Result<Decision, Failure> {
    route.check_id(ending.collection_id)?;
    let (mut row, name) = (route.collection.clone(), &route.collection.name);
    let Some(mirror) = &mut row.layout.mirror else {
        return Err(refused(format!("collection '{name}' is not a mirror")));
    };
    if mirror.promotion.is_some() {
        return Ok(Decision::Unchanged(row));
    }
    if ending.final_ends.len() != row.partitions.len() {
        return Err(changed_meanwhile(name));
    }
    if !row.layout.moves.is_empty() {
        // A sealed partition could not write its gap.
        return Err(refused(format!("a partition of mirror '{name}' is moving"))
            .with_hint(format!("wait until its state is ok: prkdb collection describe {name}")));
    }
    // A restore or a recovery may have lost an earlier promotion, and the records that clients wrote after it.
    let needs_gap = ending.is_source_lost || node.last_loss(|_| true) > 0;
    let resumes_at = if needs_gap {
        let now = fence::offset_after(fence::next_number(
            node.fencing().number(),
            node.clock().wall_ms(),
        ));
        after_gap(ending.final_ends.iter().copied().fold(0, u64::max), now)
    } else {
        0
    };
    mirror.promotion = Some(Promotion { final_ends: ending.final_ends, resumes_at });
    row.version += 1;
    Ok(Decision::Write(row, None))
}

/// Returns the clock's offset, or a later one if the source's offsets have reached it.
fn after_gap(end: u64, now: u64) -> u64 {
    if is_gap(end..now) { now } else { end.saturating_add(RECOVERY_GAP) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promotion_leaves_a_gap_even_if_the_source_is_ahead_of_the_clock() {
        let now = 30_000_000_000_000;
        assert_eq!(after_gap(500, now), now);
        for end in [now - 1, now, 2 * now] {
            assert_eq!(after_gap(end, now), end + RECOVERY_GAP);
        }
    }
}
