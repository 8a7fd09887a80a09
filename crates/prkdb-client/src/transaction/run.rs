//! Runs a transaction until it commits without a conflict.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use prkdb_types::{ErrorCode, Isolation};
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{Committed, Transaction, TransactionOptions};
use crate::{attempts::Pauses, client::Client, error::ClientError};

/// The transaction of a closure that [`Client::run_transaction`] runs. It has the methods of [`Transaction`].
#[derive(Debug)]
pub struct TransactionHandle(OwnedMutexGuard<Transaction>);

impl Deref for TransactionHandle {
    type Target = Transaction;

    fn deref(&self) -> &Transaction {
        &self.0
    }
}

impl DerefMut for TransactionHandle {
    fn deref_mut(&mut self) -> &mut Transaction {
        &mut self.0
    }
}

fn with(isolation: Isolation) -> TransactionOptions {
    TransactionOptions { isolation, ..TransactionOptions::default() }
}

impl Client {
    /// Runs a transaction and commits it; runs it again if it conflicts, up to 64 times, after a pause that grows.
    /// `run` must not do anything that cannot be done twice.
    ///
    /// The future can be spawned, and awaited in the handler of a web service, whatever `run` borrows:
    ///
    /// ```no_run
    /// use prkdb_client::{Client, ClientError, Isolation};
    ///
    /// async fn sell(client: &Client, item: &str) -> Result<usize, ClientError> {
    ///     let sold = client.run_transaction(Isolation::Serializable, async |mut tx| {
    ///         let sold = tx.get("default", item.to_owned()).await?.map_or(0, |value| value.len()) + 1;
    ///         tx.put("default", item.to_owned(), vec![b'x'; sold])?;
    ///         Ok(sold)
    ///     });
    ///     Ok(sold.await?.0)
    /// }
    ///
    /// # async fn example(client: Client) {
    /// tokio::spawn(async move { sell(&client, "book").await });
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `run` or of the commit. `invalid_argument` if the handle outlives the future of `run`.
    pub async fn run_transaction<T, F, R>(
        &self,
        isolation: Isolation,
        mut run: F,
    ) -> Result<(T, Committed), ClientError>
    where
        F: FnMut(TransactionHandle) -> R,
        R: Future<Output = Result<T, ClientError>>,
    {
        let mut pauses = Pauses::default();
        loop {
            let shared = Arc::new(Mutex::new(self.begin_with(with(isolation))));
            // The clone counts a reference. No other task holds the lock.
            let handle = TransactionHandle(Arc::clone(&shared).lock_owned().await);
            let outcome = match run(handle).await {
                Ok(value) => match Arc::into_inner(shared) {
                    Some(tx) => tx.into_inner().commit().await.map(|committed| (value, committed)),
                    None => Err(still_used()),
                },
                Err(error) => Err(error),
            };
            match outcome {
                Err(error) if error.is_conflict() => pauses.rest(error).await?,
                outcome => return outcome,
            }
        }
    }
}

fn still_used() -> ClientError {
    let message = "the transaction is still in use: drop its handle before the closure ends";
    ClientError::Request { code: ErrorCode::InvalidArgument, message: message.to_owned() }
}
