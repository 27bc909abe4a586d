//! A fingerprint of the engines' effects in a run, with their times.
//!
//! It excludes human-readable text, so rewording an event, a refusal or a claim's message does not change it. It
//! changes whenever a node sends, writes, starts or stops something different, or does so in a different order.

use std::net::{IpAddr, SocketAddr};

use dunlin_core::auction::Message;
use dunlin_core::io::{Effect, Probe, RuntimeCommand, WorkloadId, Write};
use dunlin_core::placement::Reason;
use dunlin_core::wire::{PeerMessage, encode};
use dunlin_gossip::replication;
use dunlin_state::model::{Claim, NodeId};
use dunlin_state::observed::Envelope;
use serde::Serialize;

#[derive(Debug, Default)]
pub(super) struct Digest(blake3::Hasher);

impl Digest {
    /// Adds an effect of a host's engine, at this time in microseconds.
    pub(super) fn add(&mut self, now: u64, host: usize, effect: &Effect) {
        let mut entry = Entry(Vec::with_capacity(128));
        entry.number(now).number(host as u64).effect(effect);
        self.0.update(&(entry.0.len() as u64).to_be_bytes());
        self.0.update(&entry.0);
    }

    pub(super) fn end(&self) -> String {
        self.0.finalize().to_hex()[..16].to_owned()
    }
}

struct Entry(Vec<u8>);

impl Entry {
    fn kind(&mut self, name: &str) -> &mut Self {
        self.bytes(name.as_bytes())
    }

    fn number(&mut self, number: u64) -> &mut Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64).0.extend(bytes);
        self
    }

    fn node(&mut self, node: NodeId) -> &mut Self {
        self.0.extend(node.as_bytes());
        self
    }

    fn address(&mut self, address: SocketAddr) -> &mut Self {
        match address.ip() {
            IpAddr::V4(ip) => self.0.extend(ip.octets()),
            IpAddr::V6(ip) => self.0.extend(ip.octets()),
        }
        self.number(u64::from(address.port()))
    }

    /// Adds a stored or transmitted value under its serialised names, since names in the code may change.
    fn value(&mut self, value: &impl Serialize) -> &mut Self {
        match serde_json::to_vec(value) {
            Ok(bytes) => self.bytes(&bytes),
            Err(error) => panic!("the digest cannot cover a value: {error}"),
        }
    }

    fn effect(&mut self, effect: &Effect) {
        match effect {
            Effect::SendDatagram { to, bytes } => {
                self.kind("datagram").address(*to).bytes(bytes);
            }
            Effect::SendMessage { to, message, .. } => {
                self.kind("message").node(*to).message(message);
            }
            Effect::Connect { node, .. } | Effect::Hail(node, _) => {
                self.kind("connect").node(*node);
            }
            Effect::Disconnect(node) | Effect::TurnAway(node) => {
                self.kind("disconnect").node(*node);
            }
            Effect::Probe { node, .. } => {
                self.kind("probe").node(*node);
            }
            Effect::Persist { writes, .. } => {
                self.kind("persist");
                writes.iter().for_each(|write| self.write(write));
            }
            Effect::Proposed { id, result } => {
                let result = result.as_ref().map_or(2, |changed| u64::from(*changed));
                self.kind("proposed").number(id.0).number(result);
            }
            Effect::Runtime(command) => self.command(command),
            Effect::Secret(_) => {
                self.kind("secret");
            }
            Effect::Offer(id, offer) => {
                self.kind("offer").value(&offer.service).number(*id);
            }
            Effect::Notify(message) => {
                self.kind("notify")
                    .value(&message.receiver)
                    .number(message.id);
            }
            Effect::Handover(_) => {
                self.kind("handover");
            }
            Effect::Changed(changed) => {
                let all = [changed.desired, changed.observed, changed.members];
                self.kind("changed").value(&all);
            }
            Effect::Event(event) => {
                let about = (event.warning, &event.slot, event.node);
                self.kind("event").value(&about);
            }
        }
    }

    fn message(&mut self, message: &PeerMessage) {
        match message {
            PeerMessage::Swim(bytes) => {
                self.kind("swim").bytes(bytes);
            }
            // Registers contain the claims' messages, so only their versions are hashed.
            PeerMessage::Roster(_) | PeerMessage::Echo(_) => {
                self.kind("fleet").value(message);
            }
            PeerMessage::Uplink(session, _) => {
                self.kind("uplink").value(session);
            }
            PeerMessage::Holder(bytes) => {
                self.kind("holder");
                if let Ok((header, _)) = Envelope::peek(bytes) {
                    self.node(header.node).value(&header.version);
                }
            }
            PeerMessage::Replication(message) => self.replication(message),
            PeerMessage::Bidding(message) => {
                let message = PeerMessage::Bidding(without_texts(message));
                self.encoded(&message);
            }
            PeerMessage::Secrets(_) | PeerMessage::Lease(_) => self.encoded(message),
        }
    }

    fn encoded(&mut self, message: &PeerMessage) {
        match encode(message) {
            Ok(bytes) => self.bytes(&bytes),
            Err(error) => panic!("the digest cannot cover a message: {error}"),
        };
    }

    /// Skips document changes and history hashes, because they cover the text that says why a rollout was held.
    fn replication(&mut self, message: &replication::Message) {
        use replication::Message;
        match message {
            Message::Changes { changes, .. } => self.kind("changes").number(changes.len() as u64),
            Message::Summary { table, reply, .. } => self.kind("summary").value(&(table, reply)),
            Message::Sync { round, .. } => self.kind("sync").number(*round),
            Message::Document { .. } | Message::Piece { .. } | Message::NextPiece { .. } => {
                self.kind("document")
            }
            Message::Registers(pushed) => self.kind("registers").number(pushed.len() as u64),
            Message::Want(wanted) => self.kind("want").value(wanted),
            Message::Buckets(hashes) => self.kind("buckets").value(hashes),
            Message::Digest {
                versions,
                buckets,
                reply,
            } => self.kind("digest").value(&(versions, buckets, reply)),
        };
    }

    fn write(&mut self, write: &Write) {
        match write {
            Write::Document(_) => self.kind("document"),
            Write::Change(_) => self.kind("change"),
            Write::Claims(claims) => {
                let claims: Vec<Claim> = claims.iter().map(silent).collect();
                self.kind("claims").value(&claims)
            }
            Write::Peers(addresses) => self.kind("peers").value(addresses),
            Write::Volumes(volumes) => self.kind("volumes").value(volumes),
            Write::Roster(entries) => self.kind("roster").value(entries),
            Write::Nodes(nodes) => self.kind("nodes").value(nodes),
            Write::Forgot(forgot) => self.kind("forgot").value(forgot),
            Write::Parts(parts) => self.kind("parts").value(parts),
            Write::Notices(notices) => self.kind("notices").value(notices),
            Write::Sites(sites) => self.kind("sites").value(sites),
            Write::Holder(node, _) => self.kind("holder").node(*node),
        };
    }

    fn command(&mut self, command: &RuntimeCommand) {
        match command {
            RuntimeCommand::Adopt => {
                self.kind("adopt");
            }
            RuntimeCommand::Expect { suspect, replicas } => {
                let slots: Vec<_> = replicas.iter().map(|replica| &replica.slot).collect();
                self.kind("expect").value(&(suspect, slots));
            }
            RuntimeCommand::Prepare(workload) => {
                self.kind("prepare").workload(&workload.id);
                self.kind(&workload.revision);
            }
            RuntimeCommand::Start(workload) => {
                self.kind("start").workload(&workload.id);
                self.kind(&workload.revision).value(&workload.volumes);
                self.value(&(&workload.given, workload.reports_outputs, workload.lease_ms));
            }
            RuntimeCommand::Stop {
                id,
                signal,
                grace_ms,
            } => {
                self.kind("stop").workload(id).value(&(signal, grace_ms));
            }
            RuntimeCommand::Resize { id, .. } => {
                self.kind("resize").workload(id);
            }
            RuntimeCommand::Refresh { id, .. } => {
                self.kind("refresh").workload(id);
            }
            RuntimeCommand::Extend { id, lease_ms } => {
                self.kind("extend").workload(id).number(*lease_ms);
            }
            RuntimeCommand::Remove { id } => {
                self.kind("remove").workload(id);
            }
            RuntimeCommand::Probe(order) => {
                let kind = match order.probe {
                    Probe::Tcp(_) => "tcp",
                    Probe::Http { .. } => "http",
                    Probe::Exec(_) => "exec",
                    Probe::Sidecar(..) => "sidecar",
                };
                self.kind(kind).workload(&order.id.workload);
                self.value(&(order.id.check, order.id.seq, order.timeout_ms));
            }
        }
    }

    fn workload(&mut self, id: &WorkloadId) -> &mut Self {
        self.value(&(&id.slot, id.epoch, id.attempt))
    }
}

/// A claim without its human-readable text.
fn silent(claim: &Claim) -> Claim {
    let mut claim = claim.clone();
    claim.message = None;
    if let Some(exit) = &mut claim.last_exit {
        exit.last_words.clear();
    }
    claim
}

fn without_texts(message: &Message) -> Message {
    let silent = |reason: &Reason| match reason {
        Reason::FailedHere { retry_s, .. } => Reason::FailedHere {
            reason: String::new(),
            retry_s: *retry_s,
        },
        other => other.clone(),
    };
    match message {
        Message::Refusal { round, reasons } => Message::Refusal {
            round: *round,
            reasons: reasons.iter().map(silent).collect(),
        },
        Message::AwardRefused {
            round,
            slots,
            reason,
        } => Message::AwardRefused {
            round: *round,
            slots: slots.clone(),
            reason: silent(reason),
        },
        Message::Call { .. } | Message::Bid { .. } | Message::Award { .. } => message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use dunlin_core::auction::RoundId;
    use dunlin_core::io::Event;

    use super::*;

    fn digest(effect: &Effect) -> String {
        let mut digest = Digest::default();
        digest.add(7, 1, effect);
        digest.end()
    }

    fn event(text: &str, warning: bool) -> Effect {
        Effect::Event(Event {
            warning,
            text: text.to_owned(),
            slot: None,
            node: None,
        })
    }

    fn refusal(text: &str, retry_s: u64) -> Effect {
        let reason = Reason::FailedHere {
            reason: text.to_owned(),
            retry_s,
        };
        let round = RoundId { boot: 1, seq: 2 };
        let reasons = vec![reason];
        Effect::SendMessage {
            to: NodeId::from_bytes([1; 32]),
            address: ([10, 1, 0, 1], 7400).into(),
            message: PeerMessage::Bidding(Message::Refusal { round, reasons }),
        }
    }

    #[test]
    fn other_words_leave_it_and_other_deeds_do_not() {
        assert_eq!(digest(&event("a", true)), digest(&event("b", true)));
        assert_ne!(digest(&event("a", true)), digest(&event("a", false)));
        assert_eq!(digest(&refusal("a", 1)), digest(&refusal("b", 1)));
        assert_ne!(digest(&refusal("a", 1)), digest(&refusal("a", 2)));
    }
}
