//! Starts and stops a node: the process around it, its ports, its directory, its shards.
//!
//! Does not know: the requests of operators. Their services come from above, as [`Listeners`].

pub(super) mod boot;
mod call_tasks;
mod check;
pub(crate) mod copied;
pub(super) mod directory;
mod gate;
mod grpc;
mod half_close;
mod http;
mod http_connections;
mod listeners;
mod lock_file;
mod machine;
pub(crate) mod open;
mod readiness;
mod response;
mod restored;
mod run;
mod signals;
mod sync_time;
mod time_jump;
mod truncated;

pub use check::{Checked, CheckedLog, check, check_fence};
pub use directory::owner;
pub use grpc::{Services, serve as serve_grpc};
pub use http::{HttpAdmission, HttpApi, HttpBody, HttpResponse};
pub use http_connections::serve as serve_http;
pub use listeners::{Listener, Listeners, Port};
pub(super) use run::boot;
pub use run::{Process, Ready, Stopped, run};
