//! The fields that become rules of the nodes for a pod, and are no part of its revision.

use std::collections::BTreeSet;

use dunlin_state::model::{NodeSize, PathKind, PodPolicy};

use crate::field::Field;
use crate::volumes::relative;
use crate::workload::Workload;

pub(crate) fn read(workload: &mut Workload<'_>) {
    let (spec, pod) = (workload.root.get("spec"), workload.template.get("spec"));
    let mut policy = PodPolicy {
        from_top: workload.kind == "StatefulSet",
        recreates: spec.at("strategy.type").str() == "Recreate",
        service_links: pod.get("enableServiceLinks").flag() != Some(false),
        node_sizes: node_sizes(&pod),
        ..PodPolicy::default()
    };
    let deadline = pod.get("activeDeadlineSeconds");
    if workload.service.spec.job.is_some() {
        let job = spec.at("jobTemplate.spec").or(spec);
        policy.indexed = job.get("completionMode").str() == "Indexed";
        policy.fresh_retries = pod.get("restartPolicy").str() != "OnFailure";
        let main = workload.service.spec.container_name();
        policy.fatal_codes = fatal_codes(&job.at("podFailurePolicy.rules"), main);
    } else if workload.kind == "Pod" {
        policy.deadline_ms = deadline.millis();
    } else if deadline.exists() {
        deadline.refuse(
            format!("the pods of a {} cannot have a deadline", workload.kind),
            "Kubernetes refuses that too; remove this field",
        );
    }
    for volume in pod.get("volumes").list() {
        let place = volume.get("hostPath");
        let kind = match place.get("type").str() {
            "FileOrCreate" => PathKind::File,
            "DirectoryOrCreate" => PathKind::Folder,
            _ => continue,
        };
        let path = format!("/{}", relative(&place.get("path")));
        policy.creates.insert(path, kind);
    }
    // A deploy looks at the paths of each container before it folds them into a pod.
    for part in &mut workload.parts {
        part.spec.policy.pod.creates.clone_from(&policy.creates);
    }
    workload.service.spec.policy.pod = policy;
}

/// The first rule that matches an exit code decides.
fn fatal_codes(rules: &Field<'_>, main: &str) -> BTreeSet<i32> {
    let (mut fatal, mut open) = (BTreeSet::new(), BTreeSet::from_iter(1..=255));
    for rule in rules.list() {
        let action = rule.get("action").required();
        let Some(test) = rule.get("onExitCodes").given() else {
            continue;
        };
        let container = test.get("containerName");
        if !["", main].contains(&container.str()) {
            container.refuse("only the exit code of the main container counts", "");
        }
        let values = test.get("values").required().list();
        let values = values.iter().filter_map(Field::number);
        let values = BTreeSet::from_iter(values.filter_map(|code| i32::try_from(code).ok()));
        let is_in = test.get("operator").required().choice(["In", "NotIn"]) == "In";
        let (matched, rest): (BTreeSet<i32>, _) = open
            .into_iter()
            .partition(|code| values.contains(code) == is_in);
        open = rest;
        if action.choice(["FailJob", "Count"]) == "FailJob" {
            fatal.extend(matched);
        }
    }
    fatal
}

/// The variables that ask for a limit which their container lacks.
fn node_sizes(pod: &Field<'_>) -> Vec<NodeSize> {
    let (mut sizes, lasting) = (Vec::new(), pod.get("containers").list());
    for container in lasting.iter().chain(&pod.get("initContainers").list()) {
        for variable in container.get("env").list() {
            let source = variable.at("valueFrom.resourceFieldRef");
            let path = source.get("resource").str();
            if !path.starts_with("limits.") {
                continue;
            }
            let name = source.get("containerName").str();
            let named = lasting.iter().find(|one| one.get("name").str() == name);
            let limit = named.unwrap_or(container).get("resources").at(path);
            let divisor = source.get("divisor").thousandths();
            sizes.extend((!limit.exists()).then(|| NodeSize {
                container: container.get("name").str().to_owned(),
                variable: variable.get("name").str().to_owned(),
                of_memory: path == "limits.memory",
                divisor: divisor.filter(|divisor| *divisor > 0).unwrap_or(1_000),
            }));
        }
    }
    sizes
}
