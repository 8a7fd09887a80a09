//! Runs a transaction until it commits without a conflict.

use std::{
    ops::{Deref, DerefMut},
    sync::{Arc, Mutex, PoisonError},
};

use prkdb_types::{ErrorCode, Isolation};

use super::{DbError, PrkDb, Transaction, TransactionConfig, engine::refused};

/// Maximum number of runs of a conflicting transaction.
const RUNS_MAX: usize = 64;

/// The transaction of a closure that [`PrkDb::run_transaction`] runs. It has the methods of [`Transaction`].
#[derive(Debug)]
pub struct TransactionHandle {
    /// There until the handle is dropped.
    transaction: Option<Transaction>,
    returned: Returned,
}

/// Receives the transaction when its handle is dropped.
type Returned = Arc<Mutex<Option<Transaction>>>;

const IS_THERE: &str = "a handle has its transaction until it is dropped";

impl Deref for TransactionHandle {
    type Target = Transaction;

    fn deref(&self) -> &Transaction {
        self.transaction.as_ref().expect(IS_THERE)
    }
}

impl DerefMut for TransactionHandle {
    fn deref_mut(&mut self) -> &mut Transaction {
        self.transaction.as_mut().expect(IS_THERE)
    }
}

impl Drop for TransactionHandle {
    fn drop(&mut self) {
        *self.returned.lock().unwrap_or_else(PoisonError::into_inner) = self.transaction.take();
    }
}

fn with(isolation: Isolation) -> TransactionConfig {
    TransactionConfig { isolation_level: isolation, ..TransactionConfig::default() }
}

impl PrkDb {
    /// Runs a transaction and commits it; runs it again if it conflicts, up to 64 times. Returns
    /// what `run` returned and the revision of the commit.
    ///
    /// The future can be spawned, and awaited in the handler of a web service, whatever `run` borrows:
    ///
    /// ```
    /// use prkdb::{PrkDb, db::{DbError, Isolation}};
    ///
    /// async fn sell(db: &PrkDb, item: &str) -> Result<usize, DbError> {
    ///     let sold = db.run_transaction(Isolation::Serializable, async |mut tx| {
    ///         let sold = tx.get(item)?.map_or(0, |value| value.len()) + 1;
    ///         tx.put(item.to_owned(), vec![b'x'; sold])?;
    ///         Ok(sold)
    ///     });
    ///     Ok(sold.await?.0)
    /// }
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let db = PrkDb::open(dir.path().join("data"))?;
    /// # let runtime = tokio::runtime::Builder::new_multi_thread().build()?;
    /// let task = runtime.spawn(async move { sell(&db, "book").await });
    /// assert_eq!(runtime.block_on(task)??, 1);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The error of `run` or of the commit. `invalid_argument` if the handle outlives the future of `run`.
    pub async fn run_transaction<T, F, R>(
        &self,
        isolation: Isolation,
        mut run: F,
    ) -> Result<(T, u64), DbError>
    where
        F: FnMut(TransactionHandle) -> R,
        R: Future<Output = Result<T, DbError>>,
    {
        let mut left = RUNS_MAX;
        loop {
            left -= 1;
            let returned = Returned::default();
            let handle = TransactionHandle {
                transaction: Some(self.begin_with(with(isolation))),
                returned: Arc::clone(&returned),
            };
            let outcome = match run(handle).await {
                Ok(value) => {
                    let tx = returned.lock().unwrap_or_else(PoisonError::into_inner).take();
                    match tx {
                        Some(tx) => tx.commit().await.map(|revision| (value, revision)),
                        None => Err(still_used()),
                    }
                }
                Err(error) => Err(error),
            };
            match outcome {
                Err(error) if error.is_conflict() && left > 0 => {}
                outcome => return outcome,
            }
        }
    }

    /// Like [`PrkDb::run_transaction`], but blocks this thread.
    ///
    /// # Errors
    /// The error of `run` or of the commit.
    pub fn transact_blocking<T>(
        &self,
        isolation: Isolation,
        mut run: impl FnMut(&mut Transaction) -> Result<T, DbError>,
    ) -> Result<(T, u64), DbError> {
        let mut left = RUNS_MAX;
        loop {
            left -= 1;
            let mut tx = self.begin_with(with(isolation));
            let outcome =
                run(&mut tx).and_then(|value| tx.commit().wait().map(|revision| (value, revision)));
            match outcome {
                Err(error) if error.is_conflict() && left > 0 => {}
                outcome => return outcome,
            }
        }
    }
}

fn still_used() -> DbError {
    let message = "the transaction is still in use: drop its handle before the closure ends";
    refused(ErrorCode::InvalidArgument, message.to_owned())
}
