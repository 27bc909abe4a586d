//! Tells apart two applications whose folders have the same name, such as `docker/` or `app/`.

use std::collections::BTreeSet;

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{ProjectFiles, ServiceSpec};

use super::judge::runs_same;
use crate::Refusal;
use crate::closed::ways_in;

/// The label of a project's stored files that names the folder of their deploy.
pub(crate) const LABEL: &str = "io.dunlin.folder";

/// As much of the project's folder as a label can hold.
pub(crate) fn folder(project: &Project) -> Option<String> {
    let path = project.origin.directory.as_ref()?.to_string_lossy();
    Some(path.chars().filter(|c| !c.is_control()).take(256).collect())
}

/// Refuses a file from another folder if it would replace a program or its address, and has at most half of the project's services.
/// A second checkout has the same services, and an edit in the same folder may change anything.
pub(super) fn check(project: &Project, snapshot: &Snapshot) -> Result<(), Refusal> {
    let (name, origin) = (&project.name, &project.origin);
    let key = ProjectFiles::key(&project.namespace, name);
    let mut secrets = snapshot.secrets.iter();
    let other = secrets
        .find(|secret| Some(&secret.name) == key.as_ref())
        .and_then(|files| files.labels.get(LABEL))
        .filter(|known| Some(*known) != folder(project).as_ref());
    let Some(folder) = other.filter(|_| origin.is_of_folder && !origin.is_manifests) else {
        return Ok(());
    };
    let deployed = Vec::from_iter(snapshot.services.iter().filter(|known| {
        known.project() == Some(name) && known.service.namespace() == project.namespace
    }));
    let pairs = deployed.iter().filter_map(|known| {
        let mut services = project.services.iter();
        Some((*known, services.find(|ours| ours.key == known.service)?))
    });
    let (kept, replaced): (Vec<_>, Vec<_>) = pairs.partition(|(known, ours)| is_alike(known, ours));
    match replaced.first() {
        Some((known, _)) if kept.len() * 2 <= deployed.len() => Err(Refusal::new(format!(
            "project '{name}' was deployed from {folder}, and this file would replace its service '{}' with another \
             program or site; only the name of the folder is the same, so nothing was changed",
            known.service.name()
        ))
        .project(name, "updates that project")
        .hint("`-p` with another name, or `name:` in the file, makes a project beside it")),
        _ => Ok(()),
    }
}

/// Two sites may run one image, and base images such as `python` run many programs. Their ports and routes differ.
fn is_alike(known: &KnownService, ours: &ProjectService) -> bool {
    let inner = |spec: &ServiceSpec| {
        BTreeSet::from_iter(spec.ports.iter().map(|port| port.target.to_string()))
    };
    let overlap = |of: fn(&ServiceSpec) -> BTreeSet<String>| {
        let (old, new) = (of(&known.spec), of(&ours.spec));
        old.is_empty() || new.is_empty() || !old.is_disjoint(&new)
    };
    runs_same(ours, &known.spec) && overlap(inner) && overlap(ways_in)
}
