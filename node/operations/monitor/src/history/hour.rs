//! One hour of resource usage: per minute, and as a summary.

use dunlin_state::model::{ServiceKey, SlotId};
use serde::{Deserialize, Serialize};

use super::{HOUR_MS, InUse};

const MINUTE_MS: u64 = 60_000;

/// Maximum replicas recorded per hour: more than a host should run.
const MAX_REPLICAS: usize = 1_000;

/// Resource usage in one minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Minute {
    pub(super) cpu_millis: u64,
    /// In bytes, like `received` and `sent`.
    pub(super) memory: u64,
    pub(super) received: u64,
    pub(super) sent: u64,
}

/// A service's request counts, one per minute starting at `first`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Requests {
    #[serde(rename = "f")]
    first: u64,
    #[serde(rename = "n")]
    counts: Vec<u64>,
}

/// One value per minute, starting at `first`. Memory and traffic are in KiB.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Series {
    #[serde(rename = "f")]
    first: u64,
    #[serde(rename = "c")]
    cpu: Vec<u64>,
    #[serde(rename = "m")]
    memory: Vec<u64>,
    #[serde(rename = "r", skip_serializing_if = "Vec::is_empty")]
    received: Vec<u64>,
    #[serde(rename = "s", skip_serializing_if = "Vec::is_empty")]
    sent: Vec<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Hour {
    /// Hours since the Unix epoch.
    pub(super) number: u64,
    host: Series,
    /// Disk size, and disk usage at the end of the hour, in MiB.
    disk_size: u64,
    disk: u64,
    #[serde(with = "slots")]
    replicas: Vec<(SlotId, Series)>,
    requests: Vec<(ServiceKey, Requests)>,
    /// The size of each replica's volumes, in KiB.
    #[serde(with = "slots", skip_serializing_if = "Vec::is_empty")]
    pub(super) volumes: Vec<(SlotId, u64)>,
}

/// The totals of one or more hours.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Summary {
    pub(super) number: u64,
    pub(super) host: Totals,
    pub(super) disk_size: u64,
    pub(super) disk: u64,
    #[serde(with = "slots")]
    pub(super) replicas: Vec<(SlotId, Totals)>,
    pub(super) requests: Vec<(ServiceKey, u64)>,
    #[serde(with = "slots", skip_serializing_if = "Vec::is_empty")]
    pub(super) volumes: Vec<(SlotId, u64)>,
}

/// Sums and peaks over minutes. Memory and traffic are in KiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u64; 7]", into = "[u64; 7]")]
pub struct Totals {
    pub(crate) minutes: u64,
    pub(crate) cpu_sum: u64,
    pub(crate) cpu_peak: u64,
    pub(crate) memory_sum: u64,
    pub(crate) memory_peak: u64,
    pub received: u64,
    pub sent: u64,
}

impl From<[u64; 7]> for Totals {
    fn from(all: [u64; 7]) -> Self {
        let [
            minutes,
            cpu_sum,
            cpu_peak,
            memory_sum,
            memory_peak,
            received,
            sent,
        ] = all;
        Self {
            minutes,
            cpu_sum,
            cpu_peak,
            memory_sum,
            memory_peak,
            received,
            sent,
        }
    }
}

impl From<Totals> for [u64; 7] {
    fn from(all: Totals) -> Self {
        [
            all.minutes,
            all.cpu_sum,
            all.cpu_peak,
            all.memory_sum,
            all.memory_peak,
            all.received,
            all.sent,
        ]
    }
}

/// Serializes replicas with short names. A month of a hundred replicas has 72,000 entries.
mod slots {
    use dunlin_state::model::{Slot, SlotId};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<T: Serialize, S: Serializer>(
        all: &[(SlotId, T)],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(all.iter().map(|(slot, value)| (text(slot), value)))
    }

    pub(super) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<(SlotId, T)>, D::Error> {
        let all = Vec::<(String, T)>::deserialize(from)?;
        let known = all
            .into_iter()
            .filter_map(|(name, value)| Some((read(&name)?, value)));
        Ok(known.collect())
    }

    fn text(SlotId { service, slot }: &SlotId) -> String {
        match slot {
            Slot::Replica(index) => format!("{service}.{index}"),
            Slot::Node(node) => format!("{service}.{node}"),
        }
    }

    fn read(name: &str) -> Option<SlotId> {
        let (service, slot) = name.rsplit_once('.')?;
        let slot = match slot.parse() {
            Ok(index) => Slot::Replica(index),
            Err(_no_number) => Slot::Node(slot.parse().ok()?),
        };
        let service = service.parse().ok()?;
        Some(SlotId { service, slot })
    }
}

impl Summary {
    /// Like [`Hour::processors`], with one sample per hour: the average, at the middle of the hour.
    pub(super) fn processors(&self) -> impl Iterator<Item = (u64, Option<&SlotId>, u64)> {
        let replicas = self.replicas.iter();
        let replicas = replicas.map(|(slot, used)| (Some(slot), used));
        let all = replicas.chain([(None, &self.host)]);
        all.map(move |(slot, used)| (self.number * HOUR_MS + HOUR_MS / 2, slot, used.cpu()))
    }
}

impl Totals {
    pub fn add(&mut self, more: &Self) {
        self.minutes += more.minutes;
        self.cpu_sum += more.cpu_sum;
        self.cpu_peak = self.cpu_peak.max(more.cpu_peak);
        self.memory_sum += more.memory_sum;
        self.memory_peak = self.memory_peak.max(more.memory_peak);
        self.received += more.received;
        self.sent += more.sent;
    }

    /// Average millicores.
    pub(crate) fn cpu(&self) -> u64 {
        self.cpu_sum / self.minutes.max(1)
    }

    /// Average bytes.
    pub fn memory(&self) -> u64 {
        (self.memory_sum / self.minutes.max(1)) << 10
    }
}

/// Sets a minute's value. A minute is skipped if the host was suspended, and repeats if the clock is set back.
fn set(values: &mut Vec<u64>, first: u64, minute: u64, value: u64) {
    let at = usize::try_from(minute.saturating_sub(first)).unwrap_or(0);
    let at = at.min(59);
    if values.len() <= at {
        values.resize(at + 1, 0);
    }
    values[at] = value;
}

/// The values from `minute` on.
fn rest(values: &[u64], first: u64, minute: u64) -> Vec<u64> {
    let skip = usize::try_from(minute.saturating_sub(first)).unwrap_or(usize::MAX);
    values.get(skip..).unwrap_or_default().to_vec()
}

impl Series {
    fn push(&mut self, minute: u64, used: Minute) {
        if self.cpu.is_empty() {
            self.first = minute;
        }
        for (values, value) in [
            (&mut self.cpu, used.cpu_millis),
            (&mut self.memory, used.memory >> 10),
            (&mut self.received, used.received >> 10),
            (&mut self.sent, used.sent >> 10),
        ] {
            set(values, self.first, minute, value);
        }
    }

    fn since(&self, minute: u64) -> Self {
        let cut = |values: &[u64]| rest(values, self.first, minute);
        Self {
            first: self.first.max(minute),
            cpu: cut(&self.cpu),
            memory: cut(&self.memory),
            received: cut(&self.received),
            sent: cut(&self.sent),
        }
    }

    fn totals(&self) -> Totals {
        let peak = |values: &[u64]| values.iter().max().copied().unwrap_or(0);
        Totals {
            minutes: self.cpu.len() as u64,
            cpu_sum: self.cpu.iter().sum(),
            cpu_peak: peak(&self.cpu),
            memory_sum: self.memory.iter().sum(),
            memory_peak: peak(&self.memory),
            received: self.received.iter().sum(),
            sent: self.sent.iter().sum(),
        }
    }
}

impl Hour {
    pub(super) fn at(now: u64) -> Self {
        Self {
            number: now / HOUR_MS,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.host.cpu.is_empty()
    }

    pub(super) fn add_host(&mut self, now: u64, used: Minute, (size, disk): (u64, u64)) {
        self.host.push(now % HOUR_MS / MINUTE_MS, used);
        (self.disk_size, self.disk) = (size >> 20, disk >> 20);
    }

    pub(super) fn add_replica(&mut self, now: u64, slot: &SlotId, used: Minute) {
        let minute = now % HOUR_MS / MINUTE_MS;
        let known = self.replicas.iter_mut().find(|(known, _)| known == slot);
        if let Some((_, series)) = known {
            series.push(minute, used);
        } else if self.replicas.len() < MAX_REPLICAS {
            let mut series = Series::default();
            series.push(minute, used);
            self.replicas.push((slot.clone(), series));
        }
    }

    pub(super) fn add_requests(&mut self, now: u64, service: &ServiceKey, count: u64) {
        let minute = now % HOUR_MS / MINUTE_MS;
        let known = self.requests.iter_mut().find(|(known, _)| known == service);
        if let Some((_, known)) = known {
            set(&mut known.counts, known.first, minute, count);
        } else if count > 0 && self.requests.len() < MAX_REPLICAS {
            let new = Requests {
                first: minute,
                counts: vec![count],
            };
            self.requests.push((service.clone(), new));
        }
    }

    /// The part of this hour from `since` on.
    pub(super) fn since(&self, since: u64) -> Self {
        if self.number * HOUR_MS >= since {
            return self.clone();
        }
        let minute = (since - self.number * HOUR_MS).div_ceil(MINUTE_MS);
        let replicas = self.replicas.iter();
        let replicas = replicas.map(|(slot, series)| (slot.clone(), series.since(minute)));
        let requests = self.requests.iter().map(|(service, known)| {
            let left = Requests {
                first: known.first.max(minute),
                counts: rest(&known.counts, known.first, minute),
            };
            (service.clone(), left)
        });
        Self {
            host: self.host.since(minute),
            replicas: replicas
                .filter(|(_, series)| !series.cpu.is_empty())
                .collect(),
            requests: requests.collect(),
            ..self.clone()
        }
    }

    /// CPU samples per minute: the time, the replica (`None` for the host) and the millicores.
    pub(super) fn processors(&self) -> impl Iterator<Item = (u64, Option<&SlotId>, u64)> {
        let replicas = self.replicas.iter();
        let replicas = replicas.map(|(slot, series)| (Some(slot), series));
        let all = replicas.chain([(None, &self.host)]);
        all.flat_map(move |(slot, series)| {
            let minutes = (series.first..).zip(&series.cpu);
            let start = self.number * HOUR_MS;
            minutes.map(move |(minute, cpu)| {
                let at = start + minute * MINUTE_MS;
                (at, slot, *cpu)
            })
        })
    }

    pub(super) fn summary(&self) -> Summary {
        let (replicas, requests) = (self.replicas.iter(), self.requests.iter());
        Summary {
            number: self.number,
            host: self.host.totals(),
            disk_size: self.disk_size,
            disk: self.disk,
            volumes: self.volumes.clone(),
            replicas: replicas
                .map(|(slot, series)| (slot.clone(), series.totals()))
                .collect(),
            requests: requests
                .map(|(service, known)| (service.clone(), known.counts.iter().sum()))
                .collect(),
        }
    }

    pub(super) fn last(&self) -> Option<InUse> {
        Some(InUse {
            cpu_millis: *self.host.cpu.last()?,
            memory: self.host.memory.last()? << 10,
            disk: self.disk << 20,
        })
    }
}
