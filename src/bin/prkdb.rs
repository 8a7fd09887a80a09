//! The `prkdb` program.
//!
//! Writes to a closed stdout fail instead of killing the process (the runtime of Rust ignores
//! SIGPIPE), and the one writer of results ends quietly then. A shell that asks for completions is
//! answered before anything else could write to stdout.

use std::{
    fs::File,
    os::fd::{AsRawFd as _, IntoRawFd as _},
    process::ExitCode,
};

use tikv_jemallocator::Jemalloc;

/// Keeps freed memory for a while instead of returning it at once (docs/decisions/0008).
#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// Runs before the runtime of Rust, which would replace a closed standard output with a writable `/dev/null`.
#[used]
#[expect(
    unsafe_code,
    reason = "only a constructor can see a closed descriptor (docs/internals/unsafe.md)"
)]
#[unsafe(link_section = ".init_array")]
static BEFORE_MAIN: extern "C" fn() = keep_closed_output_unwritable;

/// Opens `/dev/null` for reading in place of a closed standard input or output, so that `consume` can tell a closed
/// output from one that was discarded on purpose.
extern "C" fn keep_closed_output_unwritable() {
    // A new file gets the lowest free descriptor.
    while let Ok(null) = File::open("/dev/null")
        && null.as_raw_fd() <= 1
    {
        let _stays_open = null.into_raw_fd();
    }
}

fn main() -> ExitCode {
    prkdb::commands::panic::install();
    if let Some(code) = prkdb::commands::complete::hook(prkdb::commands::cli) {
        return ExitCode::from(code);
    }
    ExitCode::from(prkdb::commands::run(std::env::args_os()))
}
