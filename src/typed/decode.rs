//! Reads the fields of a record, which are stored as `MessagePack` by their names.
//!
//! `rmp-serde` reads all of `MessagePack`. The common subset is read here, since lookups spend much of their time on
//! it: a map with the names of the fields in their order, texts, numbers and options. `rmp-serde` reads every other
//! value, so both give the same result.

use rmp_serde::{MSGPACK_EXT_STRUCT_NAME, decode::Error};
use serde::{
    Deserializer, de,
    de::{DeserializeOwned, DeserializeSeed, MapAccess, Visitor, value::StrDeserializer},
};

/// Markers of `MessagePack`.
pub(super) mod marker {
    pub(in crate::typed) const MAP_16: u8 = 0xde;
    pub(in crate::typed) const NIL: u8 = 0xc0;
    pub(super) const FALSE: u8 = 0xc2;
    pub(super) const TRUE: u8 = 0xc3;
    pub(super) const FLOAT_64: u8 = 0xcb;
    pub(super) const UINT_8: u8 = 0xcc;
    pub(super) const UINT_16: u8 = 0xcd;
    pub(super) const UINT_32: u8 = 0xce;
    pub(super) const UINT_64: u8 = 0xcf;
    pub(super) const TEXT_8: u8 = 0xd9;
}

/// Reads a value. Ignores trailing bytes.
pub(super) fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let mut rest = bytes;
    T::deserialize(Value { rest: &mut rest })
}

/// Reads one value, and advances past it.
struct Value<'r, 'b> {
    rest: &'r mut &'b [u8],
}

type Whole<'b> = rmp_serde::Deserializer<rmp_serde::decode::ReadReader<&'b [u8]>>;

impl<'b> Value<'_, 'b> {
    /// Delegates the value to `rmp-serde`.
    fn whole<V>(self, read: impl FnOnce(&mut Whole<'b>) -> Result<V, Error>) -> Result<V, Error> {
        let mut whole = rmp_serde::Deserializer::new(*self.rest);
        let value = read(&mut whole)?;
        *self.rest = whole.into_inner();
        Ok(value)
    }

    /// Takes a number that is not negative, if it is one.
    fn take_unsigned(&mut self) -> Option<u64> {
        let (first, rest) = self.rest.split_first()?;
        let (value, rest) = match *first {
            small @ 0..0x80 => (small.into(), rest),
            marker::UINT_8 => rest.split_first().map(|(byte, rest)| ((*byte).into(), rest))?,
            marker::UINT_16 => {
                let (bytes, rest) = rest.split_first_chunk()?;
                (u16::from_be_bytes(*bytes).into(), rest)
            }
            marker::UINT_32 => {
                let (bytes, rest) = rest.split_first_chunk()?;
                (u32::from_be_bytes(*bytes).into(), rest)
            }
            marker::UINT_64 => {
                let (bytes, rest) = rest.split_first_chunk()?;
                (u64::from_be_bytes(*bytes), rest)
            }
            _ => return None,
        };
        *self.rest = rest;
        Some(value)
    }

    /// Takes a text of less than 256 bytes, if it is one.
    fn take_text(&mut self) -> Option<&'b str> {
        let (text, rest) = split_text(self.rest)?;
        let text = str::from_utf8(text).ok()?;
        *self.rest = rest;
        Some(text)
    }
}

/// Returns the bytes of a text of less than 256 bytes, and the remaining input.
pub(super) fn split_text(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    match bytes {
        [short @ 0xa0..0xc0, rest @ ..] => rest.split_at_checked(usize::from(short & 0x1f)),
        [marker::TEXT_8, len, rest @ ..] => rest.split_at_checked(usize::from(*len)),
        _ => None,
    }
}

/// Delegates these methods to `rmp-serde`.
macro_rules! leave {
    ($($read:ident($($name:ident: $type:ty),*))+) => {$(
        fn $read<V: Visitor<'de>>(self, $($name: $type,)* visitor: V) -> Result<V::Value, Error> {
            self.whole(|whole| whole.$read($($name,)* visitor))
        }
    )+};
}

macro_rules! integers {
    ($($read:ident)+) => {$(
        fn $read<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            match self.take_unsigned() {
                Some(value) => visitor.visit_u64(value),
                None => self.whole(|whole| whole.$read(visitor)),
            }
        }
    )+};
}

macro_rules! texts {
    ($($read:ident)+) => {$(
        fn $read<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            match self.take_text() {
                Some(text) => visitor.visit_str(text),
                None => self.whole(|whole| whole.$read(visitor)),
            }
        }
    )+};
}

impl<'de> Deserializer<'de> for Value<'_, '_> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    integers! { deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 }
    integers! { deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 }
    texts! { deserialize_str deserialize_string }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match *self.rest {
            [is_true @ (marker::FALSE | marker::TRUE), rest @ ..] => {
                *self.rest = rest;
                visitor.visit_bool(*is_true == marker::TRUE)
            }
            _ => self.whole(|whole| whole.deserialize_bool(visitor)),
        }
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if let [marker::FLOAT_64, rest @ ..] = *self.rest
            && let Some((bytes, rest)) = rest.split_first_chunk()
        {
            *self.rest = rest;
            return visitor.visit_f64(f64::from_be_bytes(*bytes));
        }
        self.whole(|whole| whole.deserialize_f64(visitor))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match *self.rest {
            [marker::NIL, rest @ ..] => {
                *self.rest = rest;
                visitor.visit_none()
            }
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if name == MSGPACK_EXT_STRUCT_NAME {
            return self.whole(|whole| whole.deserialize_newtype_struct(name, visitor));
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let [map @ 0x80..0x90, rest @ ..] = *self.rest else {
            return self.whole(|whole| whole.deserialize_struct(name, names, visitor));
        };
        *self.rest = rest;
        let count = usize::from(map & 0x0f);
        let mut fields = Fields { rest: self.rest, left: count, names };
        let value = visitor.visit_map(&mut fields)?;
        match fields.left {
            0 => Ok(value),
            left => {
                Err(de::Error::invalid_length(count, &format!("{} fields", count - left).as_str()))
            }
        }
    }

    leave! {
        deserialize_any() deserialize_i128() deserialize_u128() deserialize_f32() deserialize_char()
        deserialize_bytes() deserialize_byte_buf() deserialize_unit() deserialize_seq() deserialize_map()
        deserialize_identifier() deserialize_ignored_any()
        deserialize_unit_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

/// The fields of a struct that has fewer than 16.
struct Fields<'r, 'b> {
    rest: &'r mut &'b [u8],
    left: usize,
    /// The names that may come next.
    names: &'static [&'static str],
}

impl<'de> MapAccess<'de> for Fields<'_, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        // The names are nearly always written in their order. A known name needs no UTF-8 check.
        if let Some((name, rest)) = split_text(self.rest)
            && let Some(at) = self.names.iter().position(|known| known.as_bytes() == name)
            && let Some((name, names)) = self.names.get(at..).and_then(<[_]>::split_first)
        {
            (*self.rest, self.names) = (rest, names);
            return seed.deserialize(StrDeserializer::new(name)).map(Some);
        }
        seed.deserialize(Value { rest: self.rest }).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(Value { rest: self.rest })
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
    enum Kind {
        Plain,
        Sized(u32),
        Named { text: String },
    }

    #[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
    struct Wrapped(Option<String>);

    #[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
    struct Inner {
        numbers: Vec<i64>,
        kind: Kind,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<char>,
        byte: u8,
    }

    #[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
    struct Outer {
        text: String,
        long: String,
        small: u8,
        large: u64,
        negative: i32,
        wide: i128,
        float: f64,
        half: f32,
        is_set: bool,
        none: Option<u32>,
        some: Option<Option<u16>>,
        wrapped: Wrapped,
        inner: Inner,
        map: BTreeMap<String, (u8, bool)>,
        unit: (),
    }

    fn outer(number: u64) -> Outer {
        let bits = u32::try_from(number % 64).unwrap();
        Outer {
            text: "é".repeat(usize::try_from(number % 40).unwrap()),
            long: "x".repeat(usize::try_from(number * 70).unwrap()),
            small: u8::try_from(number % 256).unwrap(),
            large: u64::MAX >> bits,
            negative: -(i32::MAX >> (bits / 2)),
            wide: i128::MIN >> bits,
            float: f64::from(bits) / 3.0,
            half: 0.5,
            is_set: number.is_multiple_of(2),
            none: number.is_multiple_of(3).then_some(bits),
            some: Some(Some(u16::MAX >> (bits % 16))),
            wrapped: Wrapped(number.is_multiple_of(2).then(|| "w".to_owned())),
            inner: Inner {
                numbers: vec![0, -1, i64::MAX >> bits],
                kind: match number % 3 {
                    0 => Kind::Plain,
                    1 => Kind::Sized(bits),
                    _ => Kind::Named { text: "n".to_owned() },
                },
                note: number.is_multiple_of(2).then_some('n'),
                byte: 7,
            },
            map: BTreeMap::from([("a".to_owned(), (1, true))]),
            unit: (),
        }
    }

    #[test]
    fn what_was_written_is_read() {
        for number in 0..200 {
            let value = outer(number);
            let bytes = rmp_serde::to_vec_named(&value).unwrap();
            assert_eq!(read::<Outer>(&bytes).unwrap(), value);
            // Without names it is another form, which is read too.
            let bytes = rmp_serde::to_vec(&value.inner.numbers).unwrap();
            assert_eq!(read::<Vec<i64>>(&bytes).unwrap(), value.inner.numbers);
        }
    }

    #[test]
    fn whatever_bytes_there_are_both_read_the_same() {
        let bytes = rmp_serde::to_vec_named(&outer(1)).unwrap();
        let compare = |bytes: &[u8]| {
            let both = (read::<Outer>(bytes), rmp_serde::from_slice::<Outer>(bytes));
            // Compared as text, since NaN differs from itself.
            let shown = |read: Result<Outer, Error>| read.ok().map(|value| format!("{value:?}"));
            assert_eq!(shown(both.0), shown(both.1), "{}", bytes.escape_ascii());
        };
        for len in 0..bytes.len() {
            compare(&bytes[..len]);
        }
        for at in 0..bytes.len() {
            for byte in [0, 1, 0x7f, 0x80, 0x81, 0x8f, 0x90, 0x92, 0xa0, 0xa1]
                .into_iter()
                .chain(0xbf..=0xe0)
            {
                let mut changed = bytes.clone();
                changed[at] = byte;
                compare(&changed);
            }
        }
    }

    #[derive(Deserialize, Debug, PartialEq)]
    #[serde(default)]
    struct Other {
        unit: Option<()>,
        text: String,
        new: u8,
    }

    impl Default for Other {
        fn default() -> Self {
            Self { unit: None, text: String::new(), new: 9 }
        }
    }

    #[test]
    fn a_type_with_other_fields_in_another_order_reads_them_by_their_names() {
        let value = outer(5);
        let bytes = rmp_serde::to_vec_named(&value).unwrap();
        assert_eq!(read::<Other>(&bytes).unwrap(), Other { unit: None, text: value.text, new: 9 });
    }
}
