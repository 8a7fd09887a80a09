//! Compares the serialised form of a value with its re-encoding, to find the entries that the value's type does not read.
//!
//! A form is reduced to its scalars, each under the path of its names, such as `address.zip`. The comparison therefore ignores
//! the order of maps and sets. Null is the same as a missing entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

/// A form that is nested more deeply is not compared.
const DEPTH_MAX: usize = 128;
/// Warnings that a process remembers. It does not log further warnings.
const WARNINGS_MAX: usize = 1024;

/// The scalars of a serialised value, by their paths.
#[derive(Debug, Default)]
pub struct Form(BTreeMap<String, Vec<Vec<u8>>>);

/// The program that has written a form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writer {
    /// The type that reads the form, so a value that is read back differently is lost.
    SameType,
    /// Another release or program, which may spell the same value differently. Only a value that disappears is lost.
    Other,
}

impl Form {
    /// Reads a value in `MessagePack`; `None` if it is invalid.
    pub fn of_message_pack(mut bytes: &[u8]) -> Option<Self> {
        let mut form = Self::default();
        form.read(&mut bytes, "", 0).map(|()| form)
    }

    /// Returns the path of an entry in the map at `parent`.
    pub fn path(parent: &str, name: &str) -> String {
        if parent.is_empty() { name.to_owned() } else { format!("{parent}.{name}") }
    }

    /// Adds a scalar.
    pub fn add(&mut self, path: &str, scalar: Vec<u8>) {
        match self.0.get_mut(path) {
            Some(scalars) => scalars.push(scalar),
            None => drop(self.0.insert(path.to_owned(), vec![scalar])),
        }
    }

    fn read(&mut self, rest: &mut &[u8], path: &str, depth: usize) -> Option<()> {
        if depth > DEPTH_MAX {
            return None;
        }
        match next_token(rest)? {
            Token::Nil => {}
            Token::Text(bytes) | Token::Other(bytes) => self.add(path, bytes.to_vec()),
            Token::List(count) => (0..count).try_for_each(|_| self.read(rest, path, depth + 1))?,
            Token::Map(count) => {
                for _ in 0..count {
                    let name =
                        if let Token::Text(name) = next_token(&mut &**rest)? { name } else { b"*" };
                    Self::default().read(rest, "", depth + 1)?;
                    self.read(rest, &Self::path(path, &String::from_utf8_lossy(name)), depth + 1)?;
                }
            }
        }
        Some(())
    }

    /// Returns whether the form does not have any value.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the form has a value at a path.
    pub fn has(&self, path: &str) -> bool {
        self.0.contains_key(path)
    }

    /// Returns whether this form has every value of another, under the same path.
    pub fn contains(&self, other: &Self) -> bool {
        other.0.iter().all(|(path, scalars)| self.missing(path, scalars).is_empty())
    }

    /// Returns the scalars that this form does not have at a path, or has less often.
    fn missing<'s>(&self, path: &str, scalars: &'s [Vec<u8>]) -> Vec<&'s Vec<u8>> {
        let mut counts = BTreeMap::<_, usize>::new();
        self.0.get(path).into_iter().flatten().for_each(|it| *counts.entry(it).or_default() += 1);
        let mut is_missing = |scalar: &Vec<u8>| match counts.get_mut(scalar) {
            Some(count @ 1..) => {
                *count -= 1;
                false
            }
            _ => true,
        };
        scalars.iter().filter(|scalar| is_missing(scalar)).collect()
    }

    /// Returns the paths whose values are lost in `again`, the re-encoding of this form. A value that has only moved to
    /// another name is not lost. Neither is a top-level field in `computed`, which the type writes but never reads.
    pub fn lost_in(&self, again: &Self, writer: Writer, computed: &[&str]) -> Vec<&str> {
        let added = again.0.iter().filter(|(path, _)| !self.has(path));
        let moved: BTreeSet<_> = added.flat_map(|(_, scalars)| scalars).collect();
        let is_lost = |(path, scalars): &(&String, &Vec<Vec<u8>>)| {
            (writer == Writer::SameType || !again.has(path))
                && !is_listed(computed, path.split('.').next().unwrap_or_default())
                && again.missing(path, scalars).iter().any(|scalar| !moved.contains(scalar))
        };
        self.0.iter().filter(is_lost).map(|(path, _)| path.as_str()).collect()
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
    /// Any other scalar, with its marker.
    Other(&'b [u8]),
    List(usize),
    Map(usize),
}

/// Reads a scalar of `MessagePack`, or the head of a list or a map.
fn next_token<'b>(rest: &mut &'b [u8]) -> Option<Token<'b>> {
    let (whole, marker) = (*rest, *rest.split_off_first()?);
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
        _ => Token::Other(whole.get(..whole.len() - rest.len())?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(entries: &str) -> Form {
        let mut form = Form::default();
        for (path, scalar) in entries.split(' ').filter_map(|entry| entry.split_once('=')) {
            form.add(path, scalar.into());
        }
        form
    }

    #[test]
    fn entry_is_lost_unless_it_is_reordered_moved_or_computed() {
        for (written, again, by_other, by_same_type) in [
            ("a=1 a=2", "a=2 a=1", "", ""),
            ("a.city=x a.zip=1", "a.city=x", "a.zip", "a.zip"),
            ("phone=5", "mobile=5", "", ""),
            ("phone=5 level=5", "level=5", "phone", "phone"),
            ("fontSize=12", "fontSize=0", "", "fontSize"),
            ("grossTotal.cents=7", "", "", ""),
        ] {
            let lost =
                |writer| form(written).lost_in(&form(again), writer, &["gross_total"]).join(" ");
            assert_eq!([lost(Writer::Other), lost(Writer::SameType)], [by_other, by_same_type]);
        }
        assert!(form("a=1 a=1 b=2").contains(&form("a=1 a=1")));
        assert!(!form("a=1 b=2").contains(&form("a=1 a=1")));
    }

    #[test]
    fn message_pack_is_read_by_paths_and_refused_if_truncated_or_too_deep() {
        let bytes =
            b"\x83\xa1a\x92\xcd\x01\x00\xc0\xd9\x01b\xde\x00\x01\x07\xc4\x01x\xa1c\xca\0\0\0\0";
        let read = Form::of_message_pack(bytes).unwrap();
        assert_eq!(read.0.keys().collect::<Vec<_>>(), ["a", "b.*", "c"]);
        for end in 0..bytes.len() {
            assert!(Form::of_message_pack(&bytes[..end]).is_none(), "{end}");
        }
        assert!(Form::of_message_pack(&vec![0x91; 100_000]).is_none());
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
