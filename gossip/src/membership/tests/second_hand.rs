//! False second-hand updates from a lying member.

use std::collections::BTreeMap;

use dunlin_state::Now;

use super::*;
use crate::membership::profile::MAX_MEMBERS;
use crate::membership::{Effect, Input, MemberState, Membership};

const HONEST: [u8; 2] = [1, 2];
const LIAR: u8 = 3;
const ABSENT: u8 = 9;

/// State machines keyed by the last byte of their address, with instant delivery of datagrams.
struct Town {
    now: u64,
    machines: BTreeMap<u8, Membership>,
    /// Destinations of datagrams that reached no node.
    lost: Vec<SocketAddr>,
}

fn place(address: SocketAddr) -> u8 {
    match address {
        SocketAddr::V4(v4) => v4.ip().octets()[3],
        SocketAddr::V6(_) => ABSENT,
    }
}

impl Town {
    /// Two honest nodes and a liar that all know each other.
    fn new() -> Self {
        let mut town = Self {
            now: 1_000,
            machines: BTreeMap::new(),
            lost: Vec::new(),
        };
        for node in HONEST.into_iter().chain([LIAR]) {
            town.settle_in(node, id(node, 1, 0));
        }
        town.advance(3_000);
        for node in HONEST {
            assert_eq!(town.machines[&node].members().count(), 2);
        }
        town
    }

    fn time(&self) -> Now {
        Now {
            mono: self.now,
            wall: 0,
        }
    }

    fn settle_in(&mut self, at: u8, who: WireId) {
        let now = self.time();
        let machine = Membership::new(who.member, Profile::Lan, u64::from(at), now);
        self.machines.insert(at, machine);
        let address = id(HONEST[0], 1, 0).member.address;
        self.input(at, Input::Join { address });
    }

    fn input(&mut self, at: u8, input: Input) {
        let now = self.time();
        let effects = self.machines.get_mut(&at).unwrap().handle(input, now);
        self.carry(at, effects);
    }

    fn carry(&mut self, from: u8, effects: Vec<Effect>) {
        let sender = self.machines[&from].me().node;
        for effect in effects {
            let (to, input) = match effect {
                Effect::Send { to, bytes } => {
                    let from = id(from, 1, 0).member.address;
                    (to, Input::Datagram { from, bytes })
                }
                Effect::SendReliable { to, bytes } => {
                    let at = self.machines.values().find(|m| m.me().node == to);
                    let Some(to) = at.map(|m| m.me().address) else {
                        continue;
                    };
                    let from = sender;
                    (to, Input::Reliable { from, bytes })
                }
                Effect::Event(_) | Effect::Heard(_) | Effect::Measured { .. } => continue,
            };
            if self.machines.contains_key(&place(to)) {
                self.input(place(to), input);
            } else {
                self.lost.push(to);
            }
        }
    }

    fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.now < end {
            self.now += 5;
            let (now, all): (_, Vec<u8>) = (self.time(), self.machines.keys().copied().collect());
            for at in all {
                let effects = self.machines.get_mut(&at).unwrap().handle_timeout(now);
                self.carry(at, effects);
            }
        }
    }

    fn lie(&mut self, to: u8, update: Member<WireId>) {
        self.lie_about(to, vec![update]);
    }

    fn lie_about(&mut self, to: u8, updates: Vec<Member<WireId>>) {
        self.send(to, Message::Gossip, updates);
    }

    fn send(&mut self, to: u8, message: Message<WireId>, updates: Vec<Member<WireId>>) {
        let input = self.datagram(to, message, updates);
        self.input(to, input);
    }

    /// A datagram of the liar.
    fn datagram(&self, to: u8, message: Message<WireId>, updates: Vec<Member<WireId>>) -> Input {
        let header = Header {
            src: *self.machines[&LIAR].foca.identity(),
            src_incarnation: 0,
            dst: *self.machines[&to].foca.identity(),
            message,
        };
        let body = Packet { header, updates }.encode().unwrap();
        let envelope = Envelope {
            copy: 0,
            copies: 1,
            number: None,
            loss: 0,
            stall: 0,
            view: 0,
        };
        let bytes = envelope.wrap(&body).into();
        let from = id(LIAR, 1, 0).member.address;
        Input::Datagram { from, bytes }
    }

    fn believes(&self, at: u8, of: u8) -> Option<(MemberState, u64)> {
        let node = NodeId::from_bytes([of; 32]);
        let mut known = self.machines[&at].members();
        known
            .find(|m| m.id.node == node)
            .map(|m| (m.state, m.id.boot))
    }
}

/// An identity of the given node at an unused address.
fn elsewhere(node: u8, boot: u64, bump: u32) -> WireId {
    let mut id = id(node, boot, bump);
    id.member.address = SocketAddr::from(([10, 0, 0, ABSENT], 7000));
    id
}

fn invented(numbers: std::ops::Range<u32>) -> Vec<Member<WireId>> {
    let invent = |number: u32| {
        let mut id = elsewhere(ABSENT, 1, 0);
        id.member.node = NodeId::from_bytes(*blake3::hash(&number.to_le_bytes()).as_bytes());
        Member::alive(id)
    };
    numbers.map(invent).collect()
}

#[test]
fn a_node_that_speaks_for_itself_has_room_among_invented_ones() {
    let [honest, other] = HONEST;
    let most = u32::try_from(MAX_MEMBERS).unwrap();
    let mut town = Town::new();
    for first in (0..most + 100).step_by(20) {
        town.lie_about(honest, invented(first..first + 20));
    }
    let count = |town: &Town| town.machines[&honest].members().count();
    let full = count(&town);
    assert!(full > MAX_MEMBERS - 20, "{full}");
    for newcomer in 20..50 {
        town.settle_in(newcomer, id(newcomer, 1, 0));
        let believed = town.believes(honest, newcomer);
        assert_eq!(believed, Some((MemberState::Alive, 1)), "{newcomer}");
    }
    assert!(count(&town) <= MAX_MEMBERS);
    for known in [other, LIAR] {
        assert_eq!(town.believes(honest, known), Some((MemberState::Alive, 1)));
    }
}

#[test]
fn the_silence_of_the_invented_is_not_ones_own_trouble() {
    let mut town = Town::new();
    for to in HONEST {
        town.lie_about(to, invented(0..20));
    }
    for _ in 0..1_000 {
        town.advance(5);
        for at in HONEST {
            assert_eq!(town.machines[&at].local_health(), 0);
        }
    }
    let states = town.machines[&HONEST[0]].members().map(|m| m.state);
    assert!(states.filter(|s| *s == MemberState::Down).count() > 5);
}

// docs/operate/security.md: false membership updates
#[test]
fn an_epoch_that_never_was_is_asked_about_and_not_believed() {
    let [honest, victim] = HONEST;
    for lie in [
        elsewhere(victim, u64::MAX, 0),
        elsewhere(victim, 1, u32::MAX),
        id(victim, 2, 0),
    ] {
        let mut town = Town::new();
        for to in HONEST {
            town.lie(to, Member::alive(lie));
            town.lie(to, Member::down(lie));
        }
        for _ in 0..1_000 {
            town.advance(5);
            let believed = town.believes(honest, victim);
            assert_eq!(believed, Some((MemberState::Alive, 1)), "{lie:?}");
        }
        assert_eq!(town.machines[&victim].superseded(), None);
        assert_eq!(town.believes(victim, honest), Some((MemberState::Alive, 1)));
        let asked = town.lost.iter().filter(|at| place(**at) == ABSENT).count();
        let elsewhere = place(lie.member.address) == ABSENT;
        assert!(
            !elsewhere || (1..=4).contains(&asked),
            "asked {asked} times"
        );
    }
}

#[test]
fn a_member_refutes_its_death_and_changes_its_identity_only_for_earlier_versions() {
    let [member, other] = HONEST;
    let mut town = Town::new();
    let first = *town.machines[&member].foca.identity();
    town.lie(member, Member::down(first));
    town.advance(1_000);
    assert_eq!(*town.machines[&member].foca.identity(), first);
    assert_eq!(town.machines[&member].incarnation(), 1);
    town.send(member, Message::TurnUndead, Vec::new());
    town.advance(1_000);
    let next = first.renew();
    assert_eq!(Some(*town.machines[&member].foca.identity()), next);
    assert_eq!(town.believes(other, member), Some((MemberState::Alive, 1)));
}

#[test]
fn the_answer_to_a_ping_brings_the_refutation_that_its_sender_has_missed() {
    let [member, suspect] = HONEST;
    let mut town = Town::new();
    let suspected = *town.machines[&suspect].foca.identity();
    town.lie(suspect, Member::new(suspected, 0, State::Suspect));
    town.advance(1_000);
    let question = vec![Member::alive(suspected)];
    let ping = town.datagram(member, Message::Ping(7), question);
    let now = town.time();
    let effects = town.machines.get_mut(&member).unwrap().handle(ping, now);
    let [Effect::Send { bytes, .. }] = &effects[..] else {
        panic!("{effects:?}");
    };
    let (_, body) = Envelope::unwrap(bytes, false).unwrap();
    let answer = Packet::decode(body).unwrap();
    assert_eq!(answer.header.message, Message::Ack(7));
    assert_eq!(answer.updates, [Member::new(suspected, 1, State::Alive)]);
}

// docs/operate/security.md: false membership updates
#[test]
fn no_node_says_goodbye_for_another() {
    let [honest, victim] = HONEST;
    let mut town = Town::new();
    let goodbye = town.machines[&victim].foca.identity().leaving();
    for _ in 0..1_000 {
        town.lie(honest, Member::down(goodbye));
        town.advance(5);
        let believed = town.believes(honest, victim);
        assert_eq!(believed, Some((MemberState::Alive, 1)));
    }
}

// docs/operate/security.md: false membership updates
#[test]
fn the_first_message_of_a_node_corrects_reports_about_it() {
    let newcomer = 4;
    for lie in [
        Member::alive(elsewhere(newcomer, u64::MAX, 3)),
        Member::down(elsewhere(newcomer, u64::MAX, 0).leaving()),
        Member::alive(elsewhere(newcomer, 1, u32::MAX)),
    ] {
        let mut town = Town::new();
        for to in HONEST {
            town.lie(to, lie.clone());
        }
        town.advance(10);
        town.settle_in(newcomer, id(newcomer, 1, 0));
        town.advance(10_000);
        for at in HONEST {
            let believed = town.believes(at, newcomer);
            assert_eq!(believed, Some((MemberState::Alive, 1)), "{lie:?}");
            let known = town.machines[&at].members();
            let known = known.filter(|m| m.id.node == NodeId::from_bytes([newcomer; 32]));
            for view in known {
                assert_eq!(place(view.id.address), newcomer);
            }
        }
        assert_eq!(town.machines[&newcomer].superseded(), None);
    }
}

// docs/operate/security.md: false membership updates
#[test]
fn the_remains_of_an_earlier_epoch_fall_silent_when_the_later_one_speaks() {
    let [first, old] = HONEST;
    let mut town = Town::new();
    // A copy of the node's disk is started on another host.
    let mut later = id(old, 2, 0);
    later.member.address = SocketAddr::from(([10, 0, 0, 7], 7000));
    town.settle_in(7, later);
    town.advance(5_000);
    assert_eq!(town.machines[&old].superseded(), Some(2));
    assert_eq!(town.machines[&old].poll_timeout(), None);
    assert_eq!(town.believes(first, old), Some((MemberState::Alive, 2)));
}
