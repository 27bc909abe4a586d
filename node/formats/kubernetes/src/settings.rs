//! Dunlin's own settings: the annotation `x-dunlin`, and the kind `Settings` for manifests that a chart renders.
//!
//! The Compose reader reads the keys, so they have the same values and faults in both formats.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_compose::yaml::{Documents, Node, VolumeKeys};
use dunlin_compose::{ProjectService, closest};
use dunlin_state::model::Failover;

use crate::field::Field;
use crate::objects::{Object, of_kind};
use crate::volumes::relative;
use crate::workload::Workload;

const ANNOTATION: &str = "x-dunlin";
const CLAIM: &str = "PersistentVolumeClaim";

/// Keys for which a manifest has fields of its own.
const OF_MANIFEST: [(&str, &str); 6] = [
    ("runtime", "a pod always runs in containers"),
    ("sidecar_of", "add the container to the pod"),
    ("scratch", "mount an emptyDir"),
    ("job", "write a Job"),
    ("schedule", "write a CronJob"),
    ("scope", "a claim template gives each replica its own"),
];

pub(crate) fn read_all<'a>(objects: &[Object<'a>], workloads: &mut [Workload<'a>]) {
    for object in objects {
        let annotation = object.annotation(ANNOTATION);
        let is_workload = workloads
            .iter()
            .any(|one| one.root.path == object.root.path);
        if annotation.exists() && !is_workload && object.kind != CLAIM {
            annotation.refuse(
                format!("{ANNOTATION} has no effect on this {}", object.kind),
                "move it to a workload or a claim",
            );
        }
    }
    let (of_workloads, of_claims) = (entries(objects, "workloads"), entries(objects, "claims"));
    for workload in workloads.iter_mut() {
        let own = workload.root.at("metadata.annotations").get(ANNOTATION);
        let of_pod = workload.template.at("metadata.annotations").get(ANNOTATION);
        let of_pod = (workload.kind != "Pod").then_some(of_pod);
        let aside = of_workloads.get(workload.service.written.name.as_str());
        for field in of_pod.iter().chain([&own]).chain(aside) {
            with_keys(field, |documents, keys| {
                documents.extend_service(keys, &field.path, &mut workload.service);
            });
        }
    }
    for object in of_kind(objects, "Settings") {
        let field = object.spec().get("project");
        with_keys(&field, |documents, keys| {
            let services = workloads.iter_mut().map(|one| &mut one.service);
            documents.extend_project(keys, &field.path, services);
        });
    }
    let claims = read_claims(objects, &of_claims, workloads);
    // The side file may be applied before its chart.
    if !workloads.is_empty() {
        let names = workloads.iter().map(|one| one.service.written.name.clone());
        check_names(&of_workloads, &names.collect(), "workload");
        check_names(&of_claims, &claims, "mounted claim");
    }
}

/// The entries of one part of all `Settings`, by name.
fn entries<'a>(objects: &[Object<'a>], part: &str) -> BTreeMap<&'a str, Field<'a>> {
    let mut all = BTreeMap::new();
    for (name, field) in of_kind(objects, "Settings").flat_map(|one| one.spec().get(part).pairs()) {
        if all.insert(name, field.clone()).is_some() {
            field.refuse(format!("two Settings name '{name:.64}'"), "remove one");
        }
    }
    all
}

/// A mistyped name would silently leave a claim without its backups.
fn check_names(entries: &BTreeMap<&str, Field<'_>>, known: &BTreeSet<String>, what: &str) {
    for (name, field) in entries
        .iter()
        .filter(|(name, field)| !known.contains(**name) && !field.is_stored_only())
    {
        let hint = match closest(name, known.iter().map(String::as_str)) {
            Some(near) => format!("did you mean '{near}'?"),
            None if known.is_empty() => "remove this entry".to_owned(),
            None => format!(
                "there are: {:.300}",
                Vec::from_iter(known.iter().cloned()).join(", ")
            ),
        };
        field.refuse(format!("the manifests have no {what} '{name:.64}'"), &hint);
    }
}

/// Passes on the keys of a field, which an annotation holds as a text in YAML.
fn with_keys<T>(field: &Field<'_>, read: impl FnOnce(&mut Documents, &Node) -> T) -> Option<T> {
    field.with_mapping(|keys| {
        let mut is_fine = true;
        for (key, value) in keys.pairs() {
            if let Some((_, hint)) = OF_MANIFEST.iter().find(|(name, _)| *name == key) {
                value.refuse(format!("a manifest cannot set '{key}' here"), hint);
                is_fine = false;
            }
        }
        let node = keys.node.filter(|_| is_fine)?;
        Some(read(&mut keys.documents(), node))
    })?
}

/// Applies the settings of claims to their mounts. Returns the names of the mounted claims.
fn read_claims<'a>(
    objects: &[Object<'a>],
    aside: &BTreeMap<&str, Field<'a>>,
    workloads: &mut [Workload<'a>],
) -> BTreeSet<String> {
    let annotated = of_kind(objects, CLAIM).map(|one| (one.name, one.annotation(ANNOTATION)));
    let annotated = BTreeMap::from_iter(annotated.filter(|(_, field)| field.exists()));
    // Each field is read once, however many containers mount its claim.
    let mut read = BTreeMap::<String, (Field<'a>, Option<VolumeKeys>, bool)>::new();
    let mut mounted = BTreeSet::new();
    for workload in workloads {
        for mount in claim_mounts(workload) {
            let named = |all: &BTreeMap<&str, Field<'a>>| {
                let mut names = mount.names.iter();
                names.find_map(|name| all.get(name.as_str()).cloned())
            };
            let field = named(aside).or(mount.annotation).or(named(&annotated));
            mounted.extend(mount.names);
            let Some(field) = field else { continue };
            let (_, keys, has_writer) = read.entry(field.path.clone()).or_insert_with(|| {
                let keys = with_keys(&field, |documents, keys| {
                    documents.volume_keys(keys, &field.path)
                });
                (field.clone(), keys, false)
            });
            if let Some(keys) = keys {
                if (keys.backup.is_some() || keys.standby.is_some())
                    && is_on_nfs(&mount.target, &mount.container, workload)
                {
                    field.refuse(
                        "this claim is on NFS, so Dunlin can make no backup or standby copy of it",
                        "remove 'backup' and 'standby', and protect the data on its server",
                    );
                }
                *has_writer |= apply(keys, &mount.container, &mount.target, workload);
            }
        }
    }
    for (field, keys, _) in read.values().filter(|(.., has_writer)| !has_writer) {
        if let Some(name) = keys.as_ref().and_then(|keys| keys.service.as_ref()) {
            field.refuse(format!("no workload '{name:.64}' writes to this claim"), "");
        }
    }
    for (name, field) in annotated
        .iter()
        .filter(|(name, _)| !mounted.contains(**name))
    {
        with_keys(field, |documents, keys| {
            documents.volume_keys(keys, &field.path)
        });
        field.warn(format!(
            "{ANNOTATION} of claim '{name:.64}' has no effect until a workload mounts it; \
             the members of a StatefulSet all follow its template, or else the claim of member 0"
        ));
    }
    mounted
}

struct ClaimMount<'a> {
    container: String,
    target: String,
    /// The names under which the claim may have settings.
    names: Vec<String>,
    /// That of a claim template.
    annotation: Option<Field<'a>>,
}

fn claim_mounts<'a>(workload: &Workload<'a>) -> Vec<ClaimMount<'a>> {
    let pod = workload.template.get("spec");
    let mut claims = BTreeMap::new();
    for volume in pod.get("volumes").list() {
        if let Some(name) = volume.at("persistentVolumeClaim.claimName").text() {
            claims.insert(volume.get("name").str(), (vec![name], None));
        }
    }
    for template in workload.root.at("spec.volumeClaimTemplates").list() {
        let name = template.at("metadata.name").str();
        let stem = format!("{name}-{}", workload.service.written.name);
        let annotation = template.at("metadata.annotations").get(ANNOTATION).given();
        claims.insert(name, (vec![stem.clone(), format!("{stem}-0")], annotation));
    }
    let mut mounts = Vec::new();
    for container in [pod.get("containers"), pod.get("initContainers")]
        .iter()
        .flat_map(Field::list)
    {
        for mount in container.get("volumeMounts").list() {
            if let Some((names, annotation)) = claims.get(mount.get("name").str()).cloned() {
                mounts.push(ClaimMount {
                    container: container.get("name").str().to_owned(),
                    target: format!("/{}", relative(&mount.get("mountPath"))),
                    names,
                    annotation,
                });
            }
        }
    }
    mounts
}

fn is_on_nfs(
    target: &str,
    container: &str,
    Workload { service, parts, .. }: &Workload<'_>,
) -> bool {
    let specs = parts.iter().chain([service]).map(|one| &one.spec);
    specs
        .filter(|spec| spec.container_name() == container)
        .any(|spec| {
            let mut mounts = spec.volumes.iter();
            mounts.any(|mount| mount.target == target && spec.driver_of(mount).is_some())
        })
}

/// Returns whether this workload writes to the claim and runs the commands of its backups.
fn apply(keys: &VolumeKeys, container: &str, target: &str, workload: &mut Workload<'_>) -> bool {
    let Workload { service, parts, .. } = workload;
    let is_it = |one: &&mut ProjectService| one.spec.container_name() == container;
    let mut found = parts.iter_mut().chain([&mut *service]).find(is_it);
    let mut mounts = found.iter_mut().flat_map(|one| &mut one.spec.volumes);
    let Some(mount) = mounts.find(|mount| mount.target == target) else {
        return false;
    };
    mount.allow_empty |= keys.allow_empty;
    let (source, writes) = (mount.source.clone(), !mount.read_only);
    let runs_commands = keys
        .service
        .iter()
        .all(|name| *name == service.written.name);
    let policy = &mut service.spec.policy;
    if let Some(mut backup) = keys.backup.clone() {
        if !runs_commands {
            (backup.before, backup.after, backup.verify.command) = Default::default();
        }
        policy.backups.insert(source.clone(), backup);
    }
    if let Some(standby) = keys.standby {
        policy.chooses_voters |= standby.failover == Failover::Auto && policy.voters.is_empty();
        policy.standby.insert(source, standby);
    }
    writes && runs_commands
}
