//! The folder of one cluster: verified objects, and the markers at its top.

use bytes::Bytes;
use prkdb_storage::dir::ClusterId;
use prkdb_types::ErrorCode;
use serde::{Serialize, de::DeserializeOwned};

use crate::{Archive, Error, Result, blocking, names, object};

/// Objects in one request to delete.
const DELETED_AT_ONCE: usize = 1000;
/// Names in one batch of a long listing.
pub(crate) const LISTED_AT_ONCE: usize = 4000;

/// The objects of one cluster. No name that passes through it leads elsewhere.
#[derive(Clone, Debug)]
pub struct Folder {
    pub(crate) archive: Archive,
    pub cluster: ClusterId,
}

impl Folder {
    pub fn url(&self) -> &str {
        self.archive.url()
    }

    /// Returns the name of an object in the store.
    pub(crate) fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.cluster)
    }

    /// Returns the random id of the folder; `None` if the folder has not begun.
    pub async fn id(&self) -> Result<Option<String>> {
        let content = self.find(names::MARKER).await.map_err(|error| {
            let hint =
                "delete that object, and run: prkdb archive accept. The restore points are kept";
            if error.is_damage() { error.with_hint(hint) } else { error }
        })?;
        Ok(content.map(|id| String::from_utf8_lossy(&id).into_owned()))
    }

    /// Begins the folder unless it exists, and returns its id.
    pub async fn begin(&self) -> Result<String> {
        if let Some(id) = self.id().await? {
            return Ok(id);
        }
        self.create(names::MARKER, names::random()?.into_bytes()).await?;
        Ok(String::from_utf8_lossy(&self.read(names::MARKER).await?).into_owned())
    }

    /// Writes the marker of a folder again, which the store must refuse.
    ///
    /// # Errors
    /// [`ErrorCode::Unsupported`] if the store replaces an object: two writers could then both continue the journal.
    pub async fn check_conditional_writes(&self, id: &str) -> Result<()> {
        if self.create(names::MARKER, id.as_bytes().to_vec()).await? {
            let message = format!("the store of {} ignores If-None-Match", self.url());
            return Err(Error::new(ErrorCode::Unsupported, message)
                .with_hint("use a store that supports conditional writes"));
        }
        Ok(())
    }

    /// Returns why two clusters were found to use this folder, if they were.
    pub async fn conflict(&self) -> Result<Option<String>> {
        let content = self.find(names::CONFLICT).await?;
        Ok(content.map(|reason| String::from_utf8_lossy(&reason).into_owned()))
    }

    /// Notes that two clusters use this folder, so that neither sweeps it.
    pub async fn note_conflict(&self, reason: &str) -> Result<()> {
        self.create(names::CONFLICT, reason.as_bytes().to_vec()).await.map(drop)
    }

    /// Stores an object unless its name is taken. Returns whether it did.
    pub(crate) async fn create(&self, name: &str, content: Vec<u8>) -> Result<bool> {
        let path = self.path(name);
        let encode = move || (object::encode(&path, &content), path);
        let (object, path) = blocking(encode).await?;
        self.archive.create(path, object).await
    }

    /// Stores an object whose name no other writer uses.
    pub(crate) async fn put(&self, name: &str, content: Vec<u8>) -> Result<()> {
        // The name is taken if the answer to an earlier attempt was lost. Some stores also say so of a race.
        if self.create(name, content).await? || self.find(name).await?.is_some() {
            return Ok(());
        }
        Err(Error::unavailable(format!("{} has refused the object {name}", self.url())))
    }

    async fn find(&self, name: &str) -> Result<Option<Bytes>> {
        let path = self.path(name);
        if name.split('/').any(|step| matches!(step, "" | "." | "..")) {
            return Err(Error::damaged(&path, "is outside of its folder"));
        }
        let Some(object) = self.archive.get(path.clone()).await? else { return Ok(None) };
        blocking(move || object::decode(&path, &object)).await?.map(Some)
    }

    /// Returns the content of an object that must exist.
    pub(crate) async fn read(&self, name: &str) -> Result<Bytes> {
        self.find(name).await?.ok_or_else(|| Error::damaged(&self.path(name), "is missing"))
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T> {
        serde_json::from_slice(&self.read(name).await?)
            .map_err(|error| Error::damaged(&self.path(name), format_args!("is damaged: {error}")))
    }

    /// Returns the first names below a subfolder that come after the name `after`, in order.
    pub(crate) async fn list(
        &self,
        subfolder: &str,
        after: Option<&str>,
        count_max: usize,
    ) -> Result<Vec<String>> {
        let (after, own) = (after.map(|name| self.path(name)), self.path(""));
        let paths = self.archive.list(self.path(subfolder), after.clone(), count_max).await?;
        // A caller that lists in batches would never end.
        if paths.first().is_some_and(|first| Some(first) <= after.as_ref()) {
            let message = format!("the store of {} ignores start-after in a listing", self.url());
            return Err(Error::new(ErrorCode::Unsupported, message)
                .with_hint("use a store that supports ListObjectsV2"));
        }
        Ok(paths.iter().filter_map(|path| path.strip_prefix(&own)).map(str::to_owned).collect())
    }

    pub(crate) async fn delete(&self, names: &[String]) -> Result<()> {
        for names in names.chunks(DELETED_AT_ONCE) {
            self.archive.delete(names.iter().map(|name| self.path(name)).collect()).await?;
        }
        Ok(())
    }
}

pub(crate) fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("texts and numbers can be written")
}
