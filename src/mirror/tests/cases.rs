//! Fixed situations: the errors, messages and reports of `run`, and the rules for groups.

mod compaction;
mod leftovers;
mod promotions;
mod resuming;
mod waiting;

use std::time::Duration;

use prkdb_client::wire;
use prkdb_documents::failure::Failure;
use prkdb_mirror::{
    Copier, Options, Result, Summary,
    plan::{Action, Plan},
    promotion::{LostSource, Promotion},
};
use prkdb_types::{ErrorCode, KeyIndex};
use tokio::time::{Instant, sleep};

use crate::{
    Messages,
    broker::{Broker, Kind, Log, down},
    options, patterns, paused,
    shard::ShardTarget,
};

const TABLE: Kind = Kind {
    tombstones: Some(Duration::from_mins(1)),
    is_native: false,
    has_retention: false,
    is_short: false,
};

/// A source with ten records in each of the topics `orders` and `prices`, and an empty target.
struct Sites {
    broker: Broker,
    target: ShardTarget,
    messages: Messages,
    options: Options,
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn denied() -> Failure {
    Failure::of(ErrorCode::PermissionDenied, "permission denied")
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T>, exit: u8, part: &str) {
    let failure = result.unwrap_err();
    assert!(failure.exit() == exit && failure.message().contains(part), "{failure:?}");
}

fn rows(plan: &Plan) -> Vec<(&str, Action, Option<u64>)> {
    plan.steps.iter().map(|step| (step.name.as_str(), step.action, step.lag)).collect()
}

impl Sites {
    fn new() -> Self {
        let sites = Self {
            broker: Broker::new(1),
            target: ShardTarget::new(1),
            messages: Messages::default(),
            options: options(true),
        };
        for name in ["orders", "prices"] {
            sites.broker.create(name, Kind::default(), 1);
            sites.add(name, 10);
        }
        sites
    }

    async fn copied() -> Self {
        let sites = Self::new();
        sites.copy().await.unwrap();
        sites.said();
        sites
    }

    fn add(&self, name: &str, count: usize) {
        let records = self.broker.records(0, count);
        self.broker.log(name, 0, |log| log.append(records, None));
    }

    /// Appends a batch to `orders`. A key that begins with `-` gets a tombstone.
    fn put(&self, keys: &[&str]) {
        let record = |key: &&str| match key.strip_prefix('-') {
            Some(key) => (key.to_owned(), None),
            None => ((*key).to_owned(), Some(format!("value-{}", self.broker.below(1 << 30)))),
        };
        self.broker.log("orders", 0, |log| log.append(keys.iter().map(record).collect(), None));
    }

    /// Returns sites whose topic `orders` has a kind, and has a mirror with some batches.
    async fn with_orders(kind: Kind, batches: &[&[&str]]) -> Self {
        let sites = Self::new();
        sites.broker.create("orders", kind, 1);
        batches.iter().for_each(|keys| sites.put(keys));
        sites.copy().await.unwrap();
        sites.said();
        sites
    }

    fn alter(&self, kind: Kind) {
        self.broker.topics.borrow_mut().get_mut("orders").unwrap().kind = kind;
    }

    fn copier(&self, exits_at_end: bool) -> Copier<'_> {
        Copier::new(
            &self.broker,
            &self.target,
            &self.messages,
            Options { exits_at_end, ..self.options.clone() },
        )
    }

    async fn copy(&self) -> Result<Summary> {
        Box::pin(self.copier(true).run()).await
    }

    /// Runs a service beside a story, which it must outlast.
    async fn serve(&self, story: impl Future<Output = ()>) {
        let mut copier = self.copier(false);
        tokio::select! {
            ended = Box::pin(copier.run()) => panic!("the service has exited: {ended:?}"),
            () = Box::pin(story) => {}
        }
    }

    async fn plan(&self) -> Result<Promotion<'_>> {
        Box::pin(Promotion::plan(&self.broker, &self.target, &self.messages, self.options.clone()))
            .await
    }

    async fn promote(&self) -> Result<Vec<String>> {
        Box::pin(self.plan().await?.execute()).await
    }

    async fn assert_refused(&self, part: &str) {
        assert_fails(self.promote().await, 7, part);
        assert!(self.target.rows.borrow().values().all(|row| row.entry.is_mirror()));
    }

    /// Takes the messages, except those about new mirrors.
    fn said(&self) -> Vec<String> {
        self.messages.lines.take().into_iter().filter(|line| !line.starts_with("created")).collect()
    }

    #[track_caller]
    fn assert_said(&self, parts: &[&str]) {
        let said = self.said();
        assert!(
            said.len() == parts.len()
                && said.iter().zip(parts).all(|(line, part)| line.contains(part)),
            "{said:?}"
        );
    }

    fn listed(&self, name: &str) -> wire::Mirror {
        self.target.row(name).unwrap().listed
    }

    fn end(&self, name: &str) -> u64 {
        self.target.read(name)[0].1.end
    }

    fn offset(&self, group: &str) -> Option<u64> {
        self.target.groups.borrow().get(group)?.0.values().next().map(|it| it.offset)
    }

    fn commit_at_target(&self, group: &str, offset: u64) {
        let id = self.listed("orders").collection_id;
        let own = wire::MirrorOffset {
            collection: "orders".to_owned(),
            collection_id: id,
            offset,
            ..Default::default()
        };
        self.target.groups.borrow_mut().entry(group.to_owned()).or_default().0.insert((id, 0), own);
    }

    fn fail(&self, call: &str, failure: Failure) {
        self.target.failing.borrow_mut().insert(call.to_owned(), failure);
    }

    fn calls(&self, call: &str) -> usize {
        self.target.calls.borrow().get(call).copied().unwrap_or(0)
    }
}

#[test]
fn copy_counts_its_records_and_groups_and_stops_at_the_ends_of_its_start() {
    paused(async {
        let sites = Sites::new();
        sites.broker.create("__internal", Kind::default(), 1);
        sites.broker.commit("billing", ("orders", 0), 4);
        sites.broker.commit("other", ("__internal", 0), 0);
        sites.broker.log("prices", 0, |log| log.trim(3, false));
        let collections = vec!["orders".to_owned(), "prices".to_owned()];
        assert_eq!(
            sites.copy().await.unwrap(),
            Summary { collections: collections.clone(), records: 17, groups: 1 }
        );
        assert_eq!(
            *sites.messages.lines.borrow(),
            ["created the mirror orders", "created the mirror prices"]
        );
        let progress = sites.messages.progress.take();
        assert!(progress.is_sorted() && progress.last() == Some(&(17, 17)), "{progress:?}");
        assert_eq!(
            (sites.offset("billing"), sites.offset("other"), sites.calls("define")),
            (Some(4), None, 2)
        );
        assert_eq!(
            (sites.listed("prices").lag, sites.listed("prices").synced_ends),
            (Some(0), vec![10])
        );
        sites.said();
        assert_eq!(sites.copy().await.unwrap(), Summary { collections, records: 0, groups: 1 });
        assert!(sites.messages.lines.borrow().is_empty() && sites.calls("commit") == 1);
        let produce = async {
            loop {
                sites.add("orders", 1);
                sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::select! {
            copied = sites.copy() => drop(copied.unwrap()),
            () = produce => {}
        }
    });
}

#[test]
fn dry_run_lists_topics_and_groups_and_changes_nothing() {
    paused(async {
        let mut sites = Sites::copied().await;
        sites.broker.create("table", TABLE, 2);
        sites.broker.create("taken", TABLE, 1);
        sites.fail("define taken", Failure::of(ErrorCode::CollectionExists, "it exists"));
        sites.add("orders", 5);
        sites.broker.topics.borrow_mut().get_mut("prices").unwrap().logs.push(Log::default());
        sites.broker.commit("billing", ("table", 1), 0);
        sites.options.no_index = true;
        let (image, plan) =
            (sites.target.read("orders"), sites.copier(false).plan().await.unwrap());
        let wanted = [
            ("orders", Action::Copy, Some(5)),
            ("prices", Action::Copy, Some(0)),
            ("table", Action::Create, Some(0)),
            ("taken", Action::Refuse, None),
            ("billing", Action::Copy, None),
        ];
        assert_eq!((rows(&plan), plan.refusals.len()), (wanted.into(), 1));
        assert_eq!(
            plan.steps[2].collection.as_ref().unwrap().settings.unwrap().key_index(),
            wire::KeyIndex::Off
        );
        assert!(
            plan.steps[3].collection.is_none()
                && plan.steps[4].is_group
                && plan.steps[4].detail == "table"
        );
        assert_eq!(
            (sites.target.read("orders"), sites.target.rows.borrow().len(), sites.calls("commit")),
            (image, 2, 0)
        );
        sites.options.no_index = false;
        assert_fails(sites.copy().await, 8, "1 of 4");
        assert_eq!(sites.target.row("table").unwrap().entry.settings.key_index, KeyIndex::On);
    });
}

#[test]
fn each_pattern_must_match_at_the_start() {
    paused(async {
        let mut sites = Sites::new();
        sites.options.topics = patterns(&["orders", "prises"]);
        assert_fails(sites.copier(false).run().await, 3, "'prises'");
        assert!(sites.target.rows.borrow().is_empty());
        sites.options.topics = patterns(&["orders", "prices"]);
        sites
            .serve(async {
                sleep(seconds(2)).await;
                sites.broker.topics.borrow_mut().remove("prices");
                sites.target.rows.borrow_mut().remove("prices");
                sleep(seconds(20)).await;
            })
            .await;
        sites.assert_said(&[]);
    });
}

#[test]
fn error_stops_only_its_collection_and_a_service_retries_it() {
    paused(async {
        let sites = Sites::new();
        sites.fail("append orders", Failure::of(ErrorCode::QuotaExceeded, "the quota is used up"));
        assert_fails(sites.copy().await, 8, "1 of 2");
        sites.assert_said(&["failed: orders: the quota"]);
        assert_eq!((sites.end("orders"), sites.end("prices"), sites.calls("append")), (0, 10, 2));
        sites
            .serve(async {
                sleep(seconds(60)).await;
                sites.assert_said(&["failed: orders: the quota"]);
                let (orders, prices) = (sites.listed("orders"), sites.listed("prices"));
                assert_eq!(
                    (orders.error.as_str(), orders.is_broken, orders.lag),
                    ("the quota is used up", false, Some(10))
                );
                assert!(prices.error.is_empty() && prices.synced_ms > orders.synced_ms + 50_000);
                assert!(
                    (10..25).contains(&sites.calls("append"))
                        && (10..20).contains(&sites.calls("report"))
                );
                sites.target.failing.take();
                sleep(seconds(15)).await;
                sites.assert_said(&["copying again"]);
                assert_eq!(
                    (sites.end("orders"), sites.listed("orders").error),
                    (10, String::new())
                );
            })
            .await;
        sites.add("orders", 1);
        sites.add("prices", 1);
        sites.fail("append", denied());
        assert_fails(sites.copier(false).run().await, 6, "orders: permission denied");
        sites.assert_said(&["failed: prices"]);
        assert_eq!(sites.listed("prices").error, "permission denied");
    });
}

#[test]
fn conflict_that_does_not_end_is_reported_as_an_error() {
    paused(async {
        let sites = Sites::new();
        sites.fail("append orders", Failure::of(ErrorCode::OutOfOrder, "it has another end"));
        sites.serve(sleep(seconds(30))).await;
        assert_eq!(sites.listed("orders").error, "it has another end");
        assert_eq!(sites.listed("prices").error, "");
    });
}

#[test]
fn end_of_the_errors_is_announced_only_when_every_collection_copies() {
    paused(async {
        let sites = Sites::new();
        sites.fail("append orders", denied());
        sites
            .serve(async {
                sleep(seconds(22)).await;
                sites.assert_said(&["failed: orders"]);
                // Between two retries, so that the second error begins before the first one ends, but has no warning yet.
                let appends = sites.calls("append");
                while sites.calls("append") == appends {
                    sleep(Duration::from_millis(10)).await;
                }
                sleep(seconds(2)).await;
                sites.target.failing.take();
                sites.broker.create("late", Kind::default(), 1);
                sites.fail("define late", down());
                sleep(seconds(30)).await;
                sites.assert_said(&["warning: late"]);
                sites.target.failing.take();
                sleep(seconds(20)).await;
                sites.assert_said(&["copying again"]);
            })
            .await;
    });
}

#[test]
fn service_waits_for_a_cluster_and_a_copy_that_ends_gives_up_after_the_timeout() {
    for call in
        ["catalog", "settings", "bounds", "fetch", "groups", "offsets", "list", "ends", "append"]
    {
        paused(async {
            let sites = Sites::copied().await;
            sites.add("orders", 5);
            sites.add("prices", 5);
            sites.broker.commit("billing", ("orders", 0), 3);
            sites.broker.failing.borrow_mut().insert(call, down());
            sites.fail(call, Failure::of(ErrorCode::NoLeader, "the broker is down"));
            let began = Instant::now();
            assert_fails(sites.copy().await, 4, "the broker is down");
            assert!((seconds(10)..seconds(20)).contains(&began.elapsed()), "{call}");
            assert_fails(sites.promote().await, 4, "the broker is down");
            sites.said();
            sites
                .serve(async {
                    sleep(seconds(2)).await;
                    sites.assert_said(&[]);
                    sleep(seconds(100)).await;
                    let said = sites.said();
                    assert!(
                        (1..=2).contains(&said.len())
                            && said.iter().all(|it| it.starts_with("warning")),
                        "{call}: {said:?}"
                    );
                    sites.broker.failing.take();
                    sites.target.failing.take();
                    sleep(seconds(15)).await;
                })
                .await;
            assert_eq!((sites.end("orders"), sites.offset("billing")), (15, Some(3)), "{call}");
        });
    }
}

#[test]
fn outage_of_the_source_is_reported_and_a_failed_login_ends_the_service() {
    paused(async {
        let sites = Sites::new();
        let story = async {
            sleep(seconds(2)).await;
            sites.broker.failing.borrow_mut().insert("catalog", down());
            sleep(seconds(20)).await;
            assert_eq!(sites.listed("orders").error, "the broker is down");
            sites.broker.failing.borrow_mut().insert("catalog", denied());
        };
        let mut copier = sites.copier(false);
        assert_fails(tokio::join!(Box::pin(copier.run()), story).0, 6, "denied");
    });
}

#[test]
fn service_continues_if_a_recovery_of_the_target_has_lost_a_partition_or_a_mirror() {
    for code in [ErrorCode::PartitionNotFound, ErrorCode::CollectionNotFound] {
        paused(async {
            let sites = Sites::copied().await;
            sites.add("orders", 5);
            sites.fail("ends", Failure::of(code, "it is missing"));
            sites
                .serve(async {
                    sleep(seconds(2)).await;
                    sites.target.failing.take();
                    sleep(seconds(10)).await;
                })
                .await;
            sites.assert_said(&[]);
            assert_eq!(sites.end("orders"), 15);
        });
    }
}

#[test]
fn failing_reports_do_not_stop_the_copy() {
    paused(async {
        let sites = Sites::new();
        sites.fail("report", down());
        sites.copy().await.unwrap();
        sites.assert_said(&[]);
        sites.fail("report", Failure::of(ErrorCode::DiskFull, "the disk is full"));
        sites.serve(sleep(seconds(30))).await;
        sites.assert_said(&["cannot store the progress"]);
    });
}

#[test]
fn mirror_of_another_cluster_keeps_its_records_and_its_report() {
    paused(async {
        let sites = Sites::copied().await;
        let before = sites.listed("orders");
        sites.broker.cluster_id.replace("london".to_owned());
        sites.add("orders", 5);
        sleep(seconds(5)).await;
        assert_fails(sites.copy().await, 7, "the source has the ID london");
        sites.assert_refused("the source has the ID london").await;
        assert_eq!((sites.listed("orders"), sites.end("orders")), (before, 10));
    });
}

#[test]
fn deleted_topic_stops_its_mirror_permanently_but_a_hidden_one_does_not() {
    paused(async {
        let sites = Sites::copied().await;
        let original = sites.broker.topics.borrow_mut().remove("orders").unwrap();
        sites.broker.failing.borrow_mut().insert("confirm_deleted", denied());
        assert_fails(sites.copy().await, 8, "1 of 2");
        assert!(!sites.listed("orders").is_broken);
        sites.broker.failing.take();
        sites.broker.create("orders", Kind::default(), 1);
        sites.add("orders", 30);
        sites.said();
        assert_fails(sites.copy().await, 8, "1 of 2");
        sites.assert_said(&["was deleted at the source, and another one has its name"]);
        sites.broker.topics.borrow_mut().insert("orders".to_owned(), original);
        sites.assert_refused("was deleted").await;
        sites
            .serve(async {
                sleep(seconds(20)).await;
                sites.assert_said(&["was deleted"]);
                sites.target.rows.borrow_mut().remove("orders");
                sleep(seconds(10)).await;
            })
            .await;
        assert_eq!((sites.end("orders"), sites.listed("orders").is_broken), (10, false));
    });
}

#[test]
fn source_that_has_lost_records_is_found_however_it_continues() {
    for (added, part) in [
        (0, "it ends at offset 10, but the copy ends at 15"),
        (2, "it ends at offset 12"),
        (9, "another record at offset 14"),
    ] {
        paused(async {
            let sites = Sites::new();
            sites.add("orders", 5);
            sites
                .serve(async {
                    sleep(seconds(2)).await;
                    sites.broker.log("orders", 0, |log| log.lose(1));
                    (0..added).for_each(|_| sites.add("orders", 1));
                    sites.broker.commit("billing", ("orders", 0), 11);
                    sleep(seconds(12)).await;
                })
                .await;
            sites.assert_said(&[part]);
            assert_eq!(
                (sites.end("orders"), sites.listed("orders").is_broken, sites.offset("billing")),
                (15, true, None)
            );
        });
    }
}

#[test]
fn compacted_source_has_diverged_if_it_has_a_gap_instead_of_the_last_record() {
    paused(async {
        let sites = Sites::new();
        sites.broker.create("orders", TABLE, 1);
        sites.put(&["a", "b"]);
        sites.put(&["c"]);
        sites.copy().await.unwrap();
        sites.broker.log("orders", 0, |log| {
            log.lose(1);
            log.end = crate::shard::AFTER_GAP;
        });
        sites.put(&["a"]);
        assert_fails(sites.copy().await, 8, "1 of 2");
        sites.assert_said(&["it has lost or deleted the key at offset 2"]);
    });
}

#[test]
fn records_that_the_source_removed_before_the_copy_cause_a_warning() {
    paused(async {
        let sites = Sites::copied().await;
        sites.add("orders", 10);
        sites.broker.log("orders", 0, |log| log.trim(13, false));
        sites.broker.log("prices", 0, |log| log.trim(10, false));
        sites.copy().await.unwrap();
        sites.assert_said(&["orders/0: the source has removed records before they were copied; the mirror ended at offset 10, and continues at 13"]);
        assert_eq!(
            [&sites.target.read("orders")[0].1, &sites.target.read("prices")[0].1],
            [&(13..20), &(10..10)]
        );
    });
}

#[test]
fn compaction_stops_a_mirror_only_if_it_was_behind_for_longer_than_the_tombstones_last() {
    for (is_running, behind, is_broken) in
        [(false, 50, false), (false, 70, true), (true, 200, false)]
    {
        paused(async {
            let sites = Sites::new();
            sites.broker.create("orders", TABLE, 1);
            sites.add("orders", 30);
            sites.broker.log("orders", 0, |log| log.compact(seconds(60)));
            sites.copy().await.unwrap();
            let story = async {
                sleep(seconds(behind)).await;
                sites.add("orders", 30);
                sites.broker.log("orders", 0, |log| log.compact(seconds(60)));
                sleep(seconds(1)).await;
            };
            if is_running {
                sites.serve(story).await;
            } else {
                story.await;
            }
            assert_eq!(
                (sites.copy().await.is_err(), sites.listed("orders").is_broken),
                (is_broken, is_broken),
                "{behind}"
            );
        });
    }
}

#[test]
fn open_transaction_holds_the_time_of_the_last_sync() {
    paused(async {
        let sites = Sites::new();
        sites
            .serve(async {
                sleep(seconds(12)).await;
                let (opened_ms, records) = (sites.target.now_ms(), sites.broker.records(0, 3));
                sites.broker.log("orders", 0, |log| log.append(records, Some(1)));
                sleep(seconds(30)).await;
                let listed = sites.listed("orders");
                assert!(
                    listed.lag == Some(3)
                        && (opened_ms - 6000..opened_ms).contains(&listed.synced_ms),
                    "{listed:?}"
                );
                sites.broker.log("orders", 0, |log| log.end_transaction(1, true));
                // The copy is never at the source's end, but it reaches each earlier end.
                for _ in 0..1500 {
                    sites.add("orders", 1);
                    sleep(Duration::from_millis(20)).await;
                }
                assert!(sites.listed("orders").synced_ms > opened_ms + 40_000);
            })
            .await;
    });
}

#[test]
fn group_follows_resets_and_is_limited_to_the_end_of_the_copy() {
    paused(async {
        let mut sites = Sites::new();
        sites.options.skipped_groups = patterns(&["tri*"]);
        sites.broker.commit("trial", ("orders", 0), 1);
        for (offset, wanted) in [(7, 7), (2, 2), (50, 10)] {
            sites.broker.commit("billing", ("orders", 0), offset);
            sites.copy().await.unwrap();
            assert_eq!((sites.offset("billing"), sites.offset("trial")), (Some(wanted), None));
        }
        sites.assert_said(&[]);
    });
}

#[test]
fn group_that_cannot_be_copied_causes_one_warning_and_blocks_the_promotion() {
    let obstacles: [(&str, fn(&Sites)); 3] = [
        ("a client has committed", |sites| sites.commit_at_target("billing", 5)),
        ("it has members", |sites| {
            sites.target.groups.borrow_mut().entry("billing".to_owned()).or_default().1 = true;
        }),
        ("permission denied", |sites| sites.fail("read_group billing", denied())),
    ];
    for (part, obstruct) in obstacles {
        paused(async {
            let sites = Sites::copied().await;
            obstruct(&sites);
            let before = sites.offset("billing");
            sites.broker.commit("billing", ("orders", 0), 6);
            sites.broker.commit("search", ("orders", 0), 6);
            sites.serve(sleep(seconds(30))).await;
            sites.assert_said(&[part]);
            assert_eq!((sites.offset("billing"), sites.offset("search")), (before, Some(6)));
            // A denied group is not asked for again in every round.
            assert_eq!(sites.calls("read_group") < 9, part == "permission denied");
            sites.assert_refused(part).await;
            let uncopied = ["orders", "prices"].map(|name| sites.listed(name).uncopied_groups);
            assert_eq!(uncopied, [vec!["billing"], vec![]]);
            let lost = LostSource::plan(&sites.target, &patterns(&["*"])).await.unwrap().plan;
            assert_eq!((rows(&lost)[2], lost.warnings.len()), (("billing", Action::Skip, None), 1));
            sites.target.groups.take();
            sites.target.failing.take();
            sites.copy().await.unwrap();
            assert!(sites.listed("orders").uncopied_groups.is_empty());
        });
    }
}

#[test]
fn group_causes_a_new_warning_each_time_it_gets_members_at_the_target() {
    paused(async {
        let sites = Sites::new();
        sites.broker.commit("billing", ("orders", 0), 6);
        sites.copy().await.unwrap();
        sites
            .serve(async {
                for is_active in [true, false, true] {
                    sites.target.groups.borrow_mut().get_mut("billing").unwrap().1 = is_active;
                    sleep(seconds(20)).await;
                    assert_eq!(sites.said().len(), usize::from(is_active));
                }
            })
            .await;
    });
}

#[test]
fn idle_service_copies_again_what_a_recovery_of_the_target_has_lost() {
    paused(async {
        let sites = Sites::new();
        sites
            .serve(async {
                sleep(seconds(7)).await;
                sites.target.rewind(ShardTarget::new(1).image());
                sleep(seconds(7)).await;
                assert_eq!(sites.target.read("orders")[0].0.len(), 10);
            })
            .await;
    });
}

#[test]
fn comparison_reads_the_whole_hole_after_the_last_record() {
    paused(async {
        let sites = Sites::new();
        for _ in 0..5 {
            sites.broker.log("orders", 0, |log| {
                log.append(vec![("k".to_owned(), None)], Some(1));
                log.end_transaction(1, true);
            });
        }
        sites.copy().await.unwrap();
        sites.broker.log("orders", 0, |log| log.lose(2));
        sites.add("orders", 5);
        assert_fails(sites.copy().await, 8, "1 of 2");
        let error = sites.listed("orders").error;
        assert!(error.contains("a record at offset 18, which the copy does not have"), "{error}");
    });
}
