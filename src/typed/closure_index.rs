//! Indexes over values that a closure computes from a record. A store cannot keep a closure: such
//! an index ends with the store, and is made again after the next opening.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, PoisonError},
};

use bytes::Bytes;
use prkdb_types::record::{Key, StoredIndex, ValueKind, list_prefix};
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

use super::{
    Collection, Store,
    indexes::take_number,
    lookup::{IndexReader, ValueSource, exactly, no_such_index},
    port::View,
    schema::{Closure, ClosureValues, Schema, Stored},
};
use crate::db::{DbError, Reply};

pub(super) const COMPOUND: ValueKind = ValueKind::List(&ValueKind::Text);
pub(super) const WORDS: ValueKind = ValueKind::Text;

/// Returns the words of a text, each once. Words are compared without their case, as Unicode folds it: `STRASSE` is
/// `Straße`.
fn words(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !is_mark(c));
    // A mark that follows no letter, such as the variation selector of an emoji, is not a word.
    let words = words.map(|word| word.trim_start_matches(|c: char| !c.is_alphanumeric()));
    words.filter(|word| !word.is_empty()).map(folded).collect()
}

/// Returns whether a character combines with the one before it: an accent, a virama, or a joiner.
fn is_mark(c: char) -> bool {
    matches!(c, '\u{200c}' | '\u{200d}') || c.general_category_group() == GeneralCategoryGroup::Mark
}

/// Returns a text in full case folding. That is its capitals in lower case, but for two letters.
fn folded(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            'ı' => out.push(letter),
            'ẞ' => out.push_str("ss"),
            _ => out.extend(letter.to_uppercase().flat_map(char::to_lowercase)),
        }
    }
    out
}

impl Store {
    /// Makes an index over several texts of a record, which [`Store::query_compound`] reads. An index of that name is
    /// replaced. Records that are there already are indexed before this answers.
    ///
    /// An index over fields is better declared: `#[collection(index(fields(role, age)))]`. The store keeps that one.
    ///
    /// # Errors
    /// The errors of any write.
    pub fn create_compound_index<T: Collection>(
        &self,
        name: &str,
        values: impl Fn(&T) -> Vec<String> + Send + Sync + 'static,
    ) -> Reply<()> {
        let values = move |record: &T| {
            let mut list = list_prefix(&values(record));
            list.push(0);
            vec![list]
        };
        self.create_index(name.to_owned(), COMPOUND, Arc::new(values))
    }

    /// Makes an index over the words of a text, which [`Store::search`] reads. An index of that name is replaced.
    /// Records that are there already are indexed before this answers.
    ///
    /// # Errors
    /// The errors of any write.
    pub fn create_text_index<T, F>(&self, name: &str, text: F) -> Reply<()>
    where
        T: Collection,
        F: for<'a> Fn(&'a T) -> &'a str + Send + Sync + 'static,
    {
        let values = move |record: &T| words(text(record)).iter().map(Key::encoded).collect();
        self.create_index(name.to_owned(), WORDS, Arc::new(values))
    }

    fn create_index<T: Collection>(
        &self,
        name: String,
        kind: ValueKind,
        values: ClosureValues<T>,
    ) -> Reply<()> {
        let schema = match self.schema::<T>() {
            Ok(schema) => schema,
            Err(error) => return Reply::ready(Err(error)),
        };
        let store = self.clone();
        Reply::on_thread("create-index", move || {
            store.open(&schema)?;
            let _one_at_a_time = schema.opening.lock().unwrap_or_else(PoisonError::into_inner);
            let closure =
                schema.add_closure(Closure { name: name.clone(), kind: kind.to_string(), values });
            let is_replaced = |index: &StoredIndex| {
                index.closure != 0 && index.name == name && index.kind == kind.to_string()
            };
            let stored = store.change_schema(&schema, |stored| {
                let mut stored = stored.cloned().unwrap_or_default();
                stored.indexes.retain(|index| !is_replaced(index));
                let number = take_number(T::DESCRIPTOR.name, &mut stored.next_number)?;
                let (name, kind) = (name.clone(), kind.to_string());
                stored.indexes.push(StoredIndex {
                    number,
                    name,
                    kind,
                    closure,
                    ..StoredIndex::default()
                });
                Ok(Some(stored))
            })?;
            store.build_indexes(&schema, &stored)?;
            schema.remove_replaced_closures(closure);
            store.remove_garbage::<T>(&stored)
        })
    }

    /// Returns the records with these texts in a compound index, in the order of their keys. The first texts are
    /// enough.
    ///
    /// # Errors
    /// `no_such_index` if the index was not made since the store was opened. `index_not_ready` while it is being made.
    #[expect(clippy::needless_pass_by_value, reason = "the list is written where it is asked for")]
    pub fn query_compound<T: Collection>(&self, name: &str, values: Vec<String>) -> Reply<Vec<T>> {
        let found = self.schema::<T>().and_then(|schema| {
            let view = self.view()?;
            let reader = made_index(&schema, view.as_ref(), name, COMPOUND)?;
            let mut found = reader.records(exactly(list_prefix(&values)))?;
            found.sort_by(|a, b| a.key.cmp(&b.key));
            Ok(found.into_iter().map(|found| found.record).collect())
        });
        Reply::ready(found)
    }

    /// Returns the records that have one of these words in a text index. Those with the most of them come first, and
    /// ties are ordered by key.
    ///
    /// # Errors
    /// The errors of [`Store::query_compound`].
    pub fn search<T: Collection>(&self, name: &str, text: &str) -> Reply<Vec<T>> {
        let found = self.schema::<T>().and_then(|schema| {
            let view = self.view()?;
            let reader = made_index(&schema, view.as_ref(), name, WORDS)?;
            let mut hits = BTreeMap::<Bytes, (usize, T)>::new();
            for word in words(text) {
                for Stored { key, record, .. } in reader.records(exactly(word.encoded()))? {
                    hits.entry(key).or_insert((0, record)).0 += 1;
                }
            }
            let mut hits: Vec<(usize, T)> = hits.into_values().collect();
            // The sort is stable: ties stay in the order of their keys.
            hits.sort_by_key(|(words, _)| std::cmp::Reverse(*words));
            Ok(hits.into_iter().map(|(_, record)| record).collect())
        });
        Reply::ready(found)
    }
}

/// Returns a reader of an index that was made since the store was opened.
fn made_index<'a, T: Collection>(
    schema: &'a Schema<T>,
    view: &'a dyn View,
    name: &str,
    kind: ValueKind,
) -> Result<IndexReader<'a, T>, DbError> {
    let indexes = schema.indexes(view)?;
    let kind_text = kind.to_string();
    let indexes = indexes.iter().flat_map(|indexes| indexes.made(&kind_text));
    let made: Vec<_> = indexes.collect();
    let known = || made.iter().map(|(index, ..)| index.name.as_str()).collect::<Vec<_>>();
    let found = made.iter().find(|(index, ..)| index.name == name);
    let Some((_, active, closure)) = found.and_then(|(index, active)| {
        Some((index, active, schema.closure(schema.own_closure(index)?)?))
    }) else {
        return Err(no_such_index::<T>(name, &known()));
    };
    if !active.is_ready {
        return Err(super::lookup::not_ready::<T>(name));
    }
    Ok(IndexReader {
        schema,
        view,
        number: active.number,
        kind,
        is_unique: false,
        source: ValueSource::Closure(closure),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_compared_without_their_case() {
        let all = ["STRASSE", "Straße", "STRAẞE"].map(words);
        assert!(all.iter().all(|words| *words == all[0]), "{all:?}");
        assert_eq!(words("Όσος, ΌΣΟΣ!"), words("όσοσ"), "a sigma has two small forms");
        assert_ne!(words("ılık"), words("ilik"));
        assert_eq!(words("a-b  A"), ["a", "b"].map(str::to_owned).into());
    }

    #[test]
    fn combining_marks_belong_to_their_word() {
        assert_eq!(
            words("पत्र, cafe\u{301}—❤\u{fe0f}"),
            ["पत्र", "cafe\u{301}"].map(str::to_owned).into()
        );
    }
}
