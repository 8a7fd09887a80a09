//! A base: the files of a shard's checkpoint, end to end in parts, and their list.

use std::{pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use prkdb_storage::{CopyScan, ShardCopy};
use prkdb_types::ErrorCode;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use crate::{Base, Error, Folder, OBJECT_BYTES, Result, blocking, folder::json, names};

/// Parts of one base that are uploaded at once.
const PUTS_AT_ONCE: usize = 2;
/// Parts that are downloaded at once.
const GETS_AT_ONCE: usize = 8;
/// Attempts to upload a part. A base that fails releases its files, and begins again.
const ATTEMPTS_MAX: u32 = 3;

/// The names and lengths of the files, in order.
type Files = Vec<(String, u64)>;

fn object_names(base: &str, parts: u32) -> Vec<String> {
    (0..parts).map(|number| names::part(base, number)).chain([names::files(base)]).collect()
}

/// Cuts the files of a copy into parts, and verifies them.
struct Cutter {
    copy: ShardCopy,
    scan: CopyScan,
    file: usize,
    position: u64,
}

impl Cutter {
    /// Returns the next part; an empty one after the last.
    fn next(&mut self) -> Result<Vec<u8>> {
        let mut content = Vec::new();
        while let Some(file) =
            self.copy.parts.get(self.file).filter(|_| content.len() < OBJECT_BYTES)
        {
            if self.position == 0 {
                self.scan.file(&file.name);
            }
            let bytes = file.read(self.position, OBJECT_BYTES - content.len())?;
            self.scan.data(&bytes);
            content.extend_from_slice(&bytes);
            self.position += bytes.len() as u64;
            if self.position >= file.len {
                (self.file, self.position) = (self.file + 1, 0);
            }
        }
        if content.is_empty() {
            self.scan.finish();
        }
        match self.scan.take_damaged().first() {
            Some(place) => {
                Err(Error::new(ErrorCode::Corrupt, format!("its log is damaged: {place}")))
            }
            None => Ok(content),
        }
    }
}

impl Folder {
    /// Uploads a copy of a shard, which was begun at a page and a time. Each part in memory has a permit of `room`.
    ///
    /// # Errors
    /// The objects of a failed upload are deleted. If that fails too, a sweep deletes them after the next base.
    pub async fn put_base(
        &self,
        shard: u32,
        copy: ShardCopy,
        (page, time_ms): (u64, i64),
        room: Arc<Semaphore>,
    ) -> Result<Base> {
        let (index, generation) = (copy.version.applied.index, copy.version.generation);
        let name = names::of_shard(names::BASE, shard, index, page)?;
        let bytes = copy.parts.iter().map(|file| file.len).sum();
        let mut parts = 0;
        if let Err(error) = self.put_parts(&name, copy, room, &mut parts).await {
            let _left_to_a_sweep = self.delete(&object_names(&name, parts)).await;
            return Err(error);
        }
        Ok(Base { name, index, page, time_ms, generation, parts, bytes })
    }

    /// Uploads the objects of a base. `parts` counts the parts whose upload has begun.
    async fn put_parts(
        &self,
        name: &str,
        copy: ShardCopy,
        room: Arc<Semaphore>,
        parts: &mut u32,
    ) -> Result<()> {
        let files: Files = copy.parts.iter().map(|file| (file.name.clone(), file.len)).collect();
        let mut cutter = Cutter { copy, scan: CopyScan::default(), file: 0, position: 0 };
        let (mut puts, mut result) = (std::collections::VecDeque::new(), Ok(()));
        while result.is_ok() {
            let permit = Arc::clone(&room).acquire_owned().await;
            let content;
            (content, cutter) = blocking(move || (cutter.next(), cutter)).await?;
            let content = match content {
                Ok(content) if !content.is_empty() => content,
                end => {
                    result = end.map(drop);
                    break;
                }
            };
            let (folder, part) = (self.clone(), names::part(name, *parts));
            puts.push_back(AbortOnDropHandle::new(tokio::spawn(async move {
                let _permit = permit;
                folder.put_patiently(&part, content).await
            })));
            *parts += 1;
            if puts.len() >= PUTS_AT_ONCE
                && let Some(put) = puts.pop_front()
            {
                result = put.await?;
            }
        }
        // Also after a failure, so that no part arrives after its deletion.
        for put in puts {
            result = result.and(put.await?);
        }
        result?;
        self.put_patiently(&names::files(name), json(&files)).await
    }

    async fn put_patiently(&self, name: &str, content: Vec<u8>) -> Result<()> {
        for _ in 1..ATTEMPTS_MAX {
            if self.put(name, content.clone()).await.is_ok() {
                return Ok(());
            }
        }
        self.put(name, content).await
    }

    /// Checks that the store lists every object of a base.
    pub async fn check_base(&self, base: &Base) -> Result<()> {
        let listed = self.list(&base.name, None, usize::MAX).await?;
        let mut all = object_names(&base.name, base.parts).into_iter();
        match all.find(|name| listed.binary_search(name).is_err()) {
            Some(name) => Err(Error::damaged(&self.path(&name), "is missing")),
            None => Ok(()),
        }
    }
}

/// Reads the files of a base in pieces, and verifies them like those of a backup.
pub(crate) struct Reader {
    /// The base's name in the store.
    path: String,
    files: std::vec::IntoIter<(String, u64)>,
    parts: Pin<Box<dyn Stream<Item = Result<Bytes>> + Send>>,
    part: Bytes,
    /// The bytes that the current file still lacks.
    left: u64,
    scan: CopyScan,
}

pub(crate) enum Piece {
    /// The next file begins.
    File(String),
    Data(Bytes),
}

impl Reader {
    pub(crate) async fn open(folder: &Folder, base: &Base) -> Result<Self> {
        let path = folder.path(&base.name);
        let files: Files = folder.read_json(&names::files(&base.name)).await?;
        if files.iter().any(|(name, _)| name.contains('/') || name.starts_with('.')) {
            return Err(Error::damaged(&path, "refers to a file outside its shard"));
        }
        let (folder, name) = (folder.clone(), base.name.clone());
        let parts = stream::iter(0..base.parts).map(move |number| {
            let (folder, part) = (folder.clone(), names::part(&name, number));
            AbortOnDropHandle::new(tokio::spawn(async move { folder.read(&part).await }))
        });
        let parts = Box::pin(parts.buffered(GETS_AT_ONCE).map(|read| read?));
        let (files, scan) = (files.into_iter(), CopyScan::default());
        Ok(Self { path, files, parts, part: Bytes::new(), left: 0, scan })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Piece>> {
        let piece = if self.left > 0 {
            while self.part.is_empty() {
                let next = self.parts.try_next().await?;
                self.part = next.ok_or_else(|| Error::damaged(&self.path, "is truncated"))?;
            }
            let len = usize::try_from(self.left).unwrap_or(usize::MAX).min(self.part.len());
            let data = self.part.split_to(len);
            self.left -= len as u64;
            self.scan.data(&data);
            Some(Piece::Data(data))
        } else if let Some((name, len)) = self.files.next() {
            self.left = len;
            self.scan.file(&name);
            Some(Piece::File(name))
        } else {
            self.scan.finish();
            None
        };
        match self.scan.take_damaged().first() {
            Some(place) => Err(Error::damaged(&self.path, format_args!("is damaged: {place}"))),
            None => Ok(piece),
        }
    }
}
