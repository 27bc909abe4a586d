//! Gives the claim of a StatefulSet's pod one meaning under both of its names: Kubernetes calls it `data-db-0`, and its
//! volume is `claim.data@db.0`.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{Snapshot, VolumeInheritance};
use dunlin_compose::{Project, ProjectItem};
use dunlin_state::model::{
    ItemKind, Keys, ProjectFiles, ServiceKey, ServiceSpec, Slot, SlotId, VolumeId, VolumeScope,
};

use crate::Refusal;

/// The volume that a template of this StatefulSet gives to the pod with this claim.
fn of_template(claim: &str, set: &ServiceKey, spec: &ServiceSpec) -> Option<VolumeId> {
    let slot = SlotId {
        service: set.clone(),
        slot: Slot::Replica(claim.rsplit_once('-')?.1.parse().ok()?),
    };
    let mounts = spec.containers().flat_map(|one| &one.volumes);
    let templates = mounts.filter(|mount| mount.scope == VolumeScope::Replica);
    templates
        .filter_map(|mount| mount.volume(&slot))
        .find(|volume| volume.claim_name().as_deref() == Some(claim))
}

/// The volume of a claim that comes from no template, if this workload mounts it.
fn of_plain_claim(claim: &str, workload: &ServiceKey, spec: &ServiceSpec) -> Option<VolumeId> {
    let slot = SlotId {
        service: workload.clone(),
        slot: Slot::Replica(0),
    };
    let mounts = spec.containers().flat_map(|one| &one.volumes);
    mounts
        .filter_map(|mount| mount.pinning(&slot))
        .find(|volume| volume.replica().is_none() && volume.claim_name().as_deref() == Some(claim))
}

/// Makes a pod that names the claim of a StatefulSet's pod mount that pod's volume.
pub(super) fn borrow(project: &mut Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let (sets, namespace) = (
        dunlin_compose::folded(&project.services),
        &project.namespace,
    );
    let volumes = || {
        snapshot
            .volumes
            .iter()
            .map(|one| &one.volume)
            .filter(|volume| volume.namespace() == namespace)
    };
    let mut borrowed = Vec::new();
    for service in &mut project.services {
        let pod = service
            .written
            .part
            .as_ref()
            .map_or(&service.key, |part| &part.of);
        let mounts = service.spec.volumes.iter_mut();
        for mount in mounts.filter(|mount| mount.scope == VolumeScope::Node && !mount.allow_empty) {
            let Some(claim) = mount.source.strip_prefix(VolumeId::CLAIM) else {
                continue;
            };
            let existing = volumes().find(|volume| {
                volume.replica().is_some() && volume.claim_name().as_deref() == Some(claim)
            });
            if volumes().any(|volume| volume.local_name() == mount.source) {
                // The StatefulSet has not taken a copy of the prepared volume yet.
                let Some(own) = existing else {
                    continue;
                };
                let mut before = snapshot
                    .service(&service.key)
                    .into_iter()
                    .flat_map(|known| &known.spec.volumes);
                if before.any(|old| old.source == mount.source) {
                    notes.push(format!(
                        "warning: '{}' keeps the volume {}, which is not the StatefulSet's {}; delete the workload and apply it again to mount that",
                        service.key.name(), mount.source, own.local_name()
                    ));
                    continue;
                }
            }
            let deployed = snapshot
                .services
                .iter()
                .filter(|known| known.service.namespace() == namespace);
            let mut all = sets
                .iter()
                .map(|set| (&set.key, &set.spec))
                .chain(deployed.map(|known| (&known.service, &known.spec)));
            if let Some(volume) = existing
                .cloned()
                .or_else(|| all.find_map(|(set, spec)| of_template(claim, set, spec)))
            {
                borrowed.push((
                    pod.clone(),
                    std::mem::replace(&mut mount.source, volume.local_name()),
                ));
            }
        }
    }
    // The backups and the standby copies of the volume are those of its StatefulSet.
    for service in &mut project.services {
        for (_, name) in borrowed.iter().filter(|(pod, _)| *pod == service.key) {
            service.spec.policy.backups.remove(name);
            service.spec.policy.standby.remove(name);
        }
    }
}

/// The volumes that were filled under the name of a claim before a workload mounted it. Its pods start with copies.
pub(crate) fn prepared(
    project: &Project,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<Vec<VolumeInheritance>, Refusal> {
    let mut copies = Vec::<VolumeInheritance>::new();
    let near = snapshot.volumes.iter().filter(|one| {
        project.origin.is_manifests
            && one.volume.namespace() == project.namespace
            && one.volume.replica().is_none()
    });
    for source in near {
        let from = &source.volume;
        let claim = from.claim_name().unwrap_or_else(|| from.name().to_owned());
        let to = project
            .services
            .iter()
            .find_map(|set| of_template(&claim, &set.key, &set.spec));
        // A volume that a service uses may be called `data` by chance, and is then no import.
        let to = to.or_else(|| {
            let mut workloads = project
                .services
                .iter()
                .filter(|_| source.used_by.is_empty());
            workloads.find_map(|one| of_plain_claim(&claim, &one.key, &one.spec))
        });
        let Some(to) = to.filter(|to| snapshot.volumes.iter().all(|known| known.volume != *to))
        else {
            continue;
        };
        let refuse = |why: String, hint: String| {
            Err(Refusal::new(format!(
                "the claim '{claim}' was prepared in {from}, {why}; nothing was changed"
            ))
            .hint(hint))
        };
        let mut users = source
            .used_by
            .iter()
            .filter_map(|key| snapshot.service(key));
        if let Some(user) =
            users.find(|user| user.running && !user.has_succeeded && !user.has_failed)
        {
            return refuse(
                format!("which {} may still write", user.service),
                format!(
                    "wait until it has finished, or run `dunlin stop {}`",
                    user.service
                ),
            );
        }
        if let Some(other) = copies.iter().find(|copy| copy.to == to) {
            return refuse(
                format!("and in {} too", other.from),
                "remove one of them with `dunlin volume rm`".to_owned(),
            );
        }
        let Some(copy) = source.copies.iter().find(|copy| copy.counts) else {
            return refuse(
                "whose data no node has now".to_owned(),
                format!("restore it, or run `dunlin volume rm {from}` to begin empty"),
            );
        };
        if from.claim_name().is_none() {
            notes.push(format!("in `volume` and `backup` commands, '{claim}' means {from} and not its copy {to}, until you run `dunlin volume rm {from}`"));
        }
        copies.push(VolumeInheritance {
            from: from.clone(),
            to,
            node: copy.node_name.clone(),
        });
    }
    Ok(copies)
}

/// Lists the project's claims in a config, which stays as long as they do. Their names do not say whose they are, and
/// `down --volumes` must find them after their workloads are gone.
pub(crate) fn record(project: &mut Project, snapshot: &Snapshot) {
    let declared = &project.origin.claims;
    let key = ProjectFiles::claims(&project.namespace, &project.name);
    let Some(key) =
        key.filter(|key| !declared.is_empty() && project.items.iter().all(|item| item.key != *key))
    else {
        return;
    };
    let known = snapshot.configs.iter().find(|known| known.name == key);
    // A user's own config may have that name.
    if known.is_some_and(|known| !known.labels.contains_key(Keys::KEEP_LABEL)) {
        return;
    }
    let listed = |label: &str| {
        let names = known.and_then(|known| known.labels.get(label));
        BTreeSet::from_iter(
            names
                .into_iter()
                .flat_map(|names| names.split_terminator(',')),
        )
    };
    let (mut all, mut kept) = (listed(Keys::VOLUMES_LABEL), listed(Keys::KEEP_LABEL));
    all.extend(declared.keys().map(String::as_str));
    kept.retain(|name| !declared.contains_key(*name));
    kept.extend(
        declared
            .iter()
            .filter(|(_, keep)| **keep)
            .map(|(name, _)| name.as_str()),
    );
    let labels = [(Keys::VOLUMES_LABEL, all), (Keys::KEEP_LABEL, kept)];
    let labels = BTreeMap::from(labels.map(|(label, names)| (label.to_owned(), Keys::list(names))));
    if known.is_none_or(|known| {
        labels
            .iter()
            .any(|(label, names)| known.labels.get(label) != Some(names))
    }) {
        let value = labels[Keys::VOLUMES_LABEL].clone().into_bytes();
        project.items.push(ProjectItem {
            kind: ItemKind::Config,
            key,
            value,
            labels,
        });
    }
}
