use super::*;
use crate::commitments::lease::Memory;
use crate::replicas::Reconciler;

/// A bidder on a node with two cores.
struct Bench {
    bidder: Bidder,
    replicas: Reconciler,
    view: ClusterView,
}

impl Bench {
    fn new(cpu_millis: u64) -> Self {
        Self {
            bidder: Bidder::default(),
            replicas: Reconciler::new((id(1), None), 1, 1, Memory::default(), 0),
            view: view(Cluster::new(id(1)), desired(cpu_millis, 100)),
        }
    }

    fn receive(&mut self, from: u8, message: Message, now: u64) -> Option<Message> {
        let Self {
            bidder,
            replicas,
            view,
        } = self;
        let now = Now {
            mono: now,
            wall: now,
        };
        let mut sent = sent(|out| bidder.handle(id(from), message, replicas, view, now, out));
        assert!(sent.iter().all(|(to, _)| *to == id(from)));
        assert!(sent.len() <= 1, "{sent:?}");
        sent.pop().map(|(_, message)| message)
    }

    fn wait(&mut self, now: u64) -> Vec<(NodeId, Message)> {
        let now = Now {
            mono: now,
            wall: now,
        };
        sent(|out| self.bidder.handle_timeout(&mut self.replicas, now, out))
    }

    /// The number of replicas that the bidder bids for.
    fn bids(&mut self, seq: u64, slots: u32, now: u64) -> usize {
        match self.receive(9, call(seq, "r1", slots), now) {
            Some(Message::Bid { scores, .. }) => scores.len(),
            other => panic!("no bid: {other:?}"),
        }
    }

    /// Sends `calls` calls from one auctioneer and counts those that are not refused.
    fn taken(&mut self, from: u8, calls: u64, revision: &str) -> usize {
        let taken = (0..calls).filter(|seq| {
            let answer = self.receive(from, call(*seq, revision, 1), 0);
            !matches!(answer, Some(Message::Refusal { .. }))
        });
        taken.count()
    }

    fn claims(&self) -> usize {
        self.replicas.commitments.claims.len()
    }
}

fn award(seq: u64, slots: impl IntoIterator<Item = Slot>) -> Message {
    Message::Award {
        round: round(seq),
        slots: slots.into_iter().map(|slot| (slot, 7)).collect(),
    }
}

fn refused(seq: u64, slots: Vec<Slot>, reason: Reason) -> Message {
    Message::AwardRefused {
        round: round(seq),
        slots,
        reason,
    }
}

#[test]
fn nothing_is_offered_twice_until_the_offer_ends() {
    let mut bench = Bench::new(500);
    assert_eq!(bench.bids(1, 3, 0), 3);
    assert_eq!(bench.bids(2, 3, 0), 1);
    let busy = Message::Refusal {
        round: round(3),
        reasons: vec![Reason::Busy],
    };
    assert_eq!(bench.receive(9, call(3, "r1", 3), 0), Some(busy));
    // Released by an empty award.
    assert_eq!(bench.receive(9, award(1, []), 10), None);
    assert_eq!(bench.bids(4, 9, 10), 3);
    // Expired.
    assert_eq!(bench.bidder.poll_timeout(), Some(OFFER_MS));
    let _ = bench.wait(10 + OFFER_MS);
    assert_eq!(bench.bids(5, 9, 4_000), 4);
    let repeated = bench.receive(9, call(5, "r1", 9), 4_000);
    assert_eq!(repeated, None, "a repeated call");
}

#[test]
fn an_award_is_taken_once_in_time_and_only_as_far_as_it_was_offered() {
    let mut bench = Bench::new(1_000);
    assert_eq!(bench.bids(1, 5, 0), 2);
    let all = || (0..3).map(Slot::Replica);
    let late = refused(1, vec![Slot::Replica(2)], Reason::Lapsed);
    assert_eq!(bench.receive(9, award(1, all()), 5), Some(late));
    let claims = bench.replicas.commitments.claims();
    assert_eq!(claims.map(|claim| claim.epoch).collect::<Vec<_>>(), [7, 7]);
    let over = refused(1, all().collect(), Reason::Lapsed);
    assert_eq!(bench.receive(9, award(1, all()), 6), Some(over));
    assert_eq!(bench.claims(), 2);
}

#[test]
fn awards_of_held_or_unwanted_slots_are_refused() {
    let held = (Slot::Replica(0), Reason::HoldsSlot);
    let unwanted = (Slot::Replica(100), Reason::StaleSpec);
    let of_a_node = (Slot::Node(id(1)), Reason::Lapsed);
    for (slot, reason) in [held, unwanted, of_a_node] {
        let mut bench = Bench::new(0);
        bench.bids(1, 1, 0);
        assert_eq!(bench.receive(9, award(1, [Slot::Replica(0)]), 5), None);
        bench.bids(2, 1, 10);
        let answer = bench.receive(9, award(2, [slot]), 15);
        assert_eq!(answer, Some(refused(2, vec![slot], reason)));
        assert_eq!(bench.claims(), 1);
    }
}

#[test]
fn a_call_about_an_unknown_revision_waits_for_it_and_no_longer() {
    let mut bench = Bench::new(500);
    assert_eq!(bench.receive(9, call(1, "r2", 1), 0), None);
    assert_eq!(bench.receive(9, call(2, "r3", 1), 0), None);
    let desired = Arc::make_mut(&mut bench.view.desired);
    desired.services.get_mut(&web()).unwrap().revision = "r2".to_owned();
    let Bench {
        bidder,
        replicas,
        view,
    } = &mut bench;
    let now = Now {
        mono: 100,
        wall: 100,
    };
    let answers = sent(|out| bidder.desired_changed(replicas, view, now, out));
    assert!(matches!(answers[..], [(_, Message::Bid { .. })]));
    let stale = Message::Refusal {
        round: round(2),
        reasons: vec![Reason::StaleSpec],
    };
    assert_eq!(bench.wait(BID_WINDOW_MS), [(id(9), stale)]);
}

// docs/operate/security.md: resource exhaustion
#[test]
fn one_auctioneer_gets_a_quarter_of_the_room_and_all_together_no_more_than_there_is() {
    let mut bench = Bench::new(0);
    // Calls that wait for a revision count as much as offers.
    for (auctioneer, revision) in [(1, "r1"), (2, "r9"), (3, "r1"), (4, "r1")] {
        assert_eq!(bench.taken(auctioneer, 5_000, revision), 512);
    }
    assert_eq!(bench.taken(5, 1, "r1"), 0);
    // Expired offers free the quota, for the same auctioneer too.
    let _ = bench.wait(OFFER_MS);
    assert_eq!(bench.taken(1, 5_000, "r1"), 512);
}

proptest! {
    /// For any sequence of calls and awards, the node never commits more than its capacity.
    #[test]
    fn offers_and_claims_never_exceed_the_capacity(
        steps in proptest::collection::vec((0..3u8, 0..12u64, 0..6u32, 0..2_000u64), 1..60),
    ) {
        let mut bench = Bench::new(400);
        let mut now = 0;
        for (kind, seq, slots, pause) in steps {
            now += pause;
            let _ = bench.wait(now);
            let message = match kind {
                0 => call(seq, "r1", slots),
                // Each round uses different slots.
                _ => award(seq, (0..slots).map(|n| Slot::Replica(seq as u32 * 6 + n))),
            };
            let out = &mut Outbox::new(id(99));
            let at = Now { mono: now, wall: now };
            let Bench { bidder, replicas, view } = &mut bench;
            bidder.handle(id(9), message, replicas, view, at, out);
            let node = bench.replicas.commitments.node_view(&bench.view, None);
            prop_assert!(node.committed.cpu_millis + node.offered.cpu_millis <= 2_000);
        }
    }
}

/// A node that has just joined gets a call before it has the desired state.
#[test]
fn a_node_without_desired_state_waits_for_it_before_it_refuses() {
    let mut bench = Bench::new(500);
    let known = std::mem::take(&mut bench.view.desired);
    bench.view.desired_known = false;
    assert_eq!(bench.receive(9, call(1, "r1", 1), 0), None);
    assert!(bench.wait(FIRST_STATE_MS - 1).is_empty());
    bench.view.desired = known;
    bench.view.desired_known = true;
    let Bench {
        bidder,
        replicas,
        view,
    } = &mut bench;
    let now = Now {
        mono: 900,
        wall: 900,
    };
    let answers = sent(|out| bidder.desired_changed(replicas, view, now, out));
    assert!(
        matches!(&answers[..], [(_, Message::Bid { .. })]),
        "{answers:?}"
    );
}
