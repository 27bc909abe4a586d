//! Puts the objects together: the project's name and namespace, and what refers to what.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_compose::yaml::project_name;
use dunlin_compose::{ProjectItem, ProjectService, folded};
use dunlin_state::desired::check_spec;
use dunlin_state::model::{ServiceKey, check_label, is_volume_name};

use crate::field::Findings;
use crate::objects::{Object, of_kind};
use crate::{autoscaler, ingress, items, placement, service, support, workload};

/// Folders that say nothing about their application.
const USUAL_FOLDERS: [&str; 6] = [
    "k8s",
    "kube",
    "kubernetes",
    "manifests",
    "deploy",
    "deployment",
];

/// Charts write the namespace into host names, so it is never changed.
pub(crate) fn namespace(
    objects: &[Object<'_>],
    asked: Option<&str>,
    findings: &Findings,
) -> String {
    let mut chosen = asked.map(str::to_owned);
    for field in objects
        .iter()
        .map(|object| object.root.at("metadata.namespace"))
    {
        if let Some(own) = field.text()
            && *chosen.get_or_insert_with(|| own.clone()) != own
        {
            let text = format!(
                "this is in the namespace '{own:.64}', and the deploy in '{:.64}'",
                chosen.as_deref().unwrap_or_default()
            );
            field.refuse(
                text,
                findings.hint("a deploy has one namespace; `helm template -n NAMESPACE` chooses that of a chart", "give the project that namespace, or remove it from the manifests"),
            );
            break;
        }
    }
    let checked = chosen.filter(|name| {
        check_label("namespace", name)
            .map_err(|bad| findings.refuse(bad.to_string(), ""))
            .is_ok()
    });
    checked.unwrap_or_else(|| ServiceKey::DEFAULT_NAMESPACE.to_owned())
}

/// The project's name, and whether it is only that of a folder.
pub(crate) fn name(
    objects: &[Object<'_>],
    asked: Option<&str>,
    directory: Option<&Path>,
    findings: &Findings,
) -> (String, bool) {
    if let Some(name) = asked {
        if !is_volume_name(name) {
            findings.refuse(
                format!("'{name}' is not a project name: use a-z, 0-9, '_' and '-'"),
                "",
            );
        }
        return (name.to_owned(), false);
    }
    let labels = objects
        .iter()
        .map(|object| object.root.at("metadata.labels"));
    let releases = labels.map(|labels| {
        project_name(
            labels
                .get("app.kubernetes.io/instance")
                .or(labels.get("release"))
                .str(),
        )
    });
    let releases: BTreeSet<_> = releases.filter(|name| !name.is_empty()).collect();
    if let (Some(release), 1) = (releases.first(), releases.len()) {
        return (release.clone(), false);
    }
    let mut folders = directory
        .into_iter()
        .flat_map(|path| path.iter().rev())
        .map(|name| project_name(&name.to_string_lossy()));
    let folder = folders.find(|name| !name.is_empty() && !USUAL_FOLDERS.contains(&name.as_str()));
    (folder.unwrap_or_else(|| "default".to_owned()), true)
}

pub(crate) fn read(
    objects: &[Object<'_>],
    namespace: &str,
    findings: &Findings,
) -> (Vec<ProjectService>, Vec<ProjectItem>) {
    let mut workloads = workload::read_all(objects, namespace);
    placement::read_all(&mut workloads);
    crate::settings::read_all(objects, &mut workloads);
    service::read_all(objects, &mut workloads);
    ingress::read_all(objects, &mut workloads);
    of_kind(objects, "HorizontalPodAutoscaler")
        .for_each(|object| autoscaler::read(object, &mut workloads));
    crate::policy::read_all(objects, namespace, &mut workloads);
    let items = items::read_all(objects, namespace, &workloads);
    for object in objects {
        support::check_object(&object.root, object.section);
    }
    if !findings.documents.borrow().is_clean() {
        return Default::default();
    }
    let is_idle = workloads.is_empty() && !findings.is_partial;
    if is_idle && of_kind(objects, "Service").next().is_some() {
        findings.refuse("these manifests have no workload, and a Service cannot be deployed or deleted alone".to_owned(),
"deploy all files of the application together; `--remove-orphans` deletes what they lack");
    } else if is_idle && items.is_empty() {
        findings.refuse(
            "these manifests have nothing to run".to_owned(),
            findings.hint(
                "deploy all files of the application together: `dunlin deploy -f FOLDER`",
                "deploy all files of the application together",
            ),
        );
    }
    let mut services = Vec::new();
    for workload in workloads {
        let containers = [vec![workload.service], workload.parts].concat();
        if let Some(Err(fault)) = folded(&containers)
            .first()
            .map(|whole| check_spec(&whole.spec))
        {
            workload
                .root
                .refuse(format!("{}: {fault}", workload.root.path), "");
        }
        services.extend(containers);
    }
    (services, items)
}
