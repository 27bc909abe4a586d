//! Works out what each attached leaf lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_state::desired::{Catalog, Service, Share, import_parts, short_hash};
use dunlin_state::model::{Claim, NodeId, NodeRegister, NodeReport, Per, ServiceKey, VolumeId};
use dunlin_state::observed::Register;
use dunlin_trust::Role;

use super::{SILENCE_MS, Session};
use crate::cluster::liveness::NodeHealth;
use crate::cluster::roster::host_of;
use crate::engine::Engine;
use crate::engine::upgrade::turn_of_leaf;
use crate::hashing::{mix, node_hash, text_hash};
use crate::io::Effect;
use crate::wire::PeerMessage;
use crate::wire::uplink::{
    Advice, Down, Excerpt, MAX_KNOWN, MAX_STATE_BYTES, Message, transfer_ms,
};

/// Full nodes that a site knows as uplinks, and admins' nodes that it knows for keys and backups.
const UPLINKS: usize = 6;
const ADMINS: usize = 2;

/// What all leaves of one round have in common.
struct Round {
    full: Vec<Arc<NodeRegister>>,
    /// The signed registers that report data, by the namespaces of that data.
    holders: BTreeMap<String, Vec<Arc<Register>>>,
}

impl Engine {
    pub(super) fn serve_leaves(&mut self, out: &mut Vec<Effect>) {
        // A node that has just started may not know yet where a site's data is.
        if !self.controller.view().allows_auctions(self.now) {
            return self.tend_leaves_soon();
        }
        let document = self.replication.document();
        if self.leaves.catalog.0 != document.fingerprint() {
            self.leaves.catalog = (document.fingerprint(), document.catalog());
            self.leaves.shares_changed();
        }
        let (round, mut is_early) = (self.round(), false);
        let mut sessions = std::mem::take(&mut self.leaves.sessions);
        for (leaf, session) in sessions
            .iter_mut()
            .filter(|(_, session)| session.awaits.is_none())
        {
            let desired = self.controller.desired();
            let Some(site) = desired
                .fleet
                .host(*leaf)
                .and_then(|host| host.site.as_ref())
            else {
                continue;
            };
            if !self.leaves.shares.contains_key(site) {
                self.leaves.shares.insert(
                    site.clone(),
                    Share::of(site, &self.replication.desired(), desired),
                );
            }
            let down = match session.name_check {
                Some(at) if self.now.mono < at => {
                    is_early = true;
                    continue;
                }
                Some(_) if self.has_namesake(*leaf) => self.ask_to_rename(*leaf, session, &round),
                Some(_) | None => {
                    session.name_check = None;
                    self.news_for(*leaf, session, &self.leaves.shares[site], &round)
                }
            };
            if down != Down::default() {
                session.awaits = Some(self.now.mono + SILENCE_MS + transfer_ms(&down.state));
                session.sent += 1;
                self.send(
                    *leaf,
                    PeerMessage::Uplink(
                        session.id,
                        Message::Down(session.sent - 1, Box::new(down)),
                    ),
                    out,
                );
            }
        }
        self.leaves.sessions = sessions;
        if is_early {
            self.tend_leaves_soon();
        }
    }

    /// A member that is away counts too, since leaves often are. A leaf with data has only lost its state.
    fn has_namesake(&self, leaf: NodeId) -> bool {
        let own = self.register(leaf).filter(|own| !own.report.has_data());
        let own = own.filter(|_| self.desired().trust.settings.binding(leaf).is_none());
        own.is_some_and(|own| {
            self.desired()
                .fleet
                .at(Per::Node, &own.report.name)
                .any(|host| host.id != leaf)
        })
    }

    /// The leaf gets the full nodes, to find them after its restart, and nothing of the site that its name stands for.
    fn ask_to_rename(&self, leaf: NodeId, session: &mut Session, round: &Round) -> Down {
        let mut down = self.nodes_for(leaf, session, &Share::default(), round);
        let advice = Some(Advice {
            has_namesake: true,
            ..Advice::default()
        });
        if session.advice != advice {
            (down.advice, session.advice) = (advice.clone(), advice);
        }
        down
    }

    fn round(&self) -> Round {
        let peers = self
            .cluster()
            .peers()
            .filter(|(_, node)| node.health != NodeHealth::Left);
        let mut holders: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for register in self.holders.all().filter(|register| {
            register.view().report.is_leaf() || !self.cluster().has(register.node())
        }) {
            let volumes = register
                .view()
                .report
                .volumes
                .iter()
                .filter(|held| !held.is_scratch());
            for namespace in BTreeSet::from_iter(volumes.map(|held| held.volume.namespace())) {
                holders
                    .entry(namespace.to_owned())
                    .or_default()
                    .push(Arc::clone(register));
            }
        }
        Round {
            full: peers
                .filter_map(|(_, node)| node.register.clone())
                .collect(),
            holders,
        }
    }

    /// Updates the nodes that the leaf knows, and returns the changes.
    fn nodes_for(&self, leaf: NodeId, session: &mut Session, share: &Share, round: &Round) -> Down {
        let mut down = Down::default();
        session.peers.extend(
            self.desired()
                .fleet
                .at(Per::Site, &share.site)
                .filter(|host| host.is_leaf && host.id != leaf)
                .map(|host| host.id),
        );
        let peers = session.peers.iter().filter_map(|peer| {
            let report = NodeReport {
                address: self.address_of(*peer),
                ..self.roster().get(peer)?.host.clone()
            };
            report.is_leaf().then_some((
                *peer,
                Excerpt {
                    boot: 0,
                    is_alive: false,
                    report,
                },
            ))
        });
        let nodes = BTreeMap::from_iter(
            peers
                .chain(self.full_nodes_for(share, round))
                .take(MAX_KNOWN),
        );
        down.nodes.extend(
            session
                .nodes
                .keys()
                .filter(|node| !nodes.contains_key(node))
                .map(|node| (*node, None)),
        );
        down.nodes.extend(
            nodes
                .iter()
                .filter(|(node, excerpt)| session.nodes.get(node) != Some(excerpt))
                .map(|(node, excerpt)| (*node, Some(excerpt.clone()))),
        );
        session.nodes = nodes;
        down
    }

    fn news_for(&self, leaf: NodeId, session: &mut Session, share: &Share, round: &Round) -> Down {
        let mut down = self.nodes_for(leaf, session, share, round);
        for (register, follows) in self.registers_for(leaf, session, share, round) {
            let known = session
                .registers
                .insert(register.node(), register.version());
            if known.is_none_or(|known| follows && known < register.version()) {
                down.registers.push(register.encode(None));
            }
        }
        if !session.is_current || !down.nodes.is_empty() {
            let nodes = share
                .nodes
                .iter()
                .chain(session.nodes.keys())
                .copied()
                .collect();
            session.compare(
                &self.leaves.catalog.1,
                &Share {
                    nodes,
                    ..share.clone()
                },
                &mut down,
            );
        }
        let keyring = self
            .desired()
            .trust
            .newest_keyring()
            .map_or(0, |(order, _)| order.epoch);
        let advice = Some(Advice {
            turns: self.controller.turns_of(leaf),
            upgrade: turn_of_leaf(self, leaf),
            keyring,
            has_namesake: false,
        });
        if session.advice != advice {
            (down.advice, session.advice) = (advice.clone(), advice);
        }
        down
    }

    /// The registers of the site's leaves, which then tell each other, and of other nodes with data of the site. Only the
    /// latter are sent again when they change.
    fn registers_for<'a>(
        &'a self,
        leaf: NodeId,
        session: &Session,
        share: &Share,
        round: &'a Round,
    ) -> Vec<(&'a Arc<Register>, bool)> {
        let table = self.replication.observed();
        let has_forgotten = session.received <= 1 && session.held.is_empty();
        let of_site = session
            .peers
            .iter()
            .copied()
            .chain(has_forgotten.then_some(leaf));
        let mut all = BTreeMap::from_iter(of_site.filter_map(|node| {
            Some((
                node,
                (table.sealed(node).or(self.holders.get(node))?, false),
            ))
        }));
        for (key, service) in self.tied_to(share) {
            let has_data = |register: &&Arc<Register>| {
                register.node() != leaf
                    && register
                        .view()
                        .report
                        .volumes
                        .iter()
                        .any(|held| held.volume.is_used_by(key, &service.spec.volumes))
            };
            for register in round
                .holders
                .get(key.namespace())
                .into_iter()
                .flatten()
                .filter(has_data)
            {
                all.entry(register.node()).or_insert((register, true));
            }
        }
        all.into_values().collect()
    }

    /// The services that run nowhere but at the site.
    fn tied_to<'a>(
        &'a self,
        share: &'a Share,
    ) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> {
        share
            .runs
            .iter()
            .filter_map(|key| self.desired().services.get_key_value(key))
            .filter(|(_, service)| service.spec.tie().is_some())
    }

    fn full_nodes_for(&self, share: &Share, round: &Round) -> Vec<(NodeId, Excerpt)> {
        let (view, seed) = (self.controller.view(), text_hash(&share.site));
        let mut ranked = Vec::from_iter(&round.full);
        ranked.sort_by_cached_key(|register| {
            (
                view.is_roaming(register.node),
                self.is_remote(register.node),
                mix(seed, node_hash(register.node)),
            )
        });
        let concerns = |claim: &&Claim| {
            share.calls.contains(&claim.slot.service)
                || share.runs.contains(&claim.slot.service)
                    && self
                        .tied_to(share)
                        .any(|(key, _)| *key == claim.slot.service)
        };
        let mut admins = 0;
        let excerpts = ranked
            .into_iter()
            .enumerate()
            .filter_map(|(rank, register)| {
                let (node, whole) = (register.node, &register.report);
                let is_admin = *view.desired.trust.role_of(node) == Role::Admin;
                admins += usize::from(is_admin);
                let claims =
                    Vec::from_iter(whole.claims.iter().filter(concerns).map(|claim| Claim {
                        addresses: Vec::new(),
                        history: Vec::new(),
                        expected: None,
                        last_exit: None,
                        ..claim.clone()
                    }));
                let is_of_site = |volume: &VolumeId| {
                    self.tied_to(share)
                        .any(|(key, service)| volume.is_used_by(key, &service.spec.volumes))
                };
                let volumes = Vec::from_iter(
                    whole
                        .volumes
                        .iter()
                        .filter(|held| is_of_site(&held.volume))
                        .cloned(),
                );
                let is_needed = rank < UPLINKS
                    || is_admin && admins <= ADMINS
                    || node == view.me()
                    || share.nodes.contains(&node);
                if !is_needed && claims.is_empty() && volumes.is_empty() {
                    return None;
                }
                let report = NodeReport {
                    address: whole.address,
                    claims,
                    volumes,
                    upgrade: whole.upgrade.clone(),
                    ..host_of(node, whole)?
                };
                Some((
                    node,
                    Excerpt {
                        boot: register.version.boot,
                        is_alive: self.health(node).holds_claims(),
                        report,
                    },
                ))
            });
        excerpts.collect()
    }
}

impl Session {
    fn compare(&mut self, catalog: &Catalog, share: &Share, down: &mut Down) {
        let version = |key: &u64| catalog.all().get(key).map(|listed| listed.version);
        down.want = std::mem::take(&mut self.named)
            .into_iter()
            .filter(|key| version(key) != self.held.get(key).copied())
            .collect();
        let mut keys = catalog.select(share);
        keys.extend(self.held.keys());
        let lacking = keys.iter().filter_map(|key| {
            catalog
                .all()
                .get(key)
                .filter(|listed| self.held.get(key) != Some(&listed.version))
        });
        let mut parts = import_parts(
            lacking
                .map(|listed| (listed.key.clone(), listed.bytes.clone()))
                .collect(),
        )
        .into_iter();
        let mut bytes = 0;
        while bytes < MAX_STATE_BYTES
            && let Some(mut part) = parts.next()
        {
            bytes += part.values().map(|value| value.len()).sum::<usize>();
            self.held.extend(
                part.iter()
                    .map(|(key, value)| (short_hash(key.as_bytes()), short_hash(value))),
            );
            down.state.append(&mut part);
        }
        self.is_current = parts.next().is_none();
    }
}
