//! What a replica is expected to use, and the reservations that follow from it.

use serde::{Deserialize, Serialize};

use super::{Resources, ServiceSpec};

/// One value for each hour of the day in UTC.
pub type Hours = [u32; 24];

/// A replica's mean use by the hour. An hour that was never measured is assumed to be like the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DailyUse {
    /// Thousandths of a core.
    pub cpu: Hours,
    /// MiB.
    pub memory: Hours,
    /// Mbit/s in the busier direction.
    pub network: Hours,
    /// One bit for each hour that was measured to its end.
    pub measured: u32,
}

impl DailyUse {
    pub fn rows(&self) -> [&Hours; 3] {
        [&self.cpu, &self.memory, &self.network]
    }

    pub fn rows_mut(&mut self) -> [&mut Hours; 3] {
        [&mut self.cpu, &mut self.memory, &mut self.network]
    }

    /// The values of the busiest hours, in the order of [`Self::rows`].
    pub fn peaks(&self) -> [u64; 3] {
        self.rows()
            .map(|row| row.iter().copied().max().unwrap_or(0).into())
    }
}

/// The reservation for a replica that uses this much at most: a fifth more, rounded up.
pub fn advised_reservation(cpu_millis: u64, memory: u64) -> Resources {
    let advise = |used: u64, step: u64| {
        used.saturating_add(used / 5)
            .div_ceil(step)
            .max(1)
            .saturating_mul(step)
    };
    Resources {
        cpu_millis: advise(cpu_millis, 10),
        memory: advise(memory, 16 << 20),
        disk: 0,
    }
}

/// Bounds within which a node lets a replica's reservation follow its use. A resource with a maximum of zero keeps
/// the reservation of the specification.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ReservationBounds {
    /// The least that a replica reserves.
    pub min: Resources,
    /// The most that a replica reserves.
    pub max: Resources,
}

impl ReservationBounds {
    pub fn apply(self, wanted: Resources, specified: Resources) -> Resources {
        let bound = |of: fn(Resources) -> u64| match of(self.max) {
            0 => of(specified),
            max => of(wanted).max(of(self.min)).min(max),
        };
        Resources {
            cpu_millis: bound(|all| all.cpu_millis),
            memory: bound(|all| all.memory),
            disk: specified.disk,
        }
    }
}

/// Bounds within which a node lets a replica's limits follow its use. A resource with a maximum of zero keeps the
/// limit of the specification.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct LimitBounds {
    /// The lowest limits.
    pub min: Resources,
    /// The highest limits, with which a replica starts.
    pub max: Resources,
    /// Milliseconds for which the use must stay low before a limit falls; an hour when absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub down_window_ms: Option<u64>,
}

impl LimitBounds {
    pub fn apply(self, wanted: Resources, specified: Resources) -> Resources {
        let Self { min, max, .. } = self;
        ReservationBounds { min, max }.apply(wanted, specified)
    }
}

impl ServiceSpec {
    /// What a replica with this use reserves once it has been measured, if its node has the room.
    pub fn settled_reservation(&self, expected: Option<&DailyUse>) -> Resources {
        self.policy.reservations.map_or(self.reservation, |bounds| {
            let [cpu_millis, mib, _] = expected.map_or([0; 3], DailyUse::peaks);
            bounds.apply(advised_reservation(cpu_millis, mib << 20), self.reservation)
        })
    }
}
