//! Writes the fields of a record as `MessagePack`, and notes the constructs that serde may not read back.
//!
//! Some types are written and then read as another value, or not at all: an omitted field without a default, or binary
//! values below serde's `flatten`, `untagged` and `tag`, which cannot represent them. Only reading the record back
//! detects this.
//!
//! `Vec<u8>` is written as bytes, unless the type cannot read them.

use std::{
    any::type_name,
    cell::{Cell, RefCell},
};

use prkdb_types::record::entries::is_listed;
use rmp_serde::config::BytesMode;
use serde::ser::{
    Serialize, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::Collection;

/// A construct that may not survive a round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Doubt {
    /// A field was left out.
    LeftOut,
    /// Bytes, integers of 128 bits, and types that have both a human-readable and a compact form.
    Binary,
    /// `Some(None)`.
    NoneInSome,
    /// A struct with flattened fields, which does not report the fields that it omits.
    Flattened,
}

const DOUBTS: usize = 4;

/// The doubts collected while a record is written.
pub(super) struct Notes {
    pub(super) writes_bytes: bool,
    computed: &'static [&'static str],
    counts: Cell<[u32; DOUBTS]>,
    /// Each doubt with its field. They are collected only for an error message.
    places: Option<RefCell<Vec<(Doubt, &'static str)>>>,
}

impl Notes {
    /// Begins to write a record; `writes_bytes` says whether `Vec<u8>` is written as bytes.
    pub(super) fn new<T: Collection>(writes_bytes: bool) -> Self {
        let computed = T::COMPUTED_FIELDS;
        Self { writes_bytes, computed, counts: Cell::default(), places: None }
    }

    /// Returns the fields of a record that have a doubt.
    pub(super) fn fields_with<T: Collection>(&self, doubt: Doubt, record: &T) -> Vec<&'static str> {
        let notes = Self { places: Some(RefCell::default()), ..Self::new::<T>(self.writes_bytes) };
        let _has_succeeded_before = notes.write(record, &mut Vec::new());
        let places = notes.places.unwrap_or_default().take().into_iter();
        places.filter(|(found, _)| *found == doubt).map(|(_, field)| field).collect()
    }

    /// Returns whether a top-level field has `skip_deserializing`.
    fn is_computed(&self, name: &str) -> bool {
        is_listed(self.computed, name)
    }

    /// Returns how often a doubt occurred. A record that is read back has the same counts.
    pub(super) fn count(&self, doubt: Doubt) -> u32 {
        self.counts.get().get(doubt as usize).copied().unwrap_or_default()
    }

    /// Appends a record.
    pub(super) fn write<T: Serialize>(
        &self,
        record: &T,
        out: &mut Vec<u8>,
    ) -> Result<(), rmp_serde::encode::Error> {
        let mut inner =
            rmp_serde::Serializer::new(out).with_struct_map().with_bytes(BytesMode::ForceIterables);
        record.serialize(Noting {
            inner: &mut inner,
            at: At { notes: self, top: "", field: "", in_some: false },
        })
    }
}

/// The position of a value in its record.
#[derive(Clone, Copy)]
struct At<'n> {
    notes: &'n Notes,
    /// The enclosing top-level field.
    top: &'static str,
    field: &'static str,
    in_some: bool,
}

impl At<'_> {
    #[cold]
    fn note(self, doubt: Doubt) {
        if self.notes.is_computed(self.top) {
            return;
        }
        let Notes { counts, places, .. } = self.notes;
        let mut sums = counts.get();
        if let Some(count) = sums.get_mut(doubt as usize) {
            *count += 1;
        }
        counts.set(sums);
        if let Some(places) = places {
            places.borrow_mut().push((doubt, self.field));
        }
    }

    #[inline]
    fn below(self) -> Self {
        Self { in_some: false, ..self }
    }

    #[inline]
    fn field(self, name: &'static str) -> Self {
        Self { top: if self.top.is_empty() { name } else { self.top }, field: name, ..self.below() }
    }
}

/// Writes a value and notes its doubts.
struct Noting<'n, S> {
    inner: S,
    at: At<'n>,
}

/// A nested value.
struct Below<'n, 'v, T: ?Sized> {
    value: &'v T,
    at: At<'n>,
}

impl<T: Serialize + ?Sized> Serialize for Below<'_, '_, T> {
    #[inline]
    fn serialize<S: Serializer>(&self, inner: S) -> Result<S::Ok, S::Error> {
        self.value.serialize(Noting { inner, at: self.at })
    }
}

/// The parts of a compound value.
struct Parts<'n, C> {
    inner: C,
    at: At<'n>,
}

macro_rules! plain {
    ($($write:ident($type:ty))+) => {$(
        #[inline]
        fn $write(self, value: $type) -> Result<S::Ok, S::Error> {
            self.inner.$write(value)
        }
    )+};
}

macro_rules! binary {
    ($($write:ident($type:ty))+) => {$(
        fn $write(self, value: $type) -> Result<S::Ok, S::Error> {
            self.at.note(Doubt::Binary);
            self.inner.$write(value)
        }
    )+};
}

impl<'n, S: Serializer> Serializer for Noting<'n, S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Parts<'n, S::SerializeSeq>;
    type SerializeTuple = Parts<'n, S::SerializeTuple>;
    type SerializeTupleStruct = Parts<'n, S::SerializeTupleStruct>;
    type SerializeTupleVariant = Parts<'n, S::SerializeTupleVariant>;
    type SerializeMap = Parts<'n, S::SerializeMap>;
    type SerializeStruct = Parts<'n, S::SerializeStruct>;
    type SerializeStructVariant = Parts<'n, S::SerializeStructVariant>;

    plain! {
        serialize_bool(bool) serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_f32(f32) serialize_f64(f64) serialize_char(char) serialize_str(&str)
    }
    binary! { serialize_i128(i128) serialize_u128(u128) serialize_bytes(&[u8]) }

    /// Types with two forms call this. Below `flatten` and the like, serde reads them in the other form.
    fn is_human_readable(&self) -> bool {
        self.at.note(Doubt::Binary);
        self.inner.is_human_readable()
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        if self.at.in_some {
            self.at.note(Doubt::NoneInSome);
        }
        self.inner.serialize_none()
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        if self.at.in_some {
            self.at.note(Doubt::NoneInSome);
        }
        self.inner.serialize_unit()
    }

    #[inline]
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        self.inner.serialize_some(&Below { value, at: At { in_some: true, ..self.at } })
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<S::Ok, S::Error> {
        self.inner.serialize_unit_struct(name)
    }

    #[inline]
    fn serialize_unit_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<S::Ok, S::Error> {
        self.inner.serialize_unit_variant(name, index, variant)
    }

    #[inline]
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        self.inner.serialize_newtype_struct(name, &Below { value, at: self.at })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<S::Ok, S::Error> {
        let at = self.at.below();
        self.inner.serialize_newtype_variant(name, index, variant, &Below { value, at })
    }

    fn collect_seq<I>(self, values: I) -> Result<S::Ok, S::Error>
    where
        I: IntoIterator<Item: Serialize>,
    {
        // If this name changes, bytes are stored as numbers again, which is larger but correct.
        if self.at.notes.writes_bytes && type_name::<I::Item>() == "&u8" {
            self.at.note(Doubt::Binary);
            return self.inner.collect_seq(values);
        }
        let mut values = values.into_iter();
        let count = match values.size_hint() {
            (least, Some(most)) if least == most => Some(least),
            _ => None,
        };
        let mut parts = self.serialize_seq(count)?;
        values.try_for_each(|value| parts.serialize_element(&value))?;
        parts.end()
    }

    #[inline]
    fn serialize_seq(self, len: Option<usize>) -> Result<Self::SerializeSeq, S::Error> {
        Ok(Parts { inner: self.inner.serialize_seq(len)?, at: self.at.below() })
    }

    #[inline]
    fn serialize_tuple(self, len: usize) -> Result<Self::SerializeTuple, S::Error> {
        Ok(Parts { inner: self.inner.serialize_tuple(len)?, at: self.at.below() })
    }

    fn serialize_tuple_struct(
        self,
        name: &'static str,
        len: usize,
    ) -> Result<Self::SerializeTupleStruct, S::Error> {
        Ok(Parts { inner: self.inner.serialize_tuple_struct(name, len)?, at: self.at.below() })
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Self::SerializeTupleVariant, S::Error> {
        let at = self.at.below();
        let inner = self.inner.serialize_tuple_variant(name, index, variant, len)?;
        Ok(Parts { inner, at })
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        if len.is_none() {
            self.at.note(Doubt::Flattened);
        }
        Ok(Parts { inner: self.inner.serialize_map(len)?, at: self.at.below() })
    }

    #[inline]
    fn serialize_struct(
        self,
        name: &'static str,
        len: usize,
    ) -> Result<Self::SerializeStruct, S::Error> {
        let at = At { in_some: false, ..self.at };
        Ok(Parts { inner: self.inner.serialize_struct(name, len)?, at })
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Self::SerializeStructVariant, S::Error> {
        let at = self.at.below();
        let inner = self.inner.serialize_struct_variant(name, index, variant, len)?;
        Ok(Parts { inner, at })
    }
}

macro_rules! unnamed_parts {
    ($($of:ident $write:ident)+) => {$(
        impl<C: $of> $of for Parts<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            #[inline]
            fn $write<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), C::Error> {
                self.inner.$write(&Below { value, at: self.at })
            }

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )+};
}

unnamed_parts! {
    SerializeSeq serialize_element
    SerializeTuple serialize_element
    SerializeTupleStruct serialize_field
    SerializeTupleVariant serialize_field
}

macro_rules! named_parts {
    ($($of:ident)+) => {$(
        impl<C: $of> $of for Parts<'_, C> {
            type Ok = C::Ok;
            type Error = C::Error;

            #[inline]
            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), C::Error> {
                self.inner.serialize_field(name, &Below { value, at: self.at.field(name) })
            }

            fn skip_field(&mut self, name: &'static str) -> Result<(), C::Error> {
                self.at.field(name).note(Doubt::LeftOut);
                self.inner.skip_field(name)
            }

            fn end(self) -> Result<C::Ok, C::Error> {
                self.inner.end()
            }
        }
    )+};
}

named_parts! { SerializeStruct SerializeStructVariant }

impl<C: SerializeMap> SerializeMap for Parts<'_, C> {
    type Ok = C::Ok;
    type Error = C::Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), C::Error> {
        self.inner.serialize_key(&Below { value: key, at: self.at.below() })
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), C::Error> {
        self.inner.serialize_value(&Below { value, at: self.at })
    }

    fn end(self) -> Result<C::Ok, C::Error> {
        self.inner.end()
    }
}
