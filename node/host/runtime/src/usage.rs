//! A replica's resource usage, as its runtime reports it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A replica's usage counters at one point in time. Unknown values are absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// CPU time since the start, in microseconds.
    pub cpu_us: Option<u64>,
    /// Current memory use in bytes, without caches that the kernel could drop at once.
    pub memory: Option<u64>,
    pub processes: Option<u64>,
    /// Bytes received and sent since the start. Absent for processes, which share their host's network.
    pub network: Option<(u64, u64)>,
}

impl Usage {
    /// Average CPU use since an earlier sample, in thousandths of a core. `None` if the replica was restarted in
    /// between.
    pub fn cpu_millis_since(&self, before: &Self, passed: Duration) -> Option<u64> {
        let used = self.cpu_us?.checked_sub(before.cpu_us?)?;
        let micros = u64::try_from(passed.as_micros()).ok()?.max(1);
        Some(used.saturating_mul(1_000) / micros)
    }
}

impl Usage {
    /// The containers of a pod share one network, whose traffic counts once.
    pub(crate) fn add_sidecar(&mut self, other: Self) {
        for (own, more) in [
            (&mut self.cpu_us, other.cpu_us),
            (&mut self.memory, other.memory),
            (&mut self.processes, other.processes),
        ] {
            *own = own.map(|own| own.saturating_add(more.unwrap_or(0)));
        }
        self.network = self.network.max(other.network);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(cpu_us: u64) -> Usage {
        Usage {
            cpu_us: Some(cpu_us),
            ..Usage::default()
        }
    }

    #[test]
    fn the_rate_is_what_was_used_meanwhile() {
        let second = Duration::from_secs(1);
        assert_eq!(
            used(1_500_500).cpu_millis_since(&used(500), second),
            Some(1_500)
        );
        assert_eq!(used(0).cpu_millis_since(&used(0), second), Some(0));
        assert_eq!(
            used(4).cpu_millis_since(&used(5), second),
            None,
            "started anew"
        );
        assert_eq!(Usage::default().cpu_millis_since(&used(5), second), None);
        assert_eq!(
            used(7).cpu_millis_since(&used(0), Duration::ZERO),
            Some(7_000)
        );
    }
}
