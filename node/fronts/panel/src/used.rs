//! Resource usage of replicas and hosts in the last day, as recorded by the nodes.

use std::collections::BTreeMap;

use dunlin_api::{Replica, StatsRecord};
use dunlin_model::{NodeId, ServiceKey, Slot};
use maud::{Html, html};

use crate::words;

/// The height of a sparkline, and its top margin.
const HEIGHT: u64 = 20;
const TOP: u64 = 2;
const WIDTH: usize = 96;

/// Minimum full scale of a sparkline, in millicores, so that an idle service shows a flat line.
const LEAST: u64 = 50;

/// Resource usage of a replica, service or host.
#[derive(Debug, Clone, Default)]
pub(crate) struct Load {
    /// Millicores in equal time intervals, oldest first.
    trend: Vec<u64>,
    /// Average millicores.
    cpu: u64,
    memory: u64,
}

impl Load {
    fn add(&mut self, trend: &[u64], cpu: u64, memory: u64) {
        if self.trend.len() < trend.len() {
            self.trend.resize(trend.len(), 0);
        }
        for (sum, part) in self.trend.iter_mut().zip(trend) {
            *sum += part;
        }
        self.cpu += cpu;
        self.memory += memory;
    }

    /// The latest CPU usage in cores, optionally with a sparkline.
    pub(crate) fn cpu(&self, with_curve: bool) -> Html {
        let now = self.trend.last().copied().unwrap_or(self.cpu);
        let most = self
            .trend
            .iter()
            .copied()
            .max()
            .unwrap_or_default()
            .max(LEAST);
        html! {
            div.num { b { (words::cores(now)) } @if with_curve { " " (curve(&self.trend, most)) } }
        }
    }

    /// Bytes, on average.
    pub(crate) fn memory(&self) -> u64 {
        self.memory
    }

    /// A CPU sparkline for a host with `whole` millicores.
    pub(crate) fn curve(&self, whole: u64) -> Html {
        curve(&self.trend, whole.max(LEAST))
    }
}

fn curve(trend: &[u64], most: u64) -> Html {
    let last = trend.len().saturating_sub(1).max(1);
    let mut line = format!("M-2 {}", HEIGHT + 2);
    for (at, value) in trend.iter().enumerate() {
        let high = (HEIGHT - TOP) * (*value).min(most) / most;
        line.push_str(&format!("L{} {}", WIDTH * at / last, HEIGHT - high));
    }
    line.push_str(&format!("H98V{}", HEIGHT + 2));
    html! {
        svg.spark viewBox="0 0 96 20" preserveAspectRatio="none" aria-hidden="true" {
            @if trend.len() > 1 { path d=(line) {} }
        }
    }
}

/// Resource usage of all replicas and hosts.
#[derive(Debug, Default)]
pub(crate) struct Used<'a> {
    services: BTreeMap<&'a ServiceKey, Load>,
    slots: BTreeMap<(&'a ServiceKey, Slot, NodeId), Load>,
    nodes: BTreeMap<NodeId, Load>,
    pub(crate) requests: u64,
}

impl<'a> Used<'a> {
    pub(crate) fn of(records: &'a [StatsRecord]) -> Self {
        let mut used = Self::default();
        for record in records {
            match record {
                StatsRecord::Past {
                    slot,
                    node,
                    cpu_millis,
                    memory,
                    trend,
                    ..
                } => {
                    let replica = used
                        .slots
                        .entry((&slot.service, slot.slot, *node))
                        .or_default();
                    replica.add(trend, *cpu_millis, *memory);
                    let service = used.services.entry(&slot.service).or_default();
                    service.add(trend, *cpu_millis, *memory);
                }
                StatsRecord::Host {
                    node,
                    cpu_millis,
                    memory,
                    trend,
                    ..
                } => {
                    let host = used.nodes.entry(*node).or_default();
                    host.add(trend, *cpu_millis, *memory);
                }
                StatsRecord::Requests { count, .. } => used.requests += count,
                StatsRecord::Replica { .. }
                | StatsRecord::Unknown { .. }
                | StatsRecord::Unreachable { .. }
                | StatsRecord::End => {}
            }
        }
        used
    }

    pub(crate) fn service(&self, key: &ServiceKey) -> Option<&Load> {
        self.services.get(key)
    }

    pub(crate) fn node(&self, node: NodeId) -> Option<&Load> {
        self.nodes.get(&node)
    }

    pub(crate) fn replica<'s>(&'s self, replica: &'s Replica) -> Option<&'s Load> {
        let key = (&replica.service, replica.slot, replica.node);
        self.slots.get(&key)
    }
}
