//! `deploy.resources.reservations.generic_resources`: Swarm's counts of resources that nodes are configured to offer.

use dunlin_state::model::{Constraint, ConstraintOp, DeviceRequest};

use super::read::View;
use super::report::Report;
use super::support::{DISCRETE, GENERIC};

/// The resources that a service reserves through these entries.
#[derive(Debug, Default)]
pub(super) struct Generic {
    pub(super) gpus: Vec<DeviceRequest>,
    /// Constraints for all other resources. A node declares its amount of each in a label.
    pub(super) constraints: Vec<Constraint>,
}

pub(super) fn read(report: &mut Report, view: &View<'_>) -> Generic {
    let mut found = Generic::default();
    for item in report.list(view) {
        for (key, field) in report.section(&item, &GENERIC) {
            match key {
                "discrete_resource_spec" => found.add(report, &field),
                _ => report.unhandled(&field),
            }
        }
    }
    found
}

impl Generic {
    fn add(&mut self, report: &mut Report, view: &View<'_>) {
        let (mut kind, mut value) = (None, None);
        for (key, field) in report.section(view, &DISCRETE) {
            match key {
                "kind" => kind = report.given(&field).map(str::to_owned),
                "value" => value = report.number::<u32>(&field, 1, 1_000),
                _ => report.unhandled(&field),
            }
        }
        let (Some(kind), Some(value)) = (kind, value) else {
            let hint = "write 'kind: gpu' and 'value: 1'";
            return report.fault_hint(view, "a resource has a kind and a number", hint);
        };
        if kind.to_ascii_lowercase().contains("gpu") {
            let is_of_nvidia = kind.to_ascii_lowercase().contains("nvidia");
            self.gpus.push(DeviceRequest {
                capabilities: vec!["gpu".to_owned()],
                count: Some(i64::from(value)),
                driver: is_of_nvidia.then(|| "nvidia".to_owned()),
                ..DeviceRequest::default()
            });
            return;
        }
        let key = format!("{}{kind}", Constraint::LABEL_PREFIX);
        let constraint = Constraint::new(key, ConstraintOp::AtLeast, value.to_string());
        match constraint.to_string().parse() {
            Ok(constraint) => self.constraints.push(constraint),
            Err(_fault) => report.fault(view, format!("'{kind}' cannot be the label of a node")),
        }
    }
}
