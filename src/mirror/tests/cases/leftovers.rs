//! What a promotion could leave behind at the source, or keep although the source has removed it.

use prkdb_client::wire;
use prkdb_mirror::{plan::Action, promotion::LostSource, source::Group};
use prkdb_types::headers::Operation;
use tokio::time::sleep;

use super::{Sites, TABLE, assert_fails, denied, rows, seconds};
use crate::{broker::Kind, patterns, paused};

impl Sites {
    fn add_group(&self, group: Group) {
        let name = group.name.clone();
        self.broker.groups.borrow_mut().entry(name).or_default().0 = group;
    }

    async fn hint(&self) -> String {
        self.promote().await.unwrap_err().hint_text().unwrap()
    }
}

fn active(name: &str) -> Group {
    Group { name: name.to_owned(), has_members: true, ..Group::default() }
}

#[test]
fn promotion_is_refused_only_if_its_retention_would_remove_a_record_that_a_group_has_not_read() {
    let short = Kind { is_short: true, ..Kind::default() };
    let batches: [&[&str]; 3] = [&["a", "b"], &["c", "d"], &["e"]];
    for (offset, own, log_start, is_refused) in
        [(3, None, 0, true), (4, None, 0, false), (3, Some(4), 0, false), (0, None, 4, false)]
    {
        paused(async {
            let sites = Sites::with_orders(short, &batches).await;
            sites.broker.commit("billing", ("orders", 0), offset);
            sites.broker.commit("search", ("prices", 0), 0);
            sites.broker.log("orders", 0, |log| log.trim(log_start, false));
            own.into_iter().for_each(|own| sites.commit_at_target("billing", own));
            sites.copy().await.unwrap();
            let lost = LostSource::plan(&sites.target, &patterns(&["*"])).await.unwrap();
            assert_eq!(lost.plan.refusals.len(), usize::from(is_refused));
            for plan in [lost.plan, sites.plan().await.unwrap().plan] {
                let warns =
                    plan.warnings.iter().any(|it| it.contains("before offset 4 of partition 0"));
                assert_eq!(warns, log_start == 0);
            }
            if is_refused {
                sites.assert_refused("offsets 3 to 3 of partition 0, but group 'billing'").await;
                sites.alter(Kind::default());
            }
            sites.promote().await.unwrap();
            sites.target.retain();
            assert_eq!(sites.target.read("orders")[0].1.start, if is_refused { 0 } else { 4 });
        });
    }
}

#[test]
fn promotion_is_refused_while_the_target_has_a_copied_offset_that_the_source_has_deleted() {
    for is_whole in [true, false] {
        paused(async {
            let mut sites = Sites::new();
            sites.broker.commit("billing", ("orders", 0), 7);
            sites.broker.commit("billing", ("prices", 0), 7);
            sites.copy().await.unwrap();
            sites.commit_at_target("local", 3);
            sites.broker.groups.take();
            if !is_whole {
                sites.broker.commit("billing", ("prices", 0), 7);
            }
            sites.assert_refused("group 'billing' has copied offsets in orders").await;
            let topics =
                if is_whole { "--topic=orders:0 --topic=prices:0" } else { "--topic=orders:0" };
            let hint = sites.hint().await;
            assert!(hint.ends_with(&format!("consumer delete-offsets billing {topics}")), "{hint}");
            sites.options.skipped_groups = patterns(&["billing"]);
            assert!(sites.plan().await.unwrap().plan.refusals.is_empty());
            sites.fail("read_group local", denied());
            sites.promote().await.unwrap();
        });
    }
}

#[test]
fn group_with_members_and_no_offsets_causes_a_warning_unless_it_reads_other_topics() {
    paused(async {
        let mut sites = Sites::copied().await;
        sites.options.topics = patterns(&["orders"]);
        sites.broker.commit("billing", ("orders", 0), 3);
        sites.broker.commit("search", ("prices", 0), 3);
        sites.add_group(active("search"));
        sites.add_group(active("flink"));
        sites.add_group(Group { has_members: false, ..active("idle") });
        let plan = sites.plan().await.unwrap().plan;
        assert_eq!(
            rows(&plan)[2..],
            [("billing", Action::Copy, None), ("flink", Action::Skip, None)]
        );
        assert!(plan.warnings.len() == 1 && plan.warnings[0].contains("'flink' has members"));
        assert_eq!(sites.copy().await.unwrap().groups, 1);
    });
}

#[test]
fn plan_says_that_a_share_group_is_not_copied() {
    paused(async {
        let sites = Sites::copied().await;
        sites.broker.commit("billing", ("orders", 0), 4);
        sites.add_group(Group { is_share_group: true, ..active("jobs") });
        let plan = sites.copier(false).plan().await.unwrap();
        let step = plan.steps.iter().find(|step| step.name == "jobs").unwrap();
        assert_eq!((step.action, step.detail.as_str()), (Action::Skip, "a share group"));
        assert_eq!(
            plan.warnings,
            ["share group 'jobs' is not copied, because PrkDB has no share groups"]
        );
    });
}

#[test]
fn share_group_that_appears_during_a_promotion_does_not_fail_it() {
    paused(async {
        let sites = Sites::copied().await;
        let promotion = sites.plan().await.unwrap();
        sites.add_group(Group { is_share_group: true, ..active("jobs") });
        Box::pin(promotion.execute()).await.unwrap();
    });
}

#[test]
fn hint_for_the_members_of_a_streams_application_does_not_offer_to_skip_its_checks() {
    paused(async {
        let sites = Sites::copied().await;
        sites.broker.commit("billing", ("orders", 0), 3);
        sites.add_group(active("billing"));
        assert!(sites.hint().await.contains("--skip-groups"));
        sites.broker.create("billing-counts-changelog", TABLE, 1);
        sites.copy().await.unwrap();
        let hint = sites.hint().await;
        assert!(hint.contains("45 seconds") && !hint.contains("--skip-groups"), "{hint}");
    });
}

#[test]
fn streams_application_needs_its_own_internal_topics_promoted_and_not_those_of_a_namesake() {
    paused(async {
        let mut sites = Sites::new();
        sites.broker.commit("billing", ("orders", 0), 3);
        sites.broker.commit("billing-eu", ("prices", 0), 3);
        sites.broker.create("billing-counts-changelog", TABLE, 1);
        sites.copy().await.unwrap();
        sites.broker.create("billing-eu-counts-changelog", TABLE, 1);
        sites.options.topics = patterns(&["orders"]);
        sites.assert_refused("'billing-counts-changelog' would stay behind").await;
        assert!(sites.hint().await.starts_with("add billing-counts-changelog to "));
        sites.options.topics = patterns(&["billing-counts-changelog"]);
        sites.add_group(active("billing"));
        assert!(sites.hint().await.contains("45 seconds"));
        sites.add_group(Group { has_members: false, ..active("billing") });
        for name in ["billing-counts-changelog", "orders"] {
            sites.options.topics = patterns(&[name]);
            assert_eq!(sites.promote().await.unwrap(), [name]);
        }
    });
}

#[test]
fn input_of_a_streams_application_is_refused_if_its_promoted_changelog_has_grown() {
    paused(async {
        let (mut sites, changelog) = (Sites::new(), "billing-counts-changelog");
        sites.broker.commit("billing", ("orders", 0), 3);
        sites.broker.create(changelog, TABLE, 1);
        sites.copy().await.unwrap();
        sites.options.topics = patterns(&["orders"]);
        assert!(sites.hint().await.contains("the pattern 'billing-*'"));
        sites.options.topics = patterns(&[changelog]);
        sites.promote().await.unwrap();
        let records = sites.broker.records(0, 1);
        sites.broker.log(changelog, 0, |log| log.append(records, None));
        sites.options.topics = patterns(&["orders"]);
        assert_fails(sites.promote().await, 7, "billing-counts-changelog: the source has grown");
        assert!(sites.hint().await.contains("drop its collection"));
        sites.options.topics = patterns(&["prices"]);
        assert_eq!(sites.promote().await.unwrap(), ["prices"]);
    });
}

#[test]
fn every_plan_lists_a_topic_with_two_underscores_until_a_pattern_selects_it() {
    paused(async {
        let mut sites = Sites::copied().await;
        for name in ["__connect", "__transaction_state"] {
            sites.broker.create(name, TABLE, 1);
        }
        let skipped = [("__connect", Action::Skip, None)];
        assert_eq!(rows(&sites.copier(true).plan().await.unwrap())[2..], skipped);
        assert_eq!(rows(&sites.plan().await.unwrap().plan)[2..], skipped);
        sites.options.topics = patterns(&["__*"]);
        assert_eq!(sites.copy().await.unwrap().collections, ["__connect"]);
        sites.options.topics = patterns(&["*"]);
        assert_eq!(rows(&sites.plan().await.unwrap().plan)[2..], skipped);
        let lost = LostSource::plan(&sites.target, &sites.options.topics).await.unwrap();
        assert_eq!(rows(&lost.plan)[2..], skipped);
        sites.options.topics = patterns(&["*", "__connect"]);
        assert_eq!(sites.promote().await.unwrap(), ["__connect", "orders", "prices"]);
        sites.options.topics = patterns(&["*"]);
        assert_eq!(sites.plan().await.unwrap().plan.steps.len(), 2);
    });
}

#[test]
fn tombstone_after_a_promotion_is_a_write_unless_its_key_does_not_last_at_the_target() {
    let native = Kind { is_native: true, ..Kind::default() };
    for (kind, key, operation, is_write) in [
        (native, "lasting", Operation::Expired, true),
        (native, "gone", Operation::Expired, false),
        (native, "gone", Operation::Trimmed, true),
        (TABLE, "gone", Operation::Expired, true),
    ] {
        paused(async {
            let sites = Sites::with_orders(kind, &[&["lasting"]]).await;
            sites.promote().await.unwrap();
            sites.broker.log("orders", 0, |log| log.delete(key.to_owned(), operation));
            assert_eq!(sites.promote().await.is_err(), is_write, "{key} {operation:?}");
        });
    }
}

#[test]
fn service_compares_both_sides_after_a_new_connection_to_either() {
    paused(async {
        let sites = Sites::copied().await;
        sites
            .serve(async {
                let image = sites.target.image();
                sites.add("orders", 5);
                sleep(seconds(7)).await;
                sites.target.return_to(image);
                sleep(seconds(7)).await;
                assert_eq!(sites.end("orders"), 15);
                sites.broker.log("orders", 0, |log| log.return_to_snapshot(1));
                sites.broker.connections.set(1);
                sites.add("orders", 9);
                sleep(seconds(12)).await;
            })
            .await;
        let wire::Mirror { is_broken, error, .. } = sites.listed("orders");
        assert!(is_broken && sites.end("orders") == 15, "{error}");
        assert_fails(sites.promote().await, 7, "diverged");
    });
}
