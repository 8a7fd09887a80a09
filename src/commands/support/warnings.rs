//! Collects the warnings about the values of options while clap parses them.
//!
//! A parser of clap can return only a value, so the warnings pass through a variable of the parsing thread.

use std::{cell::RefCell, collections::BTreeSet, ffi::OsStr};

use clap::{Arg, Command, builder::TypedValueParser};
use prkdb_documents::values::Parsed;

thread_local! {
    /// A set, because a command line can be parsed twice.
    static WARNINGS: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
}

/// The `value_parser` of an option whose value can have a warning.
#[derive(Clone)]
pub(crate) struct Warned<T>(pub(crate) fn(&str) -> Result<Parsed<T>, String>);

impl<T: Copy + Send + Sync + 'static> TypedValueParser for Warned<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        text: &OsStr,
    ) -> Result<T, clap::Error> {
        let parse = self.0;
        let option =
            arg.and_then(Arg::get_long).map(|name| format!("--{name}: ")).unwrap_or_default();
        let parser = move |text: &str| -> Result<T, String> {
            Ok(parse(text)?.report(|warning| {
                WARNINGS.with_borrow_mut(|all| all.insert(format!("{option}{warning}")));
            }))
        };
        parser.parse_ref(command, arg, text)
    }
}

/// Runs a function that parses options. Returns its result, and the warnings about their values.
pub(crate) fn collect<T>(parse: impl FnOnce() -> T) -> (T, Vec<String>) {
    WARNINGS.take();
    let parsed = parse();
    (parsed, WARNINGS.take().into_iter().collect())
}
