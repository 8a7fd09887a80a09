//! Scenarios: fixed sequences of faults and commands. They need no luck, so they outlast changes of the code.

mod backlog;
mod forwarding;
mod get_runs;
mod half;
mod half_reports;
mod leaders;
mod limits;
mod members;
mod overload;
mod quorum;
mod reads;
mod retries;

use std::time::Duration;

use futures_util::{FutureExt as _, future::LocalBoxFuture};
use prkdb::storage::dir::ReplicaDir;
use prkdb_client::{Client, ClientOptions, Consistency, Get, Isolation, Put, Scan, Watch, wire};
use tokio::time::{sleep, timeout};

use crate::{
    backups::Backups,
    bursts::Form,
    faults, groups,
    half::faults::Fault,
    hosts::{self, Hosts},
    kafka_groups, log,
    network::{self, Partial},
    operator,
    run::Run,
    second_failure,
    seeds::simulate_named,
    table::{self, Table},
    transfers::Transfers,
};

/// The simulated time that a scenario may take.
const TIME_MAX: Duration = Duration::from_secs(180);
/// Longer than a node waits before it looks for a silent member at other addresses.
const REPLACE_AFTER: Duration = Duration::from_secs(36);

pub(crate) struct Scenario {
    /// The name of its test, and its value of `PRKDB_SIM_SEED`.
    pub(crate) name: &'static str,
    pub(crate) seed: u64,
    pub(crate) nodes: u8,
    steps: fn(&Run) -> LocalBoxFuture<'_, ()>,
}

impl Scenario {
    pub(crate) async fn live(&self, run: &Run) {
        timeout(TIME_MAX, (self.steps)(run)).await.expect("the scenario ends");
    }
}

/// Each line has the name of a test, its seed, its number of nodes, and the function with its setup and steps.
macro_rules! scenarios {
    ($($test:ident: $seed:literal, $nodes:literal, $steps:path $(, $argument:expr)?;)*) => {
        pub(crate) const ALL: &[Scenario] = &[$(Scenario {
            name: stringify!($test),
            seed: $seed,
            nodes: $nodes,
            steps: |run| $steps(run $(, $argument)?).boxed_local(),
        }),*];
        $(
            #[test]
            fn $test() {
                let summary = simulate_named(stringify!($test), None).unwrap();
                crate::print(&format!("{}: {summary}", stringify!($test)));
            }
        )*
    };
}

scenarios! {
    shared_batch_is_applied_once_after_a_lost_response: 101, 3, retries::lost_responses, Form::Single;
    run_of_changes_is_applied_once_after_a_lost_response: 171, 3, retries::lost_responses, Form::Bulk(1);
    late_attempt_has_no_effect: 102, 3, retries::late_attempts, Form::Single;
    late_attempt_of_a_refused_run_has_no_effect: 172, 3, retries::late_attempts, Form::Bulk(1);
    bulk_writes_are_linearizable_across_retries_and_an_election: 173, 3, retries::bulk_writes_beside_faults;
    writes_see_the_keys_of_a_pending_shared_batch: 103, 1, retries::keys_of_shared_batches;
    reads_see_an_acknowledged_write_at_a_node_that_is_behind: 104, 3, reads::nodes_that_are_behind;
    node_with_an_old_catalogue_does_not_report_a_new_partition_as_missing: 162, 3, reads::commit_with_an_old_catalogue;
    runs_that_arrive_together_share_one_confirmation: 131, 3, get_runs::shared_confirmation;
    runs_that_arrive_together_keep_their_own_results_and_limits: 132, 3, get_runs::mixed_requests;
    exchange_reads_only_a_limited_amount_ahead_of_its_client: 134, 1, get_runs::unread_responses;
    run_that_arrives_during_a_confirmation_is_linearizable: 133, 3, get_runs::overlapping_runs;
    slow_follower_limits_its_backlog_and_catches_up_across_elections: 105, 3, backlog::slow_follower;
    requests_above_the_smallest_limits_keep_their_deadlines: 106, 3, limits::large_requests;
    transactions_follow_the_next_leader: 1, 3, transactions_follow_the_leader;
    a_stale_backup_from_a_change_of_members_serves: 2, 3, stale_backup_in_a_change_of_members;
    a_time_to_live_goes_down_in_an_idle_shard: 3, 1, time_to_live_in_an_idle_shard;
    a_node_without_power_is_replaced: 4, 4, silent_node_is_replaced;
    a_node_without_its_data_is_not_ready_while_the_shard_has_no_leader: 5, 5, empty_replica_without_a_leader;
    a_stale_scan_behind_a_move_has_each_key_once: 6, 4, stale_scan_behind_a_move;
    a_dead_node_is_removed_although_a_new_shard_waits_for_it: 7, 5, removal_beside_a_stuck_shard;
    a_client_leaves_two_nodes_that_are_cut_off: 8, 5, client_leaves_a_minority;
    a_late_put_does_not_reach_the_next_collection_of_its_name: 9, 1, late_put_after_a_drop;
    a_member_that_is_killed_in_its_first_start_on_a_new_disk_gets_every_shard: 10, 3, kills_in_the_first_start_on_a_new_disk;
    a_stale_backup_has_a_partition_that_moves_meanwhile: 11, 4, stale_backup_beside_a_move, false;
    a_stale_backup_has_a_moved_partition_after_the_catalogue_leader_is_lost: 15, 4, stale_backup_beside_a_move, true;
    a_client_is_not_sent_to_a_deposed_leader_for_ever: 12, 5, deposed_leader_beside_a_node_without_the_shard;
    a_node_with_a_new_disk_is_not_ready_while_its_vote_has_not_moved: 13, 5, new_disk_during_a_move;
    a_value_that_ends_without_a_majority_is_gone_for_the_first_read: 14, 3, expiry_without_a_majority;
    reads_a_join_and_a_drain_succeed_on_slow_links: 16, 3, members::slow_links;
    a_node_without_an_id_takes_its_old_place_with_a_new_disk: 17, 3, members::new_disk_without_an_id;
    a_standby_with_a_new_disk_takes_its_old_place: 18, 1, members::standby_with_a_new_disk;
    a_new_disk_with_many_shards_is_one_repair: 19, 4, members::new_disk_with_many_shards;
    all_disks_of_a_shard_are_replaced_in_turn: 33, 5, members::disks_in_turn;
    a_node_becomes_ready_beside_a_lost_shard_and_a_dead_node: 35, 5, members::restart_beside_a_lost_shard;
    a_full_follower_does_not_count_and_is_rebuilt_after_a_drop: 20, 3, members::full_follower;
    a_deleted_replica_does_not_prevent_cleaning: 34, 3, members::small_disk_after_a_drop;
    full_followers_refuse_records_but_allow_reads_and_a_drop: 24, 3, members::full_quorum;
    a_full_follower_of_two_voters_allows_reads_and_a_drop: 25, 2, members::full_quorum;
    a_node_that_ran_alone_refuses_join_and_standby: 26, 1, members::lone_node;
    a_first_node_with_a_new_disk_refuses_clients_when_its_members_reach_it: 27, 3, members::late_members;
    forgotten_member_stops_an_unused_cluster: 38, 3, members::forgotten_member, false;
    forgotten_member_does_not_stop_a_cluster_in_use: 39, 3, members::forgotten_member, true;
    follower_without_room_for_one_shard_is_listed: 40, 3, members::follower_without_room;
    voter_with_a_hanging_disk_does_not_count_for_a_stop: 107, 3, members::hanging_disk;
    leader_with_a_hanging_disk_transfers_its_shards: 108, 3, members::hanging_disk_of_leader;
    leader_with_a_hanging_disk_and_no_successor_is_reported: 109, 2, members::hanging_disk_of_needed_leader;
    stalled_leader_stays_if_its_followers_sync_too_slowly_for_an_election: 110, 3, half::slow_followers;
    stalled_follower_sends_clients_away_only_while_the_others_are_a_quorum: 111, 3, half::stalled_follower;
    follower_that_gets_no_entries_sends_clients_away: 112, 3, half::follower_without_entries;
    silent_leader_resumes_if_no_other_node_is_elected: 113, 3, half::failed_election;
    leader_that_receives_nothing_is_replaced: 170, 3, half::leader_without_responses;
    leader_that_receives_from_a_minority_releases_its_last_follower: 171, 5, half::leader_without_responses;
    leader_whose_threads_wait_for_reads_is_replaced: 114, 3, half::hanging_reads;
    standby_is_checked_before_a_switch_and_has_a_status_without_its_voters: 115, 1, half::standby;
    offset_fetch_is_retriable_for_librdkafka_without_a_coordinator: 116, 3, half::offset_fetch;
    forgotten_standby_stops_all_nodes_of_an_unused_cluster: 117, 3, half::emptied_voters, false;
    forgotten_standby_does_not_stop_three_nodes_in_use: 118, 3, half::emptied_voters, true;
    old_copy_of_a_standby_is_rebuilt_at_a_new_address: 119, 1, half::old_copy_of_a_standby;
    stalled_leader_steps_aside_while_a_follower_is_drained: 120, 3, half::drained_follower;
    status_and_readiness_report_a_disk_on_which_every_call_hangs: 141, 3, half_reports::idle_hanging_disk;
    problems_of_a_stalled_follower_do_not_suggest_a_restart: 142, 3, half_reports::follower_without_syncs;
    command_is_refused_if_it_needs_a_follower_with_a_hanging_disk: 143, 2, half_reports::needed_follower;
    pause_during_a_sync_does_not_count_as_a_stalled_disk: 144, 1, half_reports::pause_during_a_sync;
    follower_that_catches_up_in_time_counts_for_a_stop: 145, 3, half_reports::briefly_lagging_follower;
    bad_link_that_a_survey_finds_in_an_idle_cluster_is_reported: 146, 3, half_reports::idle_link;
    status_suggests_a_drain_for_a_leader_that_only_clients_cannot_reach: 147, 3, half_reports::leader_without_clients;
    status_does_not_suggest_replacing_a_follower_behind_a_firewall: 149, 3, half_reports::follower_behind_a_firewall;
    client_and_status_pass_over_a_node_at_its_connection_limit: 201, 3, overload::full_follower;
    recovery_does_not_declare_nodes_lost_that_are_at_their_connection_limit: 202, 3, overload::full_quorum;
    commands_agree_about_a_voter_with_a_hanging_disk: 203, 3, quorum::faulty_voter, (Fault::HangingSyncs, "disk_stalled");
    commands_agree_about_a_voter_that_loses_large_packets: 204, 3, quorum::faulty_voter, (Fault::Link(Partial::LargePackets), "stepped_aside");
    commands_agree_about_a_voter_behind_a_firewall: 205, 3, quorum::faulty_voter, (Fault::Link(Partial::Port), "unavailable");
    commands_refuse_only_the_voter_that_reaches_both_others: 206, 3, quorum::only_connected_voter;
    bad_link_of_a_standby_is_listed_and_does_not_prevent_a_stop: 207, 3, quorum::standby_with_a_bad_link;
    status_reports_a_voter_that_lags_behind_a_slow_link: 208, 3, quorum::lagging_voter;
    replicas_are_not_placed_on_a_hanging_disk: 209, 3, quorum::rebalance_beside_a_hanging_disk;
    status_does_not_suggest_stopping_a_needed_leader: 210, 3, quorum::needed_leader_without_clients;
    status_does_not_call_voters_with_hanging_disks_silent: 211, 3, quorum::hanging_majority;
    status_of_a_partitioned_starting_node_asks_the_other_members: 212, 3, quorum::partitioned_start;
    status_does_not_suggest_a_recovery_while_slow_nodes_elect_no_leader: 217, 3, quorum::endless_elections;
    status_does_not_fill_in_an_empty_voter_as_lost: 218, 2, quorum::empty_voter_of_two;
    drain_succeeds_while_its_node_is_being_elected: 219, 3, quorum::drain_during_an_election;
    status_suggests_replacing_one_of_four_voters_although_another_is_drained: 221, 4, quorum::dead_voter_of_four;
    new_partitions_avoid_a_shard_without_a_quorum: 222, 5, quorum::new_partitions_beside_a_lost_shard;
    leader_with_two_bad_links_is_replaced_while_a_voter_is_down: 223, 5, half::bad_links_beside_a_dead_voter;
    leaving_node_transfers_many_shards_in_time_on_slow_disks: 213, 3, quorum::many_shards_on_slow_disks;
    node_that_has_stepped_aside_leads_a_shard_that_no_other_node_can: 214, 5, leaders::last_resort;
    preferred_leader_does_not_return_twice_through_different_nodes: 215, 3, leaders::second_return;
    node_that_has_stepped_aside_does_not_forward_batches: 216, 3, forwarding::node_aside;
    forwarded_batch_does_not_wait_for_a_replaced_leader: 150, 3, forwarding::unreachable_leader;
    rebalance_does_not_let_a_drained_node_lead: 148, 3, half_reports::rebalance_beside_a_drained_node;
    rebalance_does_not_let_a_node_lead_that_has_stepped_aside: 171, 3, half_reports::rebalance_after_a_stall;
    leader_with_one_bad_link_stays_while_a_standby_is_down: 172, 3, half::bad_link_beside_a_dead_standby;
    leader_whose_large_packets_are_lost_is_replaced_with_many_shards: 173, 3, half::large_introductions;
    leader_is_replaced_if_it_also_loses_the_large_packets_of_clients: 181, 3, half::bad_interface;
    leader_is_replaced_if_it_loses_only_the_large_packets_that_it_receives: 183, 3, half::bad_inbound_link;
    new_leader_serves_although_it_cannot_open_connections: 184, 3, half::election_without_new_connections;
    idle_leader_stays_if_only_its_new_connections_fail: 182, 3, half::idle_leader_without_new_connections;
    follower_behind_a_slow_link_can_become_the_leader: 174, 3, half::transfer_over_a_slow_link;
    drained_node_is_not_elected_while_another_node_can_lead: 175, 3, members::election_beside_a_drained_node;
    full_node_transfers_its_shard_although_it_follows_in_another: 176, 3, members::full_leader_of_one_shard;
    switch_demotes_no_node_if_a_remaining_voter_fails_after_the_first_check: 177, 3, members::failure_during_a_switch;
    running_copy_of_a_member_cannot_be_added: 178, 3, members::addition_of_a_running_copy;
    commit_of_a_kafka_member_past_removed_records_is_counted: 179, 1, commit_past_removed_records;
    listed_offset_never_has_the_age_of_another_offset: 180, 1, ages_of_two_offsets;
    a_replaced_first_node_does_not_bootstrap_a_second_cluster: 32, 3, members::replaced_first_node;
    the_id_of_a_removed_node_is_not_assigned_to_another_address: 28, 3, members::former_ids;
    a_promoted_standby_keeps_its_copy_while_a_voter_is_down: 29, 3, members::promotion_beside_a_dead_voter;
    the_plan_of_a_removal_includes_the_learner_that_takes_the_vote: 30, 6, members::removal_among_six;
    every_leader_replicates_to_the_new_address_of_a_member: 31, 3, members::new_addresses;
    a_change_that_was_never_sent_is_retried: 36, 4, members::change_after_a_closed_connection;
    a_removed_node_answers_its_open_requests: 37, 5, members::removals_in_a_row;
    a_second_drain_is_refused_and_changes_nothing: 21, 3, members::second_drain;
    an_interrupted_promotion_reaches_every_shard: 22, 3, members::interrupted_promotion;
    two_coordinators_assign_different_member_ids: 23, 3, member_ids_of_two_coordinators;
}

/// Starts the nodes, waits until the cluster is healthy, and creates the collections of the workloads.
async fn start(run: &Run) -> Client {
    run.hosts.all().into_iter().for_each(|host| run.hosts.start(host, false));
    operator::await_healthy(run).await;
    operator::create_collections(run).await;
    run.hosts.client(None).await
}

async fn start_with_shards(run: &Run, shards: u32) -> Client {
    run.hosts
        .configure(|_, config| (config.replace_after, config.shards) = (REPLACE_AFTER, shards));
    start(run).await
}

/// Repeats a round until it has counted each of the situations. A round can miss its aim, for example because of an election.
async fn reach(run: &Run, situations: &[&str], round: impl AsyncFn()) {
    for _ in 0..4 {
        log::note(&format!("a round aims at {situations:?}"));
        Box::pin(round()).await;
        if situations.iter().all(|situation| run.counted(situation) > 0) {
            return;
        }
    }
    panic!("the scenario does not reach all of {situations:?}");
}

/// Waits until a shard has a leader, and returns its host.
async fn leader_of(client: &Client, shard: u32) -> u8 {
    loop {
        match client.list_shards().await.unwrap()[shard as usize].leader {
            0 => sleep(Duration::from_millis(50)).await,
            leader => return leader.try_into().unwrap(),
        }
    }
}

async fn shard_of(client: &Client, collection: &str, partition: u32) -> u32 {
    let described = client.describe_collection(collection).await.unwrap();
    described.partitions[partition as usize].place.as_ref().unwrap().shard
}

/// Moves a partition, and waits until it is in the shard.
async fn move_partition(client: &Client, collection: &str, partition: u32, shard: u32) {
    while shard_of(client, collection, partition).await != shard {
        let _under_way = client.move_partition(collection, partition, shard).await;
        sleep(Duration::from_millis(50)).await;
    }
}

/// Two nodes can read the same time from their clocks, so the IDs must also differ without their first part, the time.
async fn member_ids_of_two_coordinators(run: &Run) {
    let client = start_with_shards(run, 1).await;
    let mut suffixes = Vec::new();
    for (node, group) in [(1, "first"), (2, "second")] {
        client.transfer_leader(Some(node)).await.unwrap();
        let _member = groups::join(&client, group, "default").await;
        let described = client.describe_groups(vec![group.to_owned()]).await.unwrap().remove(0);
        assert_eq!(described.group.unwrap().coordinator, node);
        suffixes.push(described.members[0].id.split_once('-').unwrap().1.to_owned());
    }
    assert_ne!(suffixes[0], suffixes[1]);
}

/// Clients that know only the old leader commit at the next one, and soon as fast as before.
async fn transactions_follow_the_leader(run: &Run) {
    let client = &start(run).await;
    Transfers::create(client).await;
    let commit = async |client: &Client, reads: bool| {
        let committed = client.run_transaction(Isolation::Serializable, async |mut tx| {
            if reads {
                tx.get("accounts", "key").await?;
            }
            tx.put("accounts", "key", "1")
        });
        committed.await.unwrap();
    };
    let clients = [(run.hosts.client(None).await, true), (run.hosts.client(None).await, false)];
    for (client, reads) in &clients {
        commit(client, *reads).await;
    }
    let leader = client.list_shards().await.unwrap()[1].leader;
    run.hosts.kill(leader.try_into().unwrap(), Some(faults::draw_loss()));
    for (client, reads) in &clients {
        commit(client, *reads).await;
        for _ in 0..20 {
            let committed = timeout(Duration::from_secs(1), commit(client, *reads)).await;
            committed.expect("no transaction waits for the old leader");
            sleep(Duration::from_millis(300)).await;
        }
    }
}

/// The last node has a membership in its log, which is not committed. Its backup must serve.
async fn stale_backup_in_a_change_of_members(run: &Run) {
    let client = &start(run).await;
    Transfers::create(client).await;
    Table::create(client).await;
    let leader = client.list_shards().await.unwrap()[0].leader;
    let leader = u8::try_from(leader).unwrap();
    let (last, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let standby = run.hosts.add_standby();
    sleep(Duration::from_millis(500)).await;
    let (mut tail, address) = (log::Tail::new(), hosts::address(standby));
    tokio::select! {
        _ = tail.next(&["replicas are added shard=0"]) => sleep(Duration::from_millis(1)).await,
        added = client.start_replication(&address, false) => panic!("the answer came first: {added:?}"),
    }
    // The entry reaches the followers, and their answers are lost.
    network::cut([(last, leader), (third, leader)]);
    sleep(Duration::from_millis(50)).await;
    [leader, third, standby].into_iter().for_each(|host| run.hosts.kill(host, None));
    network::cut([]);
    let backups = Backups::default();
    backups.take_stale(run, last).await;
    assert_eq!(run.counted("stale_backups"), 1);
    backups.check(run).await;
}

/// The time that a value has left goes down although nothing is written.
async fn time_to_live_in_an_idle_shard(run: &Run) {
    let client = &start(run).await;
    client.put(Put::new("default", "key", "1").ttl(Duration::from_secs(60))).await.unwrap();
    sleep(Duration::from_millis(5500)).await;
    let value = client.get(Get::new("default", "key")).await.unwrap().value.unwrap();
    assert_eq!(value.expires.unwrap().remaining.as_secs(), 54);
    let row = client.scan(Scan::new("default")).await.unwrap().next_row().await.unwrap().unwrap();
    assert_eq!(row.ttl_ms.unwrap() / 1000, 54);
}

async fn commit_past_removed_records(run: &Run) {
    kafka_groups::check_skips(run, &half::start(run).await).await;
}

/// One request lists two offsets of a partition, whose records were appended a minute apart.
async fn ages_of_two_offsets(run: &Run) {
    let client = &start(run).await;
    client.ensure_collection("name", 1).await.unwrap();
    client.put(Put::new("name", "old", "1")).await.unwrap();
    sleep(Duration::from_mins(1)).await;
    client.put(Put::new("name", "new", "1")).await.unwrap();
    for offsets in [[0, 1], [1, 0]] {
        let items = offsets.map(|offset| wire::list_offsets_request::Item {
            partition: 0,
            position: Some(wire::Position { place: Some(wire::position::Place::Offset(offset)) }),
        });
        let listed = client.list_offsets("name", items.into()).await.unwrap();
        assert!(listed[1].age_ms.is_some(), "{listed:?}");
        for item in listed {
            assert!(item.age_ms.is_none_or(|ms| (ms > 30_000) == (item.offset == 0)), "{item:?}");
        }
    }
}

/// Rebalances the cluster, and returns its shards afterwards. With 0 replicas, every node keeps every shard.
async fn rebalance(run: &Run, client: &Client, replicas: u32) -> Vec<wire::ClusterShard> {
    let request = wire::RebalanceRequest { dry_run: false, replicas, shards: replicas.min(1) };
    client.rebalance_with(request).await.unwrap();
    operator::await_healthy(run).await;
    client.list_shards().await.unwrap()
}

/// A machine without power refuses no connection. `--replace-after` counts its whole silence.
async fn silent_node_is_replaced(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let shard = rebalance(run, client, 3).await.swap_remove(1);
    let silent = shard.replicas.iter().find(|it| !it.is_leader).unwrap().node;
    run.hosts.kill(silent.try_into().unwrap(), Some(faults::draw_loss()));
    log::Tail::new().next(&["a replica has moved here shard=1"]).await;
    run.hosts.start(silent.try_into().unwrap(), false);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// A node gets a new disk while another voter is down. It is not ready before it has the shard: the next new disk would
/// leave the data on one node.
async fn empty_replica_without_a_leader(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let shard = rebalance(run, client, 3).await.swap_remove(1);
    let [empty, down] = [0, 1].map(|at| u8::try_from(shard.replicas[at].node).unwrap());
    run.hosts.kill(down, None);
    let mut tail = log::Tail::new();
    run.hosts.renew_beside(empty, shard.replicas[2].node.try_into().unwrap());
    tail.next(&[&format!("ready node={empty}")]).await;
    sleep(Duration::from_secs(3)).await;
    let asked = Hosts::try_client_of(empty).await.unwrap();
    assert!(asked.is_catching_up().await.unwrap(), "a node without its data is ready");
    run.hosts.start(down, false);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// Two data shards with different leaders.
struct Spread {
    old: u32,
    new: u32,
    /// From the leader of the old shard, which leads nothing else, to a node that leads nothing.
    late_link: (u8, u8),
}

impl Spread {
    async fn find(run: &Run, client: &Client) -> Self {
        rebalance(run, client, 0).await;
        loop {
            sleep(Duration::from_secs(1)).await;
            let shards = client.list_shards().await.unwrap();
            let leaders: Vec<u8> = shards.iter().map(|it| it.leader.try_into().unwrap()).collect();
            if leaders[1] != leaders[2] && !leaders.contains(&0) {
                let late = run.hosts.all().into_iter().find(|it| !leaders.contains(it)).unwrap();
                let (old, new) = if leaders[1] == leaders[0] { (2, 1) } else { (1, 2) };
                return Self { old, new, late_link: (leaders[old as usize], late) };
            }
        }
    }
}

/// Moves a partition of the table, and waits until it is in a shard.
async fn move_to(client: &Client, partition: u32, shard: u32) {
    move_partition(client, table::COLLECTION, partition, shard).await;
    sleep(Duration::from_millis(300)).await;
}

/// A node knows of a move, but its replica of the old shard does not. A stale scan there has each key once.
async fn stale_scan_behind_a_move(run: &Run) {
    let client = &start_with_shards(run, 2).await;
    let Spread { old, new, late_link } = Spread::find(run, client).await;
    Table::create(client).await;
    move_to(client, 0, old).await;
    move_to(client, 1, old).await;
    network::cut([late_link]);
    move_to(client, 1, new).await;
    let asked = Hosts::try_client_of(late_link.1).await.unwrap();
    table::scan(&asked, Consistency::Stale, &table::Counters::new()).await.unwrap();
}

/// A new shard has lost its first voter, and waits for all members. One of them is down, and its removal must end.
async fn removal_beside_a_stuck_shard(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    rebalance(run, client, 3).await;
    let (mut tail, request) =
        (log::Tail::new(), wire::RebalanceRequest { dry_run: false, replicas: 3, shards: 2 });
    let lose_founder = async {
        let (founder, _) = tail.next(&["a new replica is filled shard=2"]).await;
        // Another node gets the first entries, but no vote.
        sleep(Duration::from_millis(60)).await;
        run.hosts.renew(founder);
        tail.next(&[&format!("ready node={founder}")]).await;
        founder
    };
    let (founder, _unanswered) = tokio::join!(lose_founder, client.rebalance_with(request));
    let gone = run.hosts.all().into_iter().rfind(|host| *host != founder).unwrap();
    run.hosts.kill(gone, None);
    run.hosts.set_apart(&[gone]);
    // A removal is not repeated after a broken connection, and the first client may have one to that node.
    let client = run.hosts.client(None).await;
    client.remove_member(gone.into(), false).await.unwrap();
    tail.next(&["a new shard begins again"]).await;
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// The first two servers of a client are cut off from the others, and each refuses slowly. The client goes on to the third.
async fn client_leaves_a_minority(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    client.transfer_leader(Some(3)).await.unwrap();
    network::cut(
        [1, 2].into_iter().flat_map(|one| (3..=5).flat_map(move |it| [(one, it), (it, one)])),
    );
    sleep(Duration::from_secs(4)).await;
    let servers: Vec<String> = run.hosts.all().into_iter().map(hosts::address).collect();
    let options = ClientOptions::at(&servers.join(",")).unwrap();
    let client = Client::connect(ClientOptions { timeout: None, retries: u32::MAX, ..options })
        .await
        .unwrap();
    let opened = timeout(Duration::from_secs(15), client.watch(Watch::new("default", ""))).await;
    opened.expect("the client stays with the minority").unwrap();
}

/// The first attempt of a put arrives when its repeat is answered, and another collection has the name.
async fn late_put_after_a_drop(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    client.ensure_collection("name", 1).await.unwrap();
    client.put(Put::new("default", "key", "1")).await.unwrap();
    client.partitions("name").await.unwrap();
    network::slow_down([((0, 1), Duration::from_secs(9))]);
    let only_the_first = async {
        sleep(Duration::from_millis(10)).await;
        network::slow_down([]);
    };
    tokio::join!(client.put(Put::new("name", "key", "1")), only_the_first).0.unwrap();
    client.drop_collection("name").await.unwrap();
    client.ensure_collection("name", 1).await.unwrap();
    sleep(Duration::from_secs(9)).await;
    assert_eq!(client.get(Get::new("name", "key")).await.unwrap().value, None);
}

/// A member gets a new disk, and is killed when it has made the directories of only some shards. It gets all of them.
async fn kills_in_the_first_start_on_a_new_disk(run: &Run) {
    start_with_shards(run, 2).await;
    let made = || ReplicaDir::list(&run.hosts.disk(3), &hosts::data_dir()).map_or(0, |it| it.len());
    for (count, later) in (1..=3).flat_map(|count| [(count, 0), (count, 8)]) {
        run.hosts.renew(3);
        while made() < count {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_millis(later)).await;
        log::note(&format!("node 3 is killed with {} directories", made()));
        run.hosts.kill(3, None);
        run.hosts.start(3, false);
        operator::await_healthy(run).await;
    }
    second_failure::check(run).await;
}

/// A stale backup waits for the late replica of one shard. Meanwhile a partition moves to a shard that it already has.
/// With `loses_leader`, the node then stops hearing the leader of the catalogue.
async fn stale_backup_beside_a_move(run: &Run, loses_leader: bool) {
    let client = &start_with_shards(run, 2).await;
    let Spread { old, new, late_link } = Spread::find(run, client).await;
    Transfers::create(client).await;
    Table::create(client).await;
    move_to(client, 1, old).await;
    let leader = client.list_shards().await.unwrap()[0].leader;
    let mover = Hosts::try_client_of(late_link.0).await.unwrap();
    network::cut([late_link]);
    let (backups, moving) = (Backups::default(), async {
        // The backup first waits a second for the node that it does not hear.
        sleep(Duration::from_millis(1200)).await;
        move_to(&mover, 1, new).await;
        if loses_leader {
            network::cut([late_link, (leader.try_into().unwrap(), late_link.1)]);
        }
    });
    tokio::join!(backups.take_stale(run, late_link.1), moving);
    network::cut([]);
    if loses_leader && run.counted("stale_backups") == 0 {
        backups.take_stale(run, late_link.1).await;
    }
    assert_eq!(run.counted("stale_backups"), 1);
    backups.check(run).await;
}

/// Returns the hosts without a replica of a shard.
fn without(run: &Run, shard: &wire::ClusterShard) -> impl Iterator<Item = u8> {
    let lacks = |host: &u8| shard.replicas.iter().all(|it| it.node != u64::from(*host));
    run.hosts.all().into_iter().filter(lacks)
}

/// A client's first server lacks a shard, and is cut off together with that shard's leader. The client leaves both.
async fn deposed_leader_beside_a_node_without_the_shard(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let shard = rebalance(run, client, 3).await.swap_remove(1);
    let mut lacking = without(run, &shard);
    let (home, other) = (lacking.next().unwrap(), lacking.next().unwrap());
    // It gets the catalogue only, so the two shards have different leaders.
    client.transfer_leader(Some(other.into())).await.unwrap();
    let shards = client.list_shards().await.unwrap();
    let shard = &shards[1];
    let options = ClientOptions::at(&hosts::address(home)).unwrap();
    let client = Client::connect(ClientOptions { timeout: None, retries: u32::MAX, ..options })
        .await
        .unwrap();
    let apart = [home, shard.leader.try_into().unwrap()];
    let others = run.hosts.all().into_iter().filter(|host| !apart.contains(host));
    let writer = Hosts::try_client_of(apart[1]).await.unwrap();
    writer.put(Put::new("default", "key", "0")).await.unwrap();
    network::cut(others.flat_map(|other| apart.map(|it| [(it, other), (other, it)])).flatten());
    // The leader does not learn what becomes of this write.
    writer.put(Put::new("default", "key", "0")).await.unwrap_err();
    sleep(Duration::from_secs(3)).await;
    let both = async {
        client.watch(Watch::new("default", "")).await.unwrap();
        client.put(Put::new("default", "key", "1")).await.unwrap();
    };
    timeout(Duration::from_secs(20), Box::pin(both))
        .await
        .expect("the client stays with the minority");
}

/// A shard's leader gets a new disk just after its replica has begun to move away. It still has a vote, and is not ready
/// before the shard has another leader.
async fn new_disk_during_a_move(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let shard = rebalance(run, client, 3).await.swap_remove(1);
    let (leader, to) = (u8::try_from(shard.leader).unwrap(), without(run, &shard).next().unwrap());
    let mut others = shard.replicas.iter().filter(|it| !it.is_leader).map(|it| it.node);
    let [one, other] = [(); 2].map(|()| u8::try_from(others.next().unwrap()).unwrap());
    let request = wire::MoveShardRequest { shard: 1, from: shard.leader, to: to.into() };
    client.move_shard(request).await.unwrap();
    network::cut([(one, other), (other, one)]);
    let mut tail = log::Tail::new();
    run.hosts.renew_beside(leader, to);
    tail.next(&[&format!("ready node={leader}")]).await;
    sleep(Duration::from_secs(3)).await;
    let asked = Hosts::try_client_of(leader).await.unwrap();
    assert!(asked.is_catching_up().await.unwrap(), "a voter without its data is ready");
    network::cut([]);
    operator::await_healthy(run).await;
    second_failure::check(run).await;
}

/// A value ends while its leader has no majority. That returns without an election, and no read has the value.
async fn expiry_without_a_majority(run: &Run) {
    let client = &start_with_shards(run, 1).await;
    let leader = client.list_shards().await.unwrap()[1].leader;
    let leader = u8::try_from(leader).unwrap();
    let (other, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    run.hosts.kill(third, None);
    let (asked, get) = (Hosts::try_client_of(leader).await.unwrap(), || Get::new("default", "key"));
    asked.put(Put::new("default", "key", "1").ttl(Duration::from_secs(3))).await.unwrap();
    asked.get(get()).await.unwrap().value.unwrap();
    network::cut([(leader, other), (other, leader)]);
    sleep(Duration::from_secs(6)).await;
    network::cut([]);
    loop {
        match asked.get(get()).await {
            Ok(read) => return assert_eq!(read.value, None),
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    }
}
