//! Clients that read and write a few keys. One copy of each key must explain all their answers.

use std::{cell::Cell, time::Duration};

use futures_util::future::join_all;
use prkdb_client::{
    Change, Client, ClientError, Condition, Consistency, Delete, ErrorCode, Get, MultiGet, Outcome,
    Put,
};
use tokio::time::{Instant, sleep};

use crate::{
    bursts, chance,
    deadlines::bounded,
    history::{Did, History},
    run::{Run, refuse_internal},
};

/// A collection of ranges, which the operator splits and moves.
pub(crate) const COLLECTION: &str = "keys";
/// The keys begin with these, so that splits separate them.
pub(crate) const LETTERS: [&str; 4] = ["a", "b", "c", "d"];
const CLIENTS: usize = 3;
/// After so many calls, other keys are used: the check takes long for a long history.
const CALLS_PER_ROUND: u64 = 80;

#[derive(Default)]
pub(crate) struct Keys {
    history: History,
    calls: Cell<u64>,
}

/// Returns the number of the call that has written a value.
fn number(value: &[u8]) -> u64 {
    str::from_utf8(value).unwrap().trim().parse().unwrap()
}

/// Returns a key of a round, and a neighbour that only calls in bulk write.
fn twins(letter: &str, round: u64) -> [String; 2] {
    [format!("{letter}{round}"), format!("{letter}{round}+")]
}

impl Keys {
    /// Calls until the run ends.
    pub(crate) async fn work(&self, run: &Run) {
        let client = async |_| {
            let client = run.hosts.client(Some(chance::millis(500..6000))).await;
            let mut reader = None;
            while !run.is_ending() {
                let call = self.calls.replace(self.calls.get() + 1);
                let key = format!("{}{}", chance::one_of(&LETTERS), call / CALLS_PER_ROUND);
                let kind = chance::below(9);
                let done = match kind {
                    0 | 1 => self.read(&client, &key, Consistency::Linearizable).await,
                    2 => self.read_anywhere(run, &mut reader, &key).await,
                    6 => self.read_several(run, &client, call / CALLS_PER_ROUND).await,
                    7 => self.read_together(run, &client, call / CALLS_PER_ROUND).await,
                    8 => self.write_in_bulk(run, &client, call).await,
                    _ => match self.write(&client, &key, call).await {
                        Ok(()) if kind == 3 => self.read_anywhere(run, &mut reader, &key).await,
                        result => result,
                    },
                };
                match done {
                    // A stale read does not show that the cluster makes progress.
                    Ok(()) => run.count_up("calls", (kind != 2).into()),
                    Err(error) => refuse_internal(&error),
                }
                sleep(chance::millis(0..150)).await;
            }
        };
        join_all((0..CLIENTS).map(client)).await;
    }

    /// Makes one call, which most often writes in bulk.
    pub(crate) async fn call_mostly_in_bulk(&self, run: &Run, client: &Client) {
        let call = self.calls.replace(self.calls.get() + 1);
        let [key, _] = twins(chance::one_of(&LETTERS), call / CALLS_PER_ROUND);
        let done = match chance::below(5) {
            0 => self.read(client, &key, Consistency::Linearizable).await,
            1 => self.write(client, &key, call).await,
            _ => self.write_in_bulk(run, client, call).await,
        };
        done.err().iter().for_each(refuse_internal);
    }

    /// Reads with a drawn consistency at a drawn node. The reader never writes, so it does not know the leader.
    async fn read_anywhere(
        &self,
        run: &Run,
        reader: &mut Option<Client>,
        key: &str,
    ) -> Result<(), ClientError> {
        let client = match reader.take().filter(|_| !chance::one_in(10)) {
            Some(client) => client,
            None => Box::pin(run.hosts.client(Some(chance::millis(500..1500)))).await,
        };
        let (consistency, situation) = chance::one_of(&[
            (Consistency::Linearizable, "linearizable_reads_anywhere"),
            (Consistency::Follower, "follower_reads"),
            (Consistency::Stale, "stale_reads"),
        ]);
        self.read(&client, key, consistency).await?;
        run.count(situation);
        *reader = Some(client);
        Ok(())
    }

    async fn read(
        &self,
        client: &Client,
        key: &str,
        consistency: Consistency,
    ) -> Result<(), ClientError> {
        // A stale read may return any earlier value, as if it had begun before all other calls.
        let begun = if consistency == Consistency::Stale { 0 } else { self.history.begin() };
        let get = Get::new(COLLECTION, key.to_owned()).consistency(consistency);
        let found = bounded("a get", client.get(get)).await?.value;
        self.history.answered(key, begun, Did::Got(found.map(|found| number(&found.value))));
        Ok(())
    }

    /// Sends several runs of gets on one stream, together or shortly after each other. Some gets have another consistency than
    /// their neighbours.
    async fn read_together(
        &self,
        run: &Run,
        client: &Client,
        round: u64,
    ) -> Result<(), ClientError> {
        let usual = chance::one_of(&[Consistency::Linearizable, Consistency::Follower]);
        let get_run = async |_| {
            sleep(Duration::from_millis(chance::one_of(&[0, 0, 2, 10]))).await;
            // Gets with different deadlines do not share a request.
            let client = client.with_deadline(Some(Instant::now() + chance::millis(500..6000)));
            let get = async |_| {
                let key = format!("{}{round}", chance::one_of(&LETTERS));
                let consistency = if chance::one_in(8) { Consistency::Stale } else { usual };
                self.read(&client, &key, consistency).await
            };
            join_all((0..2 + chance::below(2)).map(get)).await
        };
        let results = join_all((0..2 + chance::below(2)).map(get_run)).await;
        results.into_iter().flatten().collect::<Result<(), _>>()?;
        run.count("shared_gets");
        Ok(())
    }

    /// Reads keys of a round in one request. They may repeat, be absent, and belong to different partitions and shards.
    async fn read_several(
        &self,
        run: &Run,
        client: &Client,
        round: u64,
    ) -> Result<(), ClientError> {
        let draw_key = |_| format!("{}{round}", chance::one_of(&LETTERS));
        let keys: Vec<String> = (0..2 + chance::below(2)).map(draw_key).collect();
        let consistency = chance::one_of(&[Consistency::Linearizable, Consistency::Follower]);
        let get = MultiGet::new(COLLECTION, keys.iter().cloned().map(Into::into).collect());
        let begun = self.history.begin();
        let reads = bounded("a multi-get", client.multi_get(get.consistency(consistency))).await?;
        assert_eq!(reads.len(), keys.len());
        for (key, read) in keys.iter().zip(reads) {
            self.history.answered(key, begun, Did::Got(read.value.map(|it| number(&it.value))));
        }
        run.count("multi_gets");
        Ok(())
    }

    async fn write(&self, client: &Client, key: &str, call: u64) -> Result<(), ClientError> {
        let begun = self.history.begin();
        let put = Put::new(COLLECTION, key.to_owned(), format!("{call:6000}"));
        let (wanted, answer) = match chance::below(5) {
            0 => {
                let deleted =
                    bounded("a delete", client.delete(Delete::new(COLLECTION, key.to_owned())))
                        .await;
                (Did::Deleted(None), deleted.map(|it| Did::Deleted(it.existed)))
            }
            1 => match bounded("a put", client.put(put.if_absent())).await {
                Err(error) if error.code() == ErrorCode::VersionMismatch => {
                    (Did::Created(call), Ok(Did::FoundTaken))
                }
                created => (Did::Created(call), created.map(|_| Did::Created(call))),
            },
            _ => (Did::Put(call), bounded("a put", client.put(put)).await.map(|_| Did::Put(call))),
        };
        match &answer {
            Ok(did) => self.history.answered(key, begun, *did),
            Err(error) if error.outcome() == Some(Outcome::NotApplied) => {}
            Err(_) => self.history.unknown(key, begun, wanted),
        }
        answer.map(drop)
    }

    /// Creates and deletes keys of a round in one call. Each key has a twin, so that some of them share a partition.
    async fn write_in_bulk(
        &self,
        run: &Run,
        client: &Client,
        call: u64,
    ) -> Result<(), ClientError> {
        let round = call / CALLS_PER_ROUND;
        let letters = (0..=chance::below(2)).map(|_| chance::one_of(&LETTERS));
        let keys: Vec<String> = letters.flat_map(|it| twins(it, round)).collect();
        // Every value is written once at most.
        let values = (1..).map(|position| (!chance::one_in(3)).then_some(position << 32 | call));
        let values: Vec<Option<u64>> = values.take(keys.len()).collect();
        let change = |(key, value): (&String, &Option<u64>)| Change {
            key: key.clone().into(),
            value: value.map(|value| format!("{value:2000}").into()),
            condition: value.map(|_| Condition::Absent),
            ..Change::default()
        };
        let changes: Vec<Change> = keys.iter().zip(&values).map(change).collect();
        let begun = self.history.begin();
        let results =
            bounded("a bulk write", bursts::write_all(client, COLLECTION, &changes)).await;
        let mut done = Ok(());
        for ((key, value), result) in keys.iter().zip(values).zip(results) {
            let wanted = value.map_or(Did::Deleted(None), Did::Created);
            match result {
                None => {}
                Some(Ok(written)) => {
                    let did = value.map_or(Did::Deleted(written.existed), Did::Created);
                    self.history.answered(key, begun, did);
                    run.count("bulk_changes");
                }
                Some(Err(error)) if error.code() == ErrorCode::VersionMismatch => {
                    self.history.answered(key, begun, Did::FoundTaken);
                    run.count("refused_bulk_changes");
                }
                Some(Err(error)) => {
                    refuse_internal(&error);
                    if error.outcome() != Some(Outcome::NotApplied) {
                        self.history.unknown(key, begun, wanted);
                    }
                    done = Err(error);
                }
            }
        }
        done
    }

    /// Reads every key once more, and checks all answers.
    pub(crate) async fn check(&self, client: &Client) {
        for round in 0..=self.calls.get() / CALLS_PER_ROUND {
            for key in LETTERS.into_iter().flat_map(|letter| twins(letter, round)) {
                self.read(client, &key, Consistency::Linearizable).await.unwrap();
            }
        }
        self.history.check().unwrap_or_else(|wrong| panic!("{wrong}"));
    }
}
