//! Many runs, records of wrong clocks, and jobs that are stopped.

use super::*;
use crate::services::jobs::{Ahead, MAX_ACTIVE};

fn ask(service: &mut Service, number: u64) {
    let asks = &mut Arc::make_mut(&mut service.jobs).asks;
    asks.insert(RunId::Asked(number), Ask::default());
}

fn note(service: &mut Service, run: RunId, ended: Option<u64>) {
    let result = ended.map(|at| RunResult {
        outcome: Outcome::Succeeded,
        at,
        reason: None,
    });
    let state = RunState {
        result,
        ..RunState::default()
    };
    Arc::make_mut(&mut service.jobs).record(&RunRecord {
        runs: [(run, state)].into(),
        ..RunRecord::default()
    });
}

#[test]
fn no_run_begins_again_however_many_have_ended() {
    let mut service = service(job(|_| {}), 1);
    let own = RunId::Revision(service.revision.clone());
    note(&mut service, own, Some(START));
    for number in 1..200 {
        ask(&mut service, number);
        let wall = START + number * 1_000;
        assert_eq!(active(&service, wall), [RunId::Asked(number)]);
        note(&mut service, RunId::Asked(number), Some(wall));
        assert_eq!(active(&service, wall), []);
    }
}

#[test]
fn a_run_that_has_begun_gives_way_to_none_that_has_not() {
    let mut service = minutely(Overlap::Allow, CatchUp::Last);
    let begun: Vec<RunId> = (1..=MAX_ACTIVE as u64).map(RunId::Asked).collect();
    (1..=MAX_ACTIVE as u64).for_each(|number| ask(&mut service, number));
    for run in &begun {
        note(&mut service, run.clone(), None);
    }
    assert_eq!(active(&service, FIRST), begun);
    note(&mut service, RunId::Asked(7), Some(FIRST));
    let now = active(&service, FIRST);
    assert_eq!((now.len(), &now[0]), (MAX_ACTIVE, &at(0)));
    // Nor does a run that only this node knows of.
    let mut service = minutely(Overlap::Allow, CatchUp::Last);
    (1..=20).for_each(|number| ask(&mut service, number));
    let held = runs(&service, FIRST, |id| *id == RunId::Asked(20));
    assert_eq!(held.active.len(), MAX_ACTIVE);
    assert!(held.active.contains(&RunId::Asked(20)));
}

#[test]
fn a_clock_that_was_ahead_silences_a_schedule_for_minutes_only() {
    const DAY: u64 = 86_400_000;
    let mut cluster = TestCluster::new(3);
    let spec = ServiceSpec::clone(&minutely(Overlap::Forbid, CatchUp::Last).spec);
    deploy(&mut cluster, "tick", spec);
    let tomorrow = RunId::Instant((FIRST + DAY) / 1_000);
    cluster.edit(|d| {
        let job = d.services.get_mut(&key("tick")).unwrap();
        note(job, tomorrow, Some(START + DAY));
        Arc::make_mut(&mut job.jobs).until = FIRST + DAY;
    });
    cluster.run(5 * MINUTE);
    assert_eq!(cluster.started.len(), 0, "this clock may be the wrong one");
    let begins = |f: &TestCluster| !f.running().is_empty();
    assert!(cluster.run_until(8 * MINUTE, begins).is_some());
    for round in 1..4 {
        let run = cluster.running()[0].1.slot.service.name().to_owned();
        end_one(&mut cluster, &run, 0);
        cluster.run(1_000);
        assert_eq!(cluster.started.len(), round, "each instant has one run");
        assert!(cluster.run_until(MINUTE, begins).is_some());
    }
}

#[test]
fn a_record_of_the_future_that_moves_on_is_followed() {
    let now = |minute: u64| dunlin_state::Now {
        mono: minute * MINUTE,
        wall: START + minute * MINUTE,
    };
    let mut ahead = Ahead::default();
    let mut desired = dunlin_state::desired::Desired::default();
    let mut job = minutely(Overlap::Forbid, CatchUp::Last);
    for minute in 0..60 {
        // This node's clock is hours behind, and the others follow the schedule.
        Arc::make_mut(&mut job.jobs).until = FIRST + (300 + minute) * MINUTE;
        desired.services.insert(key("tick"), job.clone());
        let desired = Arc::new(desired.clone());
        assert_eq!(ahead.without(&desired, now(minute)), desired);
    }
}

#[test]
fn reports_that_the_job_of_an_awaited_run_is_stopped() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "batch", job(|job| job.manual = true));
    cluster.edit(|d| {
        let job = d.services.get_mut(&key("batch")).unwrap();
        ask(job, 1);
        job.running = false;
    });
    let ended = |f: &TestCluster| result_of(f, "batch").is_some();
    assert!(cluster.run_until(10_000, ended).is_some());
    let result = result_of(&cluster, "batch").unwrap();
    assert_eq!(result.outcome, Outcome::Cancelled);
    assert_eq!(cluster.started.len(), 0);
}

/// Regression: the run started as soon as there was room, because its cancellation is recorded only then.
#[test]
fn a_run_that_is_cancelled_while_it_waits_does_not_begin() {
    let mut cluster = TestCluster::new(3);
    deploy(&mut cluster, "batch", job(|job| job.manual = true));
    cluster.edit(|d| {
        let job = d.services.get_mut(&key("batch")).unwrap();
        let asks = &mut Arc::make_mut(&mut job.jobs).asks;
        asks.insert(
            RunId::Asked(1),
            Ask {
                cancelled: true,
                ..Ask::default()
            },
        );
    });
    cluster.run(10_000);
    let result = result_of(&cluster, "batch").map(|result| result.outcome);
    assert_eq!(
        (result, cluster.started.len()),
        (Some(Outcome::Cancelled), 0)
    );
}
