//! Stops a build for another system than Linux with one message, in place of the compiler's many.

#![allow(clippy::print_stdout, reason = "Cargo reads the output of a build script")]

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=PrkDB's engine and server run only on Linux. \
             On other systems, use the crate prkdb-client, and run the node in a container."
        );
    }
}
