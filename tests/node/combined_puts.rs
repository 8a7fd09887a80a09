//! Puts that the node combines behave as if each was decided alone.

use std::collections::{BTreeMap, BTreeSet};

use prkdb_proto::v1::{
    ExchangeRequest, FetchRequest, Position, PutRequest, exchange_reply::Result as Answer,
    exchange_request::Operation, fetch_request::Start, position::Place, put_request::Condition,
};
use prkdb_testkit::{Rng, wait_until_async};
use prkdb_types::batch::Batches;

use crate::{
    exchange::{ask, exchange, refusal},
    rig::{Rig, delete, get, partition_of, put},
};

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
const PARTITIONS: u32 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    Put,
    PutReturningPrevious,
    PutIfAbsent,
    Delete,
}

#[derive(Default)]
struct Model {
    values: BTreeMap<&'static str, String>,
    ends: BTreeMap<u32, u64>,
}

impl Model {
    fn check(&mut self, (id, key, write): (u64, &'static str, Write), answer: &Answer) {
        let before = self.values.get(key).cloned();
        if write == Write::PutIfAbsent && before.is_some() {
            return assert_eq!(refusal(answer).code, "version_mismatch", "{id}");
        }
        let Answer::Write(written) = answer else { panic!("{id}: {answer:?}") };
        assert_eq!(written.existed, before.is_some(), "{id}");
        if write == Write::Delete && self.values.remove(key).is_none() {
            return;
        }
        if write != Write::Delete {
            self.values.insert(key, id.to_string());
        }
        let previous = before.filter(|_| write == Write::PutReturningPrevious);
        assert_eq!(written.previous, previous.map(Into::into), "{id}");
        let end = self.ends.entry(partition_of(key.as_bytes(), PARTITIONS)).or_default();
        assert_eq!(written.offset, *end, "{id}");
        *end += 1;
    }
}

fn request((id, key, write): (u64, &str, Write)) -> ExchangeRequest {
    let put = put(key, &id.to_string());
    let operation = match write {
        Write::Put => Operation::Put(put),
        Write::PutReturningPrevious => Operation::Put(PutRequest { want_previous: true, ..put }),
        Write::PutIfAbsent => {
            Operation::Put(PutRequest { condition: Some(Condition::IfAbsent(true)), ..put })
        }
        Write::Delete => Operation::Delete(delete(key)),
    };
    ask(id, operation)
}

async fn has_shared_batch(rig: &Rig) -> bool {
    let start =
        |partition| Start { partition, from: Some(Position { place: Some(Place::Offset(0)) }) };
    let starts = (0..PARTITIONS).map(start).collect();
    let fetch = FetchRequest { collection: "default".into(), starts, ..FetchRequest::default() };
    let mut replies = rig.streams().fetch(fetch).await.unwrap().into_inner();
    let mut sizes = BTreeSet::new();
    while let Some(reply) = replies.message().await.unwrap() {
        sizes.extend(Batches::new(reply.batches).map(|it| it.unwrap().header().record_count()));
    }
    sizes.last() > Some(&1)
}

#[tokio::test]
async fn combined_puts_have_their_own_results_and_keep_their_order_among_other_writes() {
    let rig = Rig::start().await;
    let mut rng = Rng::from_env();
    let mut model = Model::default();
    wait_until_async("puts have shared a batch", async || {
        let others =
            [Write::PutReturningPrevious, Write::PutIfAbsent, Write::Delete, Write::Delete];
        let mut draw = |id| {
            (id, rng.pick(&KEYS), if rng.below(6) == 0 { rng.pick(&others) } else { Write::Put })
        };
        let writes: Vec<_> = (0..900).map(&mut draw).collect();
        let answers = exchange(&rig, writes.iter().copied().map(request).collect()).await;
        for write in writes {
            model.check(write, &answers[&write.0]);
        }
        has_shared_batch(&rig).await
    })
    .await;
    for key in KEYS {
        let found = rig.kv().get(get(key)).await.unwrap().into_inner().found;
        assert_eq!(found.map(|it| it.value), model.values.remove(key).map(Into::into), "{key}");
    }
    rig.stop().await;
}
