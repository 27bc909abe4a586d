use super::*;
use crate::auction::auctioneer::NEWCOMER_MS;

/// An auctioneer that ranks `rank`-th among five nodes.
struct Hall {
    auctioneer: Auctioneer,
    view: ClusterView,
    now: u64,
}

impl Hall {
    fn new(rank: usize, replicas: u32) -> Self {
        let desired = desired(500, replicas);
        let clusters = (0..5).map(|index| {
            let mut cluster = Cluster::new(id(index));
            for other in 0..5 {
                let _ = cluster.set_health(id(other), NodeHealth::Alive, &desired);
                let register = NodeRegister {
                    node: id(other),
                    version: Version { boot: 1, seq: 1 },
                    report: report(2_000),
                };
                let _ = cluster.set_register(&Arc::new(register), true);
            }
            let _ = cluster.set_service(&web(), &desired);
            cluster
        });
        let mut ranked = clusters.filter(|c| c.my_rank(&web()) == Some(rank));
        let cluster = ranked.next().unwrap();
        Self {
            auctioneer: Auctioneer::new(cluster.me(), 1, 1),
            view: view(cluster, desired),
            now: 10_000,
        }
    }

    fn with_preferences(rank: usize) -> Self {
        let mut hall = Self::new(rank, 1);
        let service = Arc::make_mut(&mut hall.view.desired)
            .services
            .get_mut(&web())
            .unwrap();
        let preferences = serde_json::json!([{"of": {"service": web()}, "weight": 100}]);
        Arc::make_mut(&mut service.spec).placement.preferences =
            serde_json::from_value(preferences).unwrap();
        hall
    }

    fn with(
        &mut self,
        act: impl FnOnce(&mut Auctioneer, &ClusterView, Now, &mut Outbox),
    ) -> Vec<(NodeId, Message)> {
        let now = Now {
            mono: self.now,
            wall: self.now,
        };
        sent(|out| act(&mut self.auctioneer, &self.view, now, out))
    }

    /// Lets another node join.
    fn newcomer(&mut self) -> NodeId {
        let me = self.view.me();
        let newcomer = (0..5).map(id).find(|node| *node != me).unwrap();
        let _ = self.with(|a, _, now, _| a.node_came(newcomer, now));
        newcomer
    }

    fn review(&mut self) -> Vec<(NodeId, Message)> {
        self.with(|a, view, now, out| a.review(&web(), view, now, out))
    }

    fn receive(&mut self, from: NodeId, message: Message) -> Vec<(NodeId, Message)> {
        self.with(|a, view, now, out| a.handle(from, message, view, now, out))
    }

    /// Lets time pass; returns what was sent and when.
    fn wait(&mut self, duration: u64) -> Vec<(u64, NodeId, Message)> {
        let end = self.now + duration;
        let mut sent = Vec::new();
        while let Some(due) = self.auctioneer.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            let messages = self.with(Auctioneer::handle_timeout);
            sent.extend(messages.into_iter().map(|(to, m)| (self.now, to, m)));
        }
        self.now = end;
        sent
    }

    fn refuse_all(&mut self, calls: &[(NodeId, Message)]) {
        for (to, message) in calls {
            if let Message::Call { round, .. } = message {
                let refusal = Message::Refusal {
                    round: *round,
                    reasons: vec![Reason::DiskFailing],
                };
                let _ = self.receive(*to, refusal);
            }
        }
    }
}

fn open_round(calls: &[(NodeId, Message)]) -> RoundId {
    match &calls[0].1 {
        Message::Call { round, .. } => *round,
        other => panic!("no call: {other:?}"),
    }
}

#[test]
fn a_round_closes_when_all_have_answered_and_awards_the_best() {
    let mut hall = Hall::new(0, 4);
    let calls = hall.review();
    assert_eq!(calls.len(), 5);
    let round = open_round(&calls);
    for (index, (to, _)) in calls.iter().enumerate() {
        let scores = vec![-(index as i64), -10 - index as i64];
        let out = hall.receive(*to, Message::Bid { round, scores });
        assert_eq!(out.is_empty(), index < 4);
        if index == 4 {
            let awards: Vec<(NodeId, usize)> = out
                .iter()
                .map(|(to, m)| match m {
                    Message::Award { slots, .. } => (*to, slots.len()),
                    other => panic!("{other:?}"),
                })
                .collect();
            let expected: Vec<(NodeId, usize)> = calls
                .iter()
                .enumerate()
                .map(|(i, (to, _))| (*to, usize::from(i < 4)))
                .collect();
            assert_eq!(awards, expected, "losers are released");
        }
    }
    // Pending slots are not auctioned again before they time out.
    assert!(hall.review().is_empty());
    let again = hall.wait(2_000);
    assert_eq!(again.first().map(|(at, ..)| *at), Some(11_500));
    let late = hall.receive(
        id(0),
        Message::Bid {
            round,
            scores: vec![1],
        },
    );
    let release = Message::Award {
        round,
        slots: Vec::new(),
    };
    assert_eq!(late, [(id(0), release)]);
}

#[test]
fn epochs_grow_with_every_award() {
    let mut hall = Hall::new(0, 1);
    let mut epochs = Vec::new();
    let mut calls = hall.review();
    for _ in 0..3 {
        let round = open_round(&calls);
        let mut out = Vec::new();
        for (to, _) in &calls {
            out.extend(hall.receive(
                *to,
                Message::Bid {
                    round,
                    scores: vec![1],
                },
            ));
        }
        for (to, message) in out {
            if let Message::Award { slots, .. } = message
                && let Some((slot, epoch)) = slots.first()
            {
                epochs.push(*epoch);
                let refused = Message::AwardRefused {
                    round,
                    slots: vec![*slot],
                    reason: Reason::Lapsed,
                };
                let _ = hall.receive(to, refused);
            }
        }
        let sent = hall.wait(300);
        calls = sent.into_iter().map(|(_, to, m)| (to, m)).take(5).collect();
    }
    assert_eq!(epochs, [1, 2, 3]);
}

/// Every called node except `silent` bids for a replica.
fn bid_without(hall: &mut Hall, calls: &[(NodeId, Message)], silent: NodeId) {
    let round = open_round(calls);
    for (to, _) in calls.iter().filter(|(to, _)| *to != silent) {
        let scores = vec![1];
        let out = hall.receive(*to, Message::Bid { round, scores });
        assert!(out.is_empty(), "{out:?}");
    }
}

#[test]
fn a_service_with_preferences_waits_for_a_busy_node() {
    let mut hall = Hall::with_preferences(0);
    let busy = (0..5).map(id).find(|node| *node != hall.view.me()).unwrap();
    let calls = hall.review();
    bid_without(&mut hall, &calls, busy);
    assert!(hall.wait(1_900).is_empty());
    let (round, scores) = (open_round(&calls), vec![5]);
    let out = hall.receive(busy, Message::Bid { round, scores });
    let slots = vec![(Slot::Replica(0), 1)];
    assert!(
        out.contains(&(busy, Message::Award { round, slots })),
        "{out:?}"
    );
}

/// Lets all called nodes bid; returns the winners.
fn winners(hall: &mut Hall, calls: &[(NodeId, Message)]) -> Vec<NodeId> {
    let round = open_round(calls);
    let answers = calls.iter().flat_map(|(to, _)| {
        let scores = vec![1];
        hall.receive(*to, Message::Bid { round, scores })
    });
    let wins =
        |message: &Message| matches!(message, Message::Award { slots, .. } if !slots.is_empty());
    answers.filter(|(_, m)| wins(m)).map(|(to, _)| to).collect()
}

/// Each round would be even by itself, but the claims that prevail would come from both.
#[test]
fn of_two_rounds_at_once_only_one_awards() {
    let mut halls = [0, 1].map(Hall::with_preferences);
    let _ = halls[1].review();
    halls[1].now += TAKEOVER_MS;
    let calls = halls.each_mut().map(Hall::review);
    let nodes = halls.each_ref().map(|hall| hall.view.me());
    let awards = [0, 1].map(|index| {
        let hall = &mut halls[index];
        hall.auctioneer
            .heard_call(&web(), nodes[1 - index], hall.now);
        winners(hall, &calls[index]).len()
    });
    assert_eq!(awards.iter().sum::<usize>(), 1, "{awards:?}");
}

/// A call often arrives before its service does.
#[test]
fn a_round_begins_only_when_that_of_another_node_is_over() {
    for rank in [0, 1] {
        let mut hall = Hall::with_preferences(rank);
        hall.auctioneer.heard_call(&web(), id(9), hall.now);
        assert!(hall.review().is_empty());
        let sent = hall.wait(4_000);
        assert_eq!(sent.first().map(|(at, ..)| *at), Some(13_500));
    }
}

#[test]
fn endless_calls_of_another_node_delay_a_round_by_ten_seconds() {
    let mut hall = Hall::with_preferences(0);
    let first = (0..20).find_map(|_| {
        hall.auctioneer.heard_call(&web(), id(9), hall.now);
        let _ = hall.review();
        hall.wait(1_000).first().map(|(at, ..)| *at)
    });
    assert_eq!(first, Some(20_000));
}

/// All services have a slot 0, so the slot and the node do not identify an award.
#[test]
fn a_refused_award_leaves_the_awards_of_other_rounds_alone() {
    let mut hall = Hall::new(0, 1);
    let calls = hall.review();
    let winner = winners(&mut hall, &calls)[0];
    let refused = Message::AwardRefused {
        round: round(77),
        slots: vec![Slot::Replica(0)],
        reason: Reason::Lapsed,
    };
    let _ = hall.receive(winner, refused);
    assert!(hall.wait(1_000).is_empty());
}

/// Regression: a host that was busy while joining got no slots, although it had the most capacity.
#[test]
fn a_new_member_gets_time_for_its_first_bid_and_only_for_that() {
    for answers in [true, false] {
        let mut hall = Hall::new(0, 1);
        let newcomer = hall.newcomer();
        let calls = hall.review();
        bid_without(&mut hall, &calls, newcomer);
        assert!(hall.wait(1_900).is_empty(), "it is waited for");
        if answers {
            let (round, scores) = (open_round(&calls), vec![5]);
            let out = hall.receive(newcomer, Message::Bid { round, scores });
            let won = |(to, message): &(NodeId, Message)| {
                *to == newcomer
                    && matches!(message, Message::Award { slots, .. } if !slots.is_empty())
            };
            assert!(out.iter().any(won), "{out:?}");
            continue;
        }
        let sent = hall.wait(100);
        assert_eq!(sent.first().map(|(at, ..)| *at), Some(12_000));
        // No claim appears for the slot. From now on the silent node gets no extra time.
        let again = hall.wait(1_500).into_iter();
        let calls: Vec<(NodeId, Message)> = again.map(|(_, to, message)| (to, message)).collect();
        bid_without(&mut hall, &calls, newcomer);
        let sent = hall.wait(500);
        assert_eq!(sent.first().map(|(at, ..)| *at), Some(13_650));
    }
}

/// Startup can keep a new member so busy that it is suspected. An older suspect member has probably died.
#[test]
fn only_a_new_member_is_waited_for_while_it_is_suspected() {
    for (age, is_waited_for) in [(0, true), (NEWCOMER_MS - 1, true), (NEWCOMER_MS, false)] {
        let mut hall = Hall::new(0, 1);
        let newcomer = hall.newcomer();
        hall.now += age;
        let calls = hall.review();
        bid_without(&mut hall, &calls, newcomer);
        for (health, is_waited_for) in [
            (NodeHealth::Suspect, is_waited_for),
            (NodeHealth::Gone, false),
        ] {
            let ClusterView {
                cluster, desired, ..
            } = &mut hall.view;
            let _ = cluster.set_health(newcomer, health, desired);
            let awards = hall.with(|a, view, now, out| a.node_lost(newcomer, view, now, out));
            assert_eq!(awards.is_empty(), is_waited_for, "{age} ms, {health:?}");
            if !is_waited_for {
                break;
            }
        }
    }
}

#[test]
fn silent_candidates_delay_a_round_by_its_window_only() {
    let mut hall = Hall::new(0, 1);
    let calls = hall.review();
    let round = open_round(&calls);
    let _ = hall.receive(
        calls[0].0,
        Message::Bid {
            round,
            scores: vec![5],
        },
    );
    let sent = hall.wait(1_000);
    assert_eq!(sent.first().map(|(at, ..)| *at), Some(10_500));
    // When most answers have arrived, the wait is much shorter.
    let mut hall = Hall::new(0, 1);
    let calls = hall.review();
    let round = open_round(&calls);
    for (to, _) in &calls[..4] {
        let _ = hall.receive(
            *to,
            Message::Bid {
                round,
                scores: vec![5],
            },
        );
    }
    let sent = hall.wait(1_000);
    assert_eq!(sent.first().map(|(at, ..)| *at), Some(10_150));
    // The round does not wait for a node that is known to be lost.
    let mut hall = Hall::new(0, 1);
    let calls = hall.review();
    let round = open_round(&calls);
    for (to, _) in &calls[..4] {
        let _ = hall.receive(
            *to,
            Message::Bid {
                round,
                scores: vec![5],
            },
        );
    }
    let lost = calls[4].0;
    let awards = hall.with(|a, view, now, out| a.node_lost(lost, view, now, out));
    assert_eq!(awards.len(), 4);
}

#[test]
fn an_unplaced_slot_is_offered_ever_more_rarely_until_something_changes() {
    let mut hall = Hall::new(0, 2);
    let mut rounds = Vec::new();
    let mut calls = hall.review();
    while rounds.len() < 8 {
        rounds.push(hall.now);
        hall.refuse_all(&calls);
        let due = hall.auctioneer.poll_timeout().unwrap();
        let sent = hall.wait(due - hall.now);
        calls = sent.into_iter().map(|(_, to, m)| (to, m)).collect();
    }
    let gaps: Vec<u64> = rounds.windows(2).map(|w| w[1] - w[0]).collect();
    assert!((250..=300).contains(&gaps[0]), "{gaps:?}");
    assert!(
        gaps.windows(2).all(|g| g[1] > g[0] || g[0] >= 5_000),
        "{gaps:?}"
    );
    assert!((5_000..=6_000).contains(&gaps[6]), "{gaps:?}");
    hall.refuse_all(&calls);
    hall.auctioneer.retry_now(hall.now);
    let next = hall.auctioneer.poll_timeout().unwrap() - hall.now;
    assert!(next <= 100, "{next}");
    let last = hall.auctioneer.last_round(&web()).unwrap();
    assert_eq!((last.asked, last.refusals.len()), (5, 5));
}

#[test]
fn the_next_in_rank_takes_over_an_unfilled_vacancy() {
    for (rank, expected) in [(1, 11_500), (2, 13_000)] {
        let mut hall = Hall::new(rank, 1);
        assert!(hall.review().is_empty());
        let sent = hall.wait(4_000);
        assert_eq!(sent.first().map(|(at, ..)| *at), Some(expected));
    }
    // No takeover while a higher-ranked auctioneer is active.
    let mut hall = Hall::new(1, 1);
    let _ = hall.review();
    for _ in 0..10 {
        hall.auctioneer.heard_call(&web(), id(9), hall.now);
        let _ = hall.review();
        assert!(hall.wait(5_000).is_empty());
    }
    assert!(!hall.wait(3_000).is_empty());
}

proptest! {
    /// Every slot goes to at most one node, no node gets more than it offered or a forbidden slot, no assignable slot
    /// is left over, and better scores come first.
    #[test]
    fn assignments_cover_what_can_be_covered(
        offers in proptest::collection::btree_map(
            0..8u8,
            proptest::collection::vec(-1_000..1_000i64, 0..6),
            0..6,
        ),
        slots in proptest::collection::btree_set(0..20u32, 0..12),
        forbidden in proptest::collection::btree_set((0..20u32, 0..8u8), 0..6),
    ) {
        let slots: Vec<u32> = slots.into_iter().collect();
        let candidates: BTreeSet<NodeId> = offers.keys().map(|n| id(*n)).collect();
        let mut round = Round::new(web(), "r1".to_owned(), slots.clone(), false, candidates, 0);
        for (node, scores) in &offers {
            let mut scores = scores.clone();
            // Marginal scores fall.
            scores.sort_by(|a, b| b.cmp(a));
            prop_assert!(round.bid(id(*node), scores));
        }
        let is_forbidden = |slot: u32, node: NodeId| forbidden.contains(&(slot, node.as_bytes()[0]));
        let awards = round.assign(&slots, crate::placement::Domains::default(), is_forbidden);
        let mut given = BTreeSet::new();
        for (node, won) in &awards {
            prop_assert!(won.len() <= offers[&node.as_bytes()[0]].len());
            for slot in won {
                prop_assert!(given.insert(*slot), "slot {slot} twice");
                prop_assert!(slots.contains(slot) && !is_forbidden(*slot, *node));
            }
        }
        if forbidden.is_empty() {
            let offered: usize = offers.values().map(Vec::len).sum();
            prop_assert_eq!(given.len(), slots.len().min(offered));
            // The scores that won are the best ones.
            let mut all: Vec<i64> = offers.values().flatten().copied().collect();
            all.sort_by(|a, b| b.cmp(a));
            let mut won: Vec<i64> = Vec::new();
            for (node, slots) in &awards {
                let mut scores = offers[&node.as_bytes()[0]].clone();
                scores.sort_by(|a, b| b.cmp(a));
                won.extend(&scores[..slots.len()]);
            }
            won.sort_by(|a, b| b.cmp(a));
            prop_assert_eq!(&won[..], &all[..won.len()]);
        }
    }
}
