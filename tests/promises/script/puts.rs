//! Writes of single keys, with and without conditions.

use prkdb_client::Get;
use prkdb_testkit::model::{NEVER, Record};

use super::base64;
use crate::{
    plan::{Keys, LIMITS, key},
    run::{Run, hold},
    writes::size_of,
};

/// A longer value does not fit into an argument.
const ARGUMENT_BYTES: usize = 50_000;

#[derive(Clone, Copy, Debug)]
enum Condition {
    None,
    Absent,
    /// The version that the key has just had.
    Current(u64),
    /// A version that the key never had.
    Other(u64),
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Written,
    /// A deletion found no value.
    Missing,
    Refused,
}

pub(super) fn ttl_text(ttl: u64) -> String {
    if ttl == NEVER { "never".to_owned() } else { format!("{ttl}ms") }
}

impl Run {
    /// Returns the planned time to live, or another one.
    pub(super) fn vary_ttl(&mut self, planned: Option<u64>) -> Option<u64> {
        let limit = self.script.rng.pick(&LIMITS);
        self.script.rng.pick(&[planned, planned, Some(NEVER), Some(limit)])
    }

    /// Returns a key from `number` on. It prefers one that has a value, where a condition or a deletion has an effect.
    pub(crate) fn used_key(&self, number: usize) -> usize {
        let is_used = |number: &usize| self.expected.model.live(&key(*number)).is_some();
        (number..number + crate::plan::KEYS).find(is_used).unwrap_or(number)
    }

    pub(super) async fn write_keys(&mut self, keys: Keys, is_http: bool) {
        let first = if self.script.one_in(3) { keys.first } else { self.used_key(keys.first) };
        for key in (first..).take(keys.count).map(key) {
            let keys =
                Keys { ttl: self.vary_ttl(keys.ttl), deletions: keys.deletions.max(3), ..keys };
            let record = self.record(keys, self.node.stamps.next(), key.clone());
            let condition = self.draw_condition(&record).await;
            let write = async |run: &mut Self| match &record.value {
                _ if is_http => run.write_by_request(&record, condition).await,
                Some(value) => run.put_by_command(&record, value, condition).await,
                None => run.delete_by_command(&key, condition).await,
            };
            let outcome = self.undated(record.id.0, write).await;
            let (model, what) = (&mut self.expected.model, (&key, condition, outcome));
            match (condition, outcome) {
                (Condition::Other(_), Outcome::Refused)
                | (Condition::None | Condition::Current(_), Outcome::Written) => {}
                (Condition::Absent, Outcome::Refused) if model.live(&key).is_some() => {}
                (Condition::Absent, Outcome::Written)
                | (Condition::None, Outcome::Missing)
                | (Condition::Current(_), Outcome::Refused) => {
                    hold(what, model.check_key(&key, None));
                }
                _ => panic!("a write has the wrong outcome: {what:?}"),
            }
            if matches!(outcome, Outcome::Written) {
                let records = vec![record];
                model.append(self.partitions.of(key.as_bytes()), size_of(&records), records);
            }
        }
    }

    async fn draw_condition(&mut self, record: &Record) -> Condition {
        let read =
            self.client.get(Get::new(&self.expected.name, record.id.1.clone())).await.unwrap();
        let other = Condition::Other(1 << 40);
        let current = read.value.map_or(other, |it| Condition::Current(it.version));
        let absent = if record.value.is_some() { Condition::Absent } else { Condition::None };
        self.script.rng.pick(&[Condition::None, Condition::None, absent, current, current, other])
    }

    async fn put_by_command(
        &mut self,
        record: &Record,
        value: &[u8],
        condition: Condition,
    ) -> Outcome {
        let ttl = record.ttl.map_or_default(|ttl| format!("--ttl {}", ttl_text(ttl)));
        let is_encoded = self.script.one_in(2);
        let input = if is_encoded { base64(value).into_bytes() } else { value.to_vec() };
        let source = match self.script.rng.pick(&["-", "--value-file input", ""]) {
            "" if is_encoded && (1..ARGUMENT_BYTES).contains(&value.len()) => base64(value),
            "" => "-".to_owned(),
            source => source.to_owned(),
        };
        let encoding = if is_encoded { "--value-encoding base64" } else { "" };
        let (name, key, option) = (self.expected.name.clone(), &record.id.1, condition.option());
        let others = self.script.some_of(&["--print-prev"]);
        let mut line = format!("put -c {name} {ttl} {option} {encoding} {others} {key} {source}");
        if value.is_empty() && source == "-" {
            self.change(&line, &input).await.expect(&[2]);
            line.push_str(" --allow-empty");
        }
        match self.change(&line, &input).await.expect(&[0, 7]).code {
            0 => Outcome::Written,
            _ => Outcome::Refused,
        }
    }

    async fn delete_by_command(&mut self, key: &str, condition: Condition) -> Outcome {
        let line =
            format!("delete -c {} {key} --must-exist {}", self.expected.name, condition.option());
        if self.script.one_in(2) {
            self.change(&format!("{line} --dry-run"), &[]).await.expect(&[0, 3, 7]);
        }
        match self.change(&line, &[]).await.expect(&[0, 3, 7]).code {
            0 => Outcome::Written,
            3 => Outcome::Missing,
            _ => Outcome::Refused,
        }
    }

    async fn write_by_request(&mut self, record: &Record, condition: Condition) -> Outcome {
        let path = format!("collections/{}/keys/{}", self.expected.name, record.id.1);
        let request = match (&record.value, record.ttl) {
            (None, _) => format!("DELETE {path}"),
            (_, None) => format!("PUT {path}"),
            (_, Some(ttl)) => format!("PUT {path}?ttl={}", ttl_text(ttl)),
        };
        let body = record.value.as_deref().unwrap_or_default();
        let answer = self.http(&request, &condition.header(), body).await.expect(&[200, 201, 412]);
        match answer.code {
            412 => Outcome::Refused,
            _ if answer.documents()[0]["deleted"] == 0 => Outcome::Missing,
            _ => Outcome::Written,
        }
    }
}

impl Condition {
    fn option(self) -> String {
        match self {
            Self::None => String::new(),
            Self::Absent => "--if-absent".to_owned(),
            Self::Current(version) | Self::Other(version) => format!("--if-version {version}"),
        }
    }

    fn header(self) -> String {
        match self {
            Self::None => String::new(),
            Self::Absent => "If-None-Match: *\r\n".to_owned(),
            Self::Current(version) | Self::Other(version) => format!("If-Match: \"{version}\"\r\n"),
        }
    }
}
