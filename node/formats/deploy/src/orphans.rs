//! Orphans: services that their project's file no longer contains.
//!
//! A deploy reports orphans, and removes them on request. A renamed service is one orphan and one new service. The
//! orphan first gives up the published ports and data that the new service needs, so two databases never run on one
//! volume. Its HTTP routes and aliases follow without a stop ([`entrances`]).

mod entrances;
mod inherit;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployService, KnownProject, Snapshot, VolumeInheritance};
use dunlin_compose::Project;
use dunlin_state::model::both_write;
use dunlin_state::model::{PortSpec, ServiceKey, ServiceSpec, VolumeMount};

pub(crate) use self::entrances::contested_routes;
pub use self::entrances::{hidden_routes, offer_entrances, release_entrances, taken_entrances};

/// Deployed services that the Compose file no longer contains.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    pub(crate) services: Vec<ServiceKey>,
    leaving: Vec<Leaving>,
    specs: BTreeMap<ServiceKey, ServiceSpec>,
}

/// An orphan that hands its ports or data over to a new service.
#[derive(Debug, Clone, PartialEq)]
struct Leaving {
    key: ServiceKey,
    /// Its specification without the ports that new services take over.
    spec: ServiceSpec,
    /// A message about what it gives up, and to which service.
    why: String,
    /// Whether it must stop before the new service starts.
    has_data: bool,
    /// Per-replica mounts, and the new services that take over their data.
    handed_on: Vec<(VolumeMount, ServiceKey)>,
}

/// Finds the services that this project created and its file no longer names.
pub(crate) fn find(project: &Project, snapshot: &Snapshot, removes: bool) -> Orphans {
    let services = dunlin_compose::folded(&project.services);
    let named = services.iter().map(|service| &service.key);
    let named: BTreeSet<&ServiceKey> = named.chain(&project.origin.left_out).collect();
    let left = snapshot.services.iter().filter(|known| {
        known.project() == Some(&project.name)
            && known.service.namespace() == project.namespace
            && !named.contains(&known.service)
            // A `compose run` ends by itself.
            && !(known.service.is_one_off() && known.spec.job.is_some())
    });
    let mut orphans = Orphans::default();
    for orphan in left {
        let running = |key: &ServiceKey| snapshot.service(key).map(|known| known.running);
        // Manifests are often applied one by one, so a new workload replaces only those that the deploy removes.
        let new = services
            .iter()
            .filter(|_| removes || !project.origin.is_manifests);
        let new = new.map(|s| (&s.key, &s.spec, running(&s.key)));
        // The replicas of a stopped service write until they have ended.
        let runs = orphan.running || !orphan.nodes.is_empty();
        let leaving = leave(&orphan.service, orphan.spec.clone(), runs, new);
        orphans.leaving.extend(leaving);
        orphans.services.push(orphan.service.clone());
        (orphans.specs).insert(orphan.service.clone(), orphan.spec.clone());
    }
    orphans
}

/// The stopped services that may start again after their deploy has failed. Those whose data a service has taken that
/// was not `known` to run at its start stay stopped.
pub fn not_replaced(
    stopped: &[ServiceKey],
    known: &BTreeSet<ServiceKey>,
    now: &Snapshot,
) -> Vec<ServiceKey> {
    let is_free = |key: &&ServiceKey| {
        let Some(old) = now.service(key) else {
            return false;
        };
        let new = now.services.iter().filter(|new| {
            new.running
                && !known.contains(&new.service)
                && new.service.namespace() == key.namespace()
        });
        let mut taken = new.flat_map(|new| &new.spec.volumes);
        !taken.any(|other| {
            old.spec.volumes.iter().any(|mount| {
                both_write(mount, other) || (inherit::is_own(mount) && mount.source == other.source)
            })
        })
    };
    stopped.iter().filter(is_free).cloned().collect()
}

/// Determines the ports and data that an orphan gives up to the file's services. The flag says whether a service
/// runs now, and is `None` for a new one.
fn leave<'s>(
    key: &ServiceKey,
    mut spec: ServiceSpec,
    runs: bool,
    services: impl Iterator<Item = (&'s ServiceKey, &'s ServiceSpec, Option<bool>)>,
) -> Option<Leaving> {
    let mut reasons = Vec::new();
    let mut has_data = false;
    let mut handed_on = Vec::new();
    for (other, ours, running) in services {
        let is_new = running.is_none();
        for port in &mut spec.ports {
            let taken = ours.ports.iter().any(|wanted| clash(port, wanted));
            if let Some(published) = port.published.filter(|_| taken) {
                reasons.push(format!("port {published} goes to '{}'", other.name()));
                port.published = None;
                port.also.clear();
            }
        }
        let mut shared = spec
            .volumes
            .iter()
            .filter(|mount| ours.volumes.iter().any(|wanted| both_write(mount, wanted)));
        if runs
            && running != Some(true)
            && let Some(mount) = shared.next()
        {
            has_data = true;
            reasons.push(format!(
                "'{}' continues with '{}'",
                other.name(),
                mount.source
            ));
        }
        let both_own = |mount: &&VolumeMount| {
            let mut wanted = ours.volumes.iter();
            inherit::is_own(mount) && wanted.any(|w| w.source == mount.source && inherit::is_own(w))
        };
        for mount in spec.volumes.iter().filter(|_| is_new).filter(both_own) {
            has_data |= runs;
            reasons.push(format!(
                "each replica of '{}' continues with a copy of its '{}'",
                other.name(),
                mount.source
            ));
            handed_on.push((mount.clone(), other.clone()));
        }
    }
    (!reasons.is_empty()).then(|| Leaving {
        key: key.clone(),
        spec,
        why: reasons.join(", "),
        has_data,
        handed_on,
    })
}

fn clash(one: &PortSpec, other: &PortSpec) -> bool {
    let ports =
        |port: &PortSpec| -> BTreeSet<u16> { port.publications().map(|p| p.port).collect() };
    one.protocol == other.protocol && !ports(one).is_disjoint(&ports(other))
}

impl Orphans {
    /// Lets the node with the data tell successors of this file from those of another, deployed at the same time.
    pub(crate) fn mark_successors(
        &self,
        project: &mut Project,
        file: &Project,
        snapshot: &Snapshot,
    ) {
        let share = |a: &ServiceSpec, b: &ServiceSpec| {
            a.volumes
                .iter()
                .any(|a| b.volumes.iter().any(|b| both_write(a, b)))
        };
        for service in &mut project.services {
            let mut orphans = self.services.iter().filter_map(|key| snapshot.service(key));
            let is_successor = match snapshot.service(&service.key) {
                Some(known) => known.spec.policy.co_writers.is_some(),
                None => {
                    !file.origin.is_manifests && orphans.any(|old| share(&old.spec, &service.spec))
                }
            };
            let writers = file
                .services
                .iter()
                .filter(|other| share(&other.spec, &service.spec));
            let listed = |key| snapshot.service(key)?.spec.policy.co_writers.as_ref();
            let names = |one, other: &ServiceKey| {
                listed(one).is_some_and(|all| all.iter().any(|name| name == other.name()))
            };
            // Docker's client creates services one by one, so only the later of two names the other.
            let is_complete = writers
                .clone()
                .all(|other| names(&service.key, &other.key) || names(&other.key, &service.key));
            service.spec.policy.co_writers = match listed(&service.key) {
                Some(known) if is_complete => Some(known.clone()),
                _ => {
                    is_successor.then(|| writers.map(|other| other.key.name().to_owned()).collect())
                }
            };
        }
    }

    /// Adds notes that list the orphans and say what happens to them.
    pub(crate) fn report(&self, project: &Project, removes: bool, notes: &mut Vec<String>) {
        for leaving in &self.leaving {
            let name = leaving.key.name();
            notes.push(format!(
                "'{name}' is not in the file any more and is stopped: {}",
                leaving.why
            ));
        }
        let succeeded = self.report_entrances(project, removes, notes);
        let is_stopped = |key: &ServiceKey| self.leaving.iter().any(|l| l.key == *key);
        let others = self.services.iter().filter(|key| !is_stopped(key));
        let others = others.filter(|key| !succeeded.contains(key));
        let others: Vec<String> = others.map(|key| format!("'{}'", key.name())).collect();
        if !others.is_empty() && !removes {
            notes.push(format!(
                "not in the file any more, and left as they are: {}; `--remove-orphans` removes them",
                others.join(", ")
            ));
        }
        // A service's own name wins over an alias, even while that service is stopped.
        for name in self
            .services
            .iter()
            .filter(|_| !removes)
            .map(ServiceKey::name)
        {
            let mut services = project.services.iter();
            if let Some(heir) = services.find(|one| one.spec.traffic.names.contains(name)) {
                notes.push(format!(
                    "warning: the name '{name}' leads to the former service, not to '{}', until `--remove-orphans` removes it",
                    heir.key.name()
                ));
            }
        }
    }

    /// Returns the orphans that give routes or aliases away.
    fn report_entrances(
        &self,
        project: &Project,
        removes: bool,
        notes: &mut Vec<String>,
    ) -> BTreeSet<&ServiceKey> {
        let mut succeeded = BTreeSet::new();
        for (key, spec) in &self.specs {
            let name = key.name();
            let takers = project.services.iter().filter_map(|successor| {
                let taken = taken_entrances(spec, &successor.spec).join(", ");
                let heir = successor.key.name();
                (!taken.is_empty()).then(|| format!("'{heir}' takes over {taken}"))
            });
            let takers = takers.collect::<Vec<_>>().join("; ");
            if takers.is_empty() {
                continue;
            }
            succeeded.insert(key);
            let note = format!("'{name}' is not in the file any more: {takers}");
            if removes {
                notes.push(note);
                continue;
            }
            notes.push(format!("{note}; `--remove-orphans` removes '{name}'"));
            // Its successor may lack the login that such a route has, so it does not get the requests unasked.
            let kept = spec.traffic.http.iter().filter(|route| {
                let mut services = project.services.iter();
                !services.any(|one| entrances::has_route(&one.spec, route))
            });
            let kept: Vec<String> = kept.map(entrances::shown).collect();
            if !kept.is_empty() {
                notes.push(format!(
                    "warning: '{name}' still gets the requests for {}, which the file does not name",
                    kept.join(", ")
                ));
            }
        }
        succeeded
    }

    /// All services that the project has after this deploy, unless another deploy adds one.
    pub(crate) fn with(&self, project: &Project) -> KnownProject {
        let named = project.services.iter().map(|service| &service.key);
        let services = named.chain(&project.origin.left_out).chain(&self.services);
        KnownProject {
            name: project.name.clone(),
            namespace: project.namespace.clone(),
            services: services.cloned().collect(),
            basis: project.origin.basis.clone(),
        }
    }

    /// The leaving orphans as stopped services, so that one change releases their ports and assigns them to the new
    /// services.
    pub(crate) fn stopped(&self) -> impl Iterator<Item = DeployService> {
        self.leaving.iter().map(|leaving| DeployService {
            service: leaving.key.clone(),
            spec: leaving.spec.clone(),
            replicas: None,
            canary: None,
            stopped: true,
            runs_on: false,
        })
    }

    /// The orphans with data that new services take over.
    pub(crate) fn with_data(&self) -> Vec<ServiceKey> {
        let with_data = self.leaving.iter().filter(|leaving| leaving.has_data);
        with_data.map(|leaving| leaving.key.clone()).collect()
    }

    /// The per-replica volumes to copy for new services.
    pub(crate) fn copies(
        &self,
        snapshot: &Snapshot,
    ) -> Result<Vec<VolumeInheritance>, crate::Refusal> {
        let mounts = self.leaving.iter();
        let mounts = mounts.flat_map(|l| l.handed_on.iter().map(|(m, to)| (&l.key, m, to)));
        let copies = mounts
            .flat_map(|(old, mount, new)| inherit::copies(old, mount, new, &snapshot.volumes));
        let checked = copies.map(|copy| { let VolumeInheritance { from, to, .. } = &copy;
if snapshot.volumes.iter().all(|known| known.volume != *to) { return Ok(copy); }
// Only the user knows which of the two is current.
let text = format!("{from} would be copied to {to}, which has data already; nothing was changed");
let hint = format!("unless another deploy is copying it now, remove the outdated one: `dunlin volume rm {to}`, or the old service with `dunlin rm`");
Err(crate::Refusal::new(text).hint(hint)) });
        checked.collect()
    }
}
