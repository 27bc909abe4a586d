//! A lying member: beside the host's honest daemon, an attacker sends messages with the host's identity.
//!
//! The project's own state machines produce the lies, from false inputs. The liar can sign only for its own host. In
//! the simulator seals are checksums, and a real daemon drops a datagram with a forged sender before its engine sees
//! it.

use std::collections::VecDeque;
use std::sync::Arc;

use dunlin_core::auction::{self, RoundId};
use dunlin_core::wire::PeerMessage;
use dunlin_gossip::membership::{Effect, Input, MemberId, Membership, Profile};
use dunlin_gossip::replication::{Message, Pushed};
use dunlin_state::Now;
use dunlin_state::model::{NodeReport, Slot, Version};
use dunlin_state::observed::Register;
use rand::RngExt as _;

use super::Simulation;
use crate::node::address;

/// Milliseconds for which the liar's state machine runs on false inputs, long enough to declare the victim down.
const CONVINCED_MS: u64 = 4_000;

/// Number of received messages that the liar keeps for replay.
const REMEMBERED: usize = 64;

/// Number of datagrams per lie that reach their target.
const SAID: usize = 40;

#[derive(Debug, Default)]
pub(crate) struct Liar {
    host: Option<usize>,
    heard: VecDeque<PeerMessage>,
}

impl Simulation {
    /// Makes a liar of a host.
    pub(crate) fn corrupt(&mut self, host: usize) {
        self.liar.host = Some(host);
    }

    /// Sends false information from the liar to all other hosts.
    pub(crate) fn lie(&mut self, liar: usize) {
        let victim = self.rng.random_range(0..self.hosts.len());
        let kind = self.rng.random_range(0..5);
        if victim == liar || !self.hosts[liar].is_up() {
            return;
        }
        for to in (0..self.hosts.len()).filter(|to| *to != liar) {
            match kind {
                0 => self.gossip_of(liar, to, self.false_boot(victim, to)),
                1 => self.gossip_of(liar, to, self.identity(victim)),
                2 => self.forge_register(liar, to, victim),
                3 => self.award_in_vain(liar, to),
                _ => self.say_again(liar, to),
            }
        }
    }

    /// Records the message if the liar receives it.
    pub(super) fn overhear(&mut self, to: usize, message: &PeerMessage) {
        if self.liar.host != Some(to) {
            return;
        }
        if self.liar.heard.len() == REMEMBERED {
            self.liar.heard.pop_front();
        }
        self.liar.heard.push_back(message.clone());
    }

    fn identity(&self, host: usize) -> MemberId {
        MemberId {
            node: self.hosts[host].id,
            boot: self.hosts[host].boot,
            address: address(host),
        }
    }

    /// A boot epoch that the victim never had, at another host's address.
    fn false_boot(&self, victim: usize, at: usize) -> MemberId {
        MemberId {
            boot: u64::MAX - 1,
            address: address(at),
            ..self.identity(victim)
        }
    }

    /// Sends the liar's second-hand gossip about a node: first that this identity exists, and then, since it never
    /// responds, that it is down.
    fn gossip_of(&mut self, liar: usize, to: usize, about: MemberId) {
        let me = self.identity(liar);
        let start = 1_000;
        let at = |mono| Now { mono, wall: 0 };
        let seed = self.rng.random();
        let mut machine = Membership::new(me, Profile::Lan, seed, at(start));
        for known in [self.identity(to), about] {
            let mut puppet = Membership::new(known, Profile::Lan, seed, at(start));
            let join = Input::Join {
                address: me.address,
            };
            for effect in puppet.handle(join, at(start)) {
                if let Effect::Send { bytes, .. } = effect {
                    let from = known.address;
                    // The replies are addressed to a puppet, so they are dropped.
                    let _unsaid = machine.handle(Input::Datagram { from, bytes }, at(start));
                }
            }
        }
        let mut said = 0;
        while let Some(due) = machine
            .poll_timeout()
            .filter(|due| *due < start + CONVINCED_MS)
        {
            // Keeps the recipient alive in this state machine's view.
            let node = self.hosts[to].id;
            let heard = Input::Heard { node };
            let mut effects = machine.handle(heard, at(due));
            effects.extend(machine.handle_timeout(at(due)));
            for effect in effects {
                match effect {
                    Effect::Send {
                        to: where_to,
                        bytes,
                    } if where_to == address(to) && said < SAID => {
                        said += 1;
                        self.send_datagram(liar, where_to, &bytes);
                    }
                    Effect::Send { .. }
                    | Effect::SendReliable { .. }
                    | Effect::Event(_)
                    | Effect::Heard(_)
                    | Effect::Measured { .. } => {}
                }
            }
        }
    }

    /// Forges a register in which the victim has given up all its claims.
    fn forge_register(&mut self, liar: usize, to: usize, victim: usize) {
        let seal = self.hosts[liar].seal();
        let version = Version {
            boot: u64::MAX,
            seq: u64::MAX,
        };
        let report = NodeReport::default();
        let forged = Register::first(self.hosts[victim].id, version, report, &*seal);
        if let Ok(register) = forged {
            let pushed = Pushed::to(&Arc::new(register), None);
            let message = Message::Registers(vec![pushed]);
            self.send_message(liar, self.hosts[to].id, PeerMessage::Replication(message));
        }
    }

    /// Sends awards without a bid, and unsolicited bids.
    fn award_in_vain(&mut self, liar: usize, to: usize) {
        let round = RoundId {
            boot: self.hosts[to].boot,
            seq: self.rng.random_range(0..50),
        };
        let slots = vec![(Slot::Replica(self.rng.random_range(0..4)), u64::MAX)];
        let bid = auction::Message::Bid {
            round,
            scores: vec![i64::MAX; 8],
        };
        for message in [auction::Message::Award { round, slots }, bid] {
            let to = self.hosts[to].id;
            self.send_message(liar, to, PeerMessage::Bidding(message));
        }
    }

    fn say_again(&mut self, liar: usize, to: usize) {
        for message in self.liar.heard.clone() {
            let to = self.hosts[to].id;
            self.send_message(liar, to, message);
        }
    }
}
