//! Regression runs for seeds that once failed.

use dunlin_sim::alerts::Night;
use dunlin_sim::{Outcome, Scenario, run};

/// The size of the cluster in which most of the seeds below have failed.
const NODES: usize = 9;
const SERVICES: usize = 6;

fn replay(scenario: Scenario, seed: u64) -> Outcome {
    run(scenario, NODES, SERVICES, seed, None)
}

fn assert_holds(scenario: Scenario, seed: u64) -> Outcome {
    assert_holds_in(scenario, (NODES, SERVICES), seed)
}

fn assert_holds_in(scenario: Scenario, (nodes, services): (usize, usize), seed: u64) -> Outcome {
    let outcome = run(scenario, nodes, services, seed, None);
    assert_eq!(
        outcome.violations,
        Vec::<String>::new(),
        "{} with seed {seed}; the story:\n{}",
        scenario.name(),
        outcome.trace.join("\n")
    );
    outcome
}

/// A fault scenario that injects nothing would pass every check.
#[test]
fn faults_do_happen() {
    for scenario in [
        Scenario::Crash,
        Scenario::Partition,
        Scenario::Lossy,
        Scenario::Disk,
        Scenario::Runtime,
        Scenario::Clock,
        Scenario::Health,
        Scenario::Liar,
        Scenario::Churn,
    ] {
        let outcome = replay(scenario, 1);
        assert!(outcome.faults > 0, "{} has faults", scenario.name());
        assert!(outcome.awards > 0, "{} places work", scenario.name());
    }
}

/// A lying member moves no replica and silences no node.
// docs/operate/security.md: false membership updates
#[test]
fn a_liar_moves_nothing() {
    for seed in 1..=3 {
        assert_holds(Scenario::Liar, seed);
    }
}

/// The runtime's response to a start was lost, and the claim waited for it for ever.
#[test]
fn a_start_that_is_not_answered_is_asked_for_again() {
    assert_holds(Scenario::Runtime, 2);
    assert_holds(Scenario::Runtime, 3);
    assert_holds(Scenario::Runtime, 4);
}

/// Silence was counted from before any node had probed. Members of a quiet cluster hear nothing from each other for
/// longer than the hold time, so a stall of one second cost a node its replicas.
#[test]
fn a_stall_at_a_fifth_of_loss_moves_nothing() {
    for seed in [23, 43, 163] {
        assert_holds(Scenario::Lossy, seed);
    }
}

/// Updates alone, and updates while nodes die and the network splits, end at one revision.
#[test]
fn rollouts_end_at_one_revision() {
    // 7: a rollback was paused, and slots that were added afterwards got the rolled-back revision.
    for seed in [1, 2, 3, 4, 7] {
        assert_holds(Scenario::Rollout, seed);
    }
    let steered = replay(Scenario::Rollout, 1).steered;
    assert!(steered > 0, "a user pauses and resumes rollouts");
}

/// No service starts before its dependencies are met, and all services start eventually.
#[test]
fn services_start_in_order() {
    for seed in 1..4 {
        assert_holds(Scenario::Depend, seed);
    }
}

/// Every part of every run completes, and exactly once in runs without faults.
#[test]
fn jobs_are_done() {
    // 3: one lost host counted twice against an update, which paused.
    // 104: an award arrived after its revision had been replaced, and started the next revision before its hook.
    for seed in [1, 2, 3, 104] {
        assert_holds(Scenario::Jobs, seed);
    }
    let run = replay(Scenario::Jobs, 1);
    assert!(run.succeeded > 0, "work is done at all");
    assert!(run.given > 0, "and given to what waits for it");
    assert!(run.hooks > 0, "which has hooks");
}

/// A higher-priority service gets placed, and preempts only lower-priority replicas and no more than necessary.
#[test]
fn higher_priorities_find_room() {
    let preempted = (1..3).map(|seed| assert_holds(Scenario::Ranks, seed).preempted);
    assert!(preempted.sum::<u64>() > 0, "a replica is preempted");
}

/// Replicas move to joining hosts while other hosts die, without violations.
#[test]
fn replicas_are_moved_to_hosts_that_join() {
    for seed in 1..4 {
        let run = assert_holds(Scenario::Rebalance, seed);
        assert!(run.rebalanced > 0, "something is moved");
    }
}

/// A project's data stays on one host, although its services are placed concurrently.
#[test]
fn the_data_of_a_project_is_on_one_host() {
    for seed in 1..6 {
        assert_holds(Scenario::Projects, seed);
    }
}

/// Quotas are enforced, and exceeding one stops no replica.
#[test]
fn quotas_are_kept_to() {
    for seed in 1..4 {
        assert_holds(Scenario::Quota, seed);
    }
    assert!(replay(Scenario::Quota, 1).refused > 0, "quotas are met");
}

/// A strict singleton never runs twice, whichever nodes die, freeze or are cut off, and also when it fails over to a
/// copy of its data.
#[test]
fn strict_singletons_are_never_two() {
    // 16: voters had given a part to two nodes that died before they started it, and the run never ended.
    for seed in [1, 14, 16] {
        assert_holds(Scenario::Strict, seed);
    }
}

/// The old host returns just when the host that took over its data is cut off or dies. The data never has two writers,
/// not even one after the other, and missing writes are reported.
#[test]
fn data_has_one_writer_although_copies_take_over() {
    // Each change of the core changes what happens in a seed, so the cases are counted and not tied to seeds.
    let runs = Vec::from_iter((1..=8).map(|seed| assert_holds_in(Scenario::Standby, (5, 4), seed)));
    let promotions = runs.iter().filter(|run| run.promoted > 0).count();
    let takeovers = runs.iter().filter(|run| run.inherited > 0).count();
    assert!(promotions >= 2, "users promote in {promotions} runs");
    assert!(takeovers >= 3, "a copy takes over in {takeovers} runs");
}

/// The replica goes on with both copies or with neither, and its data has one writer.
#[test]
fn a_host_may_die_between_the_promotions_of_two_volumes() {
    let runs = (1..=8).map(|seed| assert_holds_in(Scenario::Interrupted, (5, 2), seed));
    let interrupted: u64 = runs.map(|run| run.interrupted).sum();
    assert!(interrupted >= 2, "only {interrupted} runs had this case");
}

/// In 543 the new host lost power just after the takeover, and then no longer reported the lost writes. In 2389 a user
/// promotes the copy that a node is about to take.
#[test]
fn a_takeover_survives_a_power_cut_and_a_user() {
    for seed in [543, 2389] {
        assert_holds(Scenario::Standby, seed);
    }
}

/// The host that watched the lost one was alone at its site. It took its slow answers for an overload, and waited three
/// times as long.
#[test]
fn a_far_host_notices_the_loss_of_another_in_time() {
    for seed in [414, 466, 1896] {
        assert_holds(Scenario::Far, seed);
    }
}

/// Slots stay with their data, also when it moves, and no node starts with an empty volume instead, even after a total
/// power loss.
#[test]
fn slots_stay_with_their_data() {
    let runs = [1, 2, 3].map(|seed| assert_holds(Scenario::Volumes, seed));
    assert!(runs.iter().any(|run| run.moved_volumes > 0));
}

/// A replica that was draining for its update did not count toward its node's limit, so a third replica was placed on a
/// node that allows two.
#[test]
fn what_is_updated_in_its_place_is_still_there() {
    assert_holds(Scenario::Partition, 122);
    assert_holds(Scenario::Churn, 191);
}

/// The old holder of a slot waited for the better claim to be updated first, and that one waited for a halted rollout,
/// so both ran for ever.
#[test]
fn nothing_waits_for_an_update_that_does_not_come() {
    assert_holds(Scenario::Churn, 719);
}

/// A service was scaled down and up again while its connections were still draining, and other nodes had the slots by
/// then.
#[test]
fn what_was_given_up_may_be_filled_elsewhere() {
    assert_holds(Scenario::Calm, 60);
    assert_holds(Scenario::Calm, 156);
    assert_holds(Scenario::Runtime, 125);
}

/// A health check's result arrived while the replica was draining for an update that was then cancelled. The result was
/// ignored, and no check ran for half a minute.
#[test]
fn health_is_watched_again_after_an_update_that_was_called_off() {
    assert_holds(Scenario::Health, 332);
}

/// One side of a partition updated to a specification with replicas that never respond. Its claims ranked higher, so
/// they stayed beside the serving replicas (44, 46), and its only replica counted as proven because no live node knew
/// of another (55).
#[test]
fn what_never_works_gives_way_to_what_does() {
    assert_holds(Scenario::Rollout, 44);
    assert_holds(Scenario::Rollout, 46);
    assert_holds(Scenario::Rollout, 55);
}

/// Nodes that had lost their state files reported no volumes, and stopped databases started empty elsewhere.
#[test]
fn data_of_a_node_that_forgets_it_is_not_forgotten() {
    for seed in 1..=4 {
        assert_holds(Scenario::Forget, seed);
    }
}

/// A node dies, and a random second node dies up to three seconds later, possibly the one that was about to send the
/// alert.
#[test]
fn people_hear_of_every_loss_whichever_node_dies_next() {
    let nights: Vec<Night> = (0..100).map(Night::run).collect();
    let missing = nights.iter().map(|night| night.missing).sum::<usize>();
    let doubled = nights.iter().map(|night| night.doubled).sum::<usize>();
    let latest = nights.iter().map(|night| night.latest_ms).max();
    println!("missing {missing}, doubled {doubled}, latest {latest:?} ms");
    assert_eq!(missing, 0);
    assert!(doubled <= 2, "{doubled} came twice");
    assert!(latest < Some(15_000), "{latest:?}");
}

/// A service is scaled down during a start-first update, and its first surplus replica looks like a surge.
#[test]
fn scaling_down_during_an_update_still_starts_first() {
    for seed in [36, 88] {
        assert_holds(Scenario::Rollout, seed);
    }
}

/// A replica on a drained node had nowhere to go, and the update of all later slots waited for it.
#[test]
fn a_replica_that_cannot_leave_holds_up_no_update() {
    for (scenario, seed) in [(Scenario::Drain, 1_177), (Scenario::Full, 34)] {
        assert_holds_in(scenario, (5, 4), seed);
    }
}

/// Replicas that never answered kept their abandoned specification, because the next update was paused.
#[test]
fn a_pause_keeps_no_replica_that_has_failed_with_an_abandoned_specification() {
    assert_holds_in(Scenario::Rollout, (5, 4), 151);
}

/// The auctioneer restarted while a slot was vacant, and awarded its old epoch to its old holder. The new replica
/// counted as ended at once.
#[test]
fn a_replica_does_not_inherit_the_end_of_the_one_before() {
    assert_holds_in(Scenario::Ranks, (5, 4), 4_096);
}

/// A slot counted on what the victims of another slot left over. Its own victim ended first, so it gave up and later
/// preempted a second replica.
#[test]
fn a_slot_waits_for_all_the_room_that_was_made() {
    assert_holds_in(Scenario::Ranks, (4, 3), 2_042);
}

/// A node restarted while it was cut off, and gave another scale the stamp of its earlier decision. The other nodes
/// kept the earlier one for good.
#[test]
fn nodes_agree_on_a_scale_whose_stamp_was_used_twice() {
    assert_holds_in(Scenario::Autoscale, (4, 3), 1_812);
}

/// A member repeated an old call and its award, and the bidders started a second replica in the slot.
#[test]
fn a_repeated_award_starts_nothing() {
    assert_holds_in(Scenario::Liar, (5, 4), 843);
}

/// A restarted node that heard others, but was not heard, knew no loads and removed replicas.
#[test]
fn a_node_that_knows_no_reports_removes_no_replicas() {
    assert_holds_in(Scenario::Autoscale, (5, 4), 148);
}

/// A node that was cut off suspected the others so slowly that it stopped its replicas seconds late.
#[test]
fn a_node_that_is_cut_off_notices_it_soon() {
    assert_holds_in(Scenario::Churn, (4, 3), 251);
    assert_holds_in(Scenario::Churn, (4, 3), 9247);
}

/// A voter woke up and answered old requests. The candidate counted a vote that it had released since, and ran beside
/// the node that got it.
#[test]
fn a_released_vote_does_not_count() {
    assert_holds_in(Scenario::Standby, (4, 3), 168);
}

/// A daemon adopted a replica of a revision that its disk did not have yet, and never started it again after it died.
#[test]
fn a_replica_gets_a_specification_that_arrives_after_a_restart() {
    assert_holds_in(Scenario::Standby, (4, 3), 73);
}

/// A full disk kept a new volume from being recorded as used. After a power loss its node gave it up, and the slot began
/// with an empty one elsewhere.
#[test]
fn a_reserved_volume_with_data_is_kept_after_a_power_loss() {
    assert_holds_in(Scenario::Standby, (4, 3), 157);
}

/// Both sides of a partition created the same volume, and the side with the empty one won the votes afterwards.
#[test]
fn a_strict_singleton_does_not_begin_with_a_volume_that_exists_elsewhere() {
    assert_holds_in(Scenario::Standby, (4, 3), 202);
}

/// A user promoted a copy on a node that was cut off, while another node took over with its own. The slot went on without
/// the writes on that node, and did not say so.
#[test]
fn writes_to_a_rival_copy_are_reported() {
    assert_holds_in(Scenario::Standby, (4, 3), 41);
}

/// A host failed after it had recorded one of two promoted volumes.
#[test]
fn a_promotion_that_was_cut_short_can_be_completed() {
    assert_holds_in(Scenario::Standby, (4, 3), 48);
}

/// A replica with another's address left the routes, which gave it the turn of an update. Waiting for that update put it
/// back, and the engine never returned.
#[test]
fn a_replica_with_a_taken_address_stops_during_a_rollout() {
    assert_holds_in(Scenario::Scheduled, (5, 4), 11);
}

/// A site lost power between the proof of a bad version and its first crash, and never went back (3). A site undid an
/// update whose trial had lost its link (2).
#[test]
fn a_site_ends_with_a_version_that_works() {
    for seed in [2, 3] {
        assert_holds_in(Scenario::Leaves, (12, 6), seed);
    }
}

/// A holder from before the deploy left its copy waiting (5). A standby with a hung disk kept its announced takeover
/// (10). The newer of two standby copies was overwritten, because the other one had been kept (47).
#[test]
fn data_survives_hosts_that_stay_broken() {
    for seed in [5, 10, 16, 47] {
        assert_holds_in(Scenario::Broken, (3, 6), seed);
    }
}
