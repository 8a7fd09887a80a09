//! Rebuilds the tracks of a damaged segment.
//!
//! Offsets that may have been in the damaged bytes get a placeholder frame, which points at those bytes. A read of these
//! offsets then reports the damage. Without the placeholder, a reader would assume that cleaning had removed them.

use std::{collections::BTreeMap, sync::Arc};

use prkdb_types::batch::HEADER_LEN;

use super::{FrameRef, SegmentTracks, StreamIndex, Track, frame_ref, sidecar};
use crate::log::Salvaged;

/// The track of one partition while it is rebuilt.
struct Rebuilt {
    track: Track,
    /// The offset after the last frame.
    next: u64,
    /// The partition's first offset after the segment.
    end: u64,
    /// The position of damage after the last frame.
    damage: Option<u32>,
}

impl StreamIndex {
    /// Sets the tracks of a finished segment. They stay in memory, so that a start reads the segment again after an operator has
    /// replaced it with an intact copy.
    pub(crate) fn restore_salvaged(&mut self, segment: u64, found: &[(u64, Salvaged)]) {
        let mut all = BTreeMap::new();
        for (number, partition) in &self.partitions {
            let mut later = partition.segments.iter().skip_while(|(it, _)| *it != segment);
            let Some(&(_, next)) = later.next() else { continue };
            let end = later.next().map_or(partition.bounds.high_watermark, |(_, first)| *first);
            all.insert(*number, Rebuilt { track: Track::default(), next, end, damage: None });
        }
        for (position, content) in found {
            let position = u32::try_from(*position).unwrap_or(u32::MAX);
            match content {
                Salvaged::Lost { partition } => {
                    let affected = partition.map_or(0..=u32::MAX, |number| number..=number);
                    for (_, rebuilt) in all.range_mut(affected) {
                        rebuilt.damage.get_or_insert(position);
                    }
                }
                Salvaged::Intact(frame) => {
                    let Some(rebuilt) = all.get_mut(&frame.partition) else { continue };
                    if frame.is_note() || frame.base_offset < rebuilt.next {
                        continue;
                    }
                    let time_ms = frame.batch.max_timestamp();
                    self.add_placeholder(frame.partition, rebuilt, frame.base_offset, time_ms);
                    rebuilt.track.push(&frame_ref(frame, position), time_ms);
                    rebuilt.next = rebuilt.track.next_offset();
                }
            }
        }
        let last_ms = self.usage.get(&segment).map_or(i64::MAX, |usage| usage.last_ms);
        let finish = |(partition, mut rebuilt): (u32, Rebuilt)| {
            let end = rebuilt.end;
            self.add_placeholder(partition, &mut rebuilt, end, last_ms);
            (partition, rebuilt.track)
        };
        let tracks = all.into_iter().map(finish).collect();
        self.finished.insert(segment, Arc::new(SegmentTracks::Memory(tracks)));
        // After the next checkpoint, a start would trust a sidecar that was never compared with the segment.
        let _usually_missing =
            self.disk.remove(&self.dir.join(sidecar::file_name(self.log_id, segment)));
    }

    /// Covers the missing offsets before `end`, if there is damage after the last frame. `time_ms` is the time of
    /// what follows, so that a search for an earlier time does not pass over the damage.
    fn add_placeholder(&self, partition: u32, rebuilt: &mut Rebuilt, end: u64, time_ms: i64) {
        let Some(position) = rebuilt.damage.take() else { return };
        let (base_offset, _) = self.visibility.next_run(partition, rebuilt.next, end);
        if base_offset >= end {
            return;
        }
        let placeholder = FrameRef {
            base_offset,
            offset_count: u32::try_from(end - base_offset).unwrap_or(u32::MAX),
            position,
            // No batch and no entry is shorter, so the placeholder ends before the next frame.
            bytes: u32::try_from(HEADER_LEN).unwrap_or_default(),
            is_counted: true,
        };
        rebuilt.track.push(&placeholder, time_ms);
    }
}
