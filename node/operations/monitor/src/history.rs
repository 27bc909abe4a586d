//! Resource usage history of this host and its replicas: per minute for a day, per hour for a month.
//!
//! The current hour is in memory, 1 KB per replica, and is written when it ends or the daemon stops. Both journals have
//! a fixed size, so more replicas mean a shorter history.

mod hour;
mod line;
mod record;
mod sum;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_base::journal::Journal;
use dunlin_state::model::{ServiceKey, SlotId};
use serde::{Deserialize, Serialize};

use self::hour::{Hour, Summary, Totals};
use self::line::{line, lines};
use self::sum::Sum;

pub(crate) use record::record;

const MINUTES: &str = "usage-minutes.log";
const HOURS: &str = "usage-hours.log";

/// Size of each of the two per-minute files. A day of a hundred replicas fills one.
const MINUTES_BYTES: u64 = 1024 * 1024;

/// Size of each of the two per-hour files. A month of a hundred replicas fills one.
const HOURS_BYTES: u64 = 2 * 1024 * 1024;

const HOUR_MS: u64 = 3_600_000;

/// Queries that reach back at most this many milliseconds use the per-minute data.
const BY_MINUTE_MS: u64 = 26 * HOUR_MS;

/// Hours of history used to estimate how fast the disk fills.
const TREND_HOURS: u64 = 72;

/// Minimum hours of history before the estimate may raise an alert.
const CERTAIN_HOURS: usize = 24;

#[derive(Debug, Clone)]
pub struct History(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    open: Mutex<Hour>,
    minutes: Journal,
    hours: Journal,
    /// The cached forecast: the hour in which it was computed, and the time until the disk is full.
    forecast: Mutex<(u64, Option<u64>)>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PastQuery {
    /// Milliseconds since the Unix epoch.
    pub since: u64,
    pub namespace: Option<String>,
    pub service: Option<ServiceKey>,
}

/// Resource usage over a period.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PastUsage {
    pub host: Used,
    pub replicas: Vec<(SlotId, Used)>,
    /// Requests through the proxies of this node, by service.
    pub requests: Vec<(ServiceKey, u64)>,
    pub disk: Disk,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Used {
    pub totals: Totals,
    /// Millicores in equal time intervals, oldest first.
    pub(crate) trend: Vec<u64>,
    /// Bytes in a replica's volumes at the start and at the end of the period.
    pub volumes: Option<(u64, u64)>,
}

/// Disk usage, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    pub size: u64,
    pub used: u64,
    /// Milliseconds until the disk is full at the rate of the last days.
    pub(crate) full_in: Option<u64>,
}

/// A host's current resource usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InUse {
    pub(crate) cpu_millis: u64,
    pub memory: u64,
    pub disk: u64,
}

impl History {
    pub fn open(dir: &Path) -> Self {
        Self(Arc::new(Inner {
            open: Mutex::default(),
            minutes: Journal::new(dir.join(MINUTES), MINUTES_BYTES),
            hours: Journal::new(dir.join(HOURS), HOURS_BYTES),
            forecast: Mutex::default(),
        }))
    }

    pub fn forget(dir: &Path) {
        Journal::forget(&dir.join(MINUTES));
        Journal::forget(&dir.join(HOURS));
    }

    fn hour(&self) -> MutexGuard<'_, Hour> {
        self.0.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Usage in the last minute; `None` during the first minute.
    pub fn in_use(&self) -> Option<InUse> {
        self.hour().last()
    }

    /// Bytes in the volumes of each replica that has any, as measured within this hour.
    pub fn volumes(&self) -> BTreeMap<SlotId, u64> {
        let volumes = self.hour().volumes.clone().into_iter();
        volumes.map(|(slot, size)| (slot, size << 10)).collect()
    }

    /// Appends a finished hour to the journals.
    fn write(&self, hour: &Hour) -> std::io::Result<()> {
        if hour.is_empty() {
            return Ok(());
        }
        self.0.minutes.append(&line(hour))?;
        self.0.hours.append(&line(&hour.summary()))
    }

    /// Resource usage since `query.since`. Reads from disk.
    pub fn look_back(&self, query: &PastQuery, now: u64) -> PastUsage {
        let first = query.since / HOUR_MS;
        let open = self.hour().clone();
        let hours = self.summaries(&open);
        let mut sum = Sum::new(query, now);
        if now.saturating_sub(query.since) <= BY_MINUTE_MS {
            let kept = self.0.minutes.read();
            let kept = lines::<Hour>(&kept).filter(|hour| hour.number >= first);
            for hour in kept.chain([open]) {
                let hour = hour.since(query.since);
                sum.add(&hour.summary(), hour.processors());
            }
        } else {
            for hour in hours.iter().filter(|hour| hour.number >= first) {
                sum.add(hour, hour.processors());
            }
        }
        sum.finish(disk(&hours, now))
    }

    /// Milliseconds until the disk is full, if there is at least a day of history. Reads from disk once an hour.
    pub(crate) fn disk_full_in(&self, now: u64) -> Option<u64> {
        let number = now / HOUR_MS;
        let forecast = self.0.forecast.lock();
        let mut forecast = forecast.unwrap_or_else(PoisonError::into_inner);
        if forecast.0 != number {
            let hours = self.summaries(&Hour::default());
            let is_certain = hours.len() >= CERTAIN_HOURS;
            let full_in = is_certain.then(|| disk(&hours, now).full_in);
            *forecast = (number, full_in.flatten());
        }
        forecast.1
    }

    fn summaries(&self, open: &Hour) -> Vec<Summary> {
        let kept = self.0.hours.read();
        let mut hours: Vec<_> = lines::<Summary>(&kept).collect();
        if !open.is_empty() {
            hours.push(open.summary());
        }
        hours
    }
}

/// Current disk usage, and when the disk will be full by linear extrapolation of the last days.
fn disk(hours: &[Summary], now: u64) -> Disk {
    let Some(last) = hours.last() else {
        return Disk::default();
    };
    let first = (now / HOUR_MS).saturating_sub(TREND_HOURS);
    let points: Vec<(f64, f64)> = hours
        .iter()
        .filter(|hour| hour.number >= first && hour.disk_size == last.disk_size)
        .map(|hour| ((hour.number - first) as f64, hour.disk as f64))
        .collect();
    let left = last.disk_size.saturating_sub(last.disk) as f64;
    let hours = slope(&points)
        .filter(|slope| *slope > 0.0)
        .map(|slope| left / slope);
    Disk {
        size: last.disk_size << 20,
        used: last.disk << 20,
        // A forecast beyond a year is meaningless.
        full_in: hours
            .filter(|hours| *hours < 8_760.0)
            .map(|hours| (hours * HOUR_MS as f64) as u64),
    }
}

/// The slope of the least-squares line; `None` if there are too few points.
fn slope(points: &[(f64, f64)]) -> Option<f64> {
    const LEAST: usize = 6;
    if points.len() < LEAST {
        return None;
    }
    let count = points.len() as f64;
    let mean = |read: fn(&(f64, f64)) -> f64| points.iter().map(read).sum::<f64>() / count;
    let (x, y) = (mean(|point| point.0), mean(|point| point.1));
    let along = points
        .iter()
        .map(|point| (point.0 - x) * (point.1 - y))
        .sum::<f64>();
    let across = points
        .iter()
        .map(|point| (point.0 - x).powi(2))
        .sum::<f64>();
    (across > 0.0).then(|| along / across)
}
