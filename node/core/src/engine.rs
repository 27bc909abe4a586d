//! The engine: all state machines of one node behind one entry point.
//!
//! Four state machines do the work: membership tracks which nodes are alive, the overlay chooses the connections to
//! keep, replication delivers desired state and registers, and the [`Controller`] makes the decisions. The engine
//! routes the effects of each to the others, encodes messages between nodes, and keeps the disk requests of replication
//! and the controller apart. It decides only two things itself: when this process has stalled, and when to forget a
//! departed node.

mod agreement;
mod before;
mod bundles;
mod circle;
pub(crate) mod controller;
mod fleet;
mod holders;
mod inputs;
mod known_peers;
mod leaves;
mod outdated;
mod proposals;
mod recall;
mod routing;
mod sites;
#[cfg(test)]
mod tests;
pub mod upgrade;
mod uplink;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use dunlin_gossip::membership::{self, Membership};
use dunlin_gossip::overlay::Overlay;
use dunlin_gossip::replication::{PersistId, Replication, Tuning};
use dunlin_state::Now;
use dunlin_state::desired::{Actor, Document, Rules};
use dunlin_state::model::NodeId;
use dunlin_state::observed::Seal;

use crate::cluster::sites::Sites;
use crate::io::{Changed, Effect, Event, NodeConfig, Recovered, Write};
pub use bundles::Packing;
pub use controller::{Controller, Start, VolumeCopy};
use holders::Holders;
use known_peers::KnownPeers;
use recall::Recall;
pub use views::Member;

/// Milliseconds by which a deadline must be missed before the engine concludes that the process stalled. Schedulers of
/// healthy hosts are late by tens of milliseconds.
const STALL_MS: u64 = 1_000;

/// Addresses remembered across a restart: enough that some still answer after months.
const MAX_PEERS: usize = 64;

/// Milliseconds from a node's graceful leave until it is forgotten.
const FORGET_LEFT_MS: u64 = 600_000;

/// Milliseconds until a node that vanished without leaving is known only to the roster.
const FORGET_GONE_MS: u64 = 24 * 3_600_000;

/// Marks the disk requests of the engine itself; replication numbers its own from zero.
const OWN_PERSIST: u64 = 1 << 63;

/// Marks proposals of the engine itself; the shell numbers users' proposals from zero.
const OWN_PROPOSAL: u64 = 1 << 63;

/// Why a node cannot start. Nothing has been changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    #[error(
        "the saved cluster state cannot be read: {0}; move the state file away to start without it \
         and take the state over from a peer"
    )]
    Document(String),
}

/// Makes every decision of one node.
pub struct Engine {
    config: NodeConfig,
    membership: Membership,
    overlay: Overlay,
    replication: Replication,
    controller: Controller,
    now: Now,
    changed: Changed,
    next_persist: u64,
    next_proposal: u64,
    /// The pending write of the claims, to retry it if it fails.
    claims_request: Option<PersistId>,
    /// The pending write of the volumes. Replicas that need a volume wait for it.
    volumes_request: Option<PersistId>,
    /// The pending write of this node's grants as a voter.
    parts_request: Option<PersistId>,
    holders: Holders,
    inquiry: fleet::Inquiry,
    sites: Sites,
    circle: circle::Circle,
    uplink: uplink::Uplink,
    leaves: leaves::Leaves,
    /// Set while this node asks its peers for the state that it has lost.
    recall: Option<Recall>,
    seal: Arc<dyn Seal>,
    peers: KnownPeers,
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// Rate limit for the connections that membership opens: the time by which all of them would have been opened at
    /// one per second, in monotonic milliseconds.
    membership_dials: u64,
    forget: BTreeMap<NodeId, u64>,
    /// The earliest time for another warning about a peer's messages.
    next_complaint: u64,
    removed: BTreeSet<NodeId>,
    refusals: agreement::Refusals,
    outdated: outdated::Outdated,
}

impl Engine {
    /// Starts a node. The caller must carry out the effects before the first input. `seal` signs this node's reports
    /// and verifies those of other nodes.
    ///
    /// # Errors
    /// When the saved state cannot be read.
    pub fn new(
        config: NodeConfig,
        seal: Arc<dyn Seal>,
        recovered: Recovered,
        now: Now,
    ) -> Result<(Self, Vec<Effect>), StartError> {
        let forgot = recovered.forgot;
        let (member, seed) = (config.member, config.seed);
        let actor = Actor::new(member.node, member.boot);
        let desired_known = recovered.document.is_some();
        let (mut out, rules) = (Vec::new(), recovered.rules);
        // Write this before the document, which makes the next start look like a normal restart.
        out.extend(forgot.then(|| recall::note(true)));
        let document = open_document(recovered.document, rules.clone(), actor, &mut out)?;
        let start = Start {
            claims: recovered.claims,
            volumes: recovered.volumes,
            progress: recovered.progress,
            parts: recovered.parts,
            notices: recovered.notices,
            sites: recovered.sites,
            desired: document.snapshot(),
            desired_known,
            peers_known: !recovered.peers.is_empty(),
        };
        let (mut controller, requests) = Controller::new(&config, start, now);
        controller.recover_nodes(recovered.nodes, recovered.roster, now);
        let replication = Replication::new(
            member.node,
            member.boot,
            document,
            Arc::clone(&seal),
            seed.wrapping_add(1),
            now,
        )
        .with_tuning(Tuning::from(config.profile))
        .withholding_own(forgot);
        let mut engine = Self {
            membership: Membership::new(member, config.profile, seed.wrapping_add(2), now),
            overlay: Overlay::new(member.node, seed.wrapping_add(3)),
            replication,
            controller,
            now,
            changed: Changed::ALL,
            next_persist: OWN_PERSIST + 1,
            next_proposal: OWN_PROPOSAL,
            claims_request: None,
            volumes_request: None,
            parts_request: None,
            holders: Holders::default(),
            inquiry: fleet::Inquiry::default(),
            sites: Sites::default(),
            circle: circle::Circle::default(),
            uplink: uplink::Uplink::default(),
            leaves: leaves::Leaves::default(),
            recall: forgot.then(Recall::default),
            seal,
            peers: KnownPeers::default(),
            addresses: BTreeMap::new(),
            membership_dials: 0,
            forget: BTreeMap::new(),
            next_complaint: 0,
            removed: BTreeSet::new(),
            refusals: agreement::Refusals::default(),
            outdated: outdated::Outdated::default(),
            config,
        };
        engine.expel_removed(&mut out);
        engine.carry_out(requests, &mut out);
        engine.recover_holders(recovered.holders, &mut out);
        if let Some(rules) = rules {
            let requests = engine.controller.set_authority(&rules, now);
            engine.carry_out(requests, &mut out);
        }
        engine.rejoin(recovered.peers, &mut out);
        engine.finish(&mut out);
        Ok((engine, out))
    }

    fn rejoin(&mut self, peers: Vec<SocketAddr>, out: &mut Vec<Effect>) {
        for address in peers.into_iter().take(MAX_PEERS) {
            self.peers.addresses.insert(address);
            if !self.is_leaf() {
                self.membership_input(membership::Input::Join { address }, out);
            }
        }
    }

    /// When [`crate::io::Input::Timeout`] is due, in milliseconds of the monotonic clock.
    pub fn poll_timeout(&self) -> Option<u64> {
        let times = [
            self.membership.poll_timeout(),
            self.overlay.poll_timeout(),
            self.replication.poll_timeout(),
            self.controller.poll_timeout(),
            self.peers.due,
            self.inquiry.due,
            self.uplink.due,
            self.leaves.due,
            self.holders.poll_timeout(),
            self.recall.as_ref().and_then(Recall::poll_timeout),
            self.forget.values().min().copied(),
        ];
        times.into_iter().flatten().min()
    }

    /// Notifies readers of changes, once per input.
    fn finish(&mut self, out: &mut Vec<Effect>) {
        if self.changed != Changed::default() {
            self.review_sites(out);
        }
        if self.is_leaf() {
            self.leaf_changed(self.changed, out);
        } else if self.changed != Changed::default() && !self.leaves.is_idle() {
            self.tend_leaves_soon();
        }
        self.controller.follow_roster(self.now);
        if self.controller.view().roster.is_unsaved() {
            self.save_peers_soon();
        }
        let changed = std::mem::take(&mut self.changed);
        if changed != Changed::default() {
            out.push(Effect::Changed(changed));
        }
    }

    fn persist(&mut self, writes: Vec<Write>, out: &mut Vec<Effect>) -> PersistId {
        let id = PersistId(self.next_persist);
        self.next_persist += 1;
        out.push(Effect::Persist { id, writes });
        id
    }
}

/// Loads the document, or makes the empty one that every cluster starts from.
fn open_document(
    saved: Option<(bytes::Bytes, Vec<bytes::Bytes>)>,
    rules: Option<Rules>,
    actor: Actor,
    out: &mut Vec<Effect>,
) -> Result<Document, StartError> {
    let document = match saved {
        Some((saved, changes)) => {
            let loaded = Document::load_prefix(&saved, &changes, actor, rules)
                .map_err(|error| StartError::Document(error.to_string()))?;
            let Some(dropped) = loaded.dropped else {
                return Ok(loaded.document);
            };
            let text = format!(
                "the end of the saved cluster state is damaged and was dropped, peers will bring \
                 it back: {dropped}"
            );
            out.push(warning(text));
            loaded.document
        }
        None => {
            let mut document = Document::new(actor);
            if let Some(rules) = rules {
                document.set_rules(rules);
            }
            document
        }
    };
    // Changes are appended to a document, which therefore has to be on disk before them.
    out.push(Effect::Persist {
        id: PersistId(OWN_PERSIST),
        writes: vec![Write::Document(document.save())],
    });
    Ok(document)
}

fn warning(text: String) -> Effect {
    Effect::Event(Event {
        warning: true,
        text,
        slot: None,
        node: None,
    })
}

fn note(node: NodeId, warning: bool, text: String) -> Effect {
    Effect::Event(Event {
        warning,
        text,
        slot: None,
        node: Some(node),
    })
}
