//! A standby's probes for the address that another node holds.

use std::net::IpAddr;

use dunlin_base::host::subnets::Subnet;
use dunlin_core::hosts::floating::Hearing;
use tokio::task::{JoinHandle, spawn_blocking};

use super::{QUICK, neighbours};

#[derive(Default)]
pub(super) struct Watch {
    probe: Option<JoinHandle<bool>>,
    /// In milliseconds of the monotonic clock.
    probe_at: u64,
}

impl Watch {
    /// Starts and collects probes, without waiting for one.
    pub(super) async fn follow(
        &mut self,
        hearing: &mut Hearing,
        (subnet, address): (Subnet, IpAddr),
        now: u64,
    ) {
        if let Some(probe) = self.probe.take_if(|probe| probe.is_finished()) {
            self.probe_at = now + hearing.probed(probe.await.unwrap_or(false), now);
        } else if self.probe.is_none() && self.probe_at <= now {
            // A probe that cannot be sent shows a broken link too.
            let is_answered =
                move || matches!(neighbours::probe(&subnet, address, QUICK), Ok(Some(_)));
            self.probe = Some(spawn_blocking(is_answered));
        }
    }
}
