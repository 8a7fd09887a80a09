//! The envelope of every object: its own name, an index, and compressed blocks. A checksum covers each byte.

use bytes::{Buf as _, BufMut as _, Bytes};
use prkdb_types::{
    ErrorCode,
    batch::{Compression, DecompressLimit},
    crc32c,
};

use crate::{Error, Result};

/// An object ends with the entry that brings its content to this size.
pub const OBJECT_BYTES: usize = 8 << 20;
/// The largest content that is read: an object, and an entry of the largest size.
pub(crate) const CONTENT_BYTES_MAX: usize = 96 << 20;

const MAGIC: &[u8; 8] = b"PRKDBARC";
const FORMAT: u32 = 1;
/// Magic, format and their checksum. Every later format begins the same way.
const PREAMBLE_BYTES: usize = 16;
const BLOCK_BYTES: usize = 1 << 20;
/// Stored length, plain length and checksum. Equal lengths mean that the block is not compressed.
const BLOCK_HEADER_BYTES: usize = 12;

fn short(len: usize) -> u32 {
    u32::try_from(len).expect("an object is far below 4 GiB")
}

pub(crate) fn encode(name: &str, content: &[u8]) -> Bytes {
    assert!(content.len() <= CONTENT_BYTES_MAX, "an object that is written can be read");
    let blocks = content.chunks(BLOCK_BYTES);
    let mut head = MAGIC.to_vec();
    head.put_u32_le(FORMAT);
    head.put_u32_le(crc32c(&head));
    head.put_u32_le(short(name.len()));
    head.put_slice(name.as_bytes());
    head.put_u32_le(short(blocks.len()));
    let head_bytes = head.len() + blocks.len() * BLOCK_HEADER_BYTES + 4;
    let mut object = Vec::with_capacity(head_bytes + content.len() + BLOCK_BYTES / 64);
    object.resize(head_bytes, 0);
    for block in blocks {
        let start = object.len();
        let is_packed = Compression::Lz4.compress(block, &mut object).is_ok();
        if !is_packed || object.len() - start >= block.len() {
            object.truncate(start);
            object.extend_from_slice(block);
        }
        let (_, stored) = object.split_at(start);
        head.put_u32_le(short(stored.len()));
        head.put_u32_le(short(block.len()));
        head.put_u32_le(crc32c(stored));
    }
    head.put_u32_le(crc32c(&head));
    object.split_at_mut(head_bytes).0.copy_from_slice(&head);
    object.into()
}

pub(crate) fn decode(name: &str, object: &Bytes) -> Result<Bytes> {
    let damaged = |what: &str| Error::damaged(name, format_args!("is damaged: {what}"));
    let format = format_of(object)
        .ok_or_else(|| damaged("it does not start with the header of an archive object"))?;
    if format != FORMAT {
        let message = format!("object {name} has format {format}, which needs a newer prkdb");
        return Err(Error::new(ErrorCode::NewerFormat, message));
    }
    let (own_name, mut index, mut rest) =
        split(object).ok_or_else(|| damaged("its header does not match its checksum"))?;
    if own_name != name.as_bytes() {
        return Err(damaged(&format!("it is a copy of {}", String::from_utf8_lossy(&own_name))));
    }
    let mut content = Vec::with_capacity(object.len());
    while index.has_remaining() {
        let (stored, plain) = (index.get_u32_le() as usize, index.get_u32_le() as usize);
        let block = take(&mut rest, stored).ok_or_else(|| damaged("it is truncated"))?;
        if crc32c(&block) != index.get_u32_le() {
            let position = object.len() - rest.len() - stored;
            return Err(damaged(&format!(
                "the block at byte {position} does not match its checksum"
            )));
        }
        let codec = if stored == plain { Compression::None } else { Compression::Lz4 };
        let block = codec.decompress(block, DecompressLimit::new(BLOCK_BYTES)).ok();
        let block =
            block.filter(|it| it.len() == plain && content.len() + plain <= CONTENT_BYTES_MAX);
        content
            .extend_from_slice(&block.ok_or_else(|| damaged("a block has an unexpected length"))?);
    }
    if rest.is_empty() {
        Ok(content.into())
    } else {
        Err(damaged("there are extra bytes after its last block"))
    }
}

fn format_of(object: &[u8]) -> Option<u32> {
    let mut rest = object.strip_prefix(MAGIC)?;
    let (format, crc) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
    (crc32c(object.get(..PREAMBLE_BYTES - 4)?) == crc).then_some(format)
}

/// Returns the name, the index and the blocks, if the header matches its checksum.
fn split(object: &Bytes) -> Option<(Bytes, Bytes, Bytes)> {
    let mut rest = object.slice(PREAMBLE_BYTES..);
    let name_bytes = rest.try_get_u32_le().ok()? as usize;
    let name = take(&mut rest, name_bytes)?;
    let blocks = rest.try_get_u32_le().ok()? as usize;
    let index = take(&mut rest, blocks.checked_mul(BLOCK_HEADER_BYTES)?)?;
    let head = object.get(..object.len() - rest.len())?;
    (crc32c(head) == rest.try_get_u32_le().ok()?).then_some((name, index, rest))
}

/// Splits the first bytes off; `None` if there are fewer.
pub(crate) fn take(from: &mut Bytes, len: usize) -> Option<Bytes> {
    (len <= from.len()).then(|| from.split_to(len))
}

#[cfg(test)]
mod tests {
    use prkdb_storage::clock::{Rng as _, SeededRng};

    use super::*;

    #[test]
    fn content_reads_back_whether_it_shrinks_or_not() {
        let mut noise = vec![0; BLOCK_BYTES + 5];
        SeededRng::new(1).fill(&mut noise);
        for content in [Vec::new(), vec![7; 2 * BLOCK_BYTES], noise] {
            let object = encode("a/b", &content);
            assert!(object.len() < content.len() + 100);
            assert_eq!(decode("a/b", &object).unwrap(), content);
        }
    }

    #[test]
    fn every_changed_byte_and_every_cut_is_damage() {
        let object = encode("a/b", &b"abcd".repeat(50));
        for at in 0..object.len() {
            let mut changed = object.to_vec();
            changed[at] ^= 1;
            for wrong in [changed.into(), object.slice(..at)] {
                let error = decode("a/b", &wrong).unwrap_err();
                assert!(error.is_damage() && error.message.contains("a/b"), "{at}: {error}");
            }
        }
        assert!(decode("a/c", &object).unwrap_err().message.contains("a copy of a/b"));
        assert!(decode("a/b", &[&object[..], b"x"].concat().into()).unwrap_err().is_damage());
    }

    #[test]
    fn a_later_format_is_not_damage() {
        let mut object = MAGIC.to_vec();
        object.put_u32_le(FORMAT + 1);
        object.put_u32_le(crc32c(&object));
        assert_eq!(decode("a", &object.into()).unwrap_err().code, ErrorCode::NewerFormat);
    }
}
