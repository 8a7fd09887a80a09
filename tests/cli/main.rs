//! The contract of the command line: what scripts may rely on.
#![expect(clippy::unwrap_used, reason = "a failed set-up should stop the test")]
#![expect(clippy::indexing_slicing, reason = "an index out of bounds should stop the test")]
#![expect(clippy::disallowed_methods, reason = "a speed goal needs the clock of the machine")]

mod added;
mod apply;
mod backup;
mod batch;
mod broken;
mod budget;
mod cases;
mod changes;
mod client_file;
mod codes;
mod completing;
mod consume;
mod damage;
mod data;
mod debug;
mod directory;
mod doctor;
mod dumps;
mod ends;
mod examples;
mod exports;
mod fake;
mod flights;
mod formats;
mod generated;
mod groups;
mod help;
mod input;
mod inputs;
mod misreads;
mod monitoring;
mod offsets;
mod output;
mod pipes;
mod produce;
mod reference;
mod rejected;
mod renamed;
mod restarts;
mod schemas;
mod serve;
mod sessions;
mod signals;
mod snapshots;
mod startup;
mod supervised;
mod support;
mod terminal;
mod times;
mod ttl;
mod unserved;
mod wal;
mod watching;
