//! Environment variables that every replica gets, in any runtime.

use std::collections::BTreeMap;

use dunlin_state::model::Task;
use dunlin_workloads::Workload;

/// The `PATH` of a replica when the daemon has none: Docker's default.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A replica's environment, in increasing precedence: job outputs, the specification's environment, and Dunlin's own
/// variables, which programs can therefore rely on.
pub(super) fn of_replica(workload: &Workload) -> BTreeMap<String, String> {
    let id = workload.replica();
    let own = [
        ("DUNLIN_SERVICE", id.slot.service.name().to_owned()),
        ("DUNLIN_NAMESPACE", id.slot.service.namespace().to_owned()),
        ("DUNLIN_SLOT", id.slot.slot.to_string()),
        ("DUNLIN_NODE", workload.node_name.clone()),
        ("DUNLIN_NODE_ID", workload.node.to_string()),
        ("DUNLIN_EPOCH", id.epoch.to_string()),
        ("DUNLIN_REVISION", workload.revision.clone()),
    ];
    let mut environment = workload.given.clone();
    let own_values = workload.spec.environment.iter();
    // Manifests have no templates, and their variables may hold secrets.
    let filled = |value: &String| {
        if workload.spec.is_of_kubernetes() {
            value.clone()
        } else {
            fill_in(value, workload)
        }
    };
    environment.extend(own_values.map(|(name, value)| (name.clone(), filled(value))));
    environment.extend(own.map(|(name, value)| (name.to_owned(), value)));
    environment
}

pub(super) fn fill_in(text: &str, workload: &Workload) -> String {
    let task = Task {
        slot: &workload.replica().slot,
        epoch: workload.id.epoch,
        node: workload.node,
        node_name: &workload.node_name,
    };
    task.fill_in(text)
}

/// The environment of a host process: that of [`of_replica`] on top of a few of the daemon's variables. The rest of the
/// daemon's environment is not passed on.
pub(super) fn of_process(workload: &Workload) -> BTreeMap<String, String> {
    let variable = |name: &str| std::env::var(name).ok();
    let mut environment = BTreeMap::from([
        (
            "PATH".to_owned(),
            variable("PATH").unwrap_or_else(|| DEFAULT_PATH.to_owned()),
        ),
        (
            "LANG".to_owned(),
            variable("LANG").unwrap_or_else(|| "C.UTF-8".to_owned()),
        ),
    ]);
    if let Some(zone) = variable("TZ") {
        environment.insert("TZ".to_owned(), zone);
    }
    environment.extend(of_replica(workload));
    environment
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use dunlin_state::model::{NodeId, ServiceSpec, SlotId};
    use dunlin_workloads::WorkloadId;

    use dunlin_state::model::Slot;

    use super::*;

    fn workload(slot: Slot) -> Workload {
        let service = "shop/web".parse().unwrap();
        Workload {
            id: WorkloadId {
                slot: SlotId { service, slot },
                epoch: 7,
                attempt: 0,
            },
            revision: "r".into(),
            spec: Arc::new(ServiceSpec::default()),
            node_name: "n1".into(),
            node: NodeId::from_bytes([1; 32]),
            volumes: BTreeSet::new(),
            files: Vec::new(),
            given: BTreeMap::new(),
            reports_outputs: false,
            part_of: None,
            lease_ms: None,
            addresses: Vec::new(),
        }
    }

    #[test]
    fn templates_of_swarm_are_filled_in_and_others_are_left_alone() {
        let replica = workload(Slot::Replica(2));
        let table = [
            ("{{.Task.Slot}}", "3"),
            (
                "{{ .Service.Name }}-{{.Task.Slot}} on {{.Node.Hostname}}",
                "web-3 on n1",
            ),
            ("{{.Task.Name}}", "web.3.7"),
            ("{{ .Level }} {{.Task.Slot", "{{ .Level }} {{.Task.Slot"),
            ("{{ if {{.Task.Slot}}", "{{ if 3"),
            ("{{}} }}{{", "{{}} }}{{"),
            ("ä{{.Node.Platform.OS}}ä", "älinuxä"),
        ];
        for (text, expected) in table {
            assert_eq!(fill_in(text, &replica), expected);
        }
        let global = workload(Slot::Node(NodeId::from_bytes([1; 32])));
        assert_eq!(fill_in("{{.Task.Slot}}", &global), "0");
    }
}
