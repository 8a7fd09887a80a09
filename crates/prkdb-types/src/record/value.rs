//! Values that can be keys and can be indexed.

use super::{
    ValueKind,
    codec::{Integer, float_of, put_bytes, put_float, put_int, put_last_bytes, rounded_to_32_bits},
};

/// A value that can be the key of a record, or be indexed. `#[derive(Key)]` implements it for enums without fields and
/// for tuple structs.
#[diagnostic::on_unimplemented(
    message = "`{Self}` can neither be a key nor be indexed",
    label = "PrkDB does not know how to order this type",
    note = "derive `prkdb::Key` for enums without fields and for tuple structs of your own"
)]
pub trait Key {
    /// The kind of the value.
    const KIND: ValueKind;

    /// Appends the self-delimiting encoding of the value.
    fn encode(&self, out: &mut Vec<u8>);

    /// Formats the value for people.
    fn text(&self) -> String;

    /// Appends the bytes of the value where nothing comes after it.
    fn encode_last(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    /// Returns whether the value is a `None`.
    fn is_none(&self) -> bool {
        false
    }

    /// Appends the bytes that the value has as one of another kind: a literal need not have the type of a field.
    /// Returns `false` if it cannot be one.
    fn encode_as(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
        match kind {
            ValueKind::Optional(present) => {
                out.push(1);
                self.encode_as(*present, out)
            }
            // The first of several values is enough: it finds all that begin with it.
            ValueKind::Tuple([first, ..]) => self.encode_as(*first, out),
            kind => self.convert(kind, out),
        }
    }

    /// Like [`Key::encode_as`], for a kind that is neither optional nor a tuple.
    #[doc(hidden)]
    fn convert(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
        if kind == Self::KIND {
            self.encode(out);
        }
        kind == Self::KIND
    }

    /// Returns the self-delimiting encoding of the value.
    fn encoded(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }

    /// Returns the key of the record that has this value as its key.
    fn record_key(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_last(&mut out);
        out
    }
}

/// A value that finds the record with a key of type `K`: the key itself, or a borrowed form of it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not the key of this collection, which is `{K}`",
    label = "expected a `{K}`"
)]
pub trait KeyRef<K>: Key {}

/// Is the key of no collection. Where a type could find records of one kind of key alone, the compiler would complain
/// about that kind, and not with the message of [`KeyRef`].
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum NoKey {}

macro_rules! not_one_kind_alone {
    ($($type:ty)+) => {$(impl KeyRef<NoKey> for $type {})+};
}

not_one_kind_alone! {
    u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize f32 f64 bool char String str &str Vec<u8> [u8] &[u8]
}

/// Integers as their sign and magnitude.
trait ToInteger {
    fn to_integer(self) -> Integer;
}

macro_rules! integers {
    ($($type:ty)+) => {$(
        impl ToInteger for $type {
            fn to_integer(self) -> Integer {
                match u128::try_from(self) {
                    Ok(magnitude) => (false, magnitude),
                    Err(_) => (true, i128::try_from(self).map_or(0, |value| (!value).unsigned_abs())),
                }
            }
        }

        impl KeyRef<$type> for $type {}

        impl Key for $type {
            const KIND: ValueKind = ValueKind::Int;
            fn encode(&self, out: &mut Vec<u8>) {
                put_int(self.to_integer(), out);
            }
            fn text(&self) -> String {
                self.to_string()
            }
            fn convert(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
                if kind == ValueKind::Int {
                    self.encode(out);
                    return true;
                }
                float_of(self.to_integer()).convert(kind, out)
            }
        }
    )+};
}

integers! { u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize }

macro_rules! floats {
    ($($type:ty = $kind:ident)+) => {$(
        impl KeyRef<$type> for $type {}

        impl Key for $type {
            const KIND: ValueKind = ValueKind::$kind;
            fn encode(&self, out: &mut Vec<u8>) {
                put_float(f64::from(*self), out);
            }
            fn text(&self) -> String {
                self.to_string()
            }
            fn convert(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
                match kind {
                    ValueKind::Float => put_float(f64::from(*self), out),
                    ValueKind::Float32 => put_float(rounded_to_32_bits(f64::from(*self)), out),
                    _ => return false,
                }
                true
            }
        }
    )+};
}

floats! { f32 = Float32 f64 = Float }

impl KeyRef<bool> for bool {}

impl Key for bool {
    const KIND: ValueKind = ValueKind::Bool;
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    fn text(&self) -> String {
        self.to_string()
    }
}

impl KeyRef<String> for String {}
impl KeyRef<String> for str {}
impl KeyRef<String> for &str {}

impl Key for str {
    const KIND: ValueKind = ValueKind::Text;
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(self.as_bytes(), out);
    }
    fn encode_last(&self, out: &mut Vec<u8>) {
        put_last_bytes(self.as_bytes(), out);
    }
    fn text(&self) -> String {
        self.to_owned()
    }
    fn convert(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
        match kind {
            ValueKind::Text => self.encode(out),
            // A variant is found by its name too.
            ValueKind::Enum(variants) => match variants.iter().position(|name| *name == self) {
                Some(position) => position.encode(out),
                None => return false,
            },
            _ => return false,
        }
        true
    }
}

impl Key for String {
    const KIND: ValueKind = ValueKind::Text;
    fn encode(&self, out: &mut Vec<u8>) {
        self.as_str().encode(out);
    }
    fn encode_last(&self, out: &mut Vec<u8>) {
        self.as_str().encode_last(out);
    }
    fn text(&self) -> String {
        self.clone()
    }
    fn convert(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
        self.as_str().convert(kind, out)
    }
}

impl KeyRef<char> for char {}

impl Key for char {
    const KIND: ValueKind = ValueKind::Text;
    fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(self.encode_utf8(&mut [0; 4]).as_bytes(), out);
    }
    fn encode_last(&self, out: &mut Vec<u8>) {
        put_last_bytes(self.encode_utf8(&mut [0; 4]).as_bytes(), out);
    }
    fn text(&self) -> String {
        self.to_string()
    }
}

impl KeyRef<Vec<u8>> for Vec<u8> {}
impl KeyRef<Vec<u8>> for [u8] {}
impl KeyRef<Vec<u8>> for &[u8] {}
impl<const N: usize> KeyRef<Vec<u8>> for [u8; N] {}
impl<const N: usize> KeyRef<[u8; N]> for [u8; N] {}

macro_rules! bytes {
    ($([$($parameters:tt)*] $type:ty;)+) => {$(
        impl<$($parameters)*> Key for $type {
            const KIND: ValueKind = ValueKind::Bytes;
            fn encode(&self, out: &mut Vec<u8>) {
                put_bytes(self, out);
            }
            fn encode_last(&self, out: &mut Vec<u8>) {
                put_last_bytes(self, out);
            }
            fn text(&self) -> String {
                self.escape_ascii().to_string()
            }
        }
    )+};
}

bytes! { [] [u8]; [] Vec<u8>; [const N: usize] [u8; N]; }

impl<K: Key + ?Sized> Key for &K {
    const KIND: ValueKind = K::KIND;
    fn encode(&self, out: &mut Vec<u8>) {
        K::encode(self, out);
    }
    fn encode_last(&self, out: &mut Vec<u8>) {
        K::encode_last(self, out);
    }
    fn text(&self) -> String {
        K::text(self)
    }
    fn is_none(&self) -> bool {
        K::is_none(self)
    }
    fn encode_as(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
        K::encode_as(self, kind, out)
    }
}

impl<K, R: KeyRef<K>> KeyRef<Option<K>> for Option<R> {}

/// `None` comes first.
impl<K: Key> Key for Option<K> {
    const KIND: ValueKind = ValueKind::Optional(&K::KIND);
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.encode(out);
        }
    }
    fn text(&self) -> String {
        self.as_ref().map_or_else(|| "none".to_owned(), K::text)
    }
    fn is_none(&self) -> bool {
        self.is_none()
    }
    fn encode_as(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
        match (self, kind) {
            (Some(value), kind) => value.encode_as(kind, out),
            (None, ValueKind::Optional(_)) => {
                out.push(0);
                true
            }
            (None, ValueKind::Tuple([first, ..])) => self.encode_as(*first, out),
            (None, _) => false,
        }
    }
}

macro_rules! tuples {
    ($(($($name:ident $key:ident $position:tt),+) last $last:tt;)+) => {$(
        impl<$($key,)+ $($name: KeyRef<$key>),+> KeyRef<($($key,)+)> for ($($name,)+) {}

        impl<$($name: Key),+> Key for ($($name,)+) {
            const KIND: ValueKind = ValueKind::Tuple(&[$($name::KIND),+]);
            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$position.encode(out);)+
            }
            fn encode_last(&self, out: &mut Vec<u8>) {
                $(
                    if $position == $last {
                        self.$position.encode_last(out);
                    } else {
                        self.$position.encode(out);
                    }
                )+
            }
            fn text(&self) -> String {
                [$(self.$position.text()),+].join("/")
            }
            fn is_none(&self) -> bool {
                $(self.$position.is_none())||+
            }
            fn encode_as(&self, kind: ValueKind, out: &mut Vec<u8>) -> bool {
                let ValueKind::Tuple(kinds) = kind else { return false };
                kinds.len() > $last
                    && $(kinds.get($position).is_some_and(|kind| self.$position.encode_as(*kind, out)))&&+
            }
        }
    )+};
}

tuples! {
    (A Ka 0) last 0;
    (A Ka 0, B Kb 1) last 1;
    (A Ka 0, B Kb 1, C Kc 2) last 2;
    (A Ka 0, B Kb 1, C Kc 2, D Kd 3) last 3;
    (A Ka 0, B Kb 1, C Kc 2, D Kd 3, E Ke 4) last 4;
    (A Ka 0, B Kb 1, C Kc 2, D Kd 3, E Ke 4, F Kf 5) last 5;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_ascending<K: Key>(values: &[K]) {
        for pair in values.windows(2) {
            assert!(pair[0].encoded() < pair[1].encoded(), "{} {}", pair[0].text(), pair[1].text());
            assert!(pair[0].record_key() < pair[1].record_key(), "{}", pair[0].text());
        }
    }

    #[test]
    fn bytes_are_in_the_order_of_the_values() {
        assert_ascending(&[
            i128::MIN,
            -70_000,
            -257,
            -256,
            -2,
            -1,
            0,
            1,
            255,
            256,
            70_000,
            i128::MAX,
        ]);
        assert_ascending(&[0, u64::MAX.into(), u128::MAX]);
        let floats = [f64::MIN, -2.5, -1.0, 0.0, 1e-300, 1.0, 2.5, f64::MAX];
        assert_ascending(&floats);
        assert_ascending(&[f64::NEG_INFINITY, f64::MIN, f64::MAX, f64::INFINITY, f64::NAN]);
        assert_ascending(&[
            "", "\0", "\0\0", "\0a", "\u{1}", "a", "a\0", "a\0b", "a\u{1}", "aa", "b",
        ]);
        assert_ascending(&['a', 'ä', '字', '🦀']);
        assert_ascending(&[None, Some(-1), Some(0)]);
        assert_ascending(&[("a", 2), ("a", 10), ("a\0", 1), ("aa", 1)]);
        assert_ascending(&[(1, ""), (1, "\0"), (1, "a"), (2, "")]);
        assert_ascending(&[false, true]);
    }

    #[test]
    fn equal_numbers_have_equal_bytes() {
        assert_eq!((-0.0_f64).encoded(), 0.0_f64.encoded());
        assert_eq!((-f64::NAN).encoded(), f64::NAN.encoded());
        assert_eq!(28_i8.encoded(), 28_u128.encoded());
        assert_eq!(0.1_f32.encoded(), f64::from(0.1_f32).encoded());
    }

    fn literal<V: Key + ?Sized, K: Key>(value: &V, _field: &K) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        value.encode_as(K::KIND, &mut out).then_some(out)
    }

    #[test]
    fn a_literal_need_not_have_the_type_of_the_field() {
        assert_eq!(literal(&-3, &0.0), Some((-3.0).encoded()));
        assert_eq!(literal(&0.1, &0.1_f32), Some(0.1_f32.encoded()));
        assert_ne!(literal(&1e300, &0.1_f32), Some(f32::INFINITY.encoded()));
        assert_eq!(literal("a", &Some(String::new())), Some(Some("a").encoded()));
        assert_eq!(literal(&None::<u8>, &Some(0_u64)), Some(vec![0]));
        assert_eq!(literal(&("a", 7), &(String::new(), 0_u64)), Some(("a", 7).encoded()));
        assert_eq!(literal("a", &(String::new(), 0_u64)), Some("a".encoded()), "the first of two");
        assert_eq!(literal("28", &28), None);
        assert_eq!(literal(&28, &""), None);
        assert_eq!(literal(&2.5, &2), None);
        assert_eq!(literal(&None::<u8>, &2), None);
        assert_eq!(literal(&("a", 7, 8), &("a", 7)), None);
    }
}
