//! Checks a service against its limits and against the other services of a draft.

use super::Draft;
use crate::desired::command::Command;
use crate::desired::depend::{affinity_cycle, dependency_cycle};
use crate::desired::published::PublishedPorts;
use crate::desired::rejection::Rejection;
use crate::desired::validate::{MAX_REPLICAS, SpecFault};
use crate::model::{HostPort, ServiceKey, ServiceSpec};

impl Draft {
    pub(super) fn check_dependencies(&self, command: &Command) -> Result<(), Rejection> {
        let Command::Deploy { service, .. } = command else {
            return Ok(());
        };
        let spec = |key: &ServiceKey| self.desired.services.get(key).map(|s| &*s.spec);
        if let Some(cycle) = dependency_cycle(service, spec) {
            return Err(Rejection::DependencyCycle(cycle));
        }
        match affinity_cycle(service, spec) {
            Some(cycle) => Err(Rejection::AffinityCycle(cycle)),
            None => Ok(()),
        }
    }

    pub(super) fn check_hosts(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        match self.host_clash(key, spec) {
            None => Ok(()),
            Some((host, holder)) => Err(Rejection::InvalidSpec {
                service: key.clone(),
                fault: SpecFault::HostTaken {
                    host: host.to_owned(),
                    holder: holder.clone(),
                },
            }),
        }
    }

    pub(super) fn check_published(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        if !spec.ports.iter().any(|port| port.published.is_some()) {
            return Ok(());
        }
        let ports = self.ports.get_or_init(|| PublishedPorts::of(&self.desired));
        match ports.clash(&self.desired, (key, spec)) {
            None => Ok(()),
            Some((HostPort { port, protocol }, holder)) => Err(Rejection::PortTaken {
                service: key.clone(),
                port,
                protocol,
                holder: holder.clone(),
            }),
        }
    }
}

pub(super) fn check_replicas(service: &ServiceKey, replicas: u32) -> Result<(), Rejection> {
    if replicas > MAX_REPLICAS {
        return Err(Rejection::TooManyReplicas {
            service: service.clone(),
            replicas,
        });
    }
    Ok(())
}
