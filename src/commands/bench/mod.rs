//! `prkdb bench`: measures this machine, and a node on it.
//!
//! Each figure can be compared with a limit of the machine that is measured in the same run ([`limits`]): the disk
//! without a database, or a call that does nothing. As with a node, the server of such a call is another process. On
//! a busy machine it refuses to measure ([`machine`]).

mod args;
mod echo;
mod events;
mod latencies;
mod limits;
mod load;
mod machine;
mod node;
mod read;
mod report;
mod run;
mod temporary_collection;

pub use args::Args;
pub use run::run;
