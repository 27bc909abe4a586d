//! Decides which node writes a record that all nodes see is due for a service, and when.
//!
//! The node that ranks first for the service writes it. Each of the next nodes does so if no record appears, since the
//! nodes before it may be dying or lack the right to change the service.

use std::collections::BTreeMap;

use dunlin_state::Now;
use dunlin_state::model::{NodeId, ServiceKey};

use crate::cluster::{Cluster, ClusterView};
use crate::timers::Timers;

/// Milliseconds until a proposed change that has not appeared is proposed again. The disk write may have failed.
pub(super) const PROPOSE_AGAIN_MS: u64 = 5_000;

/// Milliseconds that a node allows each higher-ranked node: long enough for that node's change to arrive here.
const TURN_MS: u64 = 500;

/// The longest such wait in milliseconds, in a cluster of any size.
const LATEST_TURN_MS: u64 = 10_000;

/// This node's turns, for one kind of record.
#[derive(Debug, Default)]
pub(super) struct Turns {
    known: BTreeMap<ServiceKey, Turn>,
    timers: Timers<ServiceKey>,
}

/// The times of a turn, in milliseconds of the monotonic clock.
#[derive(Debug)]
struct Turn {
    begins: u64,
    /// When to repeat the proposal.
    again: u64,
}

impl Turns {
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        self.timers.next()
    }

    pub(super) fn take_due(&mut self, now: Now) -> Vec<ServiceKey> {
        self.timers.take_due(now.mono)
    }

    /// Whether this node should propose the missing record now. Its turn begins `rest_ms` after the first call, or
    /// later if other nodes rank before it. It then repeats the proposal every `again_ms` until the record appears.
    pub(super) fn has_come(
        &mut self,
        service: &ServiceKey,
        rest_ms: u64,
        again_ms: u64,
        cluster: &Cluster,
        now: Now,
    ) -> bool {
        let wait = rest_ms.saturating_add(turn(service, cluster));
        let turn = self.known.entry(service.clone()).or_insert(Turn {
            begins: now.mono.saturating_add(wait),
            again: 0,
        });
        let at = turn.begins.max(turn.again);
        let has_come = at <= now.mono;
        if has_come {
            turn.again = now.mono.saturating_add(again_ms);
        }
        self.timers.set(service, Some(turn.begins.max(turn.again)));
        has_come
    }

    /// Ends the turn, because no record is missing any more.
    pub(super) fn end(&mut self, service: &ServiceKey) {
        self.known.remove(service);
        self.timers.set(service, None);
    }
}

/// Milliseconds until it is this node's turn to write a record for a service.
pub(super) fn turn(service: &ServiceKey, cluster: &Cluster) -> u64 {
    let ahead = cluster.ahead_of_me(service).unwrap_or(usize::MAX);
    let ahead = u64::try_from(ahead).unwrap_or(u64::MAX);
    ahead.saturating_mul(TURN_MS).min(LATEST_TURN_MS)
}

/// Like [`turn`], without waiting for nodes that are known to lack the right.
pub(super) fn turn_among_writers(service: &ServiceKey, view: &ClusterView) -> u64 {
    let roles = view
        .desired
        .trust
        .roles
        .iter()
        .filter(|(_, record)| record.role.may_write_in(service.namespace()));
    let writers = roles.map(|(key, _)| NodeId::from_bytes(key.0));
    let ahead = view.cluster.ahead_among(service, writers.clone()) as u64 * TURN_MS;
    let unknown = match writers.into_iter().any(|node| node == view.me()) {
        true => 0,
        false => turn(service, &view.cluster),
    };
    (ahead + unknown).min(LATEST_TURN_MS)
}
