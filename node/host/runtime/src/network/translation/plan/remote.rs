//! Decides which replicas of other hosts take calls, and what becomes of their open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use dunlin_clients::RemoteReplica;
use dunlin_state::model::route::{Presence, RouteTable};
use dunlin_state::model::{NodeId, Segment, SlotId};

use super::Detour;

/// What becomes of the connections to a replica to which no rule leads any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in super::super) enum Fate {
    Stay,
    /// They stay, and the replica stops when they have ended.
    Drain,
    /// Those that it has not answered yet try another replica.
    Divert,
    /// As for `Divert`, and the others are aborted.
    End,
}

#[derive(Debug)]
struct Remote {
    /// Its addresses to which the direct path works.
    reached: BTreeMap<Segment, Ipv4Addr>,
    fate: Fate,
    /// Whether it asks for standby copies. No copy would get what it is sent while a daemon is down.
    is_copied: bool,
}

/// The replicas of other hosts that have own addresses.
#[derive(Debug, Default)]
pub(in super::super) struct Remotes {
    all: BTreeMap<RemoteReplica, Remote>,
    by_address: BTreeMap<(NodeId, Ipv4Addr), RemoteReplica>,
}

impl Remotes {
    /// `reached` has the addresses to which the direct path works, unless that is not known yet.
    pub(in super::super) fn of(
        table: &RouteTable,
        reached: Option<&BTreeMap<Ipv4Addr, NodeId>>,
    ) -> Self {
        let mut remotes = Self::default();
        for (service, replicas) in &table.replicas {
            let is_copied = (replicas.spec.policy.standby.values()).any(|one| one.copies > 0);
            let (mut latest, mut heard) = (BTreeMap::new(), BTreeSet::new());
            for one in replicas.all.iter().filter(|one| one.supersedes) {
                let epoch = latest.entry(one.slot).or_insert(one.epoch);
                *epoch = one.epoch.max(*epoch);
                heard.extend((one.presence < Presence::Stopping).then_some(one.slot));
            }
            for one in replicas.all.iter().filter(|one| !one.is_local) {
                let works = |ip| reached.is_some_and(|all| all.get(ip) == Some(&one.node));
                let direct = one.addresses.iter().filter(|own| works(&own.ip));
                let direct = BTreeMap::from_iter(direct.map(|own| (own.segment.clone(), own.ip)));
                // The peer's kernel answers the probes, so they tell a dead host from a stopped daemon.
                let is_unreachable = reached.is_some() && direct.is_empty();
                let is_replaced = latest.get(&one.slot).is_some_and(|last| *last > one.epoch);
                let fate = match one.presence {
                    Presence::Ready | Presence::Running => Fate::Stay,
                    Presence::Stopping => Fate::Drain,
                    Presence::Doubtful | Presence::Lost if is_replaced => Fate::End,
                    Presence::Lost if is_copied || is_unreachable || heard.contains(&one.slot) => {
                        Fate::End
                    }
                    Presence::Coming | Presence::Doubtful | Presence::Lost => Fate::Divert,
                };
                let (node, service, slot) = (one.node, service.clone(), one.slot);
                let slot = SlotId { service, slot };
                let id = RemoteReplica { node, slot };
                let addresses = one.addresses.iter().map(|own| ((node, own.ip), id.clone()));
                remotes.by_address.extend(addresses);
                let reached = direct;
                remotes.all.insert(
                    id,
                    Remote {
                        reached,
                        fate,
                        is_copied,
                    },
                );
            }
        }
        remotes
    }

    /// The replica with this address, and its addresses that calls may be translated to.
    pub(super) fn callable(
        &self,
        node: NodeId,
        address: Ipv4Addr,
    ) -> Result<(&RemoteReplica, &BTreeMap<Segment, Ipv4Addr>), Detour> {
        let id = self.by_address.get(&(node, address));
        match id.and_then(|id| self.all.get_key_value(id)) {
            None => Err(Detour::Elsewhere),
            Some((_, one)) if one.fate == Fate::End || one.reached.is_empty() => {
                Err(Detour::Elsewhere)
            }
            Some((_, one)) if one.is_copied => Err(Detour::Copied),
            Some((id, one)) => Ok((id, &one.reached)),
        }
    }

    pub(in super::super) fn fate(&self, replica: &RemoteReplica) -> Fate {
        self.all.get(replica).map_or(Fate::End, |one| one.fate)
    }

    pub(in super::super) fn is_any_reached(&self) -> bool {
        self.all.values().any(|one| !one.reached.is_empty())
    }

    pub(in super::super) fn is_any_draining(&self) -> bool {
        self.all.values().any(|one| one.fate == Fate::Drain)
    }

    pub(in super::super) fn addresses(&self) -> impl Iterator<Item = (Ipv4Addr, RemoteReplica)> {
        (self.by_address.iter()).map(|((_, address), id)| (*address, id.clone()))
    }
}
