//! What compaction explains, and what it does not.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Sites, TABLE, assert_fails, seconds};
use crate::{broker::Kind, paused};

impl Sites {
    fn compact(&self) {
        self.broker.log("orders", 0, |log| log.compact(seconds(60)));
    }

    /// Takes the next offsets of `orders` with an aborted record and its marker.
    fn abort(&self) {
        self.broker.log("orders", 0, |log| {
            log.append(vec![("aborted".to_owned(), None)], Some(1));
            log.end_transaction(1, true);
        });
    }

    async fn assert_broken(&self, part: &str) {
        assert_fails(self.copy().await, 8, "1 of 2");
        let listed = self.listed("orders");
        assert!(listed.is_broken && listed.error.contains(part), "{listed:?}");
    }
}

#[test]
fn table_has_diverged_if_a_key_has_another_value_after_the_last_common_record() {
    let histories: [(&[&str], fn(&Sites), Option<&str>); 6] = [
        (&["b", "c"], Sites::abort, Some("it has lost or deleted the key")),
        (&["-a"], Sites::abort, Some("a key has its value at offset 0 there")),
        (&["-x"], Sites::abort, None),
        (&["b", "c"], |sites| (sites.abort(), sites.put(&["b"])).1, Some("the key at offset 41")),
        (&["b", "c"], |sites| (sites.abort(), sites.put(&["c", "b"])).1, None),
        (
            &["b", "c"],
            |sites| (sites.put(&["x"]), sites.abort()).1,
            Some("another record at offset 40"),
        ),
    ];
    for (lost, continuation, error) in histories {
        paused(async {
            let sites = Sites::with_orders(TABLE, &[&["a"], &["old"; 39], lost]).await;
            sites.broker.log("orders", 0, |log| log.lose(1));
            continuation(&sites);
            match error {
                Some(part) => sites.assert_broken(part).await,
                None => drop(sites.copy().await.unwrap()),
            }
        });
    }
}

#[test]
fn comparison_fails_temporarily_while_the_source_does_not_serve_earlier_records() {
    paused(async {
        let sites = Sites::with_orders(TABLE, &[&["a"], &["old"; 39], &["-x"]]).await;
        sites.broker.log("orders", 0, |log| log.lose(1));
        sites.abort();
        sites.broker.served_from.set(30);
        let copied = timeout(seconds(3600), sites.copy()).await.expect("the comparison ends");
        assert_fails(copied, 4, "does not serve offset");
        assert!(!sites.listed("orders").is_broken);
        sites.broker.served_from.set(0);
        sites.copy().await.unwrap();
    });
}

#[test]
fn comparison_steps_back_over_many_compacted_records() {
    for (first, error) in [("a", None), ("x", Some("another record at offset 1"))] {
        paused(async {
            let sites = Sites::with_orders(TABLE, &[&["kept"], &["a"], &["hot"; 100]]).await;
            if error.is_some() {
                sites.broker.log("orders", 0, |log| log.lose(2));
                sites.put(&[first]);
                sites.put(&["hot"; 100]);
            }
            sites.put(&["hot"]);
            sites.compact();
            match error {
                Some(part) => sites.assert_broken(part).await,
                None => assert_eq!(sites.copy().await.unwrap().records, 1),
            }
        });
    }
}

#[test]
fn table_has_diverged_if_it_has_a_tombstone_where_the_copy_has_a_hole() {
    paused(async {
        let sites = Sites::with_orders(TABLE, &[&["a", "b"]]).await;
        sites.abort();
        sites.copy().await.unwrap();
        sites.broker.log("orders", 0, |log| log.lose(2));
        sites.put(&["-a", "-x"]);
        sites.assert_broken("it has lost or deleted the key at offset 0").await;
    });
}

#[test]
fn compacted_last_record_is_no_divergence_after_the_compaction_has_ended() {
    paused(async {
        let sites = Sites::with_orders(TABLE, &[&["kept", "tea"], &["-tea"]]).await;
        sites.abort();
        sites.copy().await.unwrap();
        for _ in 0..2 {
            sites.compact();
            sleep(seconds(61)).await;
        }
        sites.alter(Kind::default());
        // The second process knows of the compaction only from the target.
        for _ in 0..2 {
            sites.copy().await.unwrap();
        }
        assert_eq!(sites.promote().await.unwrap(), ["orders", "prices"]);
    });
}

#[test]
fn former_tombstone_retention_counts_only_while_the_mirror_is_behind_its_end() {
    let long = Kind { tombstones: Some(Duration::from_hours(24)), ..TABLE };
    for (later, is_copied_between) in [(long, false), (Kind::default(), false), (long, true)] {
        paused(async {
            let sites = Sites::with_orders(TABLE, &[&["deleted", "kept"]]).await;
            if is_copied_between {
                sites.alter(later);
                sites.copy().await.unwrap();
            }
            sites.put(&["-deleted"]);
            sites.put(&["new"]);
            sites.compact();
            sleep(seconds(61)).await;
            sites.compact();
            sites.alter(later);
            if is_copied_between {
                sites.copy().await.unwrap();
            } else {
                // The first process stores the new settings, and copies nothing.
                sites.broker.failing.borrow_mut().insert("bounds", super::denied());
                assert_fails(sites.copy().await, 6, "denied");
                sites.broker.failing.take();
                sites.assert_broken("kept tombstones for only 60 s").await;
            }
        });
    }
}

#[test]
fn emptied_table_stops_its_mirror_only_if_that_has_a_removed_key() {
    for (before, error) in
        [(1, None), (2, Some("before offset 2 of partition 0 without tombstones"))]
    {
        paused(async {
            let sites = Sites::with_orders(TABLE, &[&["tea", "milk", "rice"]]).await;
            // The log start must wait for this record.
            sites.put(&["tea"]);
            sites.broker.log("orders", 0, |log| log.trim(before, false));
            match error {
                Some(part) => sites.assert_broken(part).await,
                None => drop(sites.copy().await.unwrap()),
            }
            assert_eq!(sites.target.read("orders")[0].1, u64::from(error.is_none())..4);
        });
    }
}

#[test]
fn hint_of_a_permanent_error_has_the_name_of_its_mirror_in_both_commands() {
    paused(async {
        let sites = Sites::copied().await;
        sites.broker.topics.borrow_mut().remove("prices");
        let hint = sites.promote().await.unwrap_err().hint_text().unwrap();
        for command in
            ["prkdb collection drop prices;", "prkdb mirror promote prices --source-lost"]
        {
            assert!(hint.contains(command), "{hint}");
        }
    });
}

#[test]
fn table_without_holes_is_copied_after_a_pause_beyond_its_tombstone_retention() {
    paused(async {
        let sites = Sites::new();
        sites.broker.create("table", TABLE, 1);
        for _ in 0..2 {
            sites.add("table", 5);
            sleep(seconds(120)).await;
            sites.copy().await.unwrap();
        }
    });
}
