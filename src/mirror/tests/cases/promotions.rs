//! The plans, the warnings and the refusals of `promote`.

use std::time::Duration;

use prkdb_mirror::{Summary, plan::Action, promotion::LostSource};
use tokio::time::{Instant, sleep};

use super::{Sites, TABLE, assert_fails, denied, rows, seconds};
use crate::{broker::Kind, patterns, paused, shard::ShardTarget};

#[test]
fn promotion_copies_the_rest_and_lists_what_it_leaves_alone() {
    paused(async {
        let mut sites = Sites::copied().await;
        for name in ["audit", "billingx-a-changelog", "billing-repartition", "__consumer_offsets"] {
            sites.broker.create(name, Kind::default(), 1);
        }
        sites.options.topics = patterns(&["orders"]);
        sites.add("orders", 5);
        for group in ["billing", "moved", "shared"] {
            sites.broker.commit(group, ("orders", 0), 8);
        }
        sites.commit_at_target("moved", 8);
        let mut groups = sites.broker.groups.borrow().clone();
        let shared = &mut groups.get_mut("shared").unwrap().0;
        (shared.is_share_group, shared.has_members) = (true, true);
        sites.broker.groups.replace(groups);
        let (began, promotion) = (Instant::now(), sites.plan().await.unwrap());
        let wanted = [
            ("orders", Action::Promote, Some(5)),
            ("audit", Action::Skip, None),
            ("billing-repartition", Action::Skip, None),
            ("billingx-a-changelog", Action::Skip, None),
            ("prices", Action::Skip, None),
            ("billing", Action::Copy, None),
            ("moved", Action::Keep, None),
            ("shared", Action::Skip, None),
        ];
        assert_eq!(
            (rows(&promotion.plan), promotion.plan.warnings.len(), sites.end("orders")),
            (wanted.into(), 2, 10)
        );
        assert!(promotion.plan.warnings[0].contains("'moved' has its own commits at the target"));
        assert_eq!(promotion.execute().await.unwrap(), ["orders"]);
        sites.assert_said(&[]);
        assert!(
            began.elapsed() >= seconds(5) && sites.target.row("prices").unwrap().entry.is_mirror()
        );
        assert_eq!(
            (sites.listed("orders").final_ends, sites.offset("billing"), sites.offset("shared")),
            (vec![15], Some(8), None)
        );
        assert_eq!(sites.copier(false).run().await.unwrap(), Summary::default());
    });
}

#[test]
fn promotion_is_refused_while_the_source_is_in_use() {
    let situations: [(&str, fn(&Sites)); 6] = [
        ("audit: the topic has no mirror", |sites| {
            sites.broker.create("audit", Kind::default(), 1);
        }),
        ("a transaction is open in partition 0", |sites| {
            sites.broker.log("prices", 0, |log| log.append(vec![("k".to_owned(), None)], Some(1)));
        }),
        ("has members at the source", |sites| {
            sites.broker.groups.borrow_mut().get_mut("billing").unwrap().0.has_members = true;
        }),
        ("offsets in an open transaction", |sites| {
            sites
                .broker
                .groups
                .borrow_mut()
                .get_mut("billing")
                .unwrap()
                .1
                .insert(("prices".to_owned(), 0), None);
        }),
        ("would lose its state", |sites| sites.broker.create("billing-counts-changelog", TABLE, 1)),
        ("would lose unprocessed records", |sites| {
            sites.broker.create("billing-by-customer-repartition", Kind::default(), 1);
        }),
    ];
    for (part, arrange) in situations {
        // The situation exists before the plan, or arises after it.
        for is_late in [false, true] {
            paused(async {
                let mut sites = Sites::copied().await;
                sites.options.topics = patterns(if part.contains("no mirror") {
                    &["*"]
                } else {
                    &["orders", "prices"]
                });
                sites.broker.commit("billing", ("orders", 0), 3);
                let early = sites.plan().await.unwrap();
                assert!(early.plan.refusals.is_empty());
                arrange(&sites);
                let promotion = if is_late { early } else { sites.plan().await.unwrap() };
                assert_fails(Box::pin(promotion.execute()).await, 7, part);
                assert!(sites.target.rows.borrow().values().all(|row| row.entry.is_mirror()));
            });
        }
    }
}

#[test]
fn promotion_is_refused_if_a_side_changes_within_five_seconds() {
    let changes: [(&str, fn(&Sites)); 5] = [
        ("prices: the topic has changed", |sites| sites.add("prices", 1)),
        ("group 'billing' has committed", |sites| sites.broker.commit("billing", ("orders", 0), 4)),
        ("group 'search' has committed", |sites| sites.broker.commit("search", ("orders", 0), 4)),
        ("'billing' has changed at the target", |sites| drop(sites.target.groups.take())),
        ("'orders' has changed at the target", |sites| {
            sites.target.rewind(ShardTarget::new(1).image());
        }),
    ];
    for (part, change) in changes {
        paused(async {
            let sites = Sites::copied().await;
            sites.broker.commit("billing", ("orders", 0), 3);
            let reports = sites.calls("report");
            let late = async {
                sleep(seconds(4)).await;
                // The promotion would repair an earlier change of the target. Its copy ends with the second report.
                while part.contains("at the target") && sites.calls("report") < reports + 2 {
                    sleep(Duration::from_millis(1)).await;
                }
                change(&sites);
            };
            tokio::join!(sites.assert_refused(part), late);
        });
    }
}

#[test]
fn interrupted_promotion_is_finished_and_a_later_one_finds_a_forgotten_producer() {
    paused(async {
        let sites = Sites::copied().await;
        sites.fail("promote orders", denied());
        assert_fails(sites.promote().await, 6, "orders");
        sites.target.failing.take();
        sites.fail("promote prices", denied());
        assert_fails(sites.promote().await, 8, "1 collections were promoted");
        sites.target.failing.take();
        assert_eq!(sites.promote().await.unwrap(), ["prices"]);
        // The new name has no topic, and the topic has no collection of its name.
        let mut renamed = sites.target.rows.borrow_mut().remove("prices").unwrap();
        renamed.listed.collection = "costs".to_owned();
        sites.target.rows.borrow_mut().insert("costs".to_owned(), renamed);
        assert!(
            sites.promote().await.unwrap().is_empty()
                && sites.copy().await.unwrap().collections.is_empty()
        );
        sites.add("prices", 3);
        let grown = sites.plan().await.unwrap().plan;
        assert!(rows(&grown).contains(&("costs", Action::Promoted, Some(3))));
        assert_fails(
            sites.promote().await,
            7,
            "costs: the source has grown since the promotion; not copied: offsets 10 to 12 in partition 0",
        );
        sites.broker.topics.borrow_mut().remove("prices");
        sites.broker.failing.borrow_mut().insert("confirm_deleted", denied());
        assert_fails(sites.promote().await, 6, "costs: permission denied");
        sites.broker.failing.take();
        let plan = sites.plan().await.unwrap().plan;
        assert!(rows(&plan).contains(&("costs", Action::Promoted, None)));
        assert!(plan.steps.iter().any(|step| step.detail == "the source no longer has the topic"));
        assert_eq!(
            plan.warnings,
            ["costs is not checked, because the source no longer has its topic"]
        );
        sites.promote().await.unwrap();
        sites.add("orders", 1);
        assert_fails(sites.promote().await, 7, "offsets 10 in partition 0");
        sites.broker.create("orders", Kind::default(), 1);
        sites.add("orders", 2);
        assert_fails(sites.promote().await, 7, "offsets 0 to 1");
        sites.broker.cluster_id.replace("london".to_owned());
        assert_fails(sites.promote().await, 7, "the source has the ID london");
    });
}

#[test]
fn plan_without_the_source_shows_a_sync_only_if_the_target_still_has_its_records() {
    paused(async {
        let sites = Sites::new();
        sites.serve(sleep(seconds(20))).await;
        let all = patterns(&["*"]);
        let synced =
            async || LostSource::plan(&sites.target, &all).await.unwrap().plan.steps[0].synced_ms;
        let listed = sites.listed("orders");
        assert!(
            synced().await == Some(listed.synced_ms)
                && listed.synced_ms > listed.created_ms + 10_000
        );
        sites.target.rewind(ShardTarget::new(1).image());
        assert_eq!(synced().await, None);
        assert_fails(LostSource::plan(&sites.target, &patterns(&["ordres"])).await, 3, "ordres");
        for (pattern, promoted) in [("orders", "orders"), ("*", "prices")] {
            assert_eq!(
                LostSource::plan(&sites.target, &patterns(&[pattern]))
                    .await
                    .unwrap()
                    .execute()
                    .await
                    .unwrap(),
                [promoted]
            );
        }
    });
}

#[test]
fn plan_without_the_source_shows_no_sync_before_the_first_copy_has_ended() {
    paused(async {
        let sites = Sites::new();
        sites.broker.failing.borrow_mut().insert("fetch", denied());
        assert_fails(sites.copy().await, 6, "permission denied");
        let plan = LostSource::plan(&sites.target, &patterns(&["*"])).await.unwrap().plan;
        assert!(plan.steps[0].synced_ms.is_none() && plan.steps[0].detail.contains("any age"));
    });
}

#[test]
fn missing_groups_and_a_consumer_that_has_moved_early_cause_warnings() {
    paused(async {
        let sites = Sites::copied().await;
        let warnings = async || sites.plan().await.unwrap().plan.warnings.join("; ");
        assert!(warnings().await.starts_with("no group is copied"));
        sites.broker.commit("billing", ("orders", 0), 3);
        assert_eq!((sites.copy().await.unwrap().groups, warnings().await), (1, String::new()));
        sites.target.groups.borrow_mut().get_mut("billing").unwrap().1 = true;
        assert!(warnings().await.starts_with("group 'billing' has members at the target"));
        sites.target.groups.borrow_mut().get_mut("billing").unwrap().1 = false;
        sites.commit_at_target("billing", 5);
        sites.serve(sleep(seconds(30))).await;
        sites.assert_said(&["group 'billing' has its own commits at the target"]);
    });
}

#[test]
fn plans_warn_of_missing_groups_only_if_a_group_could_be_copied() {
    paused(async {
        let mut sites = Sites::copied().await;
        for (skipped, is_orders_ready, is_prices_ready, warnings) in [
            (["a", "b*"], true, true, 1),
            (["a", "*"], true, true, 0),
            (["a", "b*"], false, true, 1),
            (["a", "b*"], false, false, 0),
        ] {
            sites.options.skipped_groups = patterns(&skipped);
            for (call, is_ready) in
                [("ends orders", is_orders_ready), ("ends prices", is_prices_ready)]
            {
                if !is_ready {
                    sites.fail(call, denied());
                }
            }
            let plans =
                [sites.plan().await.unwrap().plan, sites.copier(true).plan().await.unwrap()];
            assert_eq!(plans.map(|plan| plan.warnings.len()), [warnings; 2], "{skipped:?}");
        }
    });
}
