//! Handles defects of the program.
//!
//! A panic prints one line and a hint, and the process exits with 101. A node ends as a whole: it must not continue
//! without one of its threads. It also prints a backtrace, which other commands do only with `RUST_BACKTRACE=1`.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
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
        let is_node = ENDS_PROCESS.load(Ordering::SeqCst);
        let backtrace = if is_node { Backtrace::force_capture() } else { Backtrace::capture() };
        if backtrace.status() == BacktraceStatus::Captured {
            stderr.text(&format!("backtrace:\n{backtrace}"));
        }
        if is_node {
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

#[cfg(test)]
mod tests {
    use std::{env, process::Command};

    const ROLE: &str = "PRKDB_TEST_PANICS_AS";

    #[test]
    fn a_node_prints_a_backtrace_and_a_command_does_if_asked() {
        if let Ok(role) = env::var(ROLE) {
            super::install();
            if role == "node" {
                super::end_process();
            }
            panic!("planted");
        }
        for (role, asks, is_printed) in
            [("node", "0", true), ("command", "0", false), ("command", "1", true)]
        {
            let mut child = Command::new(env::current_exe().unwrap());
            child
                .args(["a_node_prints_a_backtrace", "--nocapture"])
                .env_remove("RUST_LIB_BACKTRACE");
            let ended = child.env(ROLE, role).env("RUST_BACKTRACE", asks).output().unwrap();
            let said = String::from_utf8_lossy(&ended.stderr);
            assert_eq!(ended.status.code(), Some(101), "{said}");
            assert!(said.contains("defect: planted"), "{said}");
            assert_eq!(said.contains("panic::tests::a_node_prints"), is_printed, "{said}");
        }
    }
}
