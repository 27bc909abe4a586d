//! What earlier releases have deployed through Docker's API.
//!
//! They mounted an engine's volume under another name and as a cache, so no guard of data applied to it.

use dunlin_state::model::{Constraint, ConstraintOp, DockerRecord, NodeId, ServiceSpec, VolumeId};

use crate::cluster::{Cluster, DEFAULT, Listed};
use crate::derive;
use crate::networks::Overlays;

/// Makes one such volume of a service an ordinary one.
pub struct Migration {
    pub service: Listed,
    pub volume: VolumeId,
    /// The nodes whose engines had the volume when the service was deployed.
    pub holders: Vec<NodeId>,
    pub spec: ServiceSpec,
}

pub(crate) fn on_holders(holders: &[NodeId]) -> Constraint {
    Constraint::new(
        "node.id",
        ConstraintOp::In,
        Vec::from_iter(holders.iter().map(NodeId::to_string)).join(", "),
    )
}

impl Cluster {
    /// A rollout that has not ended could still go back to the old mount by itself, so its service waits.
    pub fn migrations(&self) -> Vec<Migration> {
        let settled = self.services().filter(|one| {
            one.service.rollout.previous.is_none()
                || one.service.rollout.done
                || one.service.is_job()
        });
        let each = settled.flat_map(|listed| {
            let volumes = listed
                .service
                .spec
                .policy
                .docker
                .iter()
                .flat_map(|record| &record.engine_volumes);
            Vec::from_iter(
                volumes.filter_map(|(name, holders)| self.migration(&listed, name, holders)),
            )
        });
        each.collect()
    }

    fn migration(&self, listed: &Listed, name: &str, holders: &[NodeId]) -> Option<Migration> {
        let (mut spec, old, own) = (
            ServiceSpec::clone(&listed.service.spec),
            format!("{}{name}", DockerRecord::OF_ENGINE),
            listed.key.namespace(),
        );
        let is_own = name.starts_with(&format!("{}_", listed.stack().unwrap_or_default()))
            || self.homes(name).contains(own);
        let home = if is_own { own } else { DEFAULT };
        let was_intact = spec.policy.docker.as_ref()?.basis == derive::basis(&spec);
        let mut options = spec.container.take()?;
        // The operator of a namespace can forge a record, but cannot name a driver.
        options
            .volume_drivers
            .remove(&old)
            .filter(|driver| driver.driver == DockerRecord::ENGINE_VOLUME)?;
        options.put_into(&mut spec);
        for mount in spec.volumes.iter_mut().filter(|mount| mount.source == old) {
            mount.source = if home == own {
                name.to_owned()
            } else {
                format!("{home}/{name}")
            };
            mount.allow_empty = false;
        }
        if let Some(at) = spec
            .placement
            .constraints
            .iter()
            .position(|one| *one == on_holders(holders))
        {
            spec.placement.constraints.remove(at);
        }
        let basis = derive::basis(&spec);
        let record = spec.policy.docker.as_mut()?;
        record.engine_volumes.remove(name);
        if was_intact {
            record.basis = basis;
        }
        Some(Migration {
            service: listed.clone(),
            volume: VolumeId::new(home, name, None).ok()?,
            holders: holders.to_vec(),
            spec,
        })
    }
}

/// Earlier releases could give a project both kinds of network under one name. Deploys bring it to the shared one, which
/// keeps the name.
pub(crate) fn rename_twins(all: &mut Overlays) {
    let twins: Vec<String> = all
        .values()
        .filter(|one| !one.full.starts_with('*') && all.contains_key(&format!("*/{}", one.name)))
        .map(|one| one.full.clone())
        .collect();
    for full in twins {
        all.entry(full)
            .and_modify(|one| one.name = one.full.replace('/', "."));
    }
}
