//! A disk that keeps a bounded number of segments open and mapped.
//!
//! A file that [rests](DiskFile::rest) is closed when others need its place, and opened again at its next use. A file
//! that is written stays open, so no error of a sync is lost. A handle must survive the removal of its name: such a
//! file is mapped instead of closed, which keeps its content without a descriptor.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::File,
    io::{self, IoSlice},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use rustix::process::{Resource, getrlimit};

use super::{Access, Disk, DiskFile, FileViews, Privacy, Space, is_out_of_files};

/// Segments that are closed, one after the other, to get a descriptor that the system has refused.
const CLOSED_FOR_ONE_MAX: usize = 8;

/// The limits of [`FilePool::alone`]: its open segments, and half of the maps that the kernel allows by default.
const OPEN_ALONE_MAX: u64 = 1000;
const MAPS_ALONE_MAX: u64 = 32_000;

/// The open segments and the maps of one node.
#[derive(Debug)]
pub struct FilePool {
    open_max: u64,
    maps_max: u64,
    maps: Arc<AtomicU64>,
    /// Numbers the handles, and the places in `resting`.
    next_number: AtomicU64,
    /// The handles whose file still has its name.
    named: Mutex<BTreeMap<(PathBuf, u64), Weak<PooledFile>>>,
    /// The open files that may be closed, the next one first.
    resting: Mutex<BTreeMap<u64, Weak<PooledFile>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FilePool {
    /// Returns a pool with at most `open_max` full segments open, and `maps_max` maps of segments and sidecars.
    pub fn new(open_max: u64, maps_max: u64) -> Arc<Self> {
        Arc::new(Self {
            open_max: open_max.max(1),
            maps_max,
            maps: Arc::default(),
            next_number: AtomicU64::new(0),
            named: Mutex::default(),
            resting: Mutex::default(),
        })
    }

    /// Returns a disk with a pool of its own, for a program that is no node and shares its limits with other code.
    pub fn alone(inner: Arc<dyn Disk>) -> Arc<dyn Disk> {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::new((files / 4).min(OPEN_ALONE_MAX), MAPS_ALONE_MAX).disk(inner)
    }

    /// Returns a disk whose files draw on this pool. They must be renamed and removed through such a disk only.
    pub fn disk(self: &Arc<Self>, inner: Arc<dyn Disk>) -> Arc<dyn Disk> {
        Arc::new(PooledDisk { inner, pool: Arc::clone(self) })
    }

    /// Returns the number of full segments that are open, and its limit.
    pub fn open_segments(&self) -> (u64, u64) {
        (lock(&self.resting).len() as u64, self.open_max)
    }

    /// Returns the number of maps, and its limit.
    pub fn maps(&self) -> (u64, u64) {
        (self.maps.load(Ordering::Relaxed), self.maps_max)
    }

    fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Ordering::Relaxed)
    }

    /// Closes files until at most `left` are open.
    fn close_down_to(&self, left: u64) {
        // Each file that was used gets a second chance, but busy readers must not keep this loop going.
        let mut chances = self.open_max;
        loop {
            let next = {
                let mut resting = lock(&self.resting);
                if resting.len() as u64 <= left { None } else { resting.pop_first() }
            };
            let Some((place, file)) = next else { return };
            if let Some(file) = file.upgrade() {
                file.close(place, &mut chances);
            }
        }
    }

    /// Lets the handles of a file, or of all files in a directory, do without their names.
    fn release_names(&self, path: &Path) {
        let files: Vec<_> = {
            let named = lock(&self.named);
            let from = named.range((path.to_owned(), 0)..);
            let below = from.take_while(|((name, _), _)| name.starts_with(path));
            below.map(|(_, file)| Weak::clone(file)).collect()
        };
        for file in files.iter().filter_map(Weak::upgrade) {
            // If it cannot be opened, its readers get that error.
            let _opened = file.handle(|state| state.is_named = false);
            lock(&file.state).is_named = false;
            lock(&self.named).remove(&file.name);
        }
    }

    /// Maps a file, unless the pool has no map left.
    fn map(&self, file: &dyn DiskFile, len: u64) -> Option<Bytes> {
        let take = |used| (used < self.maps_max).then_some(used + 1);
        self.maps.try_update(Ordering::Relaxed, Ordering::Relaxed, take).ok()?;
        let mut counted = CountedMap { bytes: Bytes::new(), maps: Arc::clone(&self.maps) };
        counted.bytes = file.map(len)?;
        Some(Bytes::from_owner(counted))
    }
}

/// A map that counts until its last slice is dropped.
struct CountedMap {
    bytes: Bytes,
    maps: Arc<AtomicU64>,
}

impl AsRef<[u8]> for CountedMap {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for CountedMap {
    fn drop(&mut self) {
        self.maps.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct PooledDisk {
    inner: Arc<dyn Disk>,
    pool: Arc<FilePool>,
}

impl PooledDisk {
    fn adopt(&self, path: &Path, access: Access, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let file = Arc::new_cyclic(|this| PooledFile {
            this: Weak::clone(this),
            disk: Arc::clone(&self.inner),
            pool: Arc::clone(&self.pool),
            name: (path.to_owned(), self.pool.number()),
            access,
            state: Mutex::new(State {
                handle: Some(Handle::Open(file)),
                is_named: true,
                ..State::default()
            }),
        });
        lock(&self.pool.named).insert(file.name.clone(), Arc::downgrade(&file));
        file
    }
}

impl Disk for PooledDisk {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        self.inner.list(dir)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.adopt(path, Access::ReadWrite, self.inner.create(path)?))
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.adopt(path, access, self.inner.open(path, access)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.pool.release_names(from);
        self.pool.release_names(to);
        self.inner.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.pool.release_names(path);
        self.inner.remove(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.pool.release_names(dir);
        self.inner.remove_dir_all(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.inner.exists(path)
    }

    fn make_private(&self, dir: &Path) -> io::Result<Privacy> {
        self.inner.make_private(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.inner.sync_dir(dir)
    }

    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.inner.space(dir)
    }

    fn birth(&self, path: &Path) -> io::Result<Option<u128>> {
        self.inner.birth(path)
    }
}

#[derive(Debug)]
struct PooledFile {
    this: Weak<Self>,
    disk: Arc<dyn Disk>,
    pool: Arc<FilePool>,
    /// Its key in [`FilePool::named`].
    name: (PathBuf, u64),
    access: Access,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the file is closed.
    handle: Option<Handle>,
    is_named: bool,
    /// Whether the file was used since the pool last tried to close it.
    is_used: bool,
    /// Its key in [`FilePool::resting`].
    place: Option<u64>,
    views: Vec<Weak<dyn FileViews>>,
}

#[derive(Clone, Debug)]
enum Handle {
    Open(Arc<dyn DiskFile>),
    /// The content of a file that has lost its name.
    Mapped(Bytes),
}

impl PooledFile {
    /// Returns the handle, and opens the file if it is closed. `change` runs before the pool can close it again.
    fn handle(&self, change: impl Fn(&mut State)) -> io::Result<Handle> {
        let mut tries_left = CLOSED_FOR_ONE_MAX;
        loop {
            let mut state = lock(&self.state);
            if let Some(handle) = state.handle.clone() {
                state.is_used = true;
                change(&mut state);
                return Ok(handle);
            }
            if !state.is_named {
                return Err(io::Error::other("the file was removed, and could not be kept open"));
            }
            match self.disk.open(&self.name.0, self.access) {
                Ok(file) => {
                    let handle = state.handle.insert(Handle::Open(file)).clone();
                    self.enqueue(&mut state);
                    change(&mut state);
                    drop(state);
                    self.pool.close_down_to(self.pool.open_max);
                    return Ok(handle);
                }
                // Connections may have taken all other descriptors. Reads go on with those of the pool.
                Err(error) if is_out_of_files(&error) && tries_left > 0 => {
                    drop(state);
                    tries_left -= 1;
                    self.pool.close_down_to(self.pool.open_segments().0.saturating_sub(1));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the file for a change that a sync will follow. It stays open until it rests again.
    fn writable(&self) -> io::Result<Arc<dyn DiskFile>> {
        match self.handle(|state| self.dequeue(state))? {
            Handle::Open(file) => Ok(file),
            Handle::Mapped(_) => Err(io::Error::other("the file was removed or renamed")),
        }
    }

    fn enqueue(&self, state: &mut State) {
        if state.place.is_none() && matches!(state.handle, Some(Handle::Open(_))) {
            let place = *state.place.insert(self.pool.number());
            lock(&self.pool.resting).insert(place, Weak::clone(&self.this));
        }
    }

    fn dequeue(&self, state: &mut State) {
        if let Some(place) = state.place.take() {
            lock(&self.pool.resting).remove(&place);
        }
    }

    /// Closes the file that the pool has taken from `place`, unless it was used and a second chance is left.
    fn close(&self, place: u64, chances: &mut u64) {
        let mut state = lock(&self.state);
        if state.place.take_if(|own| *own == place).is_none() {
            return;
        }
        let views: Vec<_> = state.views.iter().filter_map(Weak::upgrade).collect();
        let mut is_used = std::mem::take(&mut state.is_used);
        for views in &views {
            is_used |= views.take_used();
        }
        if is_used && *chances > 0 {
            *chances -= 1;
            return self.enqueue(&mut state);
        }
        let Some(Handle::Open(file)) = state.handle.clone() else { return };
        if state.is_named {
            state.handle = None;
        } else if let Some(map) = file.len().ok().and_then(|len| self.pool.map(&*file, len)) {
            state.handle = Some(Handle::Mapped(map));
        }
        drop(state);
        for views in views {
            views.release();
        }
    }
}

impl Drop for PooledFile {
    fn drop(&mut self) {
        self.dequeue(&mut lock(&self.state));
        lock(&self.pool.named).remove(&self.name);
    }
}

impl DiskFile for PooledFile {
    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.writable()?.write_at(position, slices)
    }

    fn read_at(&self, position: u64, into: &mut [u8]) -> io::Result<usize> {
        match self.handle(|_| ())? {
            Handle::Open(file) => file.read_at(position, into),
            Handle::Mapped(map) => {
                let rest = usize::try_from(position).ok().and_then(|start| map.get(start..));
                io::Read::read(&mut rest.unwrap_or_default(), into)
            }
        }
    }

    fn len(&self) -> io::Result<u64> {
        match self.handle(|_| ())? {
            Handle::Open(file) => file.len(),
            Handle::Mapped(map) => Ok(map.len() as u64),
        }
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        match self.handle(|_| ())? {
            Handle::Open(file) => file.truncate(len),
            // The unused tail of a removed segment is freed together with the rest.
            Handle::Mapped(_) => Ok(()),
        }
    }

    fn allocate(&self, from: u64, len: u64) -> io::Result<()> {
        self.writable()?.allocate(from, len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.writable()?.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.writable()?.sync_all()
    }

    fn will_need(&self, position: u64, len: u64) {
        if let Ok(Handle::Open(file)) = self.handle(|_| ()) {
            file.will_need(position, len);
        }
    }

    fn map_source(&self) -> Option<Arc<File>> {
        match self.handle(|_| ()).ok()? {
            Handle::Open(file) => file.map_source(),
            Handle::Mapped(_) => None,
        }
    }

    fn map(&self, len: u64) -> Option<Bytes> {
        match self.handle(|_| ()).ok()? {
            Handle::Open(file) => self.pool.map(&*file, len),
            Handle::Mapped(map) => usize::try_from(len)
                .ok()
                .filter(|len| *len <= map.len())
                .map(|len| map.slice(..len)),
        }
    }

    fn rest(&self, views: Option<Weak<dyn FileViews>>) {
        let mut state = lock(&self.state);
        state.views.retain(|views| views.strong_count() > 0);
        state.views.extend(views);
        state.is_used = false;
        self.enqueue(&mut state);
        drop(state);
        self.pool.close_down_to(self.pool.open_max);
    }
}

#[cfg(test)]
mod tests;
