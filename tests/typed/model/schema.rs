//! Schemas with the same fields and other indexes.

use prkdb::{
    Key,
    prelude::*,
    typed::{KeyRef, Store, ValueKind},
};
use serde::{Deserialize, Serialize};

use super::question::{Comparison, Level, Part, Question, Row, Sorting};

/// A schema that the test can use.
pub(super) trait Model: Collection<Id = (String, u8)> {
    fn of(row: &Row) -> Self;
    fn query<'s>(store: &'s Store, question: &Question) -> Self::Query<'s>;
    /// Returns whether two rows cannot be there together.
    fn excludes(a: &Row, b: &Row) -> bool;
}

macro_rules! schema {
    ($name:ident, [$($indexes:tt)*], $(#[$number:meta])* $number_type:ty, $(#[$text:meta])*, $(#[$ratio:meta])*, $excludes:expr) => {
        #[derive(Collection, Serialize, Deserialize)]
        #[collection(key(group, member) $($indexes)*)]
        pub(super) struct $name {
            group: String,
            member: u8,
            $(#[$number])*
            number: $number_type,
            $(#[$text])*
            text: Option<String>,
            $(#[$ratio])*
            ratio: f64,
            #[index]
            level: Level,
        }

        impl Model for $name {
            fn of(row: &Row) -> Self {
                let Row { id: (group, member), number, text, ratio, level, .. } = row.clone();
                Self { group, member, number: number.into(), text, ratio, level }
            }

            fn query<'s>(store: &'s Store, question: &Question) -> Self::Query<'s> {
                let query = question.parts.iter().fold(store.query::<Self>(), |query, part| match part {
                    Part::Number(comparison, value) => {
                        let value = (*value).into();
                        match comparison {
                            Comparison::Equal => query.where_number_eq(value),
                            Comparison::Different => query.where_number_ne(value),
                            Comparison::Greater => query.where_number_gt(value),
                            Comparison::AtLeast => query.where_number_gte(value),
                            Comparison::Less => query.where_number_lt(value),
                            Comparison::AtMost => query.where_number_lte(value),
                        }
                    }
                    Part::NumberBetween(from, to) => {
                        query.where_number_between((*from).into(), (*to).into())
                    }
                    Part::NumberIn(values) => query.where_number_in(values.iter().copied()),
                    Part::Text(Comparison::Equal, value) => query.where_text_eq(*value),
                    Part::Text(_, value) => query.where_text_ne(*value),
                    Part::TextMissing(true) => query.where_text_is_none(),
                    Part::TextMissing(false) => query.where_text_is_some(),
                    Part::TextStarts(start) => query.where_text_starts_with(*start),
                    Part::TextIn(values) => query.where_text_in(values.iter().copied()),
                    Part::Ratio(comparison, value) => match comparison {
                        Comparison::Equal => query.where_ratio_eq(*value),
                        Comparison::Different => query.where_ratio_ne(*value),
                        Comparison::Greater => query.where_ratio_gt(*value),
                        Comparison::AtLeast => query.where_ratio_gte(*value),
                        Comparison::Less => query.where_ratio_lt(*value),
                        Comparison::AtMost => query.where_ratio_lte(*value),
                    },
                    Part::Level(comparison, value) => match comparison {
                        Comparison::Equal => query.where_level_eq(*value),
                        Comparison::Different => query.where_level_ne(*value),
                        Comparison::Greater => query.where_level_gt(*value),
                        Comparison::AtLeast => query.where_level_gte(*value),
                        Comparison::Less => query.where_level_lt(*value),
                        Comparison::AtMost => query.where_level_lte(*value),
                    },
                    Part::WithDeleted => query.with_deleted(),
                });
                let query = match question.sorting {
                    Sorting::Keys => query,
                    Sorting::Number => query.order_by_number(),
                    Sorting::RatioDown => query.order_by_desc(|record| record.ratio),
                    Sorting::TextThenNumber => query.order_by_text().order_by_number(),
                };
                let query = if question.skip > 0 { query.skip(question.skip) } else { query };
                match question.take {
                    Some(count) => query.take(count),
                    None => query,
                }
            }

            fn excludes(a: &Row, b: &Row) -> bool {
                let excludes: fn(&Row, &Row) -> bool = $excludes;
                excludes(a, b)
            }
        }
    };
}

schema!(Plain, [], i64, , , |_, _| false);
schema!(Indexed, [], #[index] i64, #[index], #[index], |_, _| false);
schema!(Sparse, [], #[index] i64, #[index(sparse)], , |_, _| false);
schema!(Unique, [], #[index] i64, #[index(unique, sparse)], , |a, b| {
    a.text.is_some() && a.text == b.text
});
schema!(Several, [, index(fields(number, text)), index(fields(level, number, ratio))], i64, , , |_, _| false);
schema!(
    SeveralUnique,
    [, index(fields(text, number), unique, sparse), index(fields(text, ratio), sparse)],
    i64, , ,
    |a, b| a.text.is_some() && (&a.text, a.number) == (&b.text, b.number)
);
schema!(Misordered, [], #[index] Decimal, , , |_, _| false);

/// A number whose bytes are its digits: 9 comes after 10.
#[derive(Serialize, Deserialize, Clone, Copy)]
pub(super) struct Decimal(i64);

impl From<i64> for Decimal {
    fn from(number: i64) -> Self {
        Self(number)
    }
}

impl KeyRef<Self> for Decimal {}

impl Key for Decimal {
    const KIND: ValueKind = ValueKind::Text;
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.to_string().encode(out);
    }
    fn text(&self) -> String {
        self.0.to_string()
    }
}
