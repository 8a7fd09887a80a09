//! The kinds of values, which determine the order of keys and indexes.

use std::fmt;

/// The kind of a value. Two types of one kind have the same bytes for the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// `false` and `true`.
    Bool,
    /// An integer of any width.
    Int,
    /// A floating-point number of 64 bits.
    Float,
    /// A floating-point number of 32 bits. It is stored as one of 64 bits; a literal is rounded to it.
    Float32,
    /// Text: `String`, `str` and `char`.
    Text,
    /// Bytes.
    Bytes,
    /// An enum without fields: the names of its variants, in the order of their declaration.
    Enum(&'static [&'static str]),
    /// A value that may be missing.
    Optional(&'static ValueKind),
    /// Several values, one after the other.
    Tuple(&'static [ValueKind]),
    /// Any number of values of one kind.
    List(&'static ValueKind),
}

impl ValueKind {
    /// Returns whether a value may be missing.
    pub fn is_optional(self) -> bool {
        matches!(self, Self::Optional(_))
    }

    /// Returns the inner kind of an optional value.
    #[must_use]
    pub fn present(self) -> Self {
        match self {
            Self::Optional(kind) => *kind,
            kind => kind,
        }
    }

    /// Returns the bytes after the first value of this kind; `None` if they do not begin with one.
    pub fn skip(self, bytes: &[u8]) -> Option<&[u8]> {
        let (&first, rest) = bytes.split_first()?;
        match self {
            Self::Bool => Some(rest),
            Self::Int | Self::Enum(_) => {
                let len = if first < 0x80 { 0x7f - first } else { first - 0x80 };
                rest.get(usize::from(len)..)
            }
            Self::Float | Self::Float32 => bytes.get(8..),
            Self::Text | Self::Bytes => {
                let end = bytes.iter().position(|byte| *byte == 0)?;
                bytes.get(end + 1..)
            }
            Self::Optional(_) if first == 0 => Some(rest),
            Self::Optional(kind) => kind.skip(rest),
            Self::Tuple(kinds) => kinds.iter().try_fold(bytes, |rest, kind| kind.skip(rest)),
            Self::List(kind) => {
                let mut left = bytes;
                while let Some((1, value)) = left.split_first() {
                    left = kind.skip(value)?;
                }
                left.strip_prefix(&[0])
            }
        }
    }

    /// Returns whether values that were stored as the kind with this text have the bytes and the order that
    /// this kind gives them. New variants at the end of an enum change neither.
    pub fn reads(self, stored: &str) -> bool {
        self.strip(stored) == Some("")
    }

    /// Removes the text of this kind from the beginning of `stored`.
    fn strip(self, stored: &str) -> Option<&str> {
        match self {
            Self::Enum(variants) => {
                let (listed, rest) = stored.strip_prefix("enum(")?.split_once(')')?;
                let mut known = variants.iter();
                listed.split(", ").all(|name| known.next() == Some(&name)).then_some(rest)
            }
            Self::Optional(kind) => kind.strip(stored.strip_prefix("optional ")?),
            Self::List(kind) => kind.strip(stored.strip_prefix("list of ")?),
            Self::Tuple(kinds) => {
                let mut rest = stored.strip_prefix('(')?;
                for (position, kind) in kinds.iter().enumerate() {
                    rest = if position == 0 { rest } else { rest.strip_prefix(", ")? };
                    rest = kind.strip(rest)?;
                }
                rest.strip_prefix(')')
            }
            kind => stored.strip_prefix(kind.name()),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Float | Self::Float32 => "float",
            Self::Text => "text",
            Self::Bytes => "bytes",
            Self::Enum(_) => "enum",
            Self::Optional(_) => "optional",
            Self::Tuple(_) => "tuple",
            Self::List(_) => "list",
        }
    }
}

/// The text of a kind is stored in the schema of a collection.
impl fmt::Display for ValueKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enum(variants) => write!(f, "enum({})", variants.join(", ")),
            Self::Optional(kind) => write!(f, "optional {kind}"),
            Self::List(kind) => write!(f, "list of {kind}"),
            Self::Tuple(kinds) => {
                f.write_str("(")?;
                for (position, kind) in kinds.iter().enumerate() {
                    f.write_str(if position == 0 { "" } else { ", " })?;
                    kind.fmt(f)?;
                }
                f.write_str(")")
            }
            kind => f.write_str(kind.name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ValueKind::*, *};

    const LEVEL: ValueKind = Enum(&["Low", "High"]);
    const LEVEL_WITH_MORE: ValueKind = Enum(&["Low", "High", "Highest"]);
    const LEVEL_REORDERED: ValueKind = Enum(&["High", "Low"]);

    #[test]
    fn kinds_have_these_texts() {
        let kinds = [
            (Bool, "bool"),
            (Int, "int"),
            (Float, "float"),
            (Float32, "float"),
            (Text, "text"),
            (Bytes, "bytes"),
            (LEVEL, "enum(Low, High)"),
            (Optional(&Text), "optional text"),
            (List(&Text), "list of text"),
            (Tuple(&[Text, Optional(&LEVEL), Int]), "(text, optional enum(Low, High), int)"),
        ];
        for (kind, text) in kinds {
            assert_eq!(kind.to_string(), text);
            assert!(kind.reads(text), "{text}");
        }
    }

    #[test]
    fn a_kind_reads_what_has_the_same_bytes_and_the_same_order() {
        assert!(LEVEL_WITH_MORE.reads("enum(Low, High)"));
        assert!(Tuple(&[LEVEL_WITH_MORE, Int]).reads("(enum(Low, High), int)"));
        assert!(!LEVEL.reads("enum(Low, High, Highest)"), "a variant is gone");
        assert!(!LEVEL_REORDERED.reads("enum(Low, High)"));
        assert!(!Text.reads("int"));
        assert!(!Optional(&Text).reads("text"));
        assert!(!Tuple(&[Text]).reads("(text, int)"));
        assert!(!Tuple(&[Text, Int]).reads("(text)"));
    }
}
