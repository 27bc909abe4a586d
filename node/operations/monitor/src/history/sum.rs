//! Aggregates hours into totals and trends for the host and each replica.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dunlin_state::model::{ServiceKey, SlotId};

use super::hour::{Summary, Totals};
use super::{Disk, PastQuery, PastUsage, Used};

/// Maximum intervals in a trend: as many as fit into a table.
const PARTS: u64 = 24;

const MINUTE_MS: u64 = 60_000;

/// Maximum replicas in a response. Those with the highest usage are kept.
const MAX_SHOWN: usize = 1_000;

/// Sum and count of the values in each interval.
type Trend = Vec<(u64, u64)>;

pub(super) struct Sum<'a> {
    query: &'a PastQuery,
    /// The length of an interval, and the number of intervals.
    part: u64,
    parts: usize,
    host: (Totals, Trend),
    replicas: BTreeMap<SlotId, (Totals, Trend)>,
    requests: BTreeMap<ServiceKey, u64>,
    /// The first and the last size of each replica's volumes.
    volumes: BTreeMap<SlotId, (u64, u64)>,
}

impl<'a> Sum<'a> {
    pub(super) fn new(query: &'a PastQuery, now: u64) -> Self {
        let span = now.saturating_sub(query.since);
        let parts = (span / MINUTE_MS).clamp(1, PARTS);
        Self {
            query,
            part: span.div_ceil(parts).max(1),
            parts: usize::try_from(parts).unwrap_or(1),
            host: Default::default(),
            replicas: BTreeMap::new(),
            requests: BTreeMap::new(),
            volumes: BTreeMap::new(),
        }
    }

    /// Adds an hour's totals and CPU samples.
    pub(super) fn add<'h>(
        &mut self,
        hour: &Summary,
        processors: impl Iterator<Item = (u64, Option<&'h SlotId>, u64)>,
    ) {
        self.host.0.add(&hour.host);
        for (slot, used) in &hour.replicas {
            if self.is_wanted(&slot.service) {
                self.replicas.entry(slot.clone()).or_default().0.add(used);
            }
        }
        for (service, count) in &hour.requests {
            if self.is_wanted(service) {
                *self.requests.entry(service.clone()).or_default() += count;
            }
        }
        for (slot, size) in &hour.volumes {
            let size = size.saturating_mul(1 << 10);
            self.volumes.entry(slot.clone()).or_insert((size, 0)).1 = size;
        }
        for (at, slot, cpu) in processors {
            let trend = match slot {
                None => Some(&mut self.host.1),
                Some(slot) => self.replicas.get_mut(slot).map(|(_, trend)| trend),
            };
            let Some(trend) = trend else { continue };
            trend.resize(self.parts, (0, 0));
            let part = at.saturating_sub(self.query.since) / self.part;
            let part = usize::try_from(part).unwrap_or(usize::MAX);
            let (sum, count) = &mut trend[part.min(self.parts - 1)];
            *sum += cpu;
            *count += 1;
        }
    }

    fn is_wanted(&self, service: &ServiceKey) -> bool {
        let namespace = self.query.namespace.as_deref();
        namespace.is_none_or(|namespace| namespace == service.namespace())
            && self.query.service.as_ref().is_none_or(|s| s == service)
    }

    pub(super) fn finish(self, disk: Disk) -> PastUsage {
        let used = |(totals, trend): (Totals, Trend), volumes| Used {
            totals,
            volumes,
            trend: trend.iter().map(|(sum, n)| sum / n.max(&1)).collect(),
        };
        let replicas = self.replicas.into_iter();
        let mut replicas: Vec<_> = replicas
            .map(|(slot, all)| {
                let used = used(all, self.volumes.get(&slot).copied());
                (slot, used)
            })
            .collect();
        replicas.sort_by_key(|(_, used)| Reverse(used.totals.cpu_sum));
        replicas.truncate(MAX_SHOWN);
        PastUsage {
            host: used(self.host, None),
            replicas,
            requests: self.requests.into_iter().collect(),
            disk,
        }
    }
}
