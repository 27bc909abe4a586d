mod parts;
mod twins;

use proptest::prelude::*;

use super::*;

fn id(index: u8) -> NodeId {
    NodeId::from_bytes([index; 32])
}

fn slot() -> SlotId {
    SlotId {
        service: "db".parse().unwrap(),
        slot: dunlin_state::model::Slot::Replica(0),
    }
}

fn denial() -> Message {
    Message::Denied {
        slot: slot(),
        token: None,
        twin: false,
    }
}

/// Five nodes, of which the first three vote. Their clocks run at different speeds.
struct TestCluster {
    nodes: Vec<Leases>,
    now: u64,
    /// Until when the runtime lets the replica run, by node.
    runs: BTreeMap<u8, u64>,
    queue: BTreeMap<(u64, u64), (u8, u8, Message)>,
    seq: u64,
    cut: Vec<(u8, u8)>,
    /// Percent by which each clock is faster.
    drift: [u64; 5],
}

impl TestCluster {
    fn new(drift: [u64; 5]) -> Self {
        Self {
            nodes: (0..5)
                .map(|n| Leases::new(id(n), u64::from(n), 0))
                .collect(),
            now: 0,
            runs: BTreeMap::new(),
            queue: BTreeMap::new(),
            seq: 0,
            cut: Vec::new(),
            drift,
        }
    }

    fn clock(&self, node: u8) -> u64 {
        self.now * (100 + self.drift[usize::from(node)]) / 100
    }

    fn want(&mut self, node: u8, wants: bool) {
        let wanted = wants.then(|| (slot(), vec![id(0), id(1), id(2)]));
        let now = self.clock(node);
        let effects = self.nodes[usize::from(node)].want(wanted.into_iter().collect(), now);
        if !wants {
            self.runs.remove(&node);
        }
        self.perform(node, effects);
    }

    fn perform(&mut self, node: u8, effects: Vec<Effect>) {
        for effect in effects {
            let Effect::Send { to, message } = effect else {
                continue;
            };
            let to = to.as_bytes()[0];
            if !self.cut.contains(&(node, to)) {
                self.seq += 1;
                self.queue
                    .insert((self.now + 20, self.seq), (node, to, message));
            }
        }
    }

    /// Restarts a daemon: it forgets the votes that it cast and received, and its replica keeps running.
    fn restart(&mut self, node: u8) {
        let at = usize::from(node);
        let held = self.nodes[at].held.contains_key(&slot());
        self.seq += 1;
        self.nodes[at] = Leases::new(id(node), self.seq, self.clock(node));
        if held {
            self.want(node, true);
        }
    }

    /// Advances the time and runs the replica wherever that is allowed.
    fn run(&mut self, duration: u64) {
        let end = self.now + duration;
        while self.now < end {
            self.now += 10;
            while let Some((&key, _)) = self
                .queue
                .first_key_value()
                .filter(|(k, _)| k.0 <= self.now)
            {
                let (from, to, message) = self.queue.remove(&key).unwrap();
                let now = self.clock(to);
                let effects = self.nodes[usize::from(to)].handle(
                    id(from),
                    message,
                    KnownData::default(),
                    now,
                );
                self.perform(to, effects);
            }
            for node in 0..5 {
                let now = self.clock(node);
                let leases = &mut self.nodes[usize::from(node)];
                if leases.poll_timeout().is_some_and(|at| at <= now) {
                    let effects = leases.handle_timeout(now);
                    self.perform(node, effects);
                }
                let leases = &self.nodes[usize::from(node)];
                let holds = leases.held.contains_key(&slot());
                if holds
                    && leases
                        .bars(&slot(), self.runs.contains_key(&node), now)
                        .is_none()
                {
                    // A deadline that the runtime got before the daemon's restart still holds.
                    let known = self.runs.entry(node).or_default();
                    *known = leases.until(&slot()).max(*known);
                }
                // Worst case: the runtime kills the replica at the deadline, and nothing stops it earlier.
                if self.runs.get(&node).is_some_and(|until| *until <= now) {
                    self.runs.remove(&node);
                }
            }
            assert!(self.runs.len() <= 1, "{:?} run at {}", self.runs, self.now);
        }
    }
}

#[test]
fn one_of_two_gets_it_and_the_other_when_it_is_released() {
    let mut world = TestCluster::new([0; 5]);
    world.run(VOTE_MS);
    world.want(3, true);
    world.want(4, true);
    world.run(30_000);
    let first = *world.runs.keys().next().unwrap();
    world.run(30_000);
    assert!(world.runs.contains_key(&first), "it keeps what it has");
    world.want(first, false);
    world.run(10_000);
    assert!(world.runs.contains_key(&(7 - first)));
}

#[test]
fn a_holder_without_a_majority_stops_and_another_takes_over() {
    let mut world = TestCluster::new([0; 5]);
    world.run(VOTE_MS);
    world.want(3, true);
    world.run(5_000);
    assert!(world.runs.contains_key(&3));
    world.cut = vec![(3, 0), (0, 3), (3, 1), (1, 3)];
    world.want(4, true);
    world.run(VOTE_MS + 8_000);
    assert!(world.runs.contains_key(&4) && !world.runs.contains_key(&3));
}

#[test]
fn a_voter_that_has_just_started_gives_no_votes() {
    let mut world = TestCluster::new([0; 5]);
    world.run(VOTE_MS);
    world.want(3, true);
    world.run(5_000);
    // Two voters lose their memory, and cannot be reached by the holder any more.
    for voter in [0, 1] {
        world.nodes[usize::from(voter)] = Leases::new(id(voter), 9, world.now);
        world.cut.extend([(3, voter), (voter, 3)]);
    }
    world.want(4, true);
    world.run(30_000);
    assert!(world.runs.contains_key(&4));
}

/// As in an upgrade: every daemon restarts, including the voters and the holder, and the replica keeps running.
#[test]
fn nothing_stops_while_all_daemons_are_restarted_one_after_the_other() {
    for pause in [2_000, 5_000, 9_000] {
        let mut world = TestCluster::new([0; 5]);
        world.run(VOTE_MS);
        world.want(1, true);
        world.run(5_000);
        for node in [0, 1, 2, 0, 1, 2] {
            world.restart(node);
            for _ in 0..pause / 100 {
                world.run(100);
                let now = world.clock(1);
                assert_eq!(world.nodes[1].bars(&slot(), true, now), None, "{pause}");
            }
        }
    }
}

/// A request sent before a voter's start may be stale when it arrives.
#[test]
fn a_late_question_of_a_previous_holder_gets_no_vote() {
    let mut voter = Leases::new(id(0), 7, 0);
    let late = Message::Ask {
        slot: slot(),
        sent: 0,
        counts: Some(0),
        voters: None,
        token: None,
    };
    let answers = voter.handle(id(3), late, KnownData::default(), 100);
    let [
        Effect::Send {
            to,
            message: Message::Forgot { number, .. },
        },
    ] = answers.as_slice()
    else {
        panic!("{answers:?}");
    };
    assert_eq!(*to, id(3));
    let proven = Message::Ask {
        slot: slot(),
        sent: 0,
        counts: Some(*number),
        voters: None,
        token: None,
    };
    let answers = voter.handle(id(3), proven, KnownData::default(), 200);
    assert!(matches!(
        &answers[..],
        [Effect::Send {
            message: Message::Granted { .. },
            ..
        }]
    ));
}

/// The holder was away, and another node has taken over with a copy.
#[test]
fn a_voter_votes_for_outdated_data_only_while_it_has_done_so() {
    let outdated = KnownData {
        outdated: true,
        noted: None,
        voters: None,
    };
    let ask = |sent| Message::Ask {
        slot: slot(),
        sent,
        counts: None,
        voters: None,
        token: None,
    };
    let answer = |effects: Vec<Effect>| match effects.into_iter().next() {
        Some(Effect::Send { message, .. }) => message,
        other => panic!("{other:?}"),
    };
    let mut voter = Leases::new(id(0), 7, 0);
    let denied = voter.handle(id(3), ask(1), outdated, VOTE_MS);
    assert_eq!(answer(denied), denial());
    let current = KnownData {
        outdated: false,
        noted: Some(9),
        voters: None,
    };
    let granted = |sent, noted| Message::Granted {
        slot: slot(),
        sent,
        noted,
        voters: None,
        token: None,
    };
    let first = voter.handle(id(4), ask(2), current, VOTE_MS + 1);
    assert_eq!(answer(first), granted(2, Some(9)));
    let again = voter.handle(id(4), ask(3), outdated, VOTE_MS + 2);
    assert_eq!(answer(again), granted(3, None));
}

/// A copy becomes authoritative only when a majority has recorded it.
#[test]
fn what_a_majority_has_noted_is_known() {
    let mut leases = Leases::new(id(3), 1, 0);
    let _ = leases.want([(slot(), vec![id(0), id(1), id(2)])].into(), 100);
    for (voter, noted, known) in [(0, Some(8), false), (1, Some(9), false), (2, Some(9), true)] {
        let granted = Message::Granted {
            slot: slot(),
            sent: 100,
            noted,
            voters: None,
            token: None,
        };
        let _ = leases.handle(id(voter), granted, KnownData::default(), 100);
        assert_eq!(leases.is_noted(&slot(), 9, 100), known);
    }
}

#[test]
fn a_forged_answer_lengthens_nothing() {
    let mut leases = Leases::new(id(3), 1, 0);
    let _ = leases.want([(slot(), vec![id(0), id(1), id(2)])].into(), 100);
    for voter in 0..2 {
        let forged = Message::Granted {
            slot: slot(),
            sent: u64::MAX,
            noted: None,
            voters: None,
            token: None,
        };
        let _ = leases.handle(id(voter), forged, KnownData::default(), 100);
    }
    assert_eq!(leases.until(&slot()), 100 + HOLD_MS);
    let outsider = Message::Granted {
        slot: slot(),
        sent: 0,
        noted: None,
        voters: None,
        token: None,
    };
    let _ = leases.handle(id(4), outsider, KnownData::default(), 100);
    assert_eq!(leases.held[&slot()].granted.len(), 2);
}

/// Each case simulates five nodes for minutes.
fn fewer_cases() -> ProptestConfig {
    let usual = ProptestConfig::default();
    ProptestConfig {
        cases: usual.cases / 8,
        ..usual
    }
}

proptest! {
    #![proptest_config(fewer_cases())]
    /// Two replicas never run at once, with any partition, any candidates and 10% clock drift.
    #[test]
    fn never_two_run(
        drift in proptest::array::uniform5(0..10_u64),
        steps in proptest::collection::vec((0..5_u8, any::<bool>(), 0..25_u32, 200..9_000_u64, 0..10_u8), 1..14),
    ) {
        let mut world = TestCluster::new(drift);
        world.run(2_000);
        for (node, wants, cut, pause, restarted) in steps {
            world.want(node, wants);
            if restarted < 5 {
                world.restart(restarted);
            }
            let pair = ((cut / 5) as u8, (cut % 5) as u8);
            if world.cut.len() > 8 {
                world.cut.clear();
            } else {
                world.cut.push(pair);
            }
            if cut == 7 {
                let now = world.clock(node);
                world.nodes[usize::from(node)] = Leases::new(id(node), 3, now);
                world.runs.remove(&node);
            }
            world.run(pause);
        }
    }
}

/// The messages among `effects` that go to the first voter.
fn for_first_voter(effects: Vec<Effect>) -> Vec<Message> {
    let messages = effects.into_iter().filter_map(|effect| match effect {
        Effect::Send { to, message } => (to == id(0)).then_some(message),
        Effect::Changed(_) => None,
    });
    messages.collect()
}

/// A candidate whose only voter stands still. Returns it at the time of its second request, with its messages: the
/// first request, a release, and the second request.
fn unanswered() -> (Leases, u64, Vec<Message>) {
    let mut candidate = Leases::new(id(4), 4, 0);
    let (mut now, wanted) = (VOTE_MS, BTreeMap::from([(slot(), vec![id(0)])]));
    let mut sent = for_first_voter(candidate.want(wanted.clone(), now));
    sent.extend(for_first_voter(candidate.handle_timeout(now)));
    now += 1_000;
    sent.extend(for_first_voter(candidate.want(BTreeMap::new(), now)));
    now += 1_000;
    sent.extend(for_first_voter(candidate.want(wanted, now)));
    sent.extend(for_first_voter(candidate.handle_timeout(now)));
    assert_eq!(sent.len(), 3, "{sent:?}");
    (candidate, now, sent)
}

#[test]
fn a_vote_that_arrives_after_its_release_does_not_count() {
    let (mut candidate, now, sent) = unanswered();
    let mut voter = Leases::new(id(0), 0, 0);
    for (message, runs) in sent.into_iter().zip([false, false, true]) {
        for answer in voter.handle(id(4), message, KnownData::default(), now) {
            if let Effect::Send { message, .. } = answer {
                candidate.handle(id(0), message, KnownData::default(), now);
            }
        }
        assert_eq!(candidate.bars(&slot(), false, now).is_none(), runs);
    }
}

#[test]
fn a_release_that_arrives_after_a_later_request_frees_no_vote() {
    let (_, now, mut sent) = unanswered();
    let mut voter = Leases::new(id(0), 0, 0);
    let request = sent[0].clone();
    sent.rotate_right(1);
    for message in sent {
        voter.handle(id(4), message, KnownData::default(), now);
    }
    let (to, message) = (id(3), denial());
    let answer = voter.handle(to, request, KnownData::default(), now);
    assert_eq!(answer, [Effect::Send { to, message }]);
}

/// With the vote of a removed node, a holder could have an old majority beside a new one.
#[test]
fn a_voter_refuses_a_holder_that_counts_other_voters() {
    for (voters, known, is_granted) in [
        (Some(1), Some(2), false),
        (Some(2), Some(2), true),
        (None, Some(2), true),
        (Some(2), None, false),
    ] {
        let ask = Message::Ask {
            slot: slot(),
            sent: 1,
            counts: None,
            voters,
            token: None,
        };
        let own = KnownData {
            voters: known,
            ..KnownData::default()
        };
        let answer = Leases::new(id(0), 7, 0).handle(id(3), ask, own, VOTE_MS);
        assert_eq!(
            matches!(
                answer[..],
                [Effect::Send {
                    message: Message::Granted { .. },
                    ..
                }]
            ),
            is_granted
        );
    }
}

#[test]
fn a_restarted_holder_keeps_asking_while_its_replica_may_run() {
    for seed in 0..20 {
        let mut holder = Leases::new(id(4), seed, 0);
        let _nothing_yet = holder.want(BTreeMap::from([(slot(), vec![id(0)])]), 0);
        let asks = |now: &u64| !for_first_voter(holder.handle_timeout(*now)).is_empty();
        let times = Vec::from_iter((0..FRESH_MS).step_by(50).filter(asks));
        assert!(times.last() >= Some(&(FRESH_MS - NOTED_MS)), "{times:?}");
    }
}
