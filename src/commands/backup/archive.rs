//! The file format of a backup: a tar archive with the files of all shards.
//!
//! It begins with `backup.json`, which describes the backup. Then follows `shard-<number>/<file>` for each file of
//! each shard, and `sha256.json` with the checksums of everything before it. The archive can be compressed with zstd.

use std::{
    collections::BTreeSet,
    io::{self, BufReader, Read, Write},
};

use serde::{Deserialize, Serialize};

use crate::support::sha256::Sha256;

/// File that describes the backup.
const ABOUT: &str = "backup.json";
/// File with the checksums.
const SUMS: &str = "sha256.json";
/// Format version that this program writes.
const FORMAT: u32 = 1;
/// Largest size of the two JSON files, which have a line for each segment.
const JSON_BYTES_MAX: u64 = 64 << 20;
/// Largest number of files in a backup.
const FILES_MAX: usize = 1 << 20;
/// Files in a tar archive are padded to blocks of this size.
const BLOCK: usize = 512;
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const GZIP_MAGIC: [u8; 3] = [0x1f, 0x8b, 0x08];
const OTHER_PACKERS: [(&[u8], &str); 4] = [
    (b"BZh", "bzip2"),
    (b"\xfd7zXZ\0", "xz"),
    (b"PK\x03\x04", "zip"),
    (b"\x04\x22\x4d\x18", "lz4"),
];

/// Description of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct About {
    pub(super) format: u32,
    /// Version of PrkDB that created it.
    pub(super) version: String,
    pub(super) cluster_id: String,
    pub(super) node_id: u64,
    pub(super) created_ms: i64,
    pub(super) shards: Vec<AboutShard>,
}

/// State of a shard in the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AboutShard {
    pub(super) shard: u32,
    pub(super) term: u64,
    pub(super) index: u64,
}

/// A file and its checksum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sum {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) sha256: String,
}

#[derive(Serialize, Deserialize)]
struct Sums {
    files: Vec<Sum>,
}

/// Content of a backup that was read completely and is valid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Archive {
    pub(super) about: About,
    pub(super) sums: Vec<Sum>,
}

/// Why a file cannot be used as a backup.
#[derive(Debug)]
pub(super) enum Fault {
    /// The backup cannot be read, or its content cannot be written.
    Io(io::Error),
    /// It is damaged, incomplete, or no backup.
    Damaged(String),
    /// A newer version created it; the number is its format version.
    Format(u32),
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // The readers of tar, gzip and zstd return these errors for invalid data.
            io::ErrorKind::UnexpectedEof
            | io::ErrorKind::InvalidData
            | io::ErrorKind::InvalidInput
            | io::ErrorKind::Other
                if error.raw_os_error().is_none() =>
            {
                Self::Damaged(error.to_string())
            }
            _ => Self::Io(error),
        }
    }
}

fn damaged(what: impl Into<String>) -> Fault {
    Fault::Damaged(what.into())
}

/// Writes a backup.
pub(super) struct Writer<W: Write> {
    out: W,
    sums: Vec<Sum>,
    open: Option<Open>,
    created_ms: i64,
}

/// The current file.
struct Open {
    name: String,
    bytes: u64,
    left: u64,
    hash: Sha256,
}

impl<W: Write> Writer<W> {
    /// Starts a backup.
    pub(super) fn begin(out: W, about: &About) -> io::Result<Self> {
        let created_ms = about.created_ms;
        let mut writer = Self { out, sums: Vec::new(), open: None, created_ms };
        writer.whole(ABOUT, &serde_json::to_vec_pretty(about)?)?;
        Ok(writer)
    }

    /// Starts the next file of a shard.
    pub(super) fn file(&mut self, shard: u32, name: &str, bytes: u64) -> io::Result<()> {
        self.end_file()?;
        self.start(format!("shard-{shard:010}/{name}"), bytes)
    }

    /// Adds bytes to the file.
    pub(super) fn data(&mut self, data: &[u8]) -> io::Result<()> {
        let open = self.open.as_mut().ok_or_else(|| io::Error::other("data without a file"))?;
        open.left = open
            .left
            .checked_sub(data.len() as u64)
            .ok_or_else(|| io::Error::other(format!("{} is longer than announced", open.name)))?;
        open.hash.update(data);
        self.out.write_all(data)
    }

    /// Completes the backup; returns the underlying writer, and the number and total size of the files.
    pub(super) fn finish(mut self) -> io::Result<(W, usize, u64)> {
        self.end_file()?;
        let (files, bytes) = (self.sums.len(), self.sums.iter().map(|sum| sum.bytes).sum());
        let sums = Sums { files: std::mem::take(&mut self.sums) };
        self.whole(SUMS, &serde_json::to_vec_pretty(&sums)?)?;
        self.out.write_all(&[0; 2 * BLOCK])?;
        Ok((self.out, files, bytes))
    }

    fn whole(&mut self, name: &str, content: &[u8]) -> io::Result<()> {
        self.start(name.to_owned(), content.len() as u64)?;
        self.data(content)?;
        self.end_file()
    }

    fn start(&mut self, name: String, bytes: u64) -> io::Result<()> {
        let mut header = tar::Header::new_ustar();
        header.set_path(&name)?;
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(u64::try_from(self.created_ms / 1000).unwrap_or_default());
        header.set_entry_type(tar::EntryType::Regular);
        header.set_cksum();
        self.out.write_all(header.as_bytes())?;
        self.open = Some(Open { name, bytes, left: bytes, hash: Sha256::new() });
        Ok(())
    }

    fn end_file(&mut self) -> io::Result<()> {
        let Some(Open { name, bytes, left, hash }) = self.open.take() else { return Ok(()) };
        if left > 0 {
            return Err(io::Error::other(format!("{name} is {left} bytes short")));
        }
        let used = usize::try_from(bytes % BLOCK as u64).unwrap_or_default();
        if used > 0 {
            self.out.write_all([0; BLOCK].get(used..).unwrap_or_default())?;
        }
        self.sums.push(Sum { name, bytes, sha256: hash.finish() });
        Ok(())
    }
}

/// Reads a backup to its end, and checks it. `each` is called with each file of a shard: its number, name and
/// content, which it need not read completely.
pub(super) fn read(
    input: impl Read,
    mut each: impl FnMut(u32, &str, &mut dyn Read) -> Result<(), Fault>,
) -> Result<Archive, Fault> {
    let mut input = BufReader::with_capacity(1 << 20, input);
    // A pipe may deliver the first block in parts.
    let mut begin = Vec::new();
    input.by_ref().take(BLOCK as u64).read_to_end(&mut begin)?;
    let input = begin.as_slice().chain(input);
    if begin.starts_with(&ZSTD_MAGIC) {
        read_tar(zstd::stream::read::Decoder::with_buffer(input)?, &mut each)
    } else if begin.starts_with(&GZIP_MAGIC) {
        // `gzip` may have packed a backup that was compressed already.
        let mut unpacked = flate2::bufread::MultiGzDecoder::new(input);
        let mut inner = Vec::new();
        unpacked.by_ref().take(ZSTD_MAGIC.len() as u64).read_to_end(&mut inner)?;
        let unpacked = inner.as_slice().chain(unpacked);
        if inner == ZSTD_MAGIC {
            read_tar(zstd::stream::read::Decoder::new(unpacked)?, &mut each)
        } else {
            read_tar(unpacked, &mut each)
        }
    } else if let Some((_, packer)) = OTHER_PACKERS.iter().find(|it| begin.starts_with(it.0)) {
        Err(damaged(format!("it is compressed with {packer}: decompress it first")))
    } else {
        read_tar(input, &mut each)
    }
}

fn read_tar(
    input: impl Read,
    each: &mut dyn FnMut(u32, &str, &mut dyn Read) -> Result<(), Fault>,
) -> Result<Archive, Fault> {
    let mut tar = tar::Archive::new(input);
    let (archive, end) = read_entries(&mut tar, each)?;
    // Only padding may follow. In a file that was appended to, the first backup is the oldest one.
    for (position, byte) in (end..).zip(BufReader::new(tar.into_inner()).bytes()) {
        if byte? != 0 {
            return Err(damaged(format!(
                "other data follows the backup, after {position} uncompressed bytes; if several backups were joined, split the file there"
            )));
        }
    }
    Ok(archive)
}

/// Reads up to the end of the checksums, and returns that position too.
fn read_entries(
    tar: &mut tar::Archive<impl Read>,
    each: &mut dyn FnMut(u32, &str, &mut dyn Read) -> Result<(), Fault>,
) -> Result<(Archive, u64), Fault> {
    let (mut about, mut found): (Option<About>, Vec<Sum>) = (None, Vec::new());
    let mut names = BTreeSet::new();
    // Read raw entries: a backup has no extended headers, and the library would read those into memory as a whole.
    for entry in tar.entries()?.raw(true) {
        let entry = entry.map_err(|error| match Fault::from(error) {
            // The library's message has raw bytes of the file.
            Fault::Damaged(_) if about.is_none() => {
                damaged("not a backup: it is not a tar archive")
            }
            fault => fault,
        })?;
        if found.len() >= FILES_MAX {
            return Err(damaged("more files than a backup can have"));
        }
        let name = checked_name(&entry)?;
        let bytes = entry.header().size()?;
        if !names.insert(name.clone()) {
            return Err(damaged(format!("'{name}' comes twice")));
        }
        let mut content = Hashing { inner: entry, hash: Sha256::new(), bytes: 0 };
        match (name.as_str(), &about) {
            (ABOUT, None) => about = Some(parse_about(&json(&mut content, bytes)?)?),
            (_, None) => {
                return Err(damaged(format!("not a backup: it does not begin with {ABOUT}")));
            }
            (SUMS, Some(about)) => {
                let sums: Sums = serde_json::from_slice(&json(&mut content, bytes)?)
                    .map_err(|error| damaged(format!("{SUMS}: {error}")))?;
                if let Some(wrong) = difference(&sums.files, &found) {
                    return Err(damaged(wrong));
                }
                let end = content.inner.raw_file_position() + bytes;
                return Ok((Archive { about: about.clone(), sums: found }, end));
            }
            (name, Some(_)) => {
                let (shard, file) = shard_file(name).ok_or_else(|| {
                    damaged(format!("file '{name}' does not belong to any shard"))
                })?;
                each(shard, file, &mut content)?;
            }
        }
        io::copy(&mut content, &mut io::sink())?;
        if content.bytes != bytes {
            return Err(damaged(format!("'{name}' is truncated")));
        }
        let sha256 = content.hash.finish();
        found.push(Sum { name, bytes, sha256 });
    }
    Err(damaged(format!("truncated: it does not end with {SUMS}")))
}

fn parse_about(content: &[u8]) -> Result<About, Fault> {
    #[derive(Deserialize)]
    struct Versioned {
        format: u32,
    }
    let wrong = |error: serde_json::Error| damaged(format!("{ABOUT}: {error}"));
    let Versioned { format } = serde_json::from_slice(content).map_err(wrong)?;
    if format != FORMAT {
        return Err(Fault::Format(format));
    }
    serde_json::from_slice(content).map_err(wrong)
}

fn json(content: &mut impl Read, bytes: u64) -> Result<Vec<u8>, Fault> {
    if bytes > JSON_BYTES_MAX {
        return Err(damaged("its description is too long"));
    }
    let mut read = Vec::new();
    content.take(JSON_BYTES_MAX).read_to_end(&mut read)?;
    Ok(read)
}

/// Returns the first difference between expected and actual checksums.
fn difference(expected: &[Sum], found: &[Sum]) -> Option<String> {
    let differs = expected.iter().zip(found).find(|(expected, found)| expected != found);
    if let Some((expected, found)) = differs {
        if expected.name != found.name {
            return Some(format!("'{}' was found in place of '{}'", found.name, expected.name));
        }
        return Some(format!("'{}' is damaged: its checksum differs", found.name));
    }
    let missing = expected.get(found.len()).map(|sum| format!("'{}' is missing", sum.name));
    missing.or_else(|| {
        found.get(expected.len()).map(|sum| format!("'{}' is not part of the backup", sum.name))
    })
}

/// Refuses entries that are no plain files in the folder of a shard.
fn checked_name(entry: &tar::Entry<'_, impl Read>) -> Result<String, Fault> {
    let path = entry.path_bytes();
    let name = std::str::from_utf8(&path).map_err(|_| damaged("a file name is not UTF-8"))?;
    if entry.header().entry_type() != tar::EntryType::Regular {
        return Err(damaged(format!("'{}' is not a regular file", name.escape_debug())));
    }
    let is_ours = name == ABOUT || name == SUMS || shard_file(name).is_some();
    if is_ours {
        Ok(name.to_owned())
    } else {
        Err(damaged(format!("unexpected file in the backup: '{}'", name.escape_debug())))
    }
}

/// Parses a name such as `shard-0000000001/MANIFEST`.
fn shard_file(name: &str) -> Option<(u32, &str)> {
    let (folder, file) = name.strip_prefix("shard-")?.split_once('/')?;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
    let is_number = folder.len() == 10 && folder.bytes().all(|byte| byte.is_ascii_digit());
    let is_file = !file.is_empty() && !file.starts_with('.') && file.bytes().all(is_plain);
    (is_number && is_file).then_some((folder.parse().ok()?, file))
}

struct Hashing<R> {
    inner: R,
    hash: Sha256,
    bytes: u64,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.inner.read(into)?;
        self.hash.update(into.get(..read).unwrap_or_default());
        self.bytes += read as u64;
        Ok(read)
    }
}
