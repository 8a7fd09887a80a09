//! What a process does while it has nothing to copy, or while a failure may still pass.

use prkdb_mirror::plan::Action;
use tokio::time::sleep;

use super::{Sites, assert_fails, denied, rows, seconds};
use crate::{broker::down, paused};

#[test]
fn idle_service_copies_groups_and_records_when_it_was_in_sync() {
    paused(async {
        let sites = Sites::copied().await;
        sites
            .serve(async {
                for offset in [4, 9] {
                    sleep(seconds(60)).await;
                    let committed_ms = sites.target.now_ms();
                    sites.broker.commit("billing", ("orders", 0), offset);
                    sleep(seconds(12)).await;
                    assert_eq!(sites.offset("billing"), Some(offset));
                    assert!(sites.listed("orders").synced_ms >= committed_ms);
                }
            })
            .await;
    });
}

#[test]
fn plan_waits_for_a_passing_failure_of_a_topic_and_lists_a_lasting_one() {
    paused(async {
        let sites = Sites::copied().await;
        let fail = |failure| sites.broker.failing.borrow_mut().insert("bounds", failure);
        fail(down());
        assert_fails(sites.copier(false).plan().await, 4, "the broker is down");
        let (mut copier, recovery) = (sites.copier(false), async {
            sleep(seconds(3)).await;
            sites.broker.failing.take();
        });
        let plan = tokio::join!(Box::pin(copier.plan()), recovery).0.unwrap();
        assert_eq!(rows(&plan), ["orders", "prices"].map(|name| (name, Action::Copy, Some(0))));
        fail(denied());
        let plan = sites.copier(false).plan().await.unwrap();
        assert_eq!(rows(&plan), ["orders", "prices"].map(|name| (name, Action::Refuse, None)));
    });
}

#[test]
fn source_that_refuses_an_offset_has_diverged_only_if_it_is_shorter_than_the_copy() {
    for is_shorter in [false, true] {
        paused(async {
            let sites = Sites::copied().await;
            sites.broker.log("orders", 0, |log| log.lose(usize::from(is_shorter)));
            sites.broker.refused_fetches.set(2);
            let is_failed = sites.copy().await.is_err();
            assert_eq!((is_failed, sites.listed("orders").is_broken), (is_shorter, is_shorter));
            assert_eq!(sites.broker.refused_fetches.get(), 0);
        });
    }
}

#[test]
fn service_tries_a_denied_group_again_after_five_minutes() {
    paused(async {
        let sites = Sites::copied().await;
        sites.broker.commit("billing", ("orders", 0), 6);
        sites.fail("read_group billing", denied());
        sites
            .serve(async {
                sleep(seconds(20)).await;
                sites.target.failing.take();
                sleep(seconds(260)).await;
                assert_eq!(sites.offset("billing"), None);
                sleep(seconds(40)).await;
                assert_eq!(sites.offset("billing"), Some(6));
            })
            .await;
    });
}
