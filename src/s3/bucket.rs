//! The five requests of an archive, for the objects below a prefix of a bucket.

use std::fmt;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream};
use object_store::{
    ObjectStore as _, ObjectStoreExt as _, PutMode,
    aws::AmazonS3,
    list::{PaginatedListOptions, PaginatedListStore as _},
    path::Path,
};
use prkdb_archive::{Error, Result, store::Store};
use prkdb_types::ErrorCode;
use tokio::runtime::{Builder, Runtime};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    errors::{deepest, failed, is_missing_object},
    settings::{self, CREDENTIALS_HINT, Variables},
};

/// The most names that S3 lists in one answer.
const LISTED_AT_ONCE: usize = 1000;

type Request<T> = BoxFuture<'static, object_store::Result<T>>;

pub(crate) struct Bucket {
    name: String,
    /// Empty, or ends with `/`.
    prefix: String,
    /// Or why there is no client.
    client: Result<(AmazonS3, Thread)>,
}

/// Runs the requests. Signing and encrypting an object take milliseconds, which would delay a node's clients.
struct Thread(Option<Runtime>);

impl Thread {
    fn start() -> Result<Self> {
        let mut builder = Builder::new_multi_thread();
        let built = builder.worker_threads(1).thread_name("prkdb-s3").enable_all().build();
        let no_thread = |error| Error::new(ErrorCode::Io, format!("start a thread: {error}"));
        Ok(Self(Some(built.map_err(no_thread)?)))
    }

    async fn run<T: Send + 'static>(&self, request: Request<T>) -> Result<object_store::Result<T>> {
        let runtime = self.0.as_ref().expect("only the destructor takes the runtime");
        Ok(AbortOnDropHandle::new(runtime.spawn(request)).await?)
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        // Dropping a runtime waits for it, which is not allowed inside another.
        self.0.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url(""))
    }
}

impl Bucket {
    pub(crate) fn new(name: &str, prefix: &str, variables: Variables<'_>) -> Self {
        let client = settings::client(name, variables).and_then(|it| Ok((it, Thread::start()?)));
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        Self { name: name.to_owned(), prefix, client }
    }

    fn url(&self, name: &str) -> String {
        format!("s3://{}/{}{name}", self.name, self.prefix)
    }

    fn path(&self, name: &str) -> Result<Path> {
        Path::parse(format!("{}{name}", self.prefix))
            .map_err(|error| Error::new(ErrorCode::Corrupt, error.to_string()))
    }

    /// Sends a request. Its errors name the action and the object.
    async fn send<T: Send + 'static>(
        &self,
        (action, name): (&str, &str),
        request: impl FnOnce(AmazonS3) -> Request<T>,
    ) -> Result<T> {
        let action = format!("{action} {}", self.url(name));
        let (client, thread) = self.client.as_ref().map_err(|error| Error {
            message: format!("cannot {action}: {error}"),
            ..error.clone()
        })?;
        // They are cached. Asking first tells a missing role from a store that is down.
        let credentials = std::sync::Arc::clone(client.credentials());
        let found = thread.run(async move { credentials.get_credential().await }.boxed()).await?;
        if let Err(error) = found {
            let message = format!("cannot {action}: no credentials: {}", deepest(&error));
            return Err(
                Error::new(ErrorCode::PermissionDenied, message).with_hint(CREDENTIALS_HINT)
            );
        }
        thread.run(request(client.clone())).await?.map_err(|error| failed(&action, &error))
    }

    /// Lists objects below a folder, which is empty or ends with `/`. With a delimiter it lists the folders in it.
    async fn names(
        &self,
        folder: &str,
        after: Option<String>,
        delimiter: Option<&'static str>,
        count_max: usize,
    ) -> Result<Vec<String>> {
        let (mut names, mut page_token) = (Vec::new(), None);
        loop {
            let options = PaginatedListOptions {
                delimiter: delimiter.map(Into::into),
                max_keys: Some((count_max - names.len()).min(LISTED_AT_ONCE)),
                offset: after
                    .as_ref()
                    .filter(|_| page_token.is_none())
                    .map(|name| format!("{}{name}", self.prefix)),
                page_token,
                ..PaginatedListOptions::default()
            };
            let prefix = format!("{}{folder}", self.prefix);
            let list = |client: AmazonS3| {
                async move { client.list_paginated(Some(&prefix), options).await }.boxed()
            };
            let page = self.send(("list", folder), list).await?;
            let paths = match delimiter {
                Some(_) => page.result.common_prefixes,
                None => page.result.objects.into_iter().map(|object| object.location).collect(),
            };
            let own = paths.iter().filter_map(|path| path.as_ref().strip_prefix(&self.prefix));
            names.extend(own.map(str::to_owned));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                names.sort_unstable();
            } else if names.len() < count_max {
                continue;
            } else if !names.is_sorted() {
                // The first name must be that of the newest page.
                let message = format!("the store of {} does not list in order", self.url(""));
                return Err(Error::new(ErrorCode::Unsupported, message)
                    .with_hint("use a general purpose bucket"));
            }
            names.truncate(count_max);
            return Ok(names);
        }
    }
}

async fn create(client: AmazonS3, path: Path, bytes: Bytes) -> object_store::Result<bool> {
    use object_store::Error;
    match client.put_opts(&path, bytes.into(), PutMode::Create.into()).await {
        Ok(_) => Ok(true),
        // The store has answered 412.
        Err(Error::AlreadyExists { source, .. }) if source.is::<Error>() => Ok(false),
        // It has answered 409, for a race with another put, which may have failed too.
        Err(race @ Error::AlreadyExists { .. }) => {
            client.head(&path).await.map(|_| false).map_err(|_| race)
        }
        Err(error) => Err(error),
    }
}

async fn get(client: AmazonS3, path: Path) -> object_store::Result<Option<Bytes>> {
    match client.get(&path).await {
        Err(error) if is_missing_object(&error) => Ok(None),
        found => found?.bytes().await.map(Some),
    }
}

async fn delete(client: AmazonS3, paths: Vec<Path>) -> object_store::Result<()> {
    let mut results = client.delete_stream(stream::iter(paths).map(Ok).boxed());
    while let Some(result) = results.next().await {
        result.map(drop).or_else(|error| is_missing_object(&error).then_some(()).ok_or(error))?;
    }
    Ok(())
}

impl Store for Bucket {
    fn create(&self, name: String, bytes: Bytes) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let path = self.path(&name)?;
            self.send(("write", &name), |client| create(client, path, bytes).boxed()).await
        })
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Option<Bytes>>> {
        Box::pin(async move {
            let path = self.path(&name)?;
            self.send(("read", &name), |client| get(client, path).boxed()).await
        })
    }

    fn list(
        &self,
        folder: String,
        after: Option<String>,
        count_max: usize,
    ) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(async move { self.names(&format!("{folder}/"), after, None, count_max).await })
    }

    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>>> {
        Box::pin(self.names("", None, Some("/"), usize::MAX))
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let paths = names.iter().map(|name| self.path(name)).collect::<Result<_>>()?;
            self.send(("delete in", ""), |client| delete(client, paths).boxed()).await
        })
    }
}
