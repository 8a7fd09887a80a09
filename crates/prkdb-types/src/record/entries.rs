//! Compares the serialised form of a value with its re-encoding, to find the entries that the value's type does not read.
//!
//! The comparison ignores the order of maps and lists, because sets are written as lists. An entry that is missing from the
//! re-encoding may still be read, through an alias or into a field with `skip_serializing`. Serde does not list the names that
//! nested types read, but it refuses a duplicate of such a name. So an entry is unknown only if the type accepts it twice.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ptr,
    sync::{Mutex, PoisonError},
};

/// A form that is nested more deeply is not compared.
const DEPTH_MAX: usize = 128;
/// Items of a re-encoded set that are searched for the counterpart of a stored item.
const SEARCHED_ITEMS_MAX: usize = 1024;
/// Paths that are tested one by one, if the type reads some of the missing entries. It is assumed to read the other paths.
const PROBED_PATHS_MAX: usize = 256;
/// Warnings that a process remembers. It does not log further warnings.
const WARNINGS_MAX: usize = 1024;

/// A serialised value.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Form {
    /// Null or nil.
    Null,
    /// Any other value without parts, as it is encoded.
    Scalar(Vec<u8>),
    /// A list, a set or a tuple.
    List(Vec<Form>),
    /// A map or a struct, sorted by [`Form::map`].
    Map(Vec<Entry>),
}

/// An entry of a map.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The encoded key.
    pub key: Vec<u8>,
    /// The key for messages.
    pub name: String,
    /// The value.
    pub value: Form,
}

/// The encoding of the scalars and keys of a form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// Typed records.
    MessagePack,
    /// JSON columns and published records.
    Json,
}

/// How a part of a form differs in its re-encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The entry is missing, and the type ignores it.
    Unknown,
    /// The entry is missing, but the type may read it.
    Unwritten,
    /// The value is replaced with another value, such as a variant with `#[serde(other)]`.
    Altered,
    /// The entry is new, such as a default, or its value has another structure.
    Added,
}

/// A difference between a form and its re-encoding.
#[derive(Debug)]
pub struct Difference<'f> {
    /// The names that lead to the value, such as `address.zip`.
    pub path: String,
    /// The first of these names.
    pub field: &'f str,
    /// What differs.
    pub change: Change,
    /// Whether one form has null where the other does not have an entry.
    pub is_null: bool,
    /// For a missing entry: the map of the re-encoding that does not have it, and its key.
    missing: Option<(&'f Form, &'f [u8])>,
}

impl Difference<'_> {
    /// Returns whether a value that the type has written itself is not read back.
    pub fn is_unread(&self) -> bool {
        self.change != Change::Added && !self.is_null
    }

    /// Returns whether the re-encoding erases a value that the type does not know.
    pub fn is_erased(&self) -> bool {
        self.change == Change::Unknown && !self.is_null
    }
}

/// Returns whether an update must keep a stored value that its closure did not change. It does so only if the value is its
/// re-encoding plus unknown entries, so that the fields of the type are always stored as the type writes them. Null counts as a
/// missing entry.
pub fn must_keep<'d>(differences: impl IntoIterator<Item = &'d Difference<'d>>) -> bool {
    let (unknown, others): (Vec<&Difference<'_>>, Vec<_>) =
        differences.into_iter().partition(|it| it.change == Change::Unknown);
    !unknown.is_empty() && others.iter().all(|it| it.is_null)
}

/// The keys to add to maps, by the address of each map.
type Probes<'f> = BTreeMap<*const Form, Vec<&'f [u8]>>;

impl Form {
    /// Returns a map.
    pub fn map(mut entries: Vec<Entry>) -> Self {
        entries.sort_by(|one, other| one.key.cmp(&other.key));
        Self::Map(entries)
    }

    /// Reads a value in `MessagePack`; `None` if it is invalid.
    pub fn of_message_pack(mut bytes: &[u8]) -> Option<Self> {
        Self::read(&mut bytes, 0)
    }

    fn read(rest: &mut &[u8], depth: usize) -> Option<Self> {
        if depth > DEPTH_MAX {
            return None;
        }
        let whole = *rest;
        Some(match next_token(rest)? {
            Token::Nil => Self::Null,
            Token::Text(_) | Token::Other => Self::Scalar(consumed(whole, rest)?),
            Token::List(count) => {
                Self::List((0..count).map(|_| Self::read(rest, depth + 1)).collect::<Option<_>>()?)
            }
            Token::Map(count) => {
                Self::map((0..count).map(|_| Entry::read(rest, depth + 1)).collect::<Option<_>>()?)
            }
        })
    }

    /// Returns the differences to `again`, the re-encoding of this form. Each missing entry is [`Change::Unwritten`].
    pub fn differences<'f>(&'f self, again: &'f Self) -> Vec<Difference<'f>> {
        let mut walk = Walk::default();
        walk.compare(self, again);
        walk.found
    }

    /// As [`Self::differences`], but finds the entries that are [`Change::Unknown`]. `reencode` reads a value as the type and
    /// writes it again; it returns `None` if the type refuses the value.
    pub fn probed_differences<'f>(
        &'f self,
        again: &'f Self,
        syntax: Syntax,
        reencode: &dyn Fn(&[u8]) -> Option<Self>,
    ) -> Vec<Difference<'f>> {
        let mark_if_ignored = |group: &mut [&mut Difference<'f>]| {
            let (mut probes, mut encoded) = (Probes::new(), Vec::new());
            for (map, key) in group.iter().filter_map(|it| it.missing) {
                probes.entry(ptr::from_ref(map)).or_default().extend([key, key]);
            }
            again.write(syntax, &probes, &mut encoded);
            // After an error, serde reads a flattened `Option` as `None`, and tries the next variant of an untagged enum.
            let is_ignored = reencode(&encoded)
                .is_some_and(|read| again.differences(&read).iter().all(|it| it.missing.is_none()));
            if is_ignored {
                group.iter_mut().for_each(|it| it.change = Change::Unknown);
            }
            is_ignored
        };
        let mut differences = self.differences(again);
        let mut missing: Vec<_> =
            differences.iter_mut().filter(|it| it.missing.is_some()).collect();
        if !missing.is_empty() && !mark_if_ignored(&mut missing) {
            missing.sort_by(|one, other| one.path.cmp(&other.path));
            for group in
                missing.chunk_by_mut(|one, other| one.path == other.path).take(PROBED_PATHS_MAX)
            {
                mark_if_ignored(group);
            }
        }
        differences
    }

    /// Encodes the form with additional keys. Their value is one that a map which collects unknown entries is unlikely to accept.
    fn write(&self, syntax: Syntax, probes: &Probes<'_>, out: &mut Vec<u8>) {
        let (null, unusual, colon): (&[u8], &[u8], &[u8]) = match syntax {
            Syntax::MessagePack => (b"\xc0", b"\x81\x00\xc0", b""),
            Syntax::Json => (b"null", b"[[{}]]", b":"),
        };
        let parts: Vec<(Option<&[u8]>, Option<&Self>)> = match self {
            Self::Null => return out.extend_from_slice(null),
            Self::Scalar(bytes) => return out.extend_from_slice(bytes),
            Self::List(items) => items.iter().map(|item| (None, Some(item))).collect(),
            Self::Map(entries) => {
                let added = probes.get(&ptr::from_ref(self)).into_iter().flatten();
                let entries = entries.iter().map(|it| (Some(&*it.key), Some(&it.value)));
                entries.chain(added.map(|key| (Some(*key), None))).collect()
            }
        };
        let (marker, open, close) =
            if matches!(self, Self::Map(_)) { (0xdf, b'{', b'}') } else { (0xdd, b'[', b']') };
        let is_json = syntax == Syntax::Json;
        if is_json {
            out.push(open);
        } else {
            out.push(marker);
            out.extend(u32::try_from(parts.len()).unwrap_or(u32::MAX).to_be_bytes());
        }
        for (at, (key, value)) in parts.into_iter().enumerate() {
            out.extend((is_json && at > 0).then_some(b','));
            if let Some(key) = key {
                out.extend(key.iter().chain(colon));
            }
            match value {
                Some(value) => value.write(syntax, probes, out),
                None => out.extend_from_slice(unusual),
            }
        }
        out.extend(is_json.then_some(close));
    }

    /// Returns whether this form has every value of another.
    fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Map(entries), Self::Map(others)) => others.iter().all(|other| {
                let own = find(entries, &other.key).unwrap_or(&Self::Null);
                own.contains(&other.value)
            }),
            (Self::List(items), Self::List(others)) => {
                items.len() == others.len() && pairs(items, others).all(|pair| pair.is_match)
            }
            _ => self == other,
        }
    }
}

impl Entry {
    fn read(rest: &mut &[u8], depth: usize) -> Option<Self> {
        let whole = *rest;
        let name = if let Token::Text(name) = next_token(&mut &*whole)? { name } else { b"*" };
        Form::read(rest, depth)?;
        let (key, name) = (consumed(whole, rest)?, String::from_utf8_lossy(name).into_owned());
        Some(Self { key, name, value: Form::read(rest, depth)? })
    }
}

fn consumed(whole: &[u8], rest: &[u8]) -> Option<Vec<u8>> {
    whole.get(..whole.len() - rest.len()).map(<[u8]>::to_vec)
}

fn find<'f>(entries: &'f [Entry], key: &[u8]) -> Option<&'f Form> {
    let entry = entries.get(entries.partition_point(|it| it.key.as_slice() < key))?;
    (entry.key == key).then_some(&entry.value)
}

/// An item of a list, and its counterpart in the re-encoding.
struct Pair<'f> {
    item: &'f Form,
    again: Option<&'f Form>,
    /// Whether the item contains its counterpart.
    is_match: bool,
}

/// Pairs the items that the re-encoding does not have as they are: each with an item that it contains, or else with the next item.
fn pairs<'f>(items: &'f [Form], again: &'f [Form]) -> impl Iterator<Item = Pair<'f>> {
    let without = |all: &'f [Form], removed: &'f [Form]| {
        let mut counts = BTreeMap::<_, usize>::new();
        removed.iter().for_each(|item| *counts.entry(item).or_default() += 1);
        all.iter().filter(move |item| match counts.get_mut(item) {
            Some(count @ 1..) => {
                *count -= 1;
                false
            }
            _ => true,
        })
    };
    let mut unpaired: VecDeque<_> = without(again, items).collect();
    without(items, again).map(move |item| {
        let found = unpaired.iter().take(SEARCHED_ITEMS_MAX).position(|it| item.contains(it));
        Pair { item, again: unpaired.remove(found.unwrap_or(0)), is_match: found.is_some() }
    })
}

/// The state of a comparison.
#[derive(Default)]
struct Walk<'f> {
    names: Vec<&'f str>,
    found: Vec<Difference<'f>>,
}

impl<'f> Walk<'f> {
    fn compare(&mut self, form: &'f Form, again: &'f Form) {
        match (form, again) {
            (Form::Map(entries), Form::Map(others)) => {
                for Entry { key, name, value } in entries {
                    self.names.push(name);
                    match find(others, key) {
                        Some(other) => self.compare(value, other),
                        None => {
                            self.add(Change::Unwritten, *value == Form::Null, Some((again, key)));
                        }
                    }
                    self.names.pop();
                }
                for other in others.iter().filter(|it| find(entries, &it.key).is_none()) {
                    self.names.push(&other.name);
                    self.add(Change::Added, other.value == Form::Null, None);
                    self.names.pop();
                }
            }
            (Form::List(items), Form::List(others)) => {
                for pair in pairs(items, others) {
                    match pair.again {
                        Some(other) => self.compare(pair.item, other),
                        None => self.add(Change::Altered, false, None),
                    }
                }
                if others.len() > items.len() {
                    self.add(Change::Added, false, None);
                }
            }
            _ if form == again => {}
            (Form::Scalar(_), Form::Scalar(_)) | (_, Form::Null) => {
                self.add(Change::Altered, false, None);
            }
            _ => self.add(Change::Added, false, None),
        }
    }

    fn add(&mut self, change: Change, is_null: bool, missing: Option<(&'f Form, &'f [u8])>) {
        let (path, field) = (self.names.join("."), self.names.first().copied().unwrap_or_default());
        self.found.push(Difference { path, field, change, is_null, missing });
    }
}

/// Returns whether two encodings have the same length and the same sums of bytes, as they do if only the order of a map or a set
/// differs. This is much cheaper than a comparison of their forms.
pub fn is_reordering(one: &[u8], other: &[u8]) -> bool {
    let sums = |bytes: &[u8]| {
        let numbers = bytes.iter().map(|byte| u32::from(*byte));
        numbers.fold((0_u32, 0_u32), |(sum, squares), it| {
            (sum.wrapping_add(it), squares.wrapping_add(it * it))
        })
    };
    one.len() == other.len() && sums(one) == sums(other)
}

/// Returns whether a written name is in a list from the derive. `rename_all` changes only the case and the separators.
pub fn is_listed(names: &[&str], written: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|byte| !b"_-".contains(byte)).map(|byte| byte.to_ascii_lowercase())
    }
    names.iter().any(|name| letters(name).eq(letters(written)))
}

/// The warnings that were logged, so that each is logged once.
#[derive(Debug, Default)]
pub struct Logged(Mutex<BTreeSet<String>>);

impl Logged {
    /// Returns an empty set.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeSet::new()))
    }

    /// Adds a warning, and returns whether it must be logged.
    ///
    /// A warning has the path of its field in backticks. Only the last name of that path counts, because a field in the values
    /// of a map has another path for each key.
    pub fn is_new(&self, warning: &str) -> bool {
        let mut parts = warning.splitn(3, '`');
        let [before, path, after] = [(); 3].map(|()| parts.next().unwrap_or_default());
        let key = [before, path.rsplit('.').next().unwrap_or_default(), after].join("`");
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.len() < WARNINGS_MAX && logged.insert(key)
    }
}

enum Token<'b> {
    Nil,
    Text(&'b [u8]),
    /// Any other scalar.
    Other,
    List(usize),
    Map(usize),
}

/// Reads a scalar of `MessagePack`, or the head of a list or a map.
fn next_token<'b>(rest: &mut &'b [u8]) -> Option<Token<'b>> {
    let marker = *rest.split_off_first()?;
    // The length follows the marker in 1, 2 or 4 bytes.
    let mut length = |exponent: u8| {
        let bytes = rest.split_off(..1_usize << exponent)?;
        Some(bytes.iter().fold(0, |length, byte| length << 8 | usize::from(*byte)))
    };
    let size = match marker {
        0xc0 => return Some(Token::Nil),
        0x80..=0x8f => return Some(Token::Map((marker - 0x80).into())),
        0x90..=0x9f => return Some(Token::List((marker - 0x90).into())),
        0xdc..=0xdd => return length(marker - 0xdb).map(Token::List),
        0xde..=0xdf => return length(marker - 0xdd).map(Token::Map),
        0xa0..=0xbf => (marker - 0xa0).into(),
        0xd9..=0xdb => length(marker - 0xd9)?,
        0xc4..=0xc6 => length(marker - 0xc4)?,
        0xc7..=0xc9 => length(marker - 0xc7)?.checked_add(1)?,
        0xca..=0xcb => 4 << (marker - 0xca),
        0xcc..=0xd3 => 1 << ((marker - 0xcc) % 4),
        0xd4..=0xd8 => 1 + (1 << (marker - 0xd4)),
        _ => 0,
    };
    let content = rest.split_off(..size)?;
    Some(match marker {
        0xa0..=0xbf | 0xd9..=0xdb => Token::Text(content),
        _ => Token::Other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_pack_is_written_as_it_was_read_and_refused_if_truncated_or_too_deep() {
        let bytes =
            b"\x83\xa1a\x92\xcd\x01\x00\xc0\xd9\x01b\xde\x00\x01\x07\xc4\x01x\xa1c\xca\0\0\0\0";
        let (read, mut written) = (Form::of_message_pack(bytes).unwrap(), Vec::new());
        read.write(Syntax::MessagePack, &Probes::new(), &mut written);
        assert_eq!(Form::of_message_pack(&written), Some(read));
        for end in 0..bytes.len() {
            assert!(Form::of_message_pack(&bytes[..end]).is_none(), "{end}");
        }
        assert!(Form::of_message_pack(&vec![0x91; 100_000]).is_none());
    }

    fn number(digit: u8) -> Form {
        Form::Scalar(vec![b'0' + digit])
    }

    fn object<const N: usize>(entries: [(&str, Form); N]) -> Form {
        let entry = |(name, value): (&str, Form)| Entry {
            key: format!("\"{name}\"").into_bytes(),
            name: name.to_owned(),
            value,
        };
        Form::map(entries.map(entry).into())
    }

    #[test]
    fn json_is_written_with_the_probed_keys() {
        let form = object([("a", Form::List(vec![number(1), Form::Null])), ("b", object([]))]);
        let probes = Probes::from([(ptr::from_ref(&form), vec![&b"\"c\""[..]])]);
        let mut written = Vec::new();
        form.write(Syntax::Json, &probes, &mut written);
        assert_eq!(written, br#"{"a":[1,null],"b":{},"c":[[{}]]}"#);
    }

    #[test]
    fn value_is_unread_if_it_is_missing_or_altered_but_not_if_it_is_null_or_added() {
        let form = object([("altered", number(1)), ("missing", number(1)), ("null", Form::Null)]);
        let again = object([("altered", number(2)), ("added", number(1))]);
        let differences = form.differences(&again);
        let unread = differences.iter().filter(|it| it.is_unread()).map(|it| it.field);
        assert_eq!(unread.collect::<Vec<_>>(), ["altered", "missing"]);
    }

    #[test]
    fn item_of_a_reordered_set_is_compared_with_the_item_that_has_all_its_values() {
        let stored = |y| object([("x", number(1)), ("y", number(y)), ("z", number(0))]);
        let read = |y| object([("x", number(1)), ("y", number(y))]);
        let form = Form::List([1, 2].map(stored).into());
        let again = Form::List([2, 1].map(read).into());
        let changes: Vec<_> = form.differences(&again).iter().map(|it| it.change).collect();
        assert_eq!(changes, [Change::Unwritten; 2]);
    }

    #[test]
    fn warning_is_logged_once_for_each_type_and_name() {
        let logged = Logged::new();
        assert_eq!(
            ["A: `ann.zip`", "A: `bob.zip`", "B: `zip`"].map(|it| logged.is_new(it)),
            [true, false, true]
        );
    }
}
