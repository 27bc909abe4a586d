//! A person or a tool has stopped a replica's container with `docker stop`.
//!
//! Under Docker Compose it stays stopped, and backup tools rely on that while they copy its files. Swarm and Kubernetes
//! start it again.

use dunlin_state::model::{Phase, ServiceSpec};

use super::{LocalReplica, Stage, Surroundings};
use crate::io::WorkloadId;

const STOPPED: &str = "was stopped with `docker stop`; it runs again after `docker start` or `dunlin restart`, or in an hour";

impl LocalReplica {
    pub(super) fn on_stopped_outside(&mut self, id: &WorkloadId, around: &mut Surroundings<'_>) {
        if self.id() != *id {
            return;
        }
        let is_kept = matches!(self.stage, Stage::Running { .. })
            && self.detached.as_ref() != Some(id)
            && self.spec.as_deref().is_some_and(stays_stopped);
        if !is_kept {
            // The runtime then reports the exit, and the restart policy applies.
            return around.order(self.stop_command());
        }
        self.set_dead();
        // The runtime reports a start or an exit, as it does for any attempt that is starting.
        self.stage = Stage::Starting {
            asked: around.now.mono,
        };
        self.claim.phase = Phase::BackOff;
        self.say(STOPPED);
        around.report();
        self.set_timer(around);
        let slot = &self.claim.slot;
        around.event(slot, true, format!("{slot} {STOPPED}"));
    }
}

fn stays_stopped(spec: &ServiceSpec) -> bool {
    let project = spec.policy.project.as_ref();
    project.is_some_and(|name| !name.is_empty())
        && spec.policy.docker.is_none()
        && spec.job.is_none()
        && spec.pod.is_none()
        && !spec.is_of_kubernetes()
}
