//! Records which checkouts are a project's own, so that `blog/docker/` does not replace `shop/docker/`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use dunlin_api::Snapshot;
use dunlin_compose::{Project, normal_path};
use dunlin_state::model::{ContentId, ProjectFiles};
use serde::{Deserialize, Serialize};

use super::has_made;
use crate::{Facts, Options, Refusal};

/// The label of a project's stored files that names the folder of their deploy.
const FOLDER_LABEL: &str = "io.dunlin.folder";

/// The label of a project's stored files that lists its checkouts, the newest last.
const CHECKOUTS_LABEL: &str = "io.dunlin.checkouts";

/// So many fit into a label.
const MAX_CHECKOUTS: usize = 10;

/// The place on the caller's machine from which a project is deployed.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkout {
    /// The working directory, if the Compose file comes from standard input.
    pub folder: Option<PathBuf>,
    /// The host and path of the git repository's origin.
    pub remote: Option<String>,
    /// The repository's first commit. A shallow clone lacks it.
    pub first_commit: Option<String>,
    /// The path of the project's folder in the repository.
    pub path: Option<String>,
}

/// A checkout as short hashes, since every viewer can read a label.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Mark {
    folder: Option<String>,
    remote: Option<String>,
    root: Option<String>,
    path: Option<String>,
}

fn hash(text: &str) -> String {
    format!("{:.12}", ContentId::of(text.as_bytes()).to_string())
}

impl Mark {
    fn of(project: &Project, checkout: &Checkout) -> Self {
        Self {
            folder: folder(project, checkout).as_deref().map(hash),
            remote: checkout.remote.as_deref().map(hash),
            root: checkout.first_commit.as_deref().map(hash),
            path: checkout.path.as_deref().map(hash),
        }
    }

    /// `None` if that is unknown. The origin counts first, since applications from one template share their first commit.
    fn has_repository_of(&self, other: &Self) -> Option<bool> {
        let compare =
            |one: &Option<String>, other: &Option<String>| Some(one.as_ref()? == other.as_ref()?);
        compare(&self.remote, &other.remote).or(compare(&self.root, &other.root))
    }

    fn is_clone_of(&self, other: &Self) -> bool {
        self.has_repository_of(other) == Some(true) && self.path == other.path
    }

    fn has_folder_of(&self, other: &Self) -> bool {
        self.folder.is_some() && self.folder == other.folder
    }
}

/// As much of the project's folder as a label can hold.
fn folder(project: &Project, checkout: &Checkout) -> Option<String> {
    let directory = project.origin.directory.as_ref();
    let path = normal_path(directory.or(checkout.folder.as_ref())?);
    Some(path.chars().filter(|c| !c.is_control()).take(256).collect())
}

/// The checkouts of a deployed project.
pub(super) struct Checkouts<'s> {
    last_folder: Option<&'s String>,
    marks: Vec<Mark>,
}

impl<'s> Checkouts<'s> {
    pub(super) fn of(namespace: &str, project: &str, snapshot: &'s Snapshot) -> Self {
        let key = ProjectFiles::key(namespace, project);
        let mut secrets = snapshot.secrets.iter();
        let files = secrets.find(|secret| Some(&secret.name) == key.as_ref());
        let label = |name| files.and_then(|files| files.labels.get(name));
        let last_folder = label(FOLDER_LABEL);
        let listed = label(CHECKOUTS_LABEL).and_then(|text| serde_json::from_str(text).ok());
        let only_folder = || {
            let marks = last_folder.iter().map(|folder| Mark {
                folder: Some(hash(&normal_path(folder.as_ref()))),
                ..Mark::default()
            });
            marks.collect()
        };
        Self {
            last_folder,
            marks: listed.unwrap_or_else(only_folder),
        }
    }

    /// Whether the caller deploys the same path of the same repository. `None` if the records do not say.
    pub(super) fn has_clone(&self, project: &Project, checkout: &Checkout) -> Option<bool> {
        let own = Mark::of(project, checkout);
        if self.marks.iter().any(|mark| mark.is_clone_of(&own)) {
            return Some(true);
        }
        // Another path of the same repository may be a renamed folder.
        let is_other = |mark: &Mark| mark.has_repository_of(&own) == Some(false);
        (!self.marks.is_empty() && self.marks.iter().all(is_other)).then_some(false)
    }
}

/// The labels that record a deploy's checkout with the project's other ones.
pub(crate) fn labels(
    project: &Project,
    checkout: &Checkout,
    facts: &Facts,
    snapshot: &Snapshot,
) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    labels.extend(folder(project, checkout).map(|folder| (FOLDER_LABEL.to_owned(), folder)));
    if project.origin.is_manifests {
        return labels;
    }
    let mut marks = Checkouts::of(&project.namespace, &project.name, snapshot).marks;
    let own = Mark::of(project, checkout);
    let is_known = |mark: &Mark| {
        let adds_repository = own.path.is_some() && !mark.is_clone_of(&own);
        mark.is_clone_of(&own) || mark.has_folder_of(&own) && !adds_repository
    };
    // Stored files add no checkout, but a project without any would take every folder of its name.
    if own.folder.is_some() && (marks.is_empty() || !facts.is_kept) && !marks.iter().any(is_known) {
        marks.retain(|mark| !mark.has_folder_of(&own));
        marks.push(own);
    }
    // The fresh folders of a pipeline must not push out the first checkout.
    while marks.len() > MAX_CHECKOUTS {
        marks.remove(1);
    }
    let text = serde_json::to_string(&marks).unwrap_or_default();
    labels.insert(CHECKOUTS_LABEL.to_owned(), text);
    labels
}

/// Refuses to update a project from a checkout that has nothing of it but the name of its folder.
pub(super) fn check(
    project: &Project,
    options: &Options,
    facts: &Facts,
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    let name = &project.name;
    let is_in_doubt = project.origin.is_of_folder && !project.origin.is_manifests && !facts.is_kept;
    if !is_in_doubt || !has_made(name, &project.namespace, snapshot) {
        return Ok(());
    }
    let checkouts = Checkouts::of(&project.namespace, name, snapshot);
    let Some(last_folder) = checkouts.last_folder else {
        return Ok(());
    };
    let checkout = &options.checkout;
    let own = Mark::of(project, checkout);
    let mut marks = checkouts.marks.iter();
    if marks.any(|mark| mark.has_folder_of(&own) || mark.is_clone_of(&own)) {
        return Ok(());
    }
    let mut marks = checkouts.marks.iter();
    let can_compare = marks.any(|mark| mark.has_repository_of(&own).is_some());
    let mut record = facts.record.iter();
    let is_copy = record.any(|record| record.has_content_of(&project.sources));
    if !can_compare && (is_copy || is_repository(project, checkout)) {
        return Ok(());
    }
    let message = format!(
        "project '{name}' was deployed from {last_folder}, and this folder is not one of its checkouts; only the name of \
         the folder is the same, so nothing was changed"
    );
    Err(Refusal::new(message)
        .project(
            name,
            "updates that project, and makes this one of its checkouts",
        )
        .hint("`-p` with another name, or `name:` in the file, makes a project beside it"))
}

/// Whether the folder is a whole repository of the project's name, and so more than any `docker/` or `app/`.
fn is_repository(project: &Project, checkout: &Checkout) -> bool {
    let remote = checkout.remote.as_deref();
    let name = remote.and_then(|remote| remote.rsplit('/').next());
    checkout.path.as_deref() == Some("") && name == Some(&project.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_checkouts_fit_into_a_label() {
        let part = || Some(hash(""));
        let mark = Mark {
            folder: part(),
            remote: part(),
            root: part(),
            path: part(),
        };
        let text = serde_json::to_string(&vec![mark; MAX_CHECKOUTS]).unwrap();
        assert!(text.len() <= 1_024, "{}", text.len());
    }
}
