//! The claims of a StatefulSet's pods, which Kubernetes calls `TEMPLATE-SET-N`.

use std::collections::BTreeMap;

use dunlin_compose::ProjectService;

use crate::field::Field;
use crate::objects::{Object, of_kind};
use crate::volumes::{bound, claim_name};
use crate::workload::Workload;

/// The claim names that an object mounts. A name that ends with `-` lacks the number of a pod.
pub(crate) fn wanted_by(object: &Object<'_>) -> Vec<String> {
    let spec = object.spec();
    let volumes = [
        "volumes",
        "template.spec.volumes",
        "jobTemplate.spec.template.spec.volumes",
    ]
    .into_iter()
    .flat_map(|path| spec.at(path).list());
    let named = volumes.filter_map(|volume| volume.at("persistentVolumeClaim.claimName").text());
    let templates = spec.get("volumeClaimTemplates").list().into_iter();
    named
        .chain(templates.map(|template| prefix(&template, object.name)))
        .collect()
}

fn prefix(template: &Field<'_>, set: &str) -> String {
    format!("{}-{set}-", template.at("metadata.name").str())
}

/// The number of the pod, if the claim's name has this prefix of a template.
pub(crate) fn pod_of(claim: &str, prefix: &str) -> Option<u32> {
    claim
        .strip_prefix(prefix)
        .filter(|_| prefix.ends_with('-'))?
        .parse()
        .ok()
}

pub(crate) fn is_of_template(claim: &str, objects: &[Object<'_>]) -> bool {
    of_kind(objects, "StatefulSet")
        .flat_map(wanted_by)
        .any(|prefix| pod_of(claim, &prefix).is_some())
}

/// The PersistentVolume of a claim. One that is reserved for the name needs no claim among the manifests.
pub(crate) fn volume_of<'o, 'a>(claim: &str, objects: &'o [Object<'a>]) -> Option<&'o Object<'a>> {
    match of_kind(objects, "PersistentVolumeClaim").find(|object| object.name == claim) {
        Some(object) => bound(&object.spec(), claim, objects),
        None => of_kind(objects, "PersistentVolume")
            .find(|volume| volume.spec().at("claimRef.name").str() == claim),
    }
}

/// The names of all claims that the objects create or reserve a volume for.
pub(crate) fn names<'a>(objects: &[Object<'a>]) -> Vec<&'a str> {
    let reserved =
        of_kind(objects, "PersistentVolume").map(|volume| volume.spec().at("claimRef.name").str());
    let all = of_kind(objects, "PersistentVolumeClaim")
        .map(|claim| claim.name)
        .chain(reserved);
    all.filter(|name| !name.is_empty()).collect()
}

/// The claim and the PersistentVolume that were prepared for a template. All replicas have one specification, so only a
/// single replica can mount a folder of its own.
pub(crate) fn prepared<'o, 'a>(
    template: &Field<'a>,
    workload: &Workload<'a>,
    objects: &'o [Object<'a>],
) -> Option<(String, &'o Object<'a>)> {
    let (set, replicas) = (
        &workload.service.written.name,
        workload.service.replicas.unwrap_or(1),
    );
    let prefix = prefix(template, set);
    let (claim, volume) = names(objects).into_iter().find_map(|claim| {
        pod_of(claim, &prefix).filter(|pod| *pod < replicas.max(1))?;
        Some((claim, volume_of(claim, objects)?))
    })?;
    if replicas > 1 {
        template.refuse(
            format!("the claim '{claim}' has {}, and only a StatefulSet with one replica can mount that", volume.root.path),
            &format!("remove the PersistentVolume and its claim, and bring the data of each pod with `dunlin volume import {claim}`"),
        );
    }
    Some((claim.to_owned(), volume))
}

/// The volume of each claim and claim template, and whether Helm would keep it when the release is removed.
pub(crate) fn declared(
    objects: &[Object<'_>],
    services: &[ProjectService],
) -> BTreeMap<String, bool> {
    let entry = |claim: &Field<'_>, suffix: &str| {
        let policy = claim
            .at("metadata.annotations")
            .get("helm.sh/resource-policy");
        (
            claim_name(claim.at("metadata.name").str()) + suffix,
            policy.str() == "keep",
        )
    };
    let claims = of_kind(objects, "PersistentVolumeClaim").map(|claim| entry(&claim.root, ""));
    let mut all = BTreeMap::from_iter(claims);
    for set in of_kind(objects, "StatefulSet") {
        let own = services
            .iter()
            .find(|one| one.written.part.is_none() && one.written.name == set.name);
        let suffix = format!("@{}", own.map_or(set.name, |one| one.key.name()));
        let templates = set.spec().get("volumeClaimTemplates").list();
        all.extend(templates.iter().map(|template| entry(template, &suffix)));
    }
    all
}
