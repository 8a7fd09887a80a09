//! Has no code. Cargo unites the features that all members of the workspace ask for, but counts
//! dev-dependencies only when it builds tests. This crate asks for their features in every build.
//!
//! Nothing depends on it, so `cargo install` and `cargo build --package prkdb` leave them out.
//! The step `once` of `.ci/run` fails when a feature is missing here.
