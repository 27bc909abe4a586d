//! Decides a project's namespace from the cluster's state.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{MountKind, ServiceKey, ServiceSpec, VolumeMount};

use super::checkouts::{Checkout, Checkouts};
use super::has_made;
use crate::{Refusal, migration};

/// Advice for a service that belongs to another project.
const BESIDE: &str = "another namespace (`-n`) gets a service of its own";

/// The Compose project and the cluster state that decide its namespace.
pub(crate) struct DeployContext<'a> {
    /// The project, in its own namespace unless the caller gave one.
    pub(crate) project: &'a Project,
    /// Whether the command line names the project.
    pub(crate) is_named: bool,
    pub(super) checkout: &'a Checkout,
    pub(super) snapshot: &'a Snapshot,
    /// Services that this project did not create but that share a name with one of the file's.
    pub(super) known: &'a [&'a KnownService],
}

/// The namespace that a project's services are deployed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// The namespace that the caller gave, or the project's own.
    Own,
    /// The namespace `default`, which has the services already.
    Default,
}

/// Finds the namespace for the services.
///
/// # Errors
/// When the services might replace another project's, or start empty although their data exists.
pub(super) fn place(deploy: &DeployContext<'_>) -> Result<Place, Refusal> {
    let Project {
        name,
        namespace,
        origin,
        ..
    } = deploy.project;
    let default = ServiceKey::DEFAULT_NAMESPACE;
    let made_in = |namespace: &str| has_made(name, namespace, deploy.snapshot);
    if origin.has_namespace || made_in(namespace) {
        deploy.check_replaced(namespace)?;
        return Ok(Place::Own);
    }
    if made_in(default) {
        deploy.check_replaced(default)?;
        return Ok(Place::Default);
    }
    if deploy.has_data_in(namespace) {
        deploy.check_replaced(namespace)?;
        return Ok(Place::Own);
    }
    if migration::is_in_default(deploy)? {
        deploy.check_replaced(default)?;
        return Ok(Place::Default);
    }
    deploy.check_replaced(namespace)?;
    if origin.is_of_folder && !deploy.is_named {
        deploy.check_clones()?;
        deploy.check_copies()?;
    }
    Ok(Place::Own)
}

impl DeployContext<'_> {
    fn service(&self, known: &KnownService) -> Option<&ProjectService> {
        let mut services = self.project.services.iter();
        services.find(|service| service.key.name() == known.service.name())
    }

    pub(crate) fn pairs<'s>(
        &'s self,
        namespace: &'s str,
    ) -> impl Iterator<Item = (&'s KnownService, &'s ProjectService)> {
        let known = self.known.iter().copied();
        let known = known.filter(move |known| known.service.namespace() == namespace);
        known.filter_map(|known| Some((known, self.service(known)?)))
    }

    /// Whether there is data of the project's volumes in a namespace.
    pub(crate) fn has_data_in(&self, namespace: &str) -> bool {
        let mounts = self.project.services.iter().flat_map(|s| &s.spec.volumes);
        let own: BTreeSet<&str> = mounts
            .filter_map(|m| self.own_key(m).map(|_| m.source.as_str()))
            .collect();
        let mut volumes = self.snapshot.volumes.iter().map(|one| &one.volume);
        volumes.any(|volume| volume.namespace() == namespace && own.contains(volume.name()))
    }

    /// The key in the file of a volume that is named after the project.
    pub(crate) fn own_key<'m>(&self, mount: &'m VolumeMount) -> Option<&'m str> {
        let rest = mount.source.strip_prefix(&self.project.name)?;
        rest.strip_prefix('_').filter(|_| !mount.kind().is_bind())
    }

    /// The other project that owns a deployed service's volumes: they have the same keys as the file's volumes, with
    /// another project's prefix.
    pub(crate) fn owner(&self, known: &ServiceSpec, ours: &ProjectService) -> Option<String> {
        ours.spec.volumes.iter().find_map(|mount| {
            let key = self.own_key(mount)?;
            let mut theirs = known
                .volumes
                .iter()
                .filter(|other| other.target == mount.target);
            let owner =
                theirs.find_map(|other| other.source.strip_suffix(key)?.strip_suffix('_'))?;
            (!owner.is_empty() && owner != self.project.name).then(|| owner.to_owned())
        })
    }

    /// Checks that the services replace no other project's services in their namespace.
    fn check_replaced(&self, namespace: &str) -> Result<(), Refusal> {
        let given = self.project.origin.has_namespace;
        for (known, ours) in self.pairs(namespace) {
            let (key, project) = (&known.service, &self.project.name);
            let owner = self.owner(&known.spec, ours);
            let is_same = is_same(&known.spec, ours);
            // A folder's name changes with every checkout of a build server.
            let is_nobodys = known.project().is_none_or(str::is_empty);
            let is_free = is_nobodys || self.project.origin.is_of_folder;
            match (known.project(), owner) {
                (_, _) if is_same && is_free => {}
                // A caller that gives the namespace means the services in it. But a different project name must not
                // lose the data.
                (None, None) if given => {}
                (None, Some(_)) if given && self.is_named => {}
                (_, Some(owner)) => {
                    let message = format!(
                        "service '{key}' has the volumes of project '{owner}', and would get those of project \
                         '{project}'; nothing was changed"
                    );
                    return Err(Refusal::new(message)
                        .project(&owner, "updates it with its data")
                        .hint(BESIDE));
                }
                (Some(other), None) if !other.is_empty() => {
                    let message = format!(
                        "service '{key}' belongs to project '{other}'; nothing was changed"
                    );
                    return Err(Refusal::new(message)
                        .project(other, "updates it")
                        .hint(BESIDE));
                }
                (Some(_), None) => {
                    let message =
                        format!("service '{key}' was made by `dunlin run`; nothing was changed");
                    let hint = format!("`dunlin rm {key}` removes it");
                    return Err(Refusal::new(message).hint(hint));
                }
                (None, None) => {
                    let message = format!(
                        "service '{key}' is there already and runs something else; nothing was changed"
                    );
                    return Err(Refusal::new(message)
                        .namespace(namespace, "replaces it")
                        .hint(format!("`dunlin rm {key}` removes it")));
                }
            }
        }
        Ok(())
    }

    /// Whether a project was deployed from this path of this repository. `None` if its records do not say.
    fn is_clone_of(&self, namespace: &str, project: &str) -> Option<bool> {
        Checkouts::of(namespace, project, self.snapshot).has_clone(self.project, self.checkout)
    }

    /// Checks that a new project named only by its folder is not a renamed clone of a project with data, because it
    /// would start with empty volumes.
    fn check_clones(&self) -> Result<(), Refusal> {
        let with_data = self.snapshot.services.iter().filter(|known| {
            let mut mounts = known.spec.volumes.iter();
            mounts.any(|mount| mount.kind() == MountKind::Named) || writes_to_folder(&known.spec)
        });
        let places: BTreeSet<_> = with_data.map(super::place).collect();
        for (namespace, other) in places {
            if other != self.project.name && self.is_clone_of(namespace, other) == Some(true) {
                return Err(self.renamed(other, "was deployed from this repository"));
            }
        }
        Ok(())
    }

    fn renamed(&self, other: &str, evidence: &str) -> Refusal {
        let project = &self.project.name;
        let message = format!(
            "project '{other}' {evidence}, and only the name of the folder makes this project '{project}'; nothing \
             was changed"
        );
        Refusal::new(message)
            .project(other, "updates it with its data")
            .project(project, "makes a second one without that data")
    }

    /// Like [`Self::check_clones`], where no record says whether the checkout is another project's, as without git. Many
    /// projects have a web application and a database, so two count as the same only if their folders have similar
    /// names or their services are configured alike.
    fn check_copies(&self) -> Result<(), Refusal> {
        let mut others: BTreeMap<(&str, &str), Vec<(&KnownService, &ProjectService)>> =
            BTreeMap::new();
        for known in self.known {
            let project = known.project().filter(|project| !project.is_empty());
            let ours = self.service(known);
            let ours = ours.filter(|ours| runs_same(ours, &known.spec));
            if let (Some(project), Some(ours)) = (project, ours) {
                let of = others
                    .entry((known.service.namespace(), project))
                    .or_default();
                of.push((known, ours));
            }
        }
        for ((namespace, other), pairs) in others {
            let theirs = self.snapshot.services.iter();
            let theirs =
                theirs.filter(|s| s.service.namespace() == namespace && s.project() == Some(other));
            // Most services have to be the same: many projects have a `db` with a volume `data`.
            let all = theirs.count().max(self.project.services.len());
            let is_like = pairs.len() * 2 > all;
            let same_data = pairs.iter().all(|(known, ours)| {
                keys(&known.spec, other) == keys(&ours.spec, &self.project.name)
            });
            let has_data = pairs.iter().any(|(known, ours)| {
                !keys(&ours.spec, &self.project.name).is_empty() || writes_to_folder(&known.spec)
            });
            let is_configured_alike = |(known, ours): &(&KnownService, &ProjectService)| {
                configuration(&known.spec) == configuration(&ours.spec)
            };
            let is_equal = pairs.len() == all && pairs.iter().all(is_configured_alike);
            let is_next = are_akin(other, &self.project.name);
            let is_in_doubt = self.is_clone_of(namespace, other).is_none();
            if is_in_doubt && is_like && same_data && has_data && (is_next || is_equal) {
                return Err(self.renamed(other, "has the same services and volumes"));
            }
        }
        Ok(())
    }
}

/// Names of the service's volumes, without the project's prefix.
fn keys<'s>(spec: &'s ServiceSpec, project: &str) -> BTreeSet<&'s str> {
    let volumes = spec.volumes.iter().filter(|mount| !mount.kind().is_bind());
    let key = |source: &'s str| {
        let own = source.strip_prefix(project)?;
        own.strip_prefix('_')
    };
    volumes
        .map(|mount| key(&mount.source).unwrap_or(&mount.source))
        .collect()
}

/// Whether the service has data in a folder. That may have moved to another host, while this checkout has older files.
fn writes_to_folder(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.volumes.iter();
    mounts.any(|mount| mount.kind() == MountKind::HostVolume && !mount.read_only)
}

/// Whether two specifications run the same program on the same data.
pub(crate) fn is_same(known: &ServiceSpec, ours: &ProjectService) -> bool {
    let data = |spec: &ServiceSpec| -> BTreeSet<String> {
        // An anonymous volume has no name that would tell projects apart.
        let named = spec
            .volumes
            .iter()
            .filter(|mount| mount.kind() != MountKind::Anonymous);
        named.map(|mount| mount.source.clone()).collect()
    };
    runs_same(ours, known) && data(known) == data(&ours.spec)
}

/// Whether a service runs the same program: the same repository of images, or the same command of a process.
pub(super) fn runs_same(ours: &ProjectService, known: &ServiceSpec) -> bool {
    if ours.build.is_some() && !ours.written.has_image {
        // An image built for another project is named after that project.
        return known.image.contains(":dunlin-");
    }
    match (ours.spec.image.as_str(), known.image.as_str()) {
        ("", "") => ours.spec.command == known.command,
        (ours, theirs) => repository(ours) == repository(theirs),
    }
}

/// An image's reference without tag and digest.
fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or_default();
    let name = match name.rsplit_once(':') {
        // If a slash follows the colon, the colon starts a port, not a tag.
        Some((name, tag)) if !tag.contains('/') => name,
        Some(_) | None => name,
    };
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}

/// The configuration of a service, ignoring its image.
fn configuration(spec: &ServiceSpec) -> impl PartialEq + use<> {
    let ports: BTreeSet<u16> = spec.ports.iter().map(|port| port.target).collect();
    let mounts = spec.volumes.iter().map(|mount| mount.target.clone());
    let mounts: BTreeSet<String> = mounts.collect();
    let program = (spec.entrypoint.clone(), spec.command.clone());
    (program, spec.environment.clone(), ports, mounts)
}

/// Words that the folders of one project commonly add to its name. Other words, such as `staging`, indicate another
/// project.
const STATES: &[&str] = &[
    "backup", "copy", "current", "latest", "live", "main", "master", "new", "next", "old",
    "release", "v",
];

/// Whether two folder names look like releases of one project: they differ only in numbers, hashes or words from
/// [`STATES`].
fn are_akin(one: &str, other: &str) -> bool {
    let is_hash = |word: &str| word.len() >= 7 && word.bytes().all(|b| b.is_ascii_hexdigit());
    let words = |name: &'_ str| -> BTreeSet<String> {
        let words = name.split(['-', '_', '.']).filter(|word| !is_hash(word));
        let words = words.map(|word| word.trim_end_matches(|c: char| c.is_ascii_digit()));
        let words = words.filter(|word| !word.is_empty() && !STATES.contains(word));
        words.map(str::to_owned).collect()
    };
    let (one, other) = (words(one), words(other));
    one.is_empty() || other.is_empty() || one == other
}
