//! Starts and stops a node: the process around it, its ports, its directory, its shards.
//!
//! Does not know: the requests of operators. Their services come from above, as a [`ControlPlane`].

pub(super) mod boot;
mod check;
mod control;
pub(super) mod directory;
mod gate;
pub(super) mod grpc;
mod http;
mod http_connections;
mod machine;
mod readiness;
mod run;
pub(super) mod shards;
mod signals;
mod sync_time;

pub use check::{Checked, CheckedLog, check};
pub use control::{ControlPlane, Listening, Services, Upkeep};
#[cfg(feature = "cli")]
pub(crate) use directory::owner;
pub use http::{HttpApi, HttpBody, HttpResponse};
#[cfg(feature = "cli")]
pub(crate) use machine::raise_files;
pub(super) use run::boot;
pub use run::{Process, Ready, Stopped, run};
