//! Decides which secrets this node should be able to open, which peers it asks for their keys, and which requests it
//! answers.
//!
//! A secret is replicated in desired state, encrypted with its own key. A node finds that key sealed to itself beside
//! the secret, or gets it from a node that has it. The node that is asked decides from its own knowledge whether the
//! requester is entitled:
//!
//! - a node that proves by its certificate that it may write in the secret's namespace, since it could deploy a service
//!   that sends it the secret anyway;
//! - a node that holds a slot of a service that uses the secret, if the slot exists, the node matches the placement
//!   constraints, and no live node has a better claim to it;
//! - every node of a site whose instance uses the secret, since it may have to take over while the site is offline;
//! - every member, if a route of the HTTP proxy names the secret as its certificate, since each member serves that
//!   route;
//! - every member, if the secret is the address of an alert receiver, since each may have to send alerts;
//! - every full node, if the secret opens backups, since each may have the data or be the last node left. A leaf keeps
//!   such a key if it has one, and asks for none.
//!
//! A tightened cluster keeps certificates within pools and backups from plain nodes, and adds the keys of variables.
//!
//! Registry logins are secrets too, and a service uses those for the registry of its image. Its replicas wait for these
//! keys only until a timeout, since most images need no login.
//!
//! This state machine never sees the keys: it only requests that they be opened, sealed and forgotten.

mod entitled;
pub(crate) mod had;
pub mod identities;
pub(crate) mod kinds;
mod migration;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::Now;
use dunlin_state::desired::{Desired, Item, mounted_items};
use dunlin_state::model::{
    ContentId, ItemKey, ItemKind, NodeId, RegistryLogin, ServiceKey, ServiceSpec,
};
use dunlin_trust::{Power, PublicKey, rights};

pub use self::had::is_worth_naming;
pub use self::kinds::SecretKind;
use crate::cluster::Cluster;
use crate::hashing::{mix, node_hash};
pub use crate::io::secrets::{Answer, Order};
use crate::io::{Effect, Outbox};
use crate::wire::PeerMessage;
pub use crate::wire::secrets::Message;
pub(crate) use entitled::recipients;
use entitled::{certificates, is_common, register_key, users};

/// Number of nodes asked at a time. A node that has the key answers within a round trip, and asking all at once would
/// make each of them seal it.
const FANOUT: usize = 3;

/// Milliseconds until others are asked after the first ones did not answer; doubles each time.
const FIRST_WAIT_MS: u64 = 250;

/// The longest wait between two rounds of requests, in milliseconds.
const LONGEST_WAIT_MS: u64 = 4_000;

/// The same on a leaf that has asked for a minute.
const LEAF_WAIT_MS: u64 = 60_000;

/// Milliseconds after which an unanswered request to open a secret is repeated.
const OPEN_PATIENCE_MS: u64 = 5_000;

/// Milliseconds for which a replica waits for the key of a registry login: twice the time of several rounds of
/// requests. After that it tries anyway, since its image may be cached or public.
const LOGIN_PATIENCE_MS: u64 = 8_000;

/// Minimum milliseconds between two answers to one node for one secret. Sealing takes 0.1 ms of CPU, and a peer can
/// send requests at any rate.
const ANSWER_INTERVAL_MS: u64 = 200;

/// Maximum answers tracked for that rate limit. When the table is full, requesters have to wait.
const MAX_ANSWERED: usize = 4_096;

#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) desired: &'a Desired,
    /// The secrets of the replicas that this node runs or is about to run.
    pub(crate) used: &'a BTreeSet<ItemKey>,
}

#[derive(Debug, Clone)]
pub struct OwnProof {
    pub power: Power,
    pub chain: Bytes,
}

/// Fetches the keys of needed secrets and shares them with entitled nodes.
#[derive(Debug)]
pub(crate) struct SecretKeys {
    me: NodeId,
    root: Option<PublicKey>,
    proofs: Vec<OwnProof>,
    /// Versions that this node can open.
    held: BTreeMap<ItemKey, ContentId>,
    wanted: BTreeMap<ItemKey, Wanted>,
    /// Until when a node gets no second answer about a secret.
    answered: BTreeMap<(NodeId, ItemKey), u64>,
}

/// A secret that this node should be able to open and cannot.
#[derive(Debug)]
struct Wanted {
    content: ContentId,
    since: u64,
    rounds: u32,
    /// Nodes that were asked and have not answered.
    asked: BTreeSet<NodeId>,
    /// When the next step is due.
    at: u64,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Opening,
    Asking,
}

impl SecretKeys {
    pub(crate) fn new(me: NodeId) -> Self {
        Self {
            me,
            root: None,
            proofs: Vec::new(),
            held: BTreeMap::new(),
            wanted: BTreeMap::new(),
            answered: BTreeMap::new(),
        }
    }

    /// Sets the trusted root key and this node's own proofs.
    pub(crate) fn set_authority(&mut self, root: Option<PublicKey>, proofs: Vec<OwnProof>) {
        self.root = root;
        self.proofs = proofs;
    }

    pub(crate) fn opens(&self, secret: &ItemKey, item: &Item) -> bool {
        self.held.get(secret) == Some(&item.content)
    }

    /// Starts to fetch missing keys, and forgets those no longer needed.
    pub(crate) fn review(&mut self, view: View<'_>, now: u64, out: &mut Outbox) {
        let secrets = &view.desired.items.secrets;
        let shown = match secrets.is_empty() {
            true => BTreeSet::new(),
            false => certificates(view.desired),
        };
        let of_site = match secrets.is_empty() {
            true => BTreeSet::new(),
            false => entitled::of_site(self.me, view.desired),
        };
        let is_used = |key: &ItemKey| {
            of_site.contains(key)
                || view.used.contains(key)
                || shown.contains(key) && view.desired.trust.may_serve(self.me, key.namespace())
                || is_common(self.me, key, view.desired)
        };
        let needed = secrets
            .iter()
            .filter(|(key, _)| self.proof_for(key).is_some() || is_used(key));
        // This runs after every change, so it walks both sorted maps instead of looking each key up.
        let mut held = self.held.iter().peekable();
        let (mut forget, mut lacking) = (BTreeSet::new(), BTreeMap::new());
        for (key, item) in needed {
            while let Some((gone, _)) = held.next_if(|(known, _)| *known < key) {
                forget.insert(gone.clone());
            }
            let known = held.next_if(|(known, _)| *known == key);
            if known.is_none_or(|(_, content)| *content != item.content) {
                lacking.insert(key, item);
            }
        }
        let unwanted = self.wanted.keys().filter(|key| !lacking.contains_key(key));
        forget.extend(held.map(|(key, _)| key).chain(unwanted).cloned());
        for key in forget {
            self.held.remove(&key);
            self.wanted.remove(&key);
            out.effect(Effect::Secret(Order::Forget(key)));
        }
        for (key, item) in lacking {
            self.held.remove(key);
            let known = self.wanted.get(key);
            if known.is_some_and(|wanted| wanted.content == item.content) {
                continue;
            }
            let wanted = Wanted {
                content: item.content,
                since: now,
                rounds: 0,
                asked: BTreeSet::new(),
                at: now.saturating_add(OPEN_PATIENCE_MS),
                stage: Stage::Opening,
            };
            self.wanted.insert(key.clone(), wanted);
            out.effect(open(key, item, None));
        }
    }

    /// Describes the secret or config that a replica is waiting for; `None` if all are available.
    pub(crate) fn lacks(
        &self,
        spec: &ServiceSpec,
        service: &ServiceKey,
        desired: &Desired,
        now: u64,
    ) -> Option<String> {
        if spec.policy.sealed.is_some() {
            return Some(
                "waits for the key of its variables, from an admin's node or one of its pools"
                    .to_owned(),
            );
        }
        let missing = desired.missing_item(service, spec);
        if let Some(missing) = missing.or_else(|| desired.withheld_item(service, spec, self.me)) {
            return Some(missing.to_string());
        }
        for key in mounted_items(spec, service.namespace(), ItemKind::Secret) {
            if !self.opens(&key, desired.items.secrets.get(&key)?) {
                return Some(self.waiting_text(&key, now));
            }
        }
        spec.containers()
            .find_map(|spec| self.lacks_login(spec, service, desired, now))
    }

    /// Like [`Self::lacks`], for the registry login of its image.
    fn lacks_login(
        &self,
        spec: &ServiceSpec,
        service: &ServiceKey,
        desired: &Desired,
        now: u64,
    ) -> Option<String> {
        let secrets = &desired.items.secrets;
        let mut keys = RegistryLogin::keys_for(&spec.image, service.namespace());
        let (item, key) = keys.find_map(|key| Some((secrets.get(&key)?, key)))?;
        let since = self.wanted.get(&key).map_or(now, |wanted| wanted.since);
        let waits = !self.opens(&key, item) && now.saturating_sub(since) < LOGIN_PATIENCE_MS;
        waits.then(|| {
            let registry = item.labels.get(RegistryLogin::LABEL);
            let registry = registry.map_or("its registry", String::as_str);
            format!("waits for the key of the login to {registry}")
        })
    }

    fn waiting_text(&self, key: &ItemKey, now: u64) -> String {
        let since = self.wanted.get(key).map_or(now, |wanted| wanted.since);
        match now.saturating_sub(since) / 1_000 {
            0..5 => format!("waits for the key of secret '{key}'"),
            _ => format!(
                "waits for the key of secret '{key}': no node that can open it answers; bring back \
                 one that ran this service or an operator's node, or set the secret anew with \
                 `dunlin secret update`"
            ),
        }
    }

    /// When to call [`Self::handle_timeout`], in milliseconds of the monotonic clock.
    pub(crate) fn poll_timeout(&self) -> Option<u64> {
        self.wanted.values().map(|wanted| wanted.at).min()
    }

    /// Handles due requests; an early call is harmless.
    pub(crate) fn handle_timeout(&mut self, view: View<'_>, now: u64, out: &mut Outbox) {
        let due = self.wanted.iter().filter(|(_, wanted)| wanted.at <= now);
        let due: Vec<ItemKey> = due.map(|(key, _)| key.clone()).collect();
        for key in due {
            self.go_on(&key, view, now, out);
        }
    }

    fn go_on(&mut self, key: &ItemKey, view: View<'_>, now: u64, out: &mut Outbox) {
        let Some(wanted) = self.wanted.get_mut(key) else {
            return;
        };
        let item = view.desired.items.secrets.get(key);
        match (wanted.stage, item) {
            (Stage::Opening, Some(item)) if item.content == wanted.content => {
                wanted.at = now.saturating_add(OPEN_PATIENCE_MS);
                out.effect(open(key, item, None));
            }
            (Stage::Asking, Some(item)) if item.content == wanted.content => {
                self.ask(key, &Arc::clone(item), view, now, out);
            }
            // The review that follows every change of desired state settles it.
            (Stage::Opening | Stage::Asking, Some(_) | None) => {
                wanted.at = now.saturating_add(OPEN_PATIENCE_MS);
            }
        }
    }

    fn ask(&mut self, key: &ItemKey, item: &Item, view: View<'_>, now: u64, out: &mut Outbox) {
        let proof = self.proof_for(key);
        let candidates = match entitled::is_relayed(self.me, key, view.cluster) {
            true => Vec::new(),
            false => self.candidates(key, item, view),
        };
        let Some(wanted) = self.wanted.get_mut(key) else {
            return;
        };
        let first = wanted.rounds as usize * FANOUT;
        wanted.rounds = wanted.rounds.saturating_add(1);
        let wait = FIRST_WAIT_MS << wanted.rounds.min(5).saturating_sub(1);
        let is_leaf = view
            .desired
            .fleet
            .host(self.me)
            .is_some_and(|host| host.is_leaf);
        wanted.at = now.saturating_add(if is_leaf && wanted.rounds > 20 {
            LEAF_WAIT_MS
        } else {
            wait.min(LONGEST_WAIT_MS)
        });
        // Cycle through the candidates, so that a node that was asked too early or has come back is asked again.
        let chosen = candidates
            .iter()
            .cycle()
            .skip(first % candidates.len().max(1));
        let chosen: Vec<NodeId> = chosen.take(FANOUT.min(candidates.len())).copied().collect();
        wanted.asked.extend(chosen.iter().copied());
        for to in chosen {
            let want = Message::Want {
                secret: key.clone(),
                content: item.content,
                proof: proof.clone(),
            };
            out.send(to, PeerMessage::Secrets(want));
        }
    }

    /// The nodes to ask, likely holders first.
    fn candidates(&self, key: &ItemKey, item: &Item, view: View<'_>) -> Vec<NodeId> {
        let seed = u64::from_be_bytes(first_half(&item.content));
        let users: BTreeSet<&ServiceKey> = users(key, view.desired).collect();
        let runs_user = |node: NodeId| {
            let register = view.cluster.register(node);
            let claims = register.into_iter().flat_map(|r| &r.report.claims);
            claims.map(|c| &c.slot.service).any(|s| users.contains(s))
        };
        let rank = |node: NodeId| {
            let class = match (item.boxes.contains_key(&node), runs_user(node)) {
                (true, _) => 0,
                (false, true) => 1,
                (false, false) => 2,
            };
            // Use a different order on every node, so that not all ask the same peer.
            (class, mix(seed ^ node_hash(self.me), node_hash(node)), node)
        };
        // A leaf pays for each question, so it is asked only for what it runs.
        let is_asked = |node: &NodeId| {
            view.cluster.register(*node).is_none_or(|of| {
                !of.report.is_leaf()
                    || view.cluster.alive().any(|peer| peer == *node)
                    || runs_user(*node)
                    || item.boxes.contains_key(node)
            })
        };
        let alive = view
            .cluster
            .answering()
            .filter(|node| *node != self.me)
            .filter(is_asked);
        let ranked: BTreeSet<_> = alive.map(rank).collect();
        ranked.into_iter().map(|(_, _, node)| node).collect()
    }

    /// This node's proof that it may write the secret.
    fn proof_for(&self, key: &ItemKey) -> Option<Bytes> {
        let context = register_key(key);
        let fits = |proof: &&OwnProof| rights::check(&proof.power, &context).is_ok();
        self.proofs.iter().find(fits).map(|p| p.chain.clone())
    }

    pub(crate) fn message(
        &mut self,
        from: NodeId,
        message: Message,
        view: View<'_>,
        now: Now,
        out: &mut Outbox,
    ) {
        match message {
            Message::Want {
                secret,
                content,
                proof,
            } => {
                if self.held.get(&secret) == Some(&content)
                    && self.is_entitled(from, &secret, proof.as_deref(), view, now)
                    && self.note_answer(from, &secret, now.mono)
                {
                    let to = from;
                    out.effect(Effect::Secret(Order::Seal {
                        to,
                        secret,
                        content,
                    }));
                }
            }
            Message::Give {
                secret,
                content,
                sealed,
            } => {
                let item = view.desired.items.secrets.get(&secret);
                let Some(wanted) = self.wanted.get_mut(&secret) else {
                    return;
                };
                // Accept only one answer per node that was asked: each attempt costs a key agreement.
                if wanted.content != content || !wanted.asked.remove(&from) {
                    return;
                }
                if let Some(item) = item.filter(|item| item.content == content) {
                    out.effect(open(&secret, item, Some(sealed)));
                }
            }
        }
    }

    /// Handles an answer from the key store. Returns the secret that has just become readable, if any.
    pub(crate) fn answer(&mut self, answer: Answer, now: u64, out: &mut Outbox) -> Option<ItemKey> {
        match answer {
            Answer::Opened {
                secret,
                content,
                opened,
            } => {
                let wanted = self.wanted.get_mut(&secret)?;
                if wanted.content != content {
                    return None;
                }
                if opened {
                    self.wanted.remove(&secret);
                    self.held.insert(secret.clone(), content);
                    return Some(secret);
                }
                if wanted.stage == Stage::Opening {
                    wanted.stage = Stage::Asking;
                    wanted.at = now;
                }
                None
            }
            Answer::Sealed {
                to,
                secret,
                content,
                sealed,
            } => {
                let message = Message::Give {
                    secret,
                    content,
                    sealed,
                };
                out.send(to, PeerMessage::Secrets(message));
                None
            }
        }
    }

    fn note_answer(&mut self, to: NodeId, secret: &ItemKey, now: u64) -> bool {
        let key = (to, secret.clone());
        if self.answered.get(&key).is_some_and(|until| *until > now) {
            return false;
        }
        if self.answered.len() >= MAX_ANSWERED {
            self.answered.retain(|_, until| *until > now);
            if self.answered.len() >= MAX_ANSWERED {
                return false;
            }
        }
        self.answered
            .insert(key, now.saturating_add(ANSWER_INTERVAL_MS));
        true
    }
}

fn open(secret: &ItemKey, item: &Arc<Item>, sealed: Option<Bytes>) -> Effect {
    Effect::Secret(Order::Open {
        secret: secret.clone(),
        item: Arc::clone(item),
        sealed,
    })
}

fn first_half(content: &ContentId) -> [u8; 8] {
    let mut half = [0; 8];
    half.copy_from_slice(&content.0[..8]);
    half
}
