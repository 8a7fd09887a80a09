//! Entry point for fuzzing the parser of checkpoints.

use std::path::Path;

use super::checkpoint::State;

/// Parses a checkpoint, and returns it as it would be written.
pub fn checkpoint(bytes: &[u8]) -> Option<Vec<u8>> {
    let state = State::parse(Path::new("run.checkpoint"), bytes).ok()?;
    let _place = state.place();
    serde_json::to_vec(&state).ok()
}
