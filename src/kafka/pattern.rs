//! The pattern of a subscription: a regular expression that must match the whole name of a topic.
//!
//! - `syntax`: translates from the syntax of RE2/J, which Kafka uses.

mod syntax;

use std::sync::{Arc, Mutex, PoisonError, Weak};

use prkdb_node::Node;
use prkdb_storage::kv::catalog::Catalog;
use prkdb_types::CollectionName;
use regex_lite::{Regex, RegexBuilder};

use super::errors::{Code, Error, Result};

/// Size of a pattern (`kafka-pattern-bytes`). Compiled, it may be 16 times as large.
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// The last pattern of a connection and its matches. Most heartbeats so need no pass over all topics.
#[derive(Default)]
pub(super) struct LastPattern(Mutex<Option<Matches>>);

struct Matches {
    pattern: String,
    catalog: Weak<Catalog>,
    names: Arc<[CollectionName]>,
}

impl LastPattern {
    /// Returns the topics that a pattern matches, whatever the caller's rights are.
    pub(super) fn matches(&self, node: &Node, pattern: &str) -> Result<Arc<[CollectionName]>> {
        let (catalog, mut last) =
            (node.catalog(), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        let is_same = |last: &&Matches| {
            last.pattern == pattern && last.catalog.as_ptr() == Arc::as_ptr(&catalog)
        };
        if let Some(last) = last.as_ref().filter(is_same) {
            return Ok(Arc::clone(&last.names));
        }
        let compiled = compile(pattern).map_err(|why| {
            let message =
                format!("cannot use the pattern of the subscription (syntax: RE2/J): {why}");
            Error::Kafka(Code::InvalidRegularExpression, message)
        })?;
        let topics = catalog.live().map(|row| &row.name).filter(|name| !name.is_hidden());
        let names: Arc<[_]> =
            topics.filter(|name| compiled.is_match(name.as_str())).cloned().collect();
        let (pattern, catalog) = (pattern.to_owned(), Arc::downgrade(&catalog));
        *last = Some(Matches { pattern, catalog, names: Arc::clone(&names) });
        Ok(names)
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!(
            "a pattern has at most {PATTERN_BYTES_MAX} bytes (kafka-pattern-bytes)"
        ));
    }
    let whole = format!("^(?:{})$", syntax::translate(pattern)?);
    let built = RegexBuilder::new(&whole).size_limit(16 * PATTERN_BYTES_MAX).build();
    built.map_err(|error| format!("{error} (kafka-pattern-bytes)"))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    /// RE2/J 1.8 gives these results.
    #[test]
    fn patterns_mean_what_they_mean_in_kafka() {
        for (pattern, matched, others) in [
            (r"\Qshop.orders\E.*", "shop.orders shop.orders-eu", "shopxorders x.shop.orders"),
            (r"\Qa.\E+|\Q(b", "a. a...", "a.a. b"),
            (r"orders[\w-.]+", "orders-eu orders.1_", "orders"),
            (r"\p{L}+\pN?", "Orders a1", "a_b 1"),
            (r"[\P{L}]\p{^Lu}\p{Greek}?", "1a ..", "aa 1A"),
            (r"(?i)a(?-i:b)[^c]\P{Lu}", "Abd1 ab.-", "aBd1 abC1 abda"),
            (r"((?i)a)b|c", "Ab c", "AB C Abc"),
            (r"[]a][a-][^]b][a&&b][[:upper:][:^alnum:]]", "a-cbZ aaaa.", "a-bbZ a-cbz"),
            (r"\x61\x{62}\143\-\_\.", "abc-_.", "abc-_x"),
            (r"a{2}b{1,}?c{,1}|(?P<x>d)(?<y>e){0,1}", "d de", "aab aabc dee"),
            (r"^\Aa\b.\B.$\z", "a..", "ab. a.b"),
        ] {
            let compiled = compile(pattern).unwrap();
            assert!(matched.split(' ').all(|name| compiled.is_match(name)), "{pattern}");
            assert!(!others.split(' ').any(|name| compiled.is_match(name)), "{pattern}");
        }
        let wrong = r"a)(b (a [a [b-a] [a-\d] *a a|* a** a{2}{3} a{1001} a{2,1} \ \1 \y \E \xZ \p{Nothing} \p{L (?=a) (?x)a
            (?i-)a [[:nothing:]] (?P<>a) (?P<x>a)(?P<x>b)";
        for pattern in wrong.split_whitespace() {
            assert!(compile(pattern).is_err(), "{pattern}");
        }
    }

    #[test]
    fn a_pattern_that_is_too_large_names_its_limit() {
        for pattern in [
            "a".repeat(PATTERN_BYTES_MAX + 1),
            "((a{1000}){1000}){1000}".to_owned(),
            "(".repeat(30_000) + &")".repeat(30_000),
        ] {
            assert!(compile(&pattern).unwrap_err().contains("kafka-pattern-bytes"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn every_translation_compiles(pattern in r"[-\\\\\[\]()(){}?*+|^$:.,<>01aipxQEPLä]{0,10}") {
            prop_assert_eq!(syntax::translate(&pattern).is_ok(), compile(&pattern).is_ok());
        }
    }
}
