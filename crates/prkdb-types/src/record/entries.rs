//! Decides whether a serialised value round-trips: its re-encoding has every entry that is not null, with an equal value.
//!
//! The comparison ignores the order of lists, because sets are written as lists. It also ignores the width of numbers, and whether
//! bytes are stored as a list.

/// `rmp-serde` does not read a value that is nested more deeply.
const DEPTH_MAX: usize = 1024;

/// A serialised value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form<'b> {
    /// Null or nil.
    Null,
    /// A boolean.
    Bool(bool),
    /// A whole number, also if it is stored as a float.
    Int(i128),
    /// The bits of any other number, as an `f64`.
    Float(u64),
    /// A string.
    Text(&'b [u8]),
    /// Bytes, or an extension of `MessagePack`.
    Bytes(&'b [u8]),
    /// A list, a set or a tuple.
    List(Vec<Self>),
    /// The keys and values of a map or a struct, sorted by [`Form::map`].
    Map(Vec<(Self, Self)>),
}

impl<'b> Form<'b> {
    /// Returns a map.
    pub fn map(mut entries: Vec<(Self, Self)>) -> Self {
        entries.sort_by(|one, other| one.0.cmp(&other.0));
        Self::Map(entries)
    }

    /// Returns a number.
    #[expect(clippy::cast_possible_truncation, reason = "the number is whole and in range")]
    pub fn number(value: f64) -> Self {
        if value.fract() == 0.0 && value.abs() < 1e38 {
            return Self::Int(value as i128);
        }
        Self::Float(if value.is_nan() { f64::NAN } else { value }.to_bits())
    }

    /// Reads a value in `MessagePack`; `None` if it is invalid.
    pub fn of_message_pack(mut bytes: &'b [u8]) -> Option<Self> {
        Self::read(&mut bytes, 0)
    }

    fn read(rest: &mut &'b [u8], depth: usize) -> Option<Self> {
        let marker = *rest.split_off_first().filter(|_| depth <= DEPTH_MAX)?;
        // A number follows the marker in 1, 2, 4 or 8 bytes.
        let mut number = |exponent: u8| {
            let bytes = rest.split_off(..1_usize << exponent)?;
            Some(bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
        };
        let len = match marker {
            0x00..=0x7f | 0xe0..=0xff => return Some(Self::Int(marker.cast_signed().into())),
            0xc0 => return Some(Self::Null),
            0xc1 => return None,
            0xc2 | 0xc3 => return Some(Self::Bool(marker == 0xc3)),
            0xca => return Some(Self::number(f32::from_bits(number(2)?.try_into().ok()?).into())),
            0xcb => return Some(Self::number(f64::from_bits(number(3)?))),
            0xcc..=0xcf => return Some(Self::Int(number(marker - 0xcc)?.into())),
            0xd0..=0xd3 => {
                let unused = 64 - (8 << (marker - 0xd0));
                return Some(Self::Int(
                    ((number(marker - 0xd0)? << unused).cast_signed() >> unused).into(),
                ));
            }
            0x80..=0x9f => u64::from(marker & 0x0f),
            0xa0..=0xbf => u64::from(marker & 0x1f),
            0xc4..=0xc6 => number(marker - 0xc4)?,
            0xc7..=0xc9 => number(marker - 0xc7)? + 1,
            0xd4..=0xd8 => 1 + (1 << (marker - 0xd4)),
            0xd9..=0xdb => number(marker - 0xd9)?,
            0xdc..=0xdd => number(marker - 0xdb)?,
            0xde..=0xdf => number(marker - 0xdd)?,
        };
        let len = usize::try_from(len).ok().filter(|len| *len <= rest.len())?;
        // Loops keep the frames of the recursion small.
        Some(match marker {
            0x90..=0x9f | 0xdc..=0xdd => {
                let mut items = Vec::new();
                for _ in 0..len {
                    items.push(Self::read(rest, depth + 1)?);
                }
                Self::List(items)
            }
            0x80..=0x8f | 0xde..=0xdf => {
                let mut entries = Vec::new();
                for _ in 0..len {
                    entries.push((Self::read(rest, depth + 1)?, Self::read(rest, depth + 1)?));
                }
                Self::map(entries)
            }
            0xa0..=0xbf | 0xd9..=0xdb => Self::Text(rest.split_off(..len)?),
            _ => Self::Bytes(rest.split_off(..len)?),
        })
    }

    /// Returns whether the value is null, false, zero or empty.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Null | Self::Bool(false) | Self::Int(0) | Self::Text([]) | Self::Bytes([]) => {
                true
            }
            Self::List(items) => items.is_empty(),
            Self::Map(entries) => entries.is_empty(),
            _ => false,
        }
    }

    /// Removes the top-level entries whose names are [listed](is_listed).
    #[must_use]
    pub fn without(mut self, names: &[&str]) -> Self {
        if let Self::Map(entries) = &mut self {
            entries.retain(|(key, _)| names.is_empty() || !is_listed(names, &key.name()));
        }
        self
    }

    /// Returns the path of a value that is missing or different in `again`, such as `address.zip`. The path of the whole value is
    /// empty. Returns `None` if the value round-trips.
    pub fn lost_in(&self, again: &Self) -> Option<String> {
        self.find_loss(again, true).map(|keys| path(&keys))
    }

    /// As [`Self::lost_in`], but returns only entries that are missing, and ignores the values that differ.
    pub fn missing_in(&self, again: &Self) -> Option<String> {
        self.find_loss(again, false).map(|keys| path(&keys))
    }

    fn name(&self) -> String {
        match self {
            Self::Text(name) => String::from_utf8_lossy(name).into_owned(),
            Self::Int(number) => number.to_string(),
            _ => "*".to_owned(),
        }
    }

    /// Returns the keys that lead to a lost value, the innermost first.
    fn find_loss(&self, again: &Self, compares_values: bool) -> Option<Vec<&Self>> {
        match (self, again) {
            (Self::Null, _) => None,
            (Self::Map(entries), Self::Map(others)) => {
                for (key, value) in entries.iter().filter(|(_, value)| *value != Self::Null) {
                    let from = others.partition_point(|(other, _)| other < key);
                    // A flattened map collects an unread entry, and writes its name a second time.
                    let mut found =
                        others.iter().skip(from).take_while(|it| it.0 == *key).peekable();
                    let loss = match found.peek() {
                        None => Some(Vec::new()),
                        Some(_) => found.find_map(|it| value.find_loss(&it.1, compares_values)),
                    };
                    if let Some(mut keys) = loss {
                        keys.push(key);
                        return Some(keys);
                    }
                }
                None
            }
            (Self::List(items), Self::List(others)) => {
                find_lost_item(items, others, compares_values)
            }
            _ if !compares_values || self == again => None,
            // `rmp-serde` writes an integer of 128 bits as bytes.
            (Self::Int(number), Self::Bytes(bytes)) | (Self::Bytes(bytes), Self::Int(number)) => {
                (number.to_be_bytes() != **bytes).then(Vec::new)
            }
            _ => {
                let counts = self.byte_counts().zip(again.byte_counts());
                let is_kept = counts.is_some_and(|(own, other)| {
                    own.iter().zip(other).all(|(own, other)| *own <= other)
                });
                (!is_kept).then(Vec::new)
            }
        }
    }

    /// Returns how often each byte occurs in bytes, or in a list of bytes.
    fn byte_counts(&self) -> Option<Vec<usize>> {
        let mut counts = vec![0; 256];
        let mut count = |byte: usize| counts.get_mut(byte).map(|count| *count += 1);
        match self {
            Self::Bytes(bytes) => bytes.iter().try_for_each(|byte| count((*byte).into()))?,
            Self::List(items) => items.iter().try_for_each(|item| match item {
                Self::Int(number) => count(usize::try_from(*number).ok()?),
                _ => None,
            })?,
            _ => return None,
        }
        Some(counts)
    }
}

fn path(keys: &[&Form<'_>]) -> String {
    keys.iter().rev().map(|key| key.name()).collect::<Vec<_>>().join(".")
}

/// Finds a loss in an item that does not have a counterpart of its own in `others`.
fn find_lost_item<'f, 'b>(
    items: &'f [Form<'b>],
    others: &[Form<'b>],
    compares_values: bool,
) -> Option<Vec<&'f Form<'b>>> {
    let loss = |item: &'f Form<'b>, other: &Form<'b>| item.find_loss(other, compares_values);
    let first = match items.iter().zip(others).find_map(|(item, other)| loss(item, other)) {
        None if items.len() <= others.len() => return None,
        // A single item has no other order, and comparing it again would double the time at each level.
        Some(first) if others.len() == 1 => return Some(first),
        first => first.unwrap_or_default(),
    };
    let mut items: Vec<_> = items.iter().collect();
    let mut others: Vec<_> = others.iter().collect();
    items.sort();
    others.sort();
    // Equal items are paired first, so that an item with fewer entries does not take their counterpart.
    let mut sorted = others.into_iter().peekable();
    let mut unpaired = std::collections::VecDeque::new();
    items.retain(|item| {
        unpaired.extend(std::iter::from_fn(|| sorted.next_if(|other| other < item)));
        sorted.next_if_eq(item).is_none()
    });
    unpaired.extend(sorted);
    for item in items {
        match unpaired.iter().position(|other| loss(item, other).is_none()) {
            Some(at) => _ = unpaired.remove(at),
            None if !compares_values && unpaired.is_empty() => {}
            None => return Some(first),
        }
    }
    None
}

/// Returns whether a written name is in a list from the derive. `rename_all` changes only the case and the separators.
pub fn is_listed(names: &[&str], written: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| !b"_-".contains(byte)).map(|byte| byte.to_ascii_lowercase())
    }
    names.iter().any(|name| letters(name).eq(letters(written)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lost(stored: &[u8], again: &[u8]) -> Option<String> {
        Form::of_message_pack(stored).unwrap().lost_in(&Form::of_message_pack(again).unwrap())
    }

    #[test]
    fn message_pack_is_refused_if_truncated_or_too_deep() {
        let bytes =
            b"\x83\xa1a\x92\xcd\x01\x00\xc0\xd9\x01b\xde\x00\x01\x07\xc4\x01x\xa1c\xca\0\0\0\0";
        assert!(Form::of_message_pack(bytes).is_some());
        for end in 0..bytes.len() {
            assert!(Form::of_message_pack(&bytes[..end]).is_none(), "{end}");
        }
        assert!(Form::of_message_pack(&vec![0x91; 100_000]).is_none());
    }

    #[test]
    fn order_widths_nulls_and_added_entries_do_not_matter() {
        for (stored, again) in [
            (&b"\x92\x01\x02"[..], &b"\x92\x02\x01"[..]),
            (b"\x92\x01\x02", b"\xc4\x02\x02\x01"),
            (b"\xff", b"\xd1\xff\xff"),
            (b"\x02", b"\xca\x40\0\0\0"),
            (b"\xca\x3f\0\0\0", b"\xcb\x3f\xe0\0\0\0\0\0\0"),
            (b"\x05", b"\xc4\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x05"),
            (b"\x81\xa1a\xc0", b"\x81\xa1b\x01"),
            (b"\x92\x80\x81\xa1a\x01", b"\x92\x81\xa1a\x01\x81\xa1b\x01"),
        ] {
            assert_eq!(lost(stored, again), None, "{}", stored.escape_ascii());
        }
    }

    #[test]
    fn missing_and_altered_values_are_reported_with_their_path() {
        for (stored, again, path) in [
            (&b"\x81\xa1a\x81\xa1b\x00"[..], &b"\x81\xa1a\x80"[..], "a.b"),
            (b"\x81\xa1a\x01", b"\x81\xa1a\xc0", "a"),
            (b"\x81\xa1a\x01", b"\x82\xa1a\x01\xa1a\xc0", "a"),
            (b"\x92\x01\x01", b"\x91\x01", ""),
            (b"\xc4\x02\x01\x01", b"\xc4\x02\x01\x02", ""),
            (b"\x92\x81\xa1a\x01\x80", b"\x92\x80\x80", "a"),
            (b"\xcb\x3f\xb9\x99\x99\x99\x99\x99\x9a", b"\xca\x3d\xcc\xcc\xcd", ""),
        ] {
            assert_eq!(lost(stored, again).as_deref(), Some(path), "{}", stored.escape_ascii());
        }
    }
}
