//! Decides which namespace a file's services go to, and whether existing services with their names belong to the
//! project.
//!
//! A project has its own namespace, so that two projects may each have a service `web`. A project that is in
//! `default` is updated there. If the owner of a service or volume is ambiguous, the deploy is refused before anything
//! changes, and the refusal names the options that resolve it.

pub(crate) mod checkouts;
pub(crate) mod judge;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::ServiceKey;

use self::judge::{DeployContext, Place};
use crate::{Facts, Kind, Options, Refusal, migration};

/// Finds the namespace that the file has to be read again with, if it is another one.
pub(crate) fn settle(
    project: &mut Project,
    options: &Options,
    facts: &Facts,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<Option<String>, Refusal> {
    let default = ServiceKey::DEFAULT_NAMESPACE;
    if options.is_moved {
        // Ownership was checked when the file was first read.
        project.origin.has_namespace = false;
        if !has_made(&project.name, default, snapshot) {
            notes.push(migration::note_of_default(&project.name));
        }
        return Ok(None);
    }
    if !matches!(options.kind, Kind::Once(_)) {
        checkouts::check(project, options, facts, snapshot)?;
    }
    let deploy = DeployContext {
        project,
        is_named: options.is_named,
        checkout: &options.checkout,
        snapshot,
        known: &known(project, snapshot),
    };
    Ok(match judge::place(&deploy)? {
        Place::Own => None,
        Place::Default => Some(default.to_owned()),
    })
}

/// Whether the project has made a service in this namespace.
pub(crate) fn has_made(project: &str, namespace: &str, snapshot: &Snapshot) -> bool {
    let mut services = snapshot.services.iter();
    services.any(|s| s.project() == Some(project) && s.service.namespace() == namespace)
}

/// Services that this project did not create, but that share a name with one of the file's and may be the same.
fn known<'s>(project: &Project, snapshot: &'s Snapshot) -> Vec<&'s KnownService> {
    let names: BTreeSet<&str> = project.services.iter().map(|s| s.key.name()).collect();
    let is_settled = project.origin.has_namespace
        || has_made(&project.name, &project.namespace, snapshot)
        || has_made(&project.name, ServiceKey::DEFAULT_NAMESPACE, snapshot);
    let alike = match is_settled {
        true => BTreeSet::new(),
        false => alike(project, snapshot),
    };
    let named = snapshot.services.iter();
    let named = named.filter(|s| names.contains(s.service.name()));
    let known = named.filter(|known| {
        let namespace = known.service.namespace();
        let is_near = namespace == project.namespace || namespace == ServiceKey::DEFAULT_NAMESPACE;
        let is_own = known.project() == Some(&project.name);
        let may_be = || alike.contains(&place(known)) && is_same(project, known);
        !is_own && (is_near || may_be())
    });
    known.collect()
}

/// The service's namespace and project.
pub(crate) fn place(known: &KnownService) -> (&str, &str) {
    let project = known.project().unwrap_or_default();
    (known.service.namespace(), project)
}

/// Whether a service has the name of one of the file's and runs the same program.
fn is_same(project: &Project, known: &KnownService) -> bool {
    let mut services = project.services.iter();
    let ours = services.find(|s| s.key.name() == known.service.name());
    ours.is_some_and(|ours| judge::runs_same(ours, &known.spec))
}

/// Projects that may be this one under another name: most of their services run the same programs.
pub(crate) fn alike<'s>(project: &Project, snapshot: &'s Snapshot) -> BTreeSet<(&'s str, &'s str)> {
    let mut counts: BTreeMap<(&str, &str), (usize, usize)> = BTreeMap::new();
    for known in &snapshot.services {
        let (same, all) = counts.entry(place(known)).or_default();
        *same += usize::from(is_same(project, known));
        *all += 1;
    }
    let most = |(same, all): (usize, usize)| same * 2 > all.max(project.services.len());
    let alike = counts.into_iter().filter(|(_, counts)| most(*counts));
    alike.map(|(place, _)| place).collect()
}
