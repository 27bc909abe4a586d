//! The variables by which Kubernetes tells a container of the Services in its namespace.

use std::collections::BTreeMap;

use dunlin_state::desired::Desired;

pub(super) fn variables(namespace: &str, desired: &Desired) -> BTreeMap<String, String> {
    let services = desired.services.iter();
    let near = services.filter(|(key, _)| key.namespace() == namespace);
    let mut variables = BTreeMap::new();
    for (name, part) in near.flat_map(|(_, service)| &service.spec.traffic.endpoints) {
        if let Some(first) = part.ports.first().filter(|_| !part.headless) {
            let stem = name.to_ascii_uppercase().replace('-', "_");
            variables.insert(format!("{stem}_SERVICE_HOST"), name.clone());
            variables.insert(format!("{stem}_SERVICE_PORT"), first.port.to_string());
        }
    }
    variables
}
