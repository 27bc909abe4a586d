//! Environment variables that every replica gets, in any runtime.

use std::collections::BTreeMap;

use dunlin_core::io::Workload;
use dunlin_state::model::Slot;

/// The `PATH` of a replica when the daemon has none: Docker's default.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A replica's environment, in increasing precedence: job outputs, the specification's environment, and Dunlin's own
/// variables, which programs can therefore rely on.
pub(super) fn of_replica(workload: &Workload) -> BTreeMap<String, String> {
    let id = &workload.id;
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
    environment.extend(own_values.map(|(name, value)| (name.clone(), fill_in(value, workload))));
    environment.extend(own.map(|(name, value)| (name.to_owned(), value)));
    environment
}

/// Expands Swarm's task templates, such as `{{.Task.Slot}}`. All other text is left unchanged, because programs have
/// their own templates.
pub(super) fn fill_in(text: &str, workload: &Workload) -> String {
    let mut filled = String::new();
    let mut rest = text;
    while let Some(start) = rest.find("{{") {
        let (before, template) = rest.split_at(start);
        filled.push_str(before);
        let end = template.find("}}").map(|at| at + 2);
        let value = end.and_then(|end| of_template(&template[2..end - 2], workload));
        // An unknown template may contain a known one further on.
        let taken = if value.is_some() { end.unwrap_or(2) } else { 2 };
        filled.push_str(value.as_deref().unwrap_or("{{"));
        rest = &template[taken..];
    }
    filled + rest
}

/// The value of a template's inner expression. `None` if Swarm does not know it either.
fn of_template(name: &str, workload: &Workload) -> Option<String> {
    let service = &workload.id.slot.service;
    // Swarm counts from one, and does not count the tasks of global services.
    let slot = match workload.id.slot.slot {
        Slot::Replica(index) => u64::from(index) + 1,
        Slot::Node(_) => 0,
    };
    let task = || match workload.id.slot.slot {
        Slot::Replica(_) => format!("{}.{slot}.{}", service.name(), workload.id.epoch),
        Slot::Node(node) => format!("{}.{}.{}", service.name(), node, workload.id.epoch),
    };
    Some(match name.trim() {
        ".Service.ID" => format!("{}.{}", service.namespace(), service.name()),
        ".Service.Name" => service.name().to_owned(),
        ".Node.ID" => workload.node.to_string(),
        ".Node.Hostname" => workload.node_name.clone(),
        ".Node.Platform.OS" => "linux".to_owned(),
        ".Node.Platform.Architecture" => std::env::consts::ARCH.to_owned(),
        ".Task.ID" | ".Task.Name" => task(),
        ".Task.Slot" => slot.to_string(),
        _ => return None,
    })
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

    use dunlin_core::io::WorkloadId;
    use dunlin_state::model::{NodeId, ServiceSpec, SlotId};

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
            lease_ms: None,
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
