//! Keeps a service on the nodes whose container engine supports its options.

use super::ContainerOptions;
use crate::{Constraint, ConstraintOp};

impl ContainerOptions {
    /// The constraints that a service with these options must have.
    pub fn constraints(&self) -> Vec<Constraint> {
        let engine = self.has_subpaths().then(Self::with_subpaths);
        self.marks().chain(engine).collect()
    }

    /// The constraint for a service that mounts subpaths of volumes: older engines would mount the whole volume.
    pub fn with_subpaths() -> Constraint {
        Constraint::new("node.engine", ConstraintOp::AtLeast, "26")
    }

    pub(crate) fn has_subpaths(&self) -> bool {
        let mut mounts = self.mounts.values();
        mounts.any(|mount| !mount.subpath.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ServiceSpec;

    #[test]
    fn options_bring_their_constraints() {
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
