//! The marks by which 0.5.0 judges what a node can do.
//!
//! A node reports a feature level, and two marks among its devices. Specifications ask for those marks by constraints.
//! Every node meets them by now, but they cannot go: 0.5.0 rejects a specification that lacks them, and they are part of
//! the hash of its revision.

use crate::{
    Constraint, ConstraintOp, ContainerOptions, ImageRef, Pod, ServiceIdentity, ServiceSpec,
};

/// The level that a node reports. With a lower one, 0.5.0 would refuse features to the whole cluster.
pub const FEATURE_LEVEL: u32 = 14;

/// Whether a node knows the [`Electorate`](crate::Electorate). 0.5.0 neither asks it nor votes in it.
pub fn knows_electorate(host: &crate::NodeReport) -> bool {
    host.feature_level >= FEATURE_LEVEL
}

fn at_least(mark: &str, generation: u32) -> Constraint {
    let key = format!("{}{mark}", Constraint::DEVICE_PREFIX);
    Constraint::new(key, ConstraintOp::AtLeast, generation.to_string())
}

impl ContainerOptions {
    /// The mark with which a node reports its generation of container options.
    pub const FACT: &'static str = "container-options";

    /// The value of [`Self::FACT`] that a node reports.
    ///
    /// | generation | a specification asks for it with |
    /// |---|---|
    /// | 1, 2, 4 | container options |
    /// | 3 | [many ports](ServiceSpec::has_many_ports) |
    /// | 5 | [a pod](ServiceSpec::has_lost_pod), and nothing else |
    /// | 6 | rules for traffic, or an identity |
    /// | 7 | folders as volumes, or a job on data that fails over |
    /// | 8 | enclosed or delivered folders |
    /// | 9 | an attended job, which 0.5.0 would start without its client |
    pub const GENERATION: u32 = 9;

    /// The constraint that asks for this generation.
    pub fn constraint(generation: u32) -> Constraint {
        at_least(Self::FACT, generation)
    }

    /// The constraints of all generations up to the newest one that these options use.
    pub(crate) fn marks(&self) -> impl Iterator<Item = Constraint> {
        (1..=self.generation()).map(Self::constraint)
    }

    fn generation(&self) -> u32 {
        if self.blkio_config.is_some() || self.has_subpaths() {
            return 4;
        }
        let is_first = self.image_health.is_none()
            && self.network_options.is_empty()
            && self.post_start.is_empty()
            && self.pre_stop.is_empty()
            && self.volume_drivers.is_empty();
        if is_first { 1 } else { 2 }
    }
}

impl ImageRef<'_> {
    /// The mark of a node that fetches registry-less images from other nodes.
    pub const FACT: &'static str = "images";

    /// The value of [`Self::FACT`] that a node reports. It says that the node finds images by their content.
    pub const GENERATION: u32 = 2;

    /// The constraint of a service with a registry-less image.
    pub fn travels() -> Constraint {
        at_least(Self::FACT, 1)
    }
}

impl Pod {
    /// The constraint of every pod.
    pub fn constraint() -> Constraint {
        ContainerOptions::constraint(5)
    }
}

impl ServiceIdentity {
    /// The constraint of every service with an identity.
    pub fn constraint() -> Constraint {
        ContainerOptions::constraint(6)
    }
}

impl ServiceSpec {
    /// Adds the constraint of a service with rules or an identity, and that of an attended job.
    pub fn require_features(&mut self) {
        if self.is_attended() {
            self.require(ContainerOptions::constraint(9));
        }
        if self.traffic.has_rules() || self.identity.is_some() {
            self.require(ContainerOptions::constraint(6));
        }
    }

    /// The constraint that a service with many ports needs, if it is missing.
    pub fn lacks_for_ports(&self) -> Option<Constraint> {
        let constraint = ContainerOptions::constraint(3);
        let lacks = self.has_many_ports() && !self.placement.constraints.contains(&constraint);
        lacks.then_some(constraint)
    }
}
