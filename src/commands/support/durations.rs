//! Warns of durations on the command line that are probably mistakes. They are accepted, because scripts may rely on them.

use std::time::Duration;

use clap::ArgMatches;
use prkdb_client::Ttl;
use prkdb_documents::values;

use super::stderr::Stderr;

/// Checks every option of the command whose value is a duration or a time to live.
pub(crate) fn warn_of_ambiguous(mut matches: &ArgMatches, stderr: Stderr) {
    while let Some((_, subcommand)) = matches.subcommand() {
        matches = subcommand;
    }
    for id in matches.ids().map(clap::Id::as_str) {
        let ttl = matches.try_get_one::<Ttl>(id);
        if matches!(ttl, Ok(Some(Ttl::Ms(0)))) {
            stderr.warning(
                "--ttl 0 makes the value expire immediately; write --ttl never to keep it",
            );
        }
        if ttl.is_ok() || id == "by_duration" || matches.try_get_one::<Duration>(id).is_ok() {
            let texts = matches.get_raw(id).into_iter().flatten();
            for warning in texts.filter_map(|text| values::duration_warning(text.to_str()?)) {
                stderr.warning(&warning);
            }
        }
    }
}
