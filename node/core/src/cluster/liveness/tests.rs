use super::*;

fn id(index: u8) -> MemberId {
    MemberId {
        node: NodeId::from_bytes([index; 32]),
        boot: 1,
        address: ([10, 0, 0, index], 7000).into(),
    }
}

const NEVER: Heard<'static> = &|_| None;

struct Bench {
    judge: Liveness,
    now: u64,
    probes: Vec<u64>,
    /// As the effects have told it.
    alone: bool,
}

impl Bench {
    fn new() -> Self {
        let mut bench = Self {
            judge: Liveness::new(id(0).node, Profile::Lan),
            now: 10_000,
            probes: Vec::new(),
            alone: false,
        };
        bench.event(MemberEvent::Alive(id(1)));
        assert_eq!(bench.health(), NodeHealth::Alive);
        bench
    }

    fn health(&self) -> NodeHealth {
        self.judge.health(id(1).node)
    }

    fn event(&mut self, event: MemberEvent) {
        let effects = self.judge.member(event, NEVER, self.now);
        self.note(effects);
    }

    fn note(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Probe { .. } => self.probes.push(self.now),
                Effect::Changed { node, health } => {
                    assert_eq!(self.judge.health(node), health);
                }
                Effect::AloneChanged => self.alone = self.judge.is_alone(),
            }
        }
    }

    fn probed(&mut self, reachable: bool) {
        let effects = self.judge.probed(id(1).node, reachable, NEVER, self.now);
        self.note(effects);
    }

    /// Advances the time and handles each timeout exactly when it is due.
    fn wait(&mut self, duration: u64) {
        let end = self.now + duration;
        while let Some(due) = self.judge.poll_timeout().filter(|due| *due <= end) {
            self.now = self.now.max(due);
            let before = self.judge.poll_timeout();
            let effects = self.judge.handle_timeout(NEVER, self.now);
            self.note(effects);
            assert_ne!(
                self.judge.poll_timeout(),
                before,
                "a busy loop at {}",
                self.now
            );
        }
        self.now = end;
    }
}

#[test]
fn gone_needs_down_a_failed_probe_and_silence() {
    let mut bench = Bench::new();
    bench.wait(500);
    bench.event(MemberEvent::Suspect(id(1)));
    assert!(bench.probes.is_empty(), "a suspect may refute first");
    bench.wait(500);
    assert_eq!(bench.probes, [11_000]);
    bench.probed(false);
    bench.wait(100);
    bench.event(MemberEvent::Down(id(1)));
    assert_eq!(bench.health(), NodeHealth::Suspect);
    bench.wait(1_149);
    assert_eq!(
        bench.health(),
        NodeHealth::Suspect,
        "the first probe was sent 2,049 ms ago, and the answer to it may be on its way"
    );
    bench.wait(1);
    assert_eq!(bench.health(), NodeHealth::Gone);
    assert!(!bench.health().holds_claims());
}

#[test]
fn a_suspect_alone_is_never_gone() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Suspect(id(1)));
    bench.wait(60_000);
    assert_eq!(bench.health(), NodeHealth::Suspect);
}

#[test]
fn an_unanswered_probe_fails_by_itself() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    bench.wait(1_999);
    assert_eq!(bench.health(), NodeHealth::Suspect);
    bench.wait(1);
    assert_eq!(bench.health(), NodeHealth::Gone);
}

#[test]
fn a_node_that_answers_stays_whatever_others_say() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    for _ in 0..50 {
        bench.wait(100);
        let probed = bench.probes.len();
        bench.probed(true);
        assert!(bench.probes.len() <= probed + 1);
        assert_eq!(bench.health(), NodeHealth::Suspect);
    }
    assert!(bench.probes.len() < 10, "{:?}", bench.probes);
}

#[test]
fn datagrams_that_membership_heard_count() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    for _ in 0..10 {
        bench.now += 1_500;
        let heard = bench.now - 100;
        let effects = bench.judge.handle_timeout(&|_| Some(heard), bench.now);
        bench.note(effects);
        assert_eq!(bench.health(), NodeHealth::Suspect);
    }
}

/// Lets a second pass, in which a datagram of the node arrives.
fn hear_datagram(bench: &mut Bench) -> NodeHealth {
    bench.now += 1_000;
    let heard = bench.now - 100;
    let effects = bench.judge.handle_timeout(&|_| Some(heard), bench.now);
    bench.note(effects);
    bench.health()
}

#[test]
fn a_node_that_sends_but_never_answers_is_gone_until_it_answers() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    let seen = Vec::from_iter((0..60).map(|_| hear_datagram(&mut bench)));
    assert_eq!(seen[..19], [NodeHealth::Suspect; 19]);
    assert_eq!(seen[21..], [NodeHealth::Gone; 39]);
    bench.probed(true);
    assert_eq!(bench.health(), NodeHealth::Suspect);
}

#[test]
fn a_slow_node_that_seldom_answers_is_not_deaf() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    for second in 1..100 {
        assert_eq!(hear_datagram(&mut bench), NodeHealth::Suspect);
        bench.probed(second % 15 == 0);
    }
}

#[test]
fn a_sign_of_life_takes_the_verdict_back() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    bench.wait(3_000);
    assert_eq!(bench.health(), NodeHealth::Gone);
    let effects = bench.judge.heard(id(1).node, bench.now);
    bench.note(effects);
    assert_eq!(bench.health(), NodeHealth::Suspect);
    bench.event(MemberEvent::Alive(id(1)));
    assert_eq!(bench.health(), NodeHealth::Alive);
}

#[test]
fn the_verdict_stands_while_it_is_checked_again() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Down(id(1)));
    bench.wait(3_000);
    let probed = bench.probes.len();
    bench.wait(60_000);
    assert_eq!(bench.health(), NodeHealth::Gone);
    let again = bench.probes.len() - probed;
    assert!((4..=7).contains(&again), "{again} probes in a minute");
}

#[test]
fn a_goodbye_needs_no_witness() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Left(id(1)));
    assert_eq!(bench.health(), NodeHealth::Left);
    let effects = bench.judge.heard(id(1).node, bench.now);
    bench.note(effects);
    assert_eq!(
        bench.health(),
        NodeHealth::Left,
        "its last words may arrive late"
    );
}

#[test]
fn after_a_stall_all_evidence_is_gathered_again() {
    let mut bench = Bench::new();
    bench.event(MemberEvent::Suspect(id(1)));
    bench.probed(false);
    bench.now += 5_000;
    let effects = bench.judge.stalled(bench.now);
    bench.note(effects);
    bench.event(MemberEvent::Down(id(1)));
    assert_eq!(bench.health(), NodeHealth::Suspect);
    bench.probed(false);
    bench.wait(1_999);
    assert_eq!(bench.health(), NodeHealth::Suspect);
    bench.wait(1);
    assert_eq!(bench.health(), NodeHealth::Gone);
}

#[test]
fn an_outsider_known_by_its_register_is_doubted_after_a_grace() {
    let mut bench = Bench::new();
    let outsider = NodeId::from_bytes([9; 32]);
    let address = Some(([10, 0, 0, 9], 7000).into());
    let effects = bench.judge.registered(outsider, address, bench.now);
    bench.note(effects);
    bench.wait(2_999);
    assert_eq!(bench.judge.health(outsider), NodeHealth::Suspect);
    assert!(!bench.probes.is_empty());
    bench.wait(1);
    assert_eq!(bench.judge.health(outsider), NodeHealth::Gone);
}

/// Fifty nodes, of which membership has just begun to suspect one.
fn one_of_many_suspected() -> Bench {
    let mut bench = Bench::new();
    (2..=50).for_each(|index| bench.event(MemberEvent::Alive(id(index))));
    bench.wait(5_000);
    bench.event(MemberEvent::Suspect(id(1)));
    bench
}

#[test]
fn a_node_that_nobody_answers_is_alone_until_somebody_does() {
    let mut bench = one_of_many_suspected();
    bench.wait(REFUTATION_MS + PROBE_TIMEOUT_MS - 1);
    assert_eq!((bench.probes.len(), bench.alone), (1 + 5, false));
    bench.wait(1);
    assert!(bench.alone);
    assert_eq!(bench.judge.health(id(2).node), NodeHealth::Alive);
    bench.wait(10_000);
    assert!(bench.alone);
    let effects = bench.judge.probed(id(3).node, true, NEVER, bench.now);
    bench.note(effects);
    bench.wait(0);
    assert!(!bench.alone);
}

#[test]
fn a_node_that_hears_others_probes_only_its_suspect() {
    let mut bench = one_of_many_suspected();
    let at = bench.now + 1;
    let heard = |node| (node == id(50).node).then_some(at);
    let effects = bench.judge.handle_timeout(&heard, at + REFUTATION_MS);
    let MemberId { node, address, .. } = id(1);
    assert_eq!(effects, [Effect::Probe { node, address }]);
}
