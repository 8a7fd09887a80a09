//! The record types of the model. Those of one family are releases of the same collection.

use std::sync::atomic::{AtomicU64, Ordering};

use chrono::{DateTime, Utc};
use prkdb::{prelude::*, typed::Store};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::rows::{Id, Question, Release, Row, Sorting};

/// A record type that the model can use.
pub(crate) trait Shape: Collection {
    const RELEASE: Release;
    fn of(row: &Row) -> Self;
    fn row(&self) -> Row;
    fn note(&self) -> Option<i64>;
    fn key(id: Id) -> Self::Id;
    fn query<'s>(store: &'s Store, question: &Question) -> Self::Query<'s>;
}

/// A default that differs at each read, as the current time does.
fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Converts the last field of the key, keeping its order.
trait Tag {
    fn of(number: u32) -> Self;
    fn number(&self) -> u32;
}

impl Tag for Uuid {
    fn of(number: u32) -> Self {
        Self::from_u128(u128::from(number) << 96 | 0x7a)
    }

    fn number(&self) -> u32 {
        self.as_fields().0
    }
}

impl Tag for Vec<u8> {
    fn of(number: u32) -> Self {
        let mut bytes = number.to_be_bytes().to_vec();
        while bytes.pop_if(|last| *last == 0).is_some() {}
        bytes
    }

    fn number(&self) -> u32 {
        u32::from_be_bytes(std::array::from_fn(|at| self.get(at).copied().unwrap_or(0)))
    }
}

macro_rules! shape {
    ($name:ident, $tag:ty, [$($indexes:tt)*], $release:ident, { $($(#[$more:meta])* $field:ident)? } $(, $(#[$alias:meta])? $note:ident)?) => {
        #[derive(Collection, Serialize, Deserialize)]
        #[collection(name = "rows", key(room, tag) $($indexes)*)]
        pub(crate) struct $name {
            room: u8,
            tag: $tag,
            #[index]
            #[serde(with = "chrono::serde::ts_seconds")]
            at: DateTime<Utc>,
            ratio: f64,
            #[serde(default, skip_serializing_if = "Option::is_none", rename = "name")]
            label: Option<String>,
            $($(#[$more])* $field: u64,)?
            $($(#[$alias])? $note: Option<i64>,)?
        }

        impl Shape for $name {
            const RELEASE: Release = Release::$release;

            fn of(row: &Row) -> Self {
                let ((room, tag), at) = (Self::key(row.id), DateTime::from_timestamp_millis(row.at_ms).unwrap());
                let (ratio, label) = (f64::from_bits(row.ratio_bits), row.label.map(|it| it.to_string()));
                Self { room, tag, at, ratio, label, $($field: next_number(),)? $($note: row.note(),)? }
            }

            fn note(&self) -> Option<i64> {
                None$(.or(self.$note))?
            }

            fn row(&self) -> Row {
                let (at_ms, ratio_bits) = (self.at.timestamp_millis(), self.ratio.to_bits());
                let label = self.label.as_ref().map(|it| it.parse().unwrap());
                Row { id: (self.room, self.tag.number()), at_ms, ratio_bits, label }
            }

            fn key((room, tag): Id) -> Self::Id {
                (room, Tag::of(tag))
            }

            fn query<'s>(store: &'s Store, question: &Question) -> Self::Query<'s> {
                let mut query = store.query::<Self>();
                if let Some(room) = question.room {
                    query = query.where_room_eq(room);
                }
                if let Some(tag) = question.tag_below {
                    query = query.where_tag_lt(<$tag as Tag>::of(tag));
                }
                if let Some(ms) = question.since_ms {
                    query = query.where_at_gte(DateTime::from_timestamp_millis(ms).unwrap());
                }
                if let Some(ratio) = question.ratio_above {
                    query = query.where_ratio_gt(ratio);
                }
                if !question.is_active {
                    query = query.with_deleted();
                }
                query = match question.sorting {
                    Sorting::Key => query,
                    Sorting::KeyDown => query.order_by_room_desc().order_by_tag_desc(),
                    Sorting::RoomDown => query.order_by_room_desc(),
                    Sorting::Tag => query.order_by_tag(),
                    Sorting::TagDown => query.order_by_tag_desc(),
                    Sorting::Time => query.order_by_at(),
                    Sorting::TimeDown => query.order_by_at_desc(),
                    Sorting::RatioDown => query.order_by_ratio_desc(),
                };
                query = query.skip(question.skip);
                match question.take {
                    Some(count) => query.take(count),
                    None => query,
                }
            }
        }
    };
}

macro_rules! family {
    ($tag:ty: $first:ident, $second:ident, $third:ident, $later:ident) => {
        shape!($first, $tag, [], Plain, {});
        shape!($second, $tag, [, index(fields(ratio)), index(fields(label), unique, sparse)], Unique, {}, note);
        shape!($third, $tag, [, index(fields(room, at)), index(fields(room, ratio))], Wide, {
            #[index]
            #[serde(default = "next_number")]
            seen
        }, #[serde(alias = "note")] remark);
        shape!($later, $tag, [, index(fields(label), unique, sparse)], Later, {});

        impl Versioned for $first {
            const VERSION: u32 = 1;
            type PreviousVersion = Self;

            fn migrate(old: Self) -> Self {
                old
            }
        }

        impl Versioned for $later {
            const VERSION: u32 = 2;
            type PreviousVersion = $first;

            fn migrate(old: $first) -> Self {
                Self::of(&old.row())
            }
        }
    };
}

family!(Uuid: PlainUuid, UniqueUuid, WideUuid, LaterUuid);
family!(Vec<u8>: PlainBytes, UniqueBytes, WideBytes, LaterBytes);
