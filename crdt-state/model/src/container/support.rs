//! Keeps a service on the nodes whose release and container engine support its options.

use super::ContainerOptions;
use crate::{Constraint, ConstraintOp};

impl ContainerOptions {
    /// The fact with which a node reports that it supports these options. Earlier releases would start a replica
    /// without the options, and so without their protection, but they do honour constraints.
    pub const FACT: &'static str = "container-options";

    /// Newest generation of container options that this release supports. Generation 3 added support for services with
    /// [many ports](ServiceSpec::has_many_ports). Generation 5 [marks pods](ServiceSpec::has_lost_pod), and nothing else.
    /// Generation 7 added folders as volumes, and jobs on data that fails over. Generation 8 added enclosed and
    /// delivered folders.
    pub const GENERATION: u32 = 8;

    /// The constraints that keep a service with these options on nodes that support them. There is one per generation,
    /// because an earlier release rejects a specification that lacks the constraint of its own generation.
    pub fn constraints(&self) -> Vec<Constraint> {
        let generations = (1..=self.generation()).map(Self::constraint);
        let engine = self.has_subpaths().then(Self::with_subpaths);
        generations.chain(engine).collect()
    }

    /// The constraint for a service that mounts subpaths of volumes: older engines would mount the whole volume.
    pub fn with_subpaths() -> Constraint {
        Constraint::new("node.engine", ConstraintOp::AtLeast, "26")
    }

    fn has_subpaths(&self) -> bool {
        let mut mounts = self.mounts.values();
        mounts.any(|mount| !mount.subpath.is_empty())
    }

    /// The constraint that keeps a service on nodes that support the options of this generation.
    pub fn constraint(generation: u32) -> Constraint {
        let key = format!("{}{}", Constraint::DEVICE_PREFIX, Self::FACT);
        Constraint::new(key, ConstraintOp::AtLeast, generation.to_string())
    }

    /// The oldest generation that supports all options in use.
    fn generation(&self) -> u32 {
        let Self {
            blkio_config,
            image_health,
            network_options,
            post_start,
            pre_stop,
            volume_drivers,
            ..
        } = self;
        if blkio_config.is_some() || self.has_subpaths() {
            return 4;
        }
        let is_first = image_health.is_none()
            && network_options.is_empty()
            && post_start.is_empty()
            && pre_stop.is_empty()
            && volume_drivers.is_empty();
        if is_first { 1 } else { 2 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServiceSpec;

    #[test]
    fn nodes_that_do_not_know_an_option_do_not_get_the_service() {
        let constraints = |json: serde_json::Value| {
            let options: ContainerOptions = serde_json::from_value(json).unwrap();
            let mut spec = ServiceSpec::default();
            options.put_into(&mut spec);
            let all = spec.placement.constraints.iter();
            all.map(ToString::to_string).collect::<Vec<_>>()
        };
        let first = "node.devices.container-options >= 1";
        let second = "node.devices.container-options >= 2";
        let old = serde_json::json!({"read_only": true});
        assert_eq!(constraints(old), [first]);
        let new = serde_json::json!({"network_options": {"back": {"internal": true}}});
        assert_eq!(constraints(new), [first, second]);
        let newest = serde_json::json!({"mounts": {"/data": {"subpath": "a"}}});
        let newest = constraints(newest);
        assert_eq!(newest.len(), 5);
        assert_eq!(newest[4], "node.engine >= 26");
    }
}
