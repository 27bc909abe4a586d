//! Checks what a change does to services that it does not name.
//!
//! A file or variable can make a replica run any code. So changing one needs the right to deploy each service that
//! reads it.

use std::collections::BTreeMap;

use dunlin_trust::Namespaces;

use super::{Bounds, Extent};
use crate::desired::command::Command;
use crate::desired::draft::preview;
use crate::desired::items::mounted_items;
use crate::desired::rejection::Rejection;
use crate::desired::snapshot::Desired;
use crate::model::{
    ItemKey, ItemKind, NodeId, ServiceKey, ServiceSpec, names_namespace, template_namespace,
};

/// `writer` is given if the bounds are a node's own.
pub(super) fn check(
    current: &Desired,
    commands: &[Command],
    bounds: &Bounds,
    writer: Option<NodeId>,
) -> Result<(), Rejection> {
    let (mut files, mut site_files) = (Vec::new(), Vec::new());
    for command in commands {
        let (kind, item, new) = match command {
            Command::PutItem { kind, item, new } => (*kind, item, Some(&new.stored)),
            Command::RemoveItem { kind, item } => (*kind, item, None),
            Command::SetLabels { node, labels } => {
                check_labels(current, (*node, labels), bounds)?;
                continue;
            }
            _ => continue,
        };
        // Writing a file again would approve what a host with less access has signed.
        let known = current.items.of(kind).get(item);
        let approves = writer.is_none() && known.is_some_and(|known| known.signer.is_some());
        if known.map(|known| &known.stored) == new && !approves {
            continue;
        }
        if template_namespace(item.namespace()) != item.namespace() {
            // A site's only device gains nothing from its own replicas.
            if !writer.is_some_and(|node| current.is_only_host(node, item.namespace())) {
                site_files.push((kind, item));
            }
        } else if new.is_some() {
            files.push((kind, item));
        }
    }
    check_files(current, &files, bounds)?;
    match site_files.is_empty() {
        true => Ok(()),
        false => check_site_files(current, &preview(current, commands)?, &site_files, bounds),
    }
}

fn refusal(service: &ServiceKey, what: &str) -> Rejection {
    Rejection::Forbidden(format!(
        "{service} reads {what} and has more access than your role; ask an admin to change it"
    ))
}

/// The specifications in use that reach further than the writer. Instances are judged by their templates, which a site's
/// hold may keep in another version.
fn beyond<'a>(
    current: &'a Desired,
    bounds: &'a Bounds,
    reads: impl Fn(&ServiceKey, &ServiceSpec) -> bool + 'a,
) -> Option<ServiceKey> {
    let written = current.services.keys().filter(|key| !key.is_instance());
    let written = written.flat_map(|key| {
        current
            .specs_in_use(key)
            .into_iter()
            .map(move |spec| (key.clone(), spec))
    });
    let held = current
        .instances
        .iter()
        .filter_map(|(key, state)| Some((key.template(), &*state.hold.version.as_ref()?.spec)));
    let mut all = written.chain(held);
    let (key, _) = all.find(|(key, spec)| {
        reads(key, spec)
            && current.extent(key, spec) > bounds.extent(&current.trust.settings, key.namespace())
    })?;
    Some(key)
}

fn check_files(
    current: &Desired,
    files: &[(ItemKind, &ItemKey)],
    bounds: &Bounds,
) -> Result<(), Rejection> {
    for &(kind, item) in files {
        let reads = |key: &ServiceKey, spec: &ServiceSpec| {
            mounted_items(spec, key.namespace(), kind).any(|used| used == *item)
        };
        if let Some(service) = beyond(current, bounds, reads) {
            return Err(refusal(&service, &format!("{kind} '{item}'")));
        }
    }
    Ok(())
}

/// A site's file replaces the project's file of that name, also at a site that has no node yet.
fn check_site_files(
    current: &Desired,
    after: &Desired,
    files: &[(ItemKind, &ItemKey)],
    bounds: &Bounds,
) -> Result<(), Rejection> {
    for &(kind, item) in files {
        let (site, project) = (item.namespace(), template_namespace(item.namespace()));
        let reads = |key: &ServiceKey, spec: &ServiceSpec| {
            key.namespace() == project
                && spec.policy.per.is_some()
                && mounted_items(spec, project, kind).any(|used| used.name() == item.name())
        };
        let what = format!("{kind} '{item}'");
        if let Some(service) = beyond(current, bounds, reads) {
            return Err(refusal(&service, &what));
        }
        // The operator of one site must not get the secrets of all sites. Giving the site a secret of its own is the way out.
        if kind == ItemKind::Secret && after.items.secrets.contains_key(item)
            || !matches!(&bounds.namespaces, Namespaces::Only(own) if !names_namespace(own, project))
        {
            continue;
        }
        let instances = after
            .services
            .keys()
            .filter(|key| key.namespace() == project)
            .filter_map(|key| ServiceKey::new(site, key.name()).ok());
        for instance in instances {
            let versions = after.versions_for(&instance);
            let mut specs = versions
                .iter()
                .map(|version| &*version.spec)
                .filter(|spec| reads(&instance.template(), spec));
            if specs.any(|spec| {
                after.extent(&instance, &after.localised(spec, site)) > Extent::Namespace
            }) {
                return Err(Rejection::Forbidden(format!(
                    "{instance} reads {what} and a secret of all sites; ask an operator of {project} to change it, or give the site its own secrets"
                )));
            }
        }
    }
    Ok(())
}

fn check_labels(
    current: &Desired,
    (node, labels): (NodeId, &BTreeMap<String, String>),
    bounds: &Bounds,
) -> Result<(), Rejection> {
    let old = current.nodes.get(&node).map(|intent| &intent.labels);
    let is_changed = |label: String| labels.get(&label) != old.and_then(|old| old.get(&label));
    match beyond(current, bounds, |_, spec| {
        spec.needed_labels().any(is_changed)
    }) {
        Some(service) => Err(refusal(&service, "this label in a variable")),
        None => Ok(()),
    }
}
