//! The `prkdb` program.
//!
//! Writes to a closed stdout fail instead of killing the process (the runtime of Rust ignores
//! SIGPIPE), and the one writer of results ends quietly then. A shell that asks for completions is
//! answered before anything else could write to stdout.

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

/// Keeps freed memory for a while instead of returning it at once (docs/decisions/0008).
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    prkdb::commands::panic::install();
    if let Some(code) = prkdb::commands::complete::hook(prkdb::commands::cli) {
        return ExitCode::from(code);
    }
    ExitCode::from(prkdb::commands::run(std::env::args_os()))
}
