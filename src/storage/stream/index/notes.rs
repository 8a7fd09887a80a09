//! What the index of streams gives to a move, and takes from the notes of splits and moves.

use super::{Marks, Partition, StreamIndex};
use crate::{checkpoint::codec::Take, kv::note::Note, log::entry::Frame};

impl Partition {
    /// Readers pass over the offsets of a note as over those that cleaning has removed.
    pub(super) fn take_note(&mut self, frame: &Frame) {
        if frame.record_count > 0 {
            self.bounds.high_watermark = frame.base_offset + u64::from(frame.record_count);
            self.cleaned_end = self.bounds.high_watermark;
            return;
        }
        let marks = Note::of(frame).map(|note| note.marks).filter(|marks| !marks.is_empty());
        if let Some(marks) =
            marks.and_then(|marks| Marks::load(&mut Take(&marks), frame.base_offset).ok())
        {
            self.marks = Some(marks);
        }
    }
}

impl StreamIndex {
    /// Returns the encoded append times of a partition; nothing if it has no retention.
    pub(crate) fn saved_marks(&self, partition: u32) -> Vec<u8> {
        let mut saved = Vec::new();
        if let Some(marks) = self.partitions.get(&partition).and_then(|known| known.marks.as_ref())
        {
            marks.save(&mut saved);
        }
        saved
    }
}
