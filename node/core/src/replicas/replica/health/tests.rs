use dunlin_state::model::{Health, HealthCheck, HealthTest, HttpTest, ServiceSpec};
use proptest::prelude::*;

use super::{Ask, Monitor, Plan, Test, Verdict};

fn check(test: HealthTest) -> HealthCheck {
    HealthCheck {
        test,
        interval_ms: 10_000,
        timeout_ms: 1_000,
        retries: 3,
        ..HealthCheck::default()
    }
}

fn tcp() -> HealthCheck {
    check(HealthTest::Tcp(None))
}

fn monitor(adjust: impl FnOnce(&mut ServiceSpec)) -> Monitor {
    let mut spec = ServiceSpec::default();
    adjust(&mut spec);
    Monitor::new(Plan::of(Some(&spec), None, true), 0)
}

/// Runs the next due probes and answers them at once; returns the time and the verdicts.
fn turn(monitor: &mut Monitor, result: &Result<(), String>) -> (u64, Vec<Verdict>) {
    let at = monitor.poll_timeout().unwrap();
    let asks = monitor.handle_timeout(at);
    assert!(!asks.is_empty(), "a timeout that is due asks");
    let verdicts = asks
        .iter()
        .map(|ask| monitor.handle_probed(ask.check, ask.seq, result, at, 0))
        .collect();
    (at, verdicts)
}

fn bad() -> Result<(), String> {
    Err("no".to_owned())
}

#[test]
fn without_a_check_the_port_decides_once() {
    let mut monitor = monitor(|_| {});
    assert!(!monitor.is_ready());
    for _ in 0..100 {
        let (at, verdicts) = turn(&mut monitor, &bad());
        match &verdicts[..] {
            [Verdict::Same] => assert!(at < 12_000, "the reason is reported"),
            [Verdict::NotReady(why)] => assert!(at >= 11_000 && why.contains("accepts no")),
            _ => panic!("patience has no end: {verdicts:?}"),
        }
    }
    let (at, verdicts) = turn(&mut monitor, &Ok(()));
    assert!(at < 120_000);
    assert_eq!(verdicts, [Verdict::Ready]);
    assert_eq!(monitor.poll_timeout(), None);
    assert!(Monitor::new(Plan::of(None, None, false), 0).is_ready());
}

#[test]
fn a_port_that_never_opens_keeps_no_traffic_from_the_others_for_long() {
    let mut monitor = monitor(|_| {});
    let mut asked = Vec::new();
    while asked.len() < 3 {
        let at = monitor.poll_timeout().unwrap();
        for ask in monitor.handle_timeout(at) {
            match ask.test {
                Test::Tcp(None) => assert!(at < 32_000, "{at}"),
                Test::InTurn(number) => asked.push(number),
                other => panic!("{other:?}"),
            }
            let _ = monitor.handle_probed(ask.check, ask.seq, &bad(), at, 0);
        }
    }
    assert_eq!(asked, [1, 2, 3]);
    assert_eq!(turn(&mut monitor, &Ok(())).1, [Verdict::Ready]);
    // The port that opened is the one that is probed to detect the exit.
    monitor.set_unwatched(true, 60_000);
    let asks = monitor.handle_timeout(60_000);
    assert!(matches!(
        asks[..],
        [Ask {
            test: Test::InTurn(4),
            ..
        }]
    ));
}

#[test]
fn any_port_shows_that_a_replica_listens_which_a_restarted_daemon_finds() {
    let mut monitor = monitor(|_| {});
    monitor.set_taken_over();
    turn(&mut monitor, &bad());
    let (at, verdicts) = turn(&mut monitor, &Ok(()));
    assert_eq!(verdicts, [Verdict::Ready]);
    assert!(at < 100, "{at}");
}

#[test]
fn an_undeclared_port_is_awaited_for_a_moment() {
    let monitor = || {
        let mut monitor = Monitor::new(Plan::of(None, None, false), 0);
        monitor.await_port(vec![8000]);
        monitor
    };
    let mut slow = monitor();
    assert!(!slow.is_ready());
    turn(&mut slow, &bad());
    assert_eq!(turn(&mut slow, &Ok(())).1, [Verdict::Ready]);
    assert_eq!((slow.poll_timeout(), slow.health()), (None, None));

    // A replica that has no clients is not reported as unhealthy for that.
    let mut worker = monitor();
    let mut ready_at = None;
    while let Some(at) = worker.poll_timeout() {
        match &turn(&mut worker, &bad()).1[..] {
            [Verdict::Same] => {}
            [Verdict::Ready] => ready_at = Some(at),
            other => panic!("{other:?}"),
        }
    }
    assert!(
        ready_at.is_some_and(|at| (8_000..10_000).contains(&at)),
        "{ready_at:?}"
    );
    assert!(worker.is_ready() && worker.proves() && !worker.is_deaf());
}

#[test]
fn a_port_is_tried_again_while_an_end_would_go_unreported() {
    let mut monitor = monitor(|_| {});
    assert_eq!(turn(&mut monitor, &Ok(())).1, [Verdict::Ready]);
    assert_eq!(monitor.poll_timeout(), None);
    monitor.set_unwatched(true, 60_000);
    assert_eq!(turn(&mut monitor, &Ok(())), (60_000, vec![Verdict::Same]));
    assert!(!monitor.is_deaf());
    let verdicts: Vec<Verdict> = (0..3).flat_map(|_| turn(&mut monitor, &bad()).1).collect();
    assert!(matches!(
        &verdicts[..],
        [Verdict::Same, Verdict::Same, Verdict::NotReady(_)]
    ));
    assert!(monitor.is_deaf() && monitor.poll_timeout().unwrap() < 70_000);
    assert_eq!(turn(&mut monitor, &Ok(())).1, [Verdict::Ready]);
    monitor.set_unwatched(false, 70_000);
    turn(&mut monitor, &Ok(()));
    assert_eq!(monitor.poll_timeout(), None);
}

#[test]
fn a_command_that_passes_does_not_say_that_the_port_is_open() {
    let command = || check(HealthTest::Shell("true".to_owned()));
    let other_port = HealthTest::Http(HttpTest {
        port: Some(9_000),
        ..HttpTest::default()
    });
    for health in [command(), check(other_port)] {
        let mut monitor = monitor(|s| s.health = Some(health));
        let asks = monitor.handle_timeout(0);
        let [own, port] = &asks[..] else {
            panic!("{asks:?}")
        };
        let listens = monitor.handle_probed(own.check, own.seq, &Ok(()), 0, 0);
        assert_eq!((listens, monitor.is_ready()), (Verdict::Same, false));
        let opened = monitor.handle_probed(port.check, port.seq, &Ok(()), 10, 0);
        assert_eq!((opened, monitor.is_ready()), (Verdict::Ready, true));
    }
    let by_name = monitor(|s| s.readiness = Some(command())).handle_timeout(0);
    assert_eq!(by_name.len(), 1, "it is taken at its word: {by_name:?}");
}

#[test]
fn reports_one_of_two_checks_that_fail() {
    let mut monitor = monitor(|s| {
        s.health = Some(check(HealthTest::Shell("false".to_owned())));
        s.liveness = Some(check(HealthTest::Shell("true".to_owned())));
    });
    let mut reasons = std::collections::BTreeSet::new();
    while let Some(at) = monitor.poll_timeout().filter(|at| *at < 100_000) {
        for ask in monitor.handle_timeout(at) {
            // The second one is about restarts.
            let result = if ask.check == 1 { Ok(()) } else { bad() };
            let verdict = monitor.handle_probed(ask.check, ask.seq, &result, at, 0);
            if let Verdict::NotReady(why) = verdict
                && at > 50_000
            {
                reasons.insert(why);
            }
        }
    }
    assert_eq!(reasons.len(), 1, "{reasons:?}");
}

#[test]
fn until_its_first_success_a_check_only_keeps_traffic_away() {
    let mut monitor = monitor(|s| {
        s.health = Some(HealthCheck {
            start_period_ms: 5_000,
            ..tcp()
        });
    });
    loop {
        let (at, verdicts) = turn(&mut monitor, &bad());
        if at < 35_000 {
            assert_eq!(verdicts, [Verdict::Same], "at {at}");
            assert_eq!(monitor.health(), Some(Health::Starting));
        } else {
            assert!(matches!(&verdicts[..], [Verdict::NotReady(why)] if why.contains("no")));
            assert_eq!(monitor.health(), Some(Health::Unhealthy));
        }
        if at > 600_000 {
            break;
        }
    }
    let (_, verdicts) = turn(&mut monitor, &Ok(()));
    assert_eq!(verdicts, [Verdict::Ready]);
    assert_eq!(monitor.health(), Some(Health::Healthy));
    // From now on its failures count.
    let verdicts: Vec<Verdict> = (0..4).flat_map(|_| turn(&mut monitor, &bad()).1).collect();
    let dead = |v: &Verdict| matches!(v, Verdict::Dead(_));
    assert!(dead(&verdicts[2]), "{verdicts:?}");
    assert_eq!(verdicts.iter().filter(|v| dead(v)).count(), 1);
}

#[test]
fn what_a_check_says_is_reported_before_its_failures_count() {
    let tests = [
        HealthTest::Http(HttpTest::default()),
        HealthTest::Shell("false".to_owned()),
    ];
    for test in tests {
        let patient = HealthCheck {
            start_period_ms: 60_000,
            ..check(test)
        };
        let mut monitor = monitor(|s| s.readiness = Some(patient));
        let (at, reported) = loop {
            let (at, verdicts) = turn(&mut monitor, &bad());
            if verdicts != [Verdict::Same] {
                break (at, verdicts);
            }
        };
        assert!((5_000..8_000).contains(&at), "{at}");
        assert!(matches!(&reported[..], [Verdict::NotReady(why)] if why.contains("no")));
        assert_eq!(monitor.health(), Some(Health::Starting));
        assert_eq!(turn(&mut monitor, &Ok(())).1, [Verdict::Ready]);
    }
}

#[test]
fn an_attempt_that_was_well_before_a_restart_of_the_daemon_can_be_condemned() {
    let mut monitor = monitor(|s| s.health = Some(tcp()));
    monitor.set_was_well();
    let condemned = loop {
        let (at, verdicts) = turn(&mut monitor, &bad());
        if verdicts != [Verdict::Same] {
            break (at, verdicts);
        }
    };
    assert!(condemned.0 >= 30_000, "{condemned:?}");
    assert!(matches!(&condemned.1[..], [Verdict::Dead(_)]));
}

#[test]
fn a_replica_with_data_is_neither_restarted_nor_cut_off_by_its_healthcheck() {
    let mut monitor = monitor(|s| s.health = Some(tcp()));
    monitor.set_holds_data();
    assert_eq!(turn(&mut monitor, &bad()).1, [Verdict::Same]);
    assert!(
        !monitor.is_ready(),
        "before its first success it is not there yet"
    );
    assert_eq!(turn(&mut monitor, &Ok(())).1, [Verdict::Ready]);
    let verdicts: Vec<Verdict> = (0..9).flat_map(|_| turn(&mut monitor, &bad()).1).collect();
    let gives_reason = |v: &Verdict| matches!(v, Verdict::Unhealthy(why) if why.contains("no"));
    assert!(verdicts[2..].iter().all(gives_reason), "{verdicts:?}");
    assert!(monitor.is_ready());
    assert_eq!(monitor.health(), Some(Health::Unhealthy));
    assert_eq!(turn(&mut monitor, &Ok(())).1, [Verdict::Same]);
    assert_eq!(monitor.health(), Some(Health::Healthy));

    let mut named = self::monitor(|s| s.liveness = Some(tcp()));
    named.set_holds_data();
    turn(&mut named, &Ok(()));
    let verdicts: Vec<Verdict> = (0..3).flat_map(|_| turn(&mut named, &bad()).1).collect();
    assert!(verdicts.iter().any(|v| matches!(v, Verdict::Dead(_))));
}

/// Runs both checks until `end`, with the port answering and the command failing.
fn broken_command(monitor: &mut Monitor, end: u64) -> Vec<(u64, Verdict)> {
    let mut event = Vec::new();
    while let Some(at) = monitor.poll_timeout().filter(|at| *at < end) {
        for ask in monitor.handle_timeout(at) {
            let result = match ask.test {
                Test::Exec(_) | Test::Sidecar(..) => bad(),
                Test::Tcp(_) | Test::Open(_) | Test::InTurn(_) | Test::Http(_) => Ok(()),
            };
            let verdict = monitor.handle_probed(ask.check, ask.seq, &result, at, 0);
            if verdict != Verdict::Same {
                event.push((at, verdict));
            }
        }
    }
    event
}

#[test]
fn a_broken_check_of_an_image_keeps_no_traffic_away_for_long() {
    let broken = check(HealthTest::Shell("no-such-program".to_owned()));
    let plan = |spec: &ServiceSpec| Plan::of(Some(spec), Some(&broken), true);
    let mut monitor = Monitor::new(plan(&ServiceSpec::default()), 0);
    let event = broken_command(&mut monitor, 100_000);
    let (first, verdict) = &event[0];
    assert!((30_000..33_000).contains(first), "{event:?}");
    assert!(matches!(verdict, Verdict::Unhealthy(why) if why.contains("no")));
    assert!(monitor.is_ready() && monitor.proves());
    assert_eq!(monitor.health(), Some(Health::Unhealthy));
    assert!(event.len() < 10, "it is asked at its own pace: {event:?}");

    // After a restart of the daemon, traffic does not wait for the check again.
    let mut monitor = Monitor::new(plan(&ServiceSpec::default()), 200_000);
    monitor.set_was_unwell();
    broken_command(&mut monitor, 200_001);
    assert!(monitor.is_ready());

    // While the port is closed too, that is reported.
    let mut monitor = Monitor::new(plan(&ServiceSpec::default()), 0);
    let mut reason = String::new();
    while let Some(at) = monitor.poll_timeout().filter(|at| *at < 100_000) {
        for ask in monitor.handle_timeout(at) {
            if let Verdict::NotReady(why) = monitor.handle_probed(ask.check, ask.seq, &bad(), at, 0)
            {
                reason = why;
            }
        }
    }
    assert!(reason.contains("accepts no connection"), "{reason}");

    // The same check is enforced if a user defines it.
    let meant = ServiceSpec {
        health: Some(broken.clone()),
        ..ServiceSpec::default()
    };
    let mut monitor = Monitor::new(plan(&meant), 0);
    broken_command(&mut monitor, 100_000);
    assert!(!monitor.is_ready());
}

#[test]
fn an_update_that_breaks_an_images_check_is_not_proven() {
    let broken = check(HealthTest::Shell("no-such-program".to_owned()));
    let plan = Plan::of(None, Some(&broken), true);
    let mut monitor = Monitor::new(plan, 0);
    monitor.set_follows_well();
    assert!(monitor.proves());
    broken_command(&mut monitor, 100_000);
    assert!(monitor.is_ready() && !monitor.proves());
}

#[test]
fn both_thresholds_hold_it_where_it_is() {
    let mut monitor = monitor(|s| {
        s.readiness = Some(HealthCheck {
            successes: 2,
            retries: 2,
            ..tcp()
        });
    });
    let answers = [
        (Ok(()), Verdict::Same),
        (bad(), Verdict::Same),
        (Ok(()), Verdict::Same),
        (Ok(()), Verdict::Ready),
        (bad(), Verdict::Same),
        (Ok(()), Verdict::Same),
        (bad(), Verdict::Same),
        (
            bad(),
            Verdict::NotReady("the TCP health check fails: no".to_owned()),
        ),
        (Ok(()), Verdict::Same),
        (Ok(()), Verdict::Ready),
    ];
    for (index, (answer, expected)) in answers.into_iter().enumerate() {
        let (_, verdicts) = turn(&mut monitor, &answer);
        assert_eq!(verdicts, [expected], "answer {index}");
    }
}

#[test]
fn traffic_and_restarts_are_decided_apart() {
    let http = HealthTest::Http(HttpTest::default());
    let mut monitor = monitor(|s| {
        s.readiness = Some(check(http));
        s.liveness = Some(check(HealthTest::Shell("true".to_owned())));
    });
    let asks = monitor.handle_timeout(0);
    let [ready, alive] = &asks[..] else {
        panic!("{asks:?}")
    };
    let answer = |monitor: &mut Monitor, ask: &Ask, result| {
        monitor.handle_probed(ask.check, ask.seq, &result, 0, 0)
    };
    assert_eq!(answer(&mut monitor, alive, Ok(())), Verdict::Same);
    assert_eq!(answer(&mut monitor, ready, Ok(())), Verdict::Ready);
    for round in 1.. {
        let now = monitor.poll_timeout().unwrap();
        let mut last = Verdict::Same;
        for ask in monitor.handle_timeout(now) {
            let result = if ask.check == alive.check {
                bad()
            } else {
                Ok(())
            };
            let verdict = monitor.handle_probed(ask.check, ask.seq, &result, now, 0);
            if verdict != Verdict::Same {
                last = verdict;
            }
        }
        if matches!(last, Verdict::Dead(_)) {
            assert!(monitor.is_ready(), "the other check decides about traffic");
            break;
        }
        assert!(round < 20, "it is condemned after three failures");
    }
}

#[test]
fn listening_again_checks_at_once() {
    let mut monitor = monitor(|s| s.health = Some(tcp()));
    let unheard = monitor.handle_timeout(0);
    assert!(monitor.poll_timeout().unwrap() > 700);
    monitor.listen_again(700);
    assert_eq!(monitor.poll_timeout(), Some(700));
    let again = monitor.handle_timeout(700);
    let late = monitor.handle_probed(0, unheard[0].seq, &bad(), 700, 0);
    let heard = monitor.handle_probed(0, again[0].seq, &Ok(()), 700, 0);
    assert_eq!((late, heard), (Verdict::Same, Verdict::Ready));
}

#[test]
fn an_answer_to_an_earlier_question_is_not_heard() {
    let mut monitor = monitor(|s| s.health = Some(tcp()));
    let first = monitor.handle_timeout(0);
    let again = monitor.poll_timeout().unwrap();
    assert!(again > 1_000, "a lost answer is waited for");
    let second = monitor.handle_timeout(again);
    let old = monitor.handle_probed(0, first[0].seq, &Ok(()), again, 0);
    assert_eq!(old, Verdict::Same);
    let new = monitor.handle_probed(0, second[0].seq, &Ok(()), again, 0);
    assert_eq!(new, Verdict::Ready);
    let twice = monitor.handle_probed(0, second[0].seq, &bad(), again, 0);
    assert_eq!(twice, Verdict::Same);
    assert_eq!(monitor.handle_probed(9, 1, &bad(), again, 0), Verdict::Same);
}

#[test]
fn what_the_image_says_is_taken_when_the_specification_says_nothing() {
    let image = check(HealthTest::Shell("true".to_owned()));
    let asks = |spec: &ServiceSpec| {
        let plan = Plan::of(Some(spec), Some(&image), true);
        Monitor::new(plan, 0).handle_timeout(0).len()
    };
    let mut spec = ServiceSpec::default();
    assert_eq!(asks(&spec), 2, "the image's command, and the port");
    spec.readiness = Some(tcp());
    assert_eq!(asks(&spec), 2, "the image's check decides about restarts");
    spec.liveness = Some(check(HealthTest::None));
    assert_eq!(asks(&spec), 1);
    spec.readiness = Some(check(HealthTest::None));
    let plan = Plan::of(Some(&spec), Some(&image), true);
    assert!(Monitor::new(plan, 0).is_ready(), "nothing is checked");
}

proptest! {
    /// For any answers: probes respect the minimum interval, a spurious timeout sends no probe, and readiness matches
    /// the verdicts.
    #[test]
    fn verdicts_report_every_change(
        answers in proptest::collection::vec(any::<bool>(), 1..200),
        random in any::<u64>(),
        retries in 0..5_u32,
        successes in 0..5_u32,
    ) {
        let mut monitor = monitor(|s| s.readiness = Some(HealthCheck { retries, successes, ..tcp() }));
        let mut ready = monitor.is_ready();
        let mut before = None;
        for good in answers {
            let at = monitor.poll_timeout().unwrap();
            prop_assert!(before.is_none_or(|b| at >= b + 45), "{before:?} {at}");
            before = Some(at);
            let asks = monitor.handle_timeout(at);
            prop_assert_eq!(monitor.handle_timeout(at), vec![]);
            let result = if good { Ok(()) } else { bad() };
            match monitor.handle_probed(0, asks[0].seq, &result, at, random) {
                Verdict::Same => {}
                Verdict::Ready => ready = true,
                Verdict::NotReady(_) => ready = false,
                Verdict::Unhealthy(why) | Verdict::Dead(why) => prop_assert!(false, "{}", why),
            }
            prop_assert_eq!(monitor.is_ready(), ready);
        }
    }
}
