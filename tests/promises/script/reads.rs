//! Reads of keys and of the log.

use std::collections::BTreeMap;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use prkdb_testkit::model::{Found, Headers, Seen, key_name};
use serde_json::Value;

use super::bytes_of;
use crate::{
    plan::key,
    run::{Run, hold},
};

fn headers_of(document: &Value) -> Headers {
    let encoded = document["headers_b64"].as_array();
    let bytes =
        |text: &str| if encoded.is_some() { STANDARD.decode(text).unwrap() } else { text.into() };
    let pairs = encoded.or(document["headers"].as_array()).into_iter().flatten();
    pairs.map(|pair| (pair[0].as_str().unwrap().to_owned(), pair[1].as_str().map(bytes))).collect()
}

fn stamp_of(document: &Value) -> Option<i64> {
    Some(
        chrono::DateTime::parse_from_rfc3339(document["timestamp"].as_str()?)
            .unwrap()
            .timestamp_millis(),
    )
}

fn key_of(document: &Value) -> String {
    key_name(&bytes_of(document, "key").unwrap_or_default())
}

pub(super) fn seen(document: &Value) -> Seen {
    let value = bytes_of(document, "value");
    let headers = headers_of(document);
    Seen {
        id: (stamp_of(document).unwrap(), key_of(document)),
        is_from_node: value.is_none() && headers.iter().any(|(name, _)| name == "prkdb.op"),
        value,
        partition: document["partition"].as_u64().unwrap().try_into().unwrap(),
        offset: document["offset"].as_u64().unwrap(),
        headers: Some(
            headers.into_iter().filter(|(name, _)| !name.starts_with("prkdb.")).collect(),
        ),
        time_left: None,
    }
}

impl Run {
    fn check_row(&self, key: &str, row: Option<&Value>) {
        let found = row.map(|row| Found {
            stamp: stamp_of(row),
            value: bytes_of(row, "value").unwrap(),
            version: row["version"].as_u64().unwrap(),
            time_left: row["ttl_ms"].as_u64(),
        });
        hold("a row", self.expected.model.check_key(key, found.as_ref()));
    }

    /// Checks the rows of a scan of a prefix.
    pub(super) fn check_rows(&self, prefix: &str, rows: &[Value]) {
        let mut found: BTreeMap<_, _> = rows.iter().map(|row| (key_of(row), row)).collect();
        assert!(found.values().copied().eq(rows), "a scan repeats a key, or is out of order");
        for key in self.expected.model.keys().filter(|key| key.starts_with(prefix)) {
            self.check_row(key, found.remove(key));
        }
        assert!(found.is_empty(), "a scan of {prefix} has the keys {:?}", found.keys());
    }

    pub(super) async fn get_keys(&mut self, first: usize, is_http: bool) {
        let keys: Vec<String> = (self.used_key(first)..).take(5).map(key).collect();
        let (name, mut rows) = (self.expected.name.clone(), Vec::new());
        if is_http {
            for key in &keys {
                let request = format!("GET collections/{name}/keys/{key}");
                let answer = self.http(&request, "Accept: application/json\r\n", &[]).await;
                rows.extend(answer.expect(&[200, 404]).documents());
            }
        } else {
            let options = self.script.some_of(&["--default none", "--consistency follower"]);
            let line = format!("get -c {name} {} --with-meta -o ndjson {options}", keys.join(" "));
            rows = self.shell(&line, &[], true).await.expect(&[0, 3]).documents();
        }
        assert!(rows.len() >= keys.len(), "a get has only {} answers", rows.len());
        for (key, row) in keys.iter().zip(&rows) {
            self.check_row(key, Some(row).filter(|row| row["found"] == true));
        }
    }

    /// Returns the items of all pages of a list. Its path has a query.
    async fn pages(&mut self, path: &str) -> Vec<Value> {
        let (limit, mut after, mut all) =
            (self.script.rng.pick(&[70, 1000]), String::new(), Vec::new());
        loop {
            let request =
                format!("GET collections/{}/{path}&limit={limit}{after}", self.expected.name);
            let answer = self.http(&request, "", &[]).await.expect(&[200, 416]);
            if answer.code != 200 {
                // Retention has passed the reader.
                assert!(self.expected.model.may_lack_records(), "{}", answer.context);
                (after, all) = (String::new(), Vec::new());
                continue;
            }
            let page = answer.documents().remove(0);
            all.extend_from_slice(page["items"].as_array().unwrap());
            match page["next"].as_str().map(|next| format!("&after={next}")) {
                Some(next) if next != after => after = next,
                _ => return all,
            }
        }
    }

    /// Returns the rows of a scan, in the order of their keys.
    pub(super) async fn scan_rows(&mut self, prefix: &str, is_http: bool) -> Vec<Value> {
        let is_reverse = self.script.one_in(3);
        let mut rows = if is_http {
            self.pages(&format!("keys?prefix={prefix}&reverse={is_reverse}")).await
        } else {
            let option = if is_reverse { "--reverse" } else { "" };
            let line = format!("scan -c {} {prefix} {option} -o ndjson", self.expected.name);
            self.shell(&line, &[], true).await.expect(&[0]).documents()
        };
        if is_reverse {
            rows.reverse();
        }
        rows
    }

    pub(super) async fn check_scan(&mut self, prefix: &str, is_http: bool) {
        let rows = self.scan_rows(prefix, is_http).await;
        self.check_rows(prefix, &rows);
    }

    pub(super) async fn export_log(&mut self, is_http: bool) {
        let mut reading = self.expected.model.reading(0);
        let records = if is_http {
            // A page takes each partition by itself.
            reading = reading.unordered();
            self.pages("records?from=earliest").await
        } else {
            let end = self.script.rng.pick(&["--exit-at-end", "--until latest"]);
            let line = format!("consume {} {end} --skip-trimmed -o ndjson", self.expected.name);
            self.shell(&line, &[], true).await.expect(&[0]).documents()
        };
        let model = &self.expected.model;
        let read = records.iter().try_for_each(|record| reading.take(model, &seen(record)));
        hold(("an export", is_http), read.and_then(|()| reading.check_whole(model)));
    }
}
