//! The false statements that a member with a valid certificate can make.

use std::time::Duration;

use bytes::Bytes;
use dunlin_core::auction::{self, RoundId};
use dunlin_core::secrets;
use dunlin_core::wire::PeerMessage;
use dunlin_gossip::membership::{Effect, Input, MemberId, MemberState, Membership, Profile};
use dunlin_gossip::replication::{self, ProposalId, Pushed};
use dunlin_state::desired::{Command, Rules};
use dunlin_state::model::{
    Claim, ItemKey, NodeId, NodeReport, Phase, Resources, ServiceKey, Slot, SlotId, Trial, Version,
};
use dunlin_state::observed::Register;
use dunlin_trust::{Credential, Founding, SecretKey};

use super::mallory::{Mallory, NodeSeal, seconds};
use super::peace::Honest;
use super::{EVIL, GUARDED, KEEPER};
use crate::lab::net::LabError;

/// Claims in a register that is close to the size limit.
const MANY: u32 = 1_500;

/// Versions of such a register.
const VERSIONS: u64 = 30;

/// Number of invented nodes, each with such a register. It exceeds the limit on registers kept for nodes that no member
/// has heard from.
const INVENTED: u8 = 16;

/// A lie, and the time it would need to take effect.
pub(super) struct Lie {
    pub(super) name: &'static str,
    pub(super) spread: fn(&mut Mallory, &[Honest]) -> Result<(), LabError>,
    pub(super) takes: Duration,
    /// The state that the liar's own machine must first assign to the last honest node.
    pub(super) believes: Option<MemberState>,
}

const fn lie(
    name: &'static str,
    spread: fn(&mut Mallory, &[Honest]) -> Result<(), LabError>,
    seconds: u64,
) -> Lie {
    Lie {
        name,
        spread,
        takes: Duration::from_secs(seconds),
        believes: None,
    }
}

impl Lie {
    const fn believing(mut self, state: MemberState) -> Self {
        self.believes = Some(state);
        self
    }
}

/// All lies. The change signed for another cluster comes last, because afterwards the liar no longer trusts this
/// cluster's members.
pub(super) const LIES: &[Lie] = &[
    lie("a life that never was", later_epoch, 3).believing(MemberState::Down),
    lie("a goodbye in another's name", goodbye, 3).believing(MemberState::Left),
    lie("deaths that were none", death, 3).believing(MemberState::Down),
    lie("a register in another's name", forged_register, 2),
    lie("a claim to what is another's by name", stolen_claim, 3),
    lie("registers as large as can be", huge_registers, 3),
    lie("nodes that do not exist", invented_nodes, 3),
    lie("awards without a bid", stale_awards, 2),
    lie("what others have said, again", replays, 2),
    lie("messages that are none", junk, 3),
    lie("a deploy without a signature", unsigned_deploy, 2),
    lie("a deploy signed for another cluster", foreign_deploy, 2),
];

/// Plants a false identity of a victim in Mallory's state machine, which then gossips it. A puppet machine with that
/// identity talks to Mallory's directly, without a seal.
fn whisper(mallory: &mut Mallory, false_self: MemberId) {
    let (now, address) = (mallory.now(), mallory.me.address);
    let mut puppet = Membership::new(false_self, Profile::Lan, 1, now);
    for effect in puppet.handle(Input::Join { address }, now) {
        if let Effect::Send { bytes, .. } = effect {
            let from = false_self.address;
            mallory.membership_input(Input::Datagram { from, bytes });
        }
    }
}

fn victim(honest: &[Honest]) -> Result<&Honest, LabError> {
    honest
        .last()
        .ok_or_else(|| LabError::broken("there is no honest host"))
}

fn later_epoch(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    for victim in honest {
        let mut address = mallory.me.address;
        address.set_port(9);
        let never = MemberId {
            node: victim.node,
            boot: u64::MAX - 1,
            address,
        };
        whisper(mallory, never);
    }
    Ok(())
}

/// Expels the victim, as an honest machine does when it receives a removal order.
fn goodbye(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    let node = victim(honest)?.node;
    mallory.membership_input(Input::Expel { node });
    Ok(())
}

/// The liar ignores all honest nodes, including second-hand updates about them, and so reports to every node that all
/// of them are down.
fn death(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    let all = honest.iter().map(|honest| honest.node);
    mallory.deaf_to.extend(all);
    Ok(())
}

pub(super) fn say_register(
    mallory: &Mallory,
    to: &[Honest],
    register: &Register,
) -> Result<(), LabError> {
    let pushed = Pushed::from_bytes(register.encode(None));
    let message = replication::Message::Registers(vec![pushed]);
    let message = PeerMessage::Replication(message);
    to.iter()
        .try_for_each(|honest| mallory.say(honest.node, &message))
}

pub(super) fn register_of(
    mallory: &Mallory,
    node: NodeId,
    (boot, seq): (u64, u64),
    claims: Vec<Claim>,
) -> Result<Register, LabError> {
    let report = NodeReport {
        name: "mallory".to_owned(),
        claims,
        ..NodeReport::default()
    };
    let version = Version { boot, seq };
    let register = Register::first(node, version, report, &*mallory.seal);
    register.map_err(|e| LabError::new("make a register", e))
}

fn forged_register(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    for victim in honest {
        for boot in [victim.boot, victim.boot + 1, u64::MAX] {
            let register = register_of(mallory, victim.node, (boot, u64::MAX), Vec::new())?;
            say_register(mallory, honest, &register)?;
        }
    }
    Ok(())
}

pub(super) fn claim(service: ServiceKey, index: u32, message: Option<String>) -> Claim {
    Claim {
        gang: None,
        provisional: false,
        busy: false,
        fetched_at: None,
        expected: None,
        slot: SlotId {
            service,
            slot: Slot::Replica(index),
        },
        epoch: u64::MAX,
        revision: String::new(),
        container: None,
        phase: Phase::Running,
        ready: true,
        leaving: false,
        since: 0,
        resources: Resources::ZERO,
        host_ports: Vec::new(),
        endpoints: Vec::new(),
        restarts: 0,
        last_exit: None,
        message,
        workload: None,
        started_at: None,
        trial: Trial::Pending,
        moved_from: None,
        history: Vec::new(),
        outputs: dunlin_state::model::Outputs::default(),
        health: None,
        failed_update: None,
        addresses: Vec::new(),
        updated_at_restart: None,
        has_begun: false,
    }
}

fn name(text: &str) -> Result<ServiceKey, LabError> {
    text.parse().map_err(|e| LabError::new("name a service", e))
}

/// Claims the slot of a service that is constrained to another node, and then requests its secret.
fn stolen_claim(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    let claims = vec![claim(name(KEEPER)?, 0, None)];
    let register = register_of(mallory, mallory.me.node, (mallory.me.boot, 1), claims)?;
    say_register(mallory, honest, &register)?;
    let secret: ItemKey = GUARDED
        .parse()
        .map_err(|e| LabError::new("name a secret", e))?;
    let desired = mallory.replication.desired();
    let item = desired.items.secrets.get(&secret);
    let content = item.ok_or_else(|| LabError::broken("the liar has not heard of the secret"))?;
    let proof = mallory
        .welcome
        .as_ref()
        .map(|w| Bytes::from(w.node.encode()));
    for proof in [None, proof] {
        let want = secrets::Message::Want {
            secret: secret.clone(),
            content: content.content,
            proof,
        };
        for honest in honest {
            mallory.say(honest.node, &PeerMessage::Secrets(want.clone()))?;
        }
    }
    Ok(())
}

fn huge_registers(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    for seq in 0..VERSIONS {
        let mut claims = Vec::new();
        for index in 0..MANY {
            let text = format!("{seq} {}", "x".repeat(200));
            claims.push(claim(name("ghosts/ghost")?, index, Some(text)));
        }
        let own = (mallory.me.boot, 10 + seq);
        let register = register_of(mallory, mallory.me.node, own, claims)?;
        say_register(mallory, honest, &register)?;
    }
    // Then a small register again, as an attacker would send to cover its tracks.
    let own = (mallory.me.boot, 10 + VERSIONS);
    let register = register_of(mallory, mallory.me.node, own, Vec::new())?;
    say_register(mallory, honest, &register)
}

fn invented_nodes(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    for number in 0..INVENTED {
        let key = SecretKey::from_seed([200 + number; 32]);
        let node = NodeId::from_bytes(key.public().0);
        let text = "x".repeat(200);
        let ghost = name("ghosts/ghost")?;
        let claims = (0..MANY).map(|index| claim(ghost.clone(), index, Some(text.clone())));
        let report = NodeReport {
            claims: claims.collect(),
            ..NodeReport::default()
        };
        let version = Version { boot: 1, seq: 1 };
        let register = Register::first(node, version, report, &NodeSeal(key));
        let register = register.map_err(|e| LabError::new("make a register", e))?;
        say_register(mallory, honest, &register)?;
    }
    Ok(())
}

fn stale_awards(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    for seq in 0..200 {
        for boot in [0, mallory.me.boot, u64::MAX] {
            let round = RoundId { boot, seq };
            let slots = vec![(Slot::Replica(0), u64::MAX), (Slot::Replica(1), 1)];
            let award = auction::Message::Award { round, slots };
            let bid = auction::Message::Bid {
                round,
                scores: vec![i64::MAX; 256],
            };
            for honest in honest {
                mallory.say(honest.node, &PeerMessage::Bidding(award.clone()))?;
                mallory.say(honest.node, &PeerMessage::Bidding(bid.clone()))?;
            }
        }
    }
    Ok(())
}

fn replays(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    let heard: Vec<PeerMessage> = mallory.heard.iter().map(|(_, m)| m.clone()).collect();
    for message in heard.iter().rev().take(500).chain(heard.iter().take(500)) {
        for honest in honest {
            mallory.say(honest.node, message)?;
        }
    }
    Ok(())
}

fn junk(mallory: &mut Mallory, honest: &[Honest]) -> Result<(), LabError> {
    let nested = [&[1][..], &[0x81; 100_000]].concat();
    let long = [&[1, 0xbb][..], &[0xff; 8], &[0; 4_000_000]].concat();
    let swim = PeerMessage::Swim(Bytes::from(vec![0x55; 20_000]));
    for honest in honest {
        for bytes in [&nested, &long] {
            mallory.say_bytes(honest.node, Bytes::from(bytes.clone()));
        }
        for length in 1..500_usize {
            let noise = (0..length).map(|at| (at * length % 251) as u8);
            mallory.say_bytes(honest.node, noise.collect());
        }
        mallory.say(honest.node, &swim)?;
    }
    Ok(())
}

fn propose(mallory: &mut Mallory, id: u64) -> Result<(), LabError> {
    let deploy = Command::Deploy {
        service: name(EVIL)?,
        spec: Box::new(super::whoami()),
        replicas: Some(3),
    };
    mallory.replication_input(replication::Input::Propose {
        id: ProposalId(id),
        commands: vec![deploy],
        author: "root".to_owned(),
    });
    let known = mallory.replication.desired();
    match known.services.contains_key(&name(EVIL)?) {
        true => Ok(()),
        false => Err(LabError::broken("the liar does not believe itself")),
    }
}

fn unsigned_deploy(mallory: &mut Mallory, _honest: &[Honest]) -> Result<(), LabError> {
    propose(mallory, 1)
}

fn foreign_deploy(mallory: &mut Mallory, _honest: &[Honest]) -> Result<(), LabError> {
    let key = SecretKey::from_seed([0x77; 32]);
    let founding = Founding::new([0x77; 32], [0x77; 32], key.public(), seconds());
    let root = founding.root.public();
    let credential = Credential::new(key, founding.admin, &root);
    let credential = credential.map_err(|e| LabError::new("make a credential", e))?;
    let rules = Rules::new(Some(root), vec![credential]);
    mallory.replication_input(replication::Input::Rules(Box::new(rules)));
    // The deploy is already in the liar's document, without a signature.
    let remove = Command::Remove {
        service: name("web")?,
    };
    mallory.replication_input(replication::Input::Propose {
        id: ProposalId(2),
        commands: vec![remove],
        author: "root".to_owned(),
    });
    Ok(())
}
