//! Random rows and questions, and the answers after a look at each row.

use std::cmp::Ordering;

use prkdb::Key;
use prkdb_testkit::Rng;
use serde::{Deserialize, Serialize};

const NUMBERS: &[i64] = &[i64::MIN, -300, -2, -1, 0, 1, 9, 10, 255, 256, i64::MAX];
const TEXTS: &[&str] = &["", "\0", "a", "a\0", "ab", "b", "ä"];
const RATIOS: &[f64] = &[f64::NEG_INFINITY, -1.5, -0.0, 0.0, 1e-9, 2.0, f64::NAN];
const LEVELS: &[Level] = &[Level::Low, Level::High, Level::Absurd];

#[derive(Key, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, PartialOrd)]
pub(super) enum Level {
    Low,
    High,
    Absurd,
}

/// The fields of a record.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) id: (String, u8),
    pub(super) number: i64,
    pub(super) text: Option<String>,
    pub(super) ratio: f64,
    pub(super) level: Level,
    pub(super) is_hidden: bool,
}

impl Row {
    pub(super) fn random(random: &mut Rng) -> Self {
        Self {
            id: (random.pick(TEXTS).to_owned(), u8::try_from(random.below(5)).unwrap()),
            number: random.pick(NUMBERS),
            text: (random.below(4) > 0).then(|| random.pick(TEXTS).to_owned()),
            ratio: random.pick(RATIOS),
            level: random.pick(LEVELS),
            is_hidden: false,
        }
    }
}

/// Orders ratios as indexes do: there is one zero, and what is not a number comes last.
fn by_ratio(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// A part of a query.
#[derive(Clone, Debug)]
pub(super) enum Part {
    Number(Comparison, i64),
    NumberBetween(i64, i64),
    NumberIn(Vec<i64>),
    Text(Comparison, &'static str),
    TextMissing(bool),
    TextStarts(&'static str),
    TextIn(Vec<&'static str>),
    Ratio(Comparison, f64),
    Level(Comparison, Level),
    WithDeleted,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Comparison {
    Equal,
    Different,
    Greater,
    AtLeast,
    Less,
    AtMost,
}

const COMPARISONS: &[Comparison] = &[
    Comparison::Equal,
    Comparison::Equal,
    Comparison::Different,
    Comparison::Greater,
    Comparison::AtLeast,
    Comparison::Less,
    Comparison::AtMost,
];

impl Comparison {
    fn holds(self, order: Ordering) -> bool {
        match self {
            Self::Equal => order.is_eq(),
            Self::Different => order.is_ne(),
            Self::Greater => order.is_gt(),
            Self::AtLeast => order.is_ge(),
            Self::Less => order.is_lt(),
            Self::AtMost => order.is_le(),
        }
    }
}

impl Part {
    fn random(random: &mut Rng) -> Self {
        let comparison = random.pick(COMPARISONS);
        let few = random.below(4);
        match random.below(10) {
            0 | 1 => Self::Number(comparison, random.pick(NUMBERS)),
            2 => Self::NumberBetween(random.pick(NUMBERS), random.pick(NUMBERS)),
            3 => Self::NumberIn((0..few).map(|_| random.pick(NUMBERS)).collect()),
            4 => {
                // Texts compare for equality alone.
                let comparison = random.pick(&[Comparison::Equal, Comparison::Different]);
                Self::Text(comparison, random.pick(TEXTS))
            }
            5 => Self::TextStarts(random.pick(TEXTS)),
            6 if random.below(2) == 0 => Self::TextMissing(random.below(2) == 0),
            6 => Self::TextIn((0..few).map(|_| random.pick(TEXTS)).collect()),
            7 => Self::Ratio(comparison, random.pick(RATIOS)),
            8 => Self::Level(comparison, random.pick(LEVELS)),
            _ => Self::WithDeleted,
        }
    }

    fn passes(&self, row: &Row) -> bool {
        match self {
            Self::Number(comparison, value) => comparison.holds(row.number.cmp(value)),
            Self::NumberBetween(from, to) => (*from..=*to).contains(&row.number),
            Self::NumberIn(values) => values.contains(&row.number),
            Self::Text(comparison, value) => {
                comparison.holds(row.text.as_deref().cmp(&Some(*value)))
            }
            Self::TextMissing(is_missing) => row.text.is_none() == *is_missing,
            Self::TextStarts(start) => row.text.as_ref().is_some_and(|it| it.starts_with(start)),
            Self::TextIn(values) => row.text.as_ref().is_some_and(|it| values.contains(&&**it)),
            Self::Ratio(comparison, value) => {
                let is_range = !matches!(comparison, Comparison::Equal | Comparison::Different);
                let is_unordered = is_range && (row.ratio.is_nan() || value.is_nan());
                !is_unordered && comparison.holds(by_ratio(row.ratio, *value))
            }
            Self::Level(comparison, value) => {
                comparison.holds(row.level.partial_cmp(value).unwrap())
            }
            Self::WithDeleted => true,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Sorting {
    Keys,
    Number,
    RatioDown,
    TextThenNumber,
}

#[derive(Clone, Debug)]
pub(super) struct Question {
    pub(super) parts: Vec<Part>,
    pub(super) sorting: Sorting,
    pub(super) skip: usize,
    pub(super) take: Option<usize>,
    /// Results come in pages of so many.
    pub(super) page: Option<usize>,
}

impl Question {
    pub(super) fn random(random: &mut Rng) -> Self {
        let parts = (0..random.below(4)).map(|_| Part::random(random)).collect();
        let sortings =
            [Sorting::Keys, Sorting::Number, Sorting::RatioDown, Sorting::TextThenNumber];
        let is_paged = random.below(4) == 0;
        let limited = |random: &mut Rng| (random.below(3) == 0).then(|| random.below(6));
        Self {
            parts,
            sorting: random.pick(&sortings),
            skip: limited(random).unwrap_or(0),
            take: limited(random),
            page: is_paged.then(|| 1 + random.below(5)),
        }
    }

    /// Returns the keys of the results, after a look at every row.
    pub(super) fn answer(&self, rows: &[Row]) -> Vec<(String, u8)> {
        let with_deleted = self.parts.iter().any(|part| matches!(part, Part::WithDeleted));
        let passes = |row: &&Row| {
            (with_deleted || !row.is_hidden) && self.parts.iter().all(|part| part.passes(row))
        };
        let mut found: Vec<&Row> = rows.iter().filter(passes).collect();
        found.sort_by(|a, b| {
            let order = match self.sorting {
                Sorting::Keys => Ordering::Equal,
                Sorting::Number => a.number.cmp(&b.number),
                Sorting::RatioDown => by_ratio(b.ratio, a.ratio),
                Sorting::TextThenNumber => a.text.cmp(&b.text).then(a.number.cmp(&b.number)),
            };
            order.then(a.id.cmp(&b.id))
        });
        let found = found.into_iter().skip(self.skip).take(self.take.unwrap_or(usize::MAX));
        found.map(|row| row.id.clone()).collect()
    }
}
