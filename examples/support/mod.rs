//! What the measuring examples share: their one argument, and how they print a rate.

use std::time::Duration;

use anyhow::Context as _;

/// The size of every value.
pub(crate) const VALUE_BYTES: usize = 100;

/// Returns the number of records on the command line, or the default. Warns of a build without optimisation.
pub(crate) fn records(default: u32) -> anyhow::Result<u32> {
    if cfg!(debug_assertions) {
        println!("This is a debug build: add --release for figures that mean something.");
    }
    let Some(text) = std::env::args().nth(1) else { return Ok(default) };
    let records = text.parse().ok().filter(|records| *records > 0);
    records
        .with_context(|| format!("'{text}' is no number of records: write one such as {default}"))
}

/// Prints how many records, and how many bytes of values, passed in a second.
pub(crate) fn report(what: &str, records: u32, took: Duration) {
    let rate = f64::from(records) / took.as_secs_f64();
    #[expect(clippy::cast_precision_loss, reason = "the size is small")]
    let megabytes = rate * VALUE_BYTES as f64 / 1e6;
    println!("{what:<36} {rate:>10.0} records/s {megabytes:>8.1} MB/s");
}
