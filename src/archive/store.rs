//! The places that hold objects, and the handle through which all requests pass.

mod directory;
mod patience;

use std::{
    collections::BTreeMap,
    fmt::Debug,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;

pub use self::patience::Patience;
use crate::{Error, Folder, Location, Result};

/// The longest that a request may take, with its repeats.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(120);

/// A bucket or a directory. Names have `/` between their steps. A request that fails may still take effect later.
pub trait Store: Send + Sync + Debug {
    /// Stores an object whole and durably, unless its name is taken. Returns whether it did.
    fn create(&self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<bool>>;

    fn get(&self, name: String) -> BoxFuture<'_, Result<Option<Bytes>>>;

    /// Returns the first names below a folder that come after the name `after`, at any depth and in order.
    fn list(
        &self,
        folder: String,
        after: Option<String>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Vec<String>>>;

    /// Returns the folders at the top.
    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>>>;

    /// Deletes objects. A missing one is no error.
    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<()>>;
}

/// The requests of a process.
#[derive(Clone, Debug, Default)]
pub struct Traffic {
    /// By method and result.
    pub requests: BTreeMap<[&'static str; 2], u64>,
    pub written_bytes: u64,
    pub read_bytes: u64,
}

/// An archive: a store with a folder for each cluster. A clone is another handle.
#[derive(Clone, Debug)]
pub struct Archive(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    url: String,
    store: Box<dyn Store>,
    traffic: Mutex<Traffic>,
    patience: OnceLock<Patience>,
}

impl Archive {
    /// Returns the archive in a directory, without touching it.
    pub fn in_directory(path: &Path) -> Self {
        let url = Location::Directory(path.to_owned()).to_string();
        Self::of_store(url, Box::new(directory::Directory::new(path.to_owned())))
    }

    pub fn of_store(url: String, store: Box<dyn Store>) -> Self {
        Self(Arc::new(Shared { url, store, traffic: Mutex::default(), patience: OnceLock::new() }))
    }

    /// Makes all handles of this archive retry their requests while the store is unavailable. Only the first call counts.
    #[must_use]
    pub fn with_patience(self, patience: Patience) -> Self {
        let _first = self.0.patience.set(patience);
        self
    }

    pub fn url(&self) -> &str {
        &self.0.url
    }

    pub fn traffic(&self) -> Traffic {
        self.counts().clone()
    }

    pub fn folder(&self, cluster: ClusterId) -> Folder {
        Folder { archive: self.clone(), cluster }
    }

    /// Returns the folder with a name; `None` if the name is not the ID of a cluster.
    pub fn folder_named(&self, name: &str) -> Option<Folder> {
        let id = ClusterId(u128::from_str_radix(name, 16).ok()?.to_be_bytes());
        (id.to_string() == name).then(|| self.folder(id))
    }

    /// Returns the folders of all clusters.
    ///
    /// # Errors
    /// [`ErrorCode::ArchiveNotFound`] if there is none.
    pub async fn folders(&self) -> Result<Vec<Folder>> {
        let names = self.request("list", &|| self.0.store.folders(), |_| "ok").await?;
        let folders: Vec<Folder> =
            names.iter().filter_map(|name| self.folder_named(name)).collect();
        if folders.is_empty() {
            let message = format!("there is no archive at {}", self.url());
            return Err(Error::new(ErrorCode::ArchiveNotFound, message)
                .with_hint("use the same URL as in serve --archive, without the cluster ID; a directory must be mounted on this machine"));
        }
        Ok(folders)
    }

    pub(crate) async fn create(&self, name: String, bytes: Bytes) -> Result<bool> {
        let (len, request) =
            (bytes.len() as u64, || self.0.store.create(name.clone(), bytes.clone()));
        let is_new = self.request("put", &request, |it| if *it { "ok" } else { "exists" }).await?;
        self.counts().written_bytes += len;
        Ok(is_new)
    }

    pub(crate) async fn get(&self, name: String) -> Result<Option<Bytes>> {
        let code = |found: &Option<Bytes>| if found.is_some() { "ok" } else { "missing" };
        let found = self.request("get", &|| self.0.store.get(name.clone()), code).await?;
        self.counts().read_bytes += found.as_ref().map_or(0, |bytes| bytes.len() as u64);
        Ok(found)
    }

    pub(crate) async fn list(
        &self,
        folder: String,
        after: Option<String>,
        count_max: usize,
    ) -> Result<Vec<String>> {
        let request = || self.0.store.list(folder.clone(), after.clone(), count_max);
        self.request("list", &request, |_| "ok").await
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<()> {
        self.request("delete", &|| self.0.store.delete(names.clone()), |()| "ok").await
    }

    async fn request<'a, T>(
        &'a self,
        method: &'static str,
        request: &(dyn Fn() -> BoxFuture<'a, Result<T>> + Sync),
        code_of: fn(&T) -> &'static str,
    ) -> Result<T> {
        let began = tokio::time::Instant::now();
        loop {
            let error = match self.attempt(method, request(), code_of).await {
                Ok(answer) => return Ok(answer),
                Err(error) => error,
            };
            let Some(patience) = self.0.patience.get() else { return Err(error) };
            patience.wait(began, error).await?;
        }
    }

    async fn attempt<T>(
        &self,
        method: &'static str,
        request: BoxFuture<'_, Result<T>>,
        code_of: fn(&T) -> &'static str,
    ) -> Result<T> {
        let result = tokio::time::timeout(REQUEST_TIME_MAX, request).await.unwrap_or_else(|_| {
            let (url, seconds) = (self.url(), REQUEST_TIME_MAX.as_secs());
            Err(Error::unavailable(format!(
                "{url} did not respond to a {method} within {seconds} s"
            )))
        });
        let code = match &result {
            Ok(answer) => code_of(answer),
            Err(error) if error.code == ErrorCode::PermissionDenied => "denied",
            Err(_) => "failed",
        };
        *self.counts().requests.entry([method, code]).or_default() += 1;
        result
    }

    fn counts(&self) -> MutexGuard<'_, Traffic> {
        self.0.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
