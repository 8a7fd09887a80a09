//! A store in a directory. An object is written under another name, synced, and linked: a link never replaces a file.

use std::{
    collections::BinaryHeap,
    fs::{self, DirBuilder, File},
    io::{self, ErrorKind, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prkdb_types::ErrorCode;
use tokio::sync::Semaphore;

use super::Store;
use crate::{Error, Result, names, object::CONTENT_BYTES_MAX};

/// Calls to the file system at once. A mount that hangs blocks no more threads than this.
const CALLS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
    calls: Arc<Semaphore>,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Self {
        Self { root, calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    /// Runs work on the path of a name.
    fn call<T: Send + 'static>(
        &self,
        (action, name): (&'static str, &str),
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        let path = self.root.join(name);
        Box::pin(async move {
            let permit = Arc::clone(&self.calls).acquire_owned().await;
            crate::blocking(move || {
                let _permit = permit;
                work(&path).map_err(|error| {
                    let message = format!("{action} {}: {error}", path.display());
                    match error.kind() {
                        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Error::full(message),
                        _ => Error::new(ErrorCode::Io, message),
                    }
                })
            })
            .await?
        })
    }
}

impl Store for Directory {
    fn create(&self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<bool>> {
        // Only the marker begins a folder. Otherwise the journal would go on in a folder that has lost its objects.
        let (cluster, rest) = name.split_once('/').unwrap_or_default();
        let folder = (rest != names::MARKER).then(|| self.root.join(cluster));
        self.call(("write", &name), move |path| {
            folder.map(fs::metadata).transpose()?;
            create(path, &bytes)
        })
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Option<Bytes>>> {
        self.call(("read", &name), |path| {
            let Some(file) = if_there(File::open(path))? else { return Ok(None) };
            // A longer file is no object, which its reader finds out.
            let len = file.metadata()?.len().min(2 * CONTENT_BYTES_MAX as u64);
            let mut bytes = Vec::with_capacity(usize::try_from(len).unwrap_or_default());
            file.take(len).read_to_end(&mut bytes)?;
            Ok(Some(bytes.into()))
        })
    }

    fn list(
        &self,
        folder: String,
        after: Option<String>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Vec<String>>> {
        let prefix = folder.clone();
        self.call(("list", &folder), move |path| {
            let mut first = BinaryHeap::new();
            visit_files(path, &prefix, &mut |name| {
                if after.as_ref().is_none_or(|after| name > *after) {
                    first.push(name);
                    if first.len() > count_max {
                        first.pop();
                    }
                }
            })?;
            Ok(first.into_sorted_vec())
        })
    }

    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        self.call(("list", ""), |path| {
            let mut names = Vec::new();
            for entry in if_there(fs::read_dir(path))?.into_iter().flatten() {
                names.extend(entry?.file_name().into_string());
            }
            names.sort_unstable();
            Ok(names)
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<()>> {
        self.call(("delete in", ""), move |root| {
            for name in names {
                let path = root.join(&name);
                if_there(fs::remove_file(&path))?;
                if let Some(base) = path.parent().filter(|_| name.matches('/').count() > 3) {
                    // It fails until the last part of the base is deleted.
                    let _removed = fs::remove_dir(base);
                }
            }
            Ok(())
        })
    }
}

fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn create(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
    create_dirs(dir)?;
    // A sweep removes one that a crash has left, together with the objects of its page.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}.tmp", names::random().map_err(io::Error::other)?));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    let linked = written.and_then(|()| fs::hard_link(&temporary, path));
    let _removed = fs::remove_file(&temporary);
    let is_new = match linked {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => false,
        linked => linked.map(|()| true)?,
    };
    File::open(dir)?.sync_all()?;
    Ok(is_new)
}

/// Creates a directory and its parents, with durable names.
fn create_dirs(dir: &Path) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| !dir.is_dir()) else { return Ok(()) };
    create_dirs(parent)?;
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}

fn visit_files(dir: &Path, prefix: &str, visit: &mut dyn FnMut(String)) -> io::Result<()> {
    for entry in if_there(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        let name = format!("{prefix}/{}", entry.file_name().to_string_lossy());
        match if_there(entry.file_type())? {
            Some(kind) if kind.is_dir() => visit_files(&entry.path(), &name, visit)?,
            Some(_) => visit(name),
            None => {}
        }
    }
    Ok(())
}
