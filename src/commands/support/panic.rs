//! Handles defects of the program.
//!
//! A panic prints one line and a hint instead of a backtrace, and the process exits with 101. A node ends as a whole:
//! it must not continue without one of its threads.

use std::{
    panic::{self, PanicHookInfo},
    sync::atomic::{AtomicBool, Ordering},
};

use prkdb_documents::exit;

use crate::support::stderr::Stderr;

/// A panic in any thread ends the process.
static ENDS_PROCESS: AtomicBool = AtomicBool::new(false);

/// Installs the panic hook.
pub fn install() {
    panic::set_hook(Box::new(|info| {
        let stderr = Stderr::plain();
        stderr.item_failed(&format!("defect: {}", describe(info)));
        stderr.hint("please report it, with the command line and this message");
        if ENDS_PROCESS.load(Ordering::SeqCst) {
            #[expect(clippy::exit, reason = "a node must not go on without one of its threads")]
            std::process::exit(i32::from(exit::BUG));
        }
    }));
}

/// From now on, a panic in any thread ends the process.
pub fn end_process() {
    ENDS_PROCESS.store(true, Ordering::SeqCst);
}

fn describe(info: &PanicHookInfo<'_>) -> String {
    let payload = info.payload();
    let message = payload
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| payload.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "panic".to_owned());
    match info.location() {
        Some(place) => format!("{message} ({}:{})", place.file(), place.line()),
        None => message,
    }
}
