//! Guards the stored values of Secrets. Many charts make new passwords and keys at each rendering, while a database
//! keeps the password that it was created with.

use std::collections::BTreeSet;

use dunlin_api::{ChangedSecrets, ItemSummary, Snapshot, VolumeInheritance};
use dunlin_compose::{Project, ProjectItem};
use dunlin_state::model::{ItemKind, Keys, ServiceSpec};

use crate::{Facts, Options, Refusal, Setting};

/// The stored secret that an item of manifests would replace.
fn known<'s>(item: &ProjectItem, snapshot: &'s Snapshot) -> Option<&'s ItemSummary> {
    let is_keyed = item.kind == ItemKind::Secret && item.labels.contains_key(Keys::LABEL);
    snapshot
        .secrets
        .iter()
        .find(|known| is_keyed && known.name == item.key)
}

fn names(list: Option<&String>) -> Option<BTreeSet<&str>> {
    Some(list?.split_terminator(',').collect())
}

/// Whether the node must add the item's new keys to the stored secret, and keep the other values.
pub fn adds_keys(item: &ProjectItem, options: &Options, snapshot: &Snapshot) -> bool {
    let old = known(item, snapshot).and_then(|known| names(known.labels.get(Keys::LABEL)));
    let both = old.zip(names(item.labels.get(Keys::LABEL)));
    options.secrets == Some(ChangedSecrets::Keep)
        && both.is_some_and(|(old, new)| old.contains("*") || !new.is_subset(&old))
}

/// The value of an item without the keys that the stored secret lacks, if there are any. If the stored secret has this
/// value, the item changes none of its keys ([`Facts::extended`]).
pub fn without_new_keys(item: &ProjectItem, snapshot: &Snapshot) -> Option<Vec<u8>> {
    let old = names(known(item, snapshot)?.labels.get(Keys::LABEL))?;
    let mut keys = Keys::unpack(&item.value)?;
    let count = keys.0.len();
    keys.0.retain(|key, _| old.contains(key.as_str()));
    keys.pack().filter(|_| keys.0.len() < count)
}

pub(super) fn check_immutable(
    project: &Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    for item in &project.items {
        let known = super::stored(snapshot, item.kind).iter().find(|known| {
            known.name == item.key && known.labels.contains_key(Keys::IMMUTABLE_LABEL)
        });
        let stays = item.kind == ItemKind::Secret
            && options.secrets == Some(ChangedSecrets::Keep)
            && !adds_keys(item, options, snapshot);
        if !stays
            && known
                .zip(facts.content_of(item))
                .is_some_and(|(known, content)| known.content != content)
        {
            let text = format!(
                "{} '{}' is immutable; nothing was changed",
                item.kind,
                item.key.name()
            );
            return Err(Refusal::new(text).hint("give the new content another name"));
        }
    }
    Ok(())
}

fn has_data(item: &ProjectItem, known: &ItemSummary, snapshot: &Snapshot) -> bool {
    let volumes = item
        .labels
        .get(Keys::VOLUMES_LABEL)
        .map_or("", String::as_str);
    let mut users = known
        .used_by
        .iter()
        .filter_map(|user| snapshot.service(user));
    snapshot
        .volumes
        .iter()
        .any(|one| one.volume.namespace() == item.key.namespace() && one.volume.is_among(volumes))
        || users.any(|user| user.spec.may_migrate_data())
}

/// Keeps the labels that manifests do not give, and records if the secret only gains keys: no password changes then.
fn relabel(item: &mut ProjectItem, known: &ItemSummary, only_gains: bool) {
    if only_gains {
        item.labels
            .insert(Keys::EXTENDS_LABEL.to_owned(), known.content.to_string());
    }
    for label in [Keys::VOLUMES_LABEL, Keys::EXTENDS_LABEL] {
        if let Some(value) = known.labels.get(label) {
            item.labels
                .entry(label.to_owned())
                .or_insert_with(|| value.clone());
        }
    }
}

pub(super) fn guard(
    project: &mut Project,
    (options, facts): (&Options, &Facts),
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    // A rendered chart brings its workloads along. A Secret by itself, in the panel or in git was changed on purpose.
    let may_be_rendered = !facts.is_kept
        && project.services.iter().any(|one| {
            one.written.part.is_none() && !project.origin.carried.contains_key(&one.key)
        });
    let (mut changed, mut guarded, mut dropped) = (Vec::new(), Vec::new(), Vec::new());
    for item in &mut project.items {
        let Some(known) = known(item, snapshot) else {
            continue;
        };
        let is_merged = adds_keys(item, options, snapshot);
        relabel(item, known, is_merged || facts.extended.contains(&item.key));
        if is_merged {
            let all = [&known.labels, &item.labels].map(|labels| names(labels.get(Keys::LABEL)));
            let all = Keys::list(all.into_iter().flatten().flatten());
            item.labels.insert(Keys::LABEL.to_owned(), all);
        }
        if facts.extended.contains(&item.key)
            || facts
                .content_of(item)
                .is_none_or(|content| content == known.content)
        {
            continue;
        }
        let name = item.key.name().to_owned();
        let is_certificate = item
            .labels
            .get(Keys::LABEL)
            .is_some_and(|keys| keys.contains("tls.crt"));
        if (may_be_rendered && !is_certificate) || has_data(item, known, snapshot) {
            guarded.push(name.clone());
        }
        dropped.extend((!is_merged).then(|| item.key.clone()));
        changed.push(name);
    }
    match options.secrets {
        _ if changed.is_empty() => {}
        None if !guarded.is_empty() => {
            let text = format!(
                "the manifests have other values for the secret {}, and the project's data may need the stored ones; nothing was changed",
                guarded.join(", ")
            );
            return Err(Refusal::new(text)
                .choice(Setting::Secrets("keep".to_owned()), "keeps the stored values, which is right if a chart makes new passwords each time")
                .choice(Setting::Secrets("replace".to_owned()), "stores the new ones"));
        }
        Some(ChangedSecrets::Keep) => {
            project
                .items
                .retain(|item| item.kind == ItemKind::Config || !dropped.contains(&item.key));
            notes.push(format!(
                "the stored values stay in the secret {}",
                changed.join(", ")
            ));
        }
        None | Some(ChangedSecrets::Replace) => notes.push(format!(
            "new values replace the stored ones in the secret {}",
            changed.join(", ")
        )),
    }
    Ok(())
}

fn secrets_of(spec: &ServiceSpec) -> BTreeSet<&str> {
    let sources = spec.item_sources();
    sources
        .filter_map(|(kind, name)| (kind == ItemKind::Secret).then_some(name))
        .collect()
}

/// Warns of a workload that opens restored or imported data with a Secret that the cluster has never had.
pub(crate) fn note_old_data(
    project: &Project,
    copies: &[VolumeInheritance],
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) {
    let new = project.items.iter().filter(|item| {
        item.kind == ItemKind::Secret
            && item.labels.contains_key(Keys::VOLUMES_LABEL)
            && known(item, snapshot).is_none()
    });
    let new = BTreeSet::from_iter(new.map(|item| item.key.name()));
    let volumes = snapshot.volumes.iter();
    let volumes = volumes.filter(|one| one.copies.iter().any(|copy| copy.counts));
    let volumes = volumes.map(|one| &one.volume);
    let volumes = Vec::from_iter(volumes.chain(copies.iter().map(|copy| &copy.to)));
    for workload in &project.services {
        let used = secrets_of(&workload.spec);
        let names = Vec::from_iter(used.intersection(&new).copied()).join(", ");
        // A running workload that only gains a Secret still has the passwords of its data.
        let before = snapshot.service(&workload.key);
        if names.is_empty() || before.is_some_and(|old| secrets_of(&old.spec).is_subset(&used)) {
            continue;
        }
        let data = volumes.iter().find(|volume| {
            let mut containers = workload.spec.containers();
            containers.any(|one| volume.is_used_by(&workload.key, &one.volumes))
        });
        notes.extend(data.map(|volume| {
            format!(
                "warning: the secret {names} is new, but '{}' starts with the existing data of {volume}, which may need its \
                 earlier passwords; if the chart has made new ones, deploy it again with the earlier values and `--replace-secrets`",
                workload.key.name()
            )
        }));
    }
}
