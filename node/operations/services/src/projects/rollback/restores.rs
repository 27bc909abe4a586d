//! Turns the deploy of earlier files into a rollback.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployService, Snapshot};
use dunlin_compose::ProjectItem;
use dunlin_deploy::{Found, mark};
use dunlin_state::model::{ItemKind, ServiceKey, ServiceSpec, passwords};

use crate::projects::configs::uses;
use crate::projects::planner::Outcome;

pub(crate) struct Restores {
    /// The position of the files among the stored versions.
    pub(in crate::projects) version: usize,
    /// The time of the deploy that is undone.
    pub(in crate::projects) undoes: Option<u64>,
    /// The services that exist afterwards, whatever the files have.
    pub(super) services: Found,
    /// The specifications that count, if the files give other ones or none.
    pub(super) exact: BTreeMap<ServiceKey, DeployService>,
    pub(super) keeps_passwords: bool,
}

impl Restores {
    pub(in crate::projects) fn adapt(&self, deployment: &mut Outcome, snapshot: &Snapshot) {
        self.choose_services(deployment, snapshot);
        self.choose_specs(deployment);
        // The first deploy of these files has shown their notes.
        deployment.notes.clear();
        deployment.warnings.clear();
        deployment.hooks = None;
        let services = &mut deployment.request.services;
        // After a failed deploy, one variable of the files may stand for two present passwords.
        for one in services.iter_mut().filter(|_| self.keeps_passwords) {
            if let Some(present) = snapshot.service(&one.service) {
                passwords::keep(&mut one.spec, &present.spec);
            }
        }
        dunlin_deploy::skip_hooks(services, snapshot);
        dunlin_deploy::reruns::cancel(services, snapshot);
        deployment
            .notes
            .extend(dunlin_deploy::hold_jobs(services, snapshot));
        keep_stopped(deployment, snapshot);
        keep_rules(deployment, snapshot);
    }

    fn choose_services(&self, deployment: &mut Outcome, snapshot: &Snapshot) {
        let wanted = &self.services.marks;
        if wanted.is_empty() {
            return;
        }
        let orphans = &mut deployment.orphans;
        orphans.retain(|orphan| !wanted.contains_key(orphan));
        // An orphan is among them if it has to give up its ports.
        deployment.request.services.retain(|one| {
            wanted.contains_key(&one.service)
                || orphans.contains(&one.service)
                || one.spec.policy.hook.is_some()
        });
        // A service whose profile is off is no orphan of the files, but the undone deploy may have added it.
        for known in &snapshot.services {
            let key = &known.service;
            let is_own = key.namespace() == deployment.namespace
                && known.project() == Some(&deployment.project);
            let mut deployed = deployment.request.services.iter();
            let is_kept = wanted.contains_key(key) || deployed.any(|one| one.service == *key);
            if is_own && !is_kept && !key.is_one_off() && !orphans.contains(key) {
                orphans.push(key.clone());
            }
        }
    }

    fn choose_specs(&self, deployment: &mut Outcome) {
        let services = &mut deployment.request.services;
        let mut replaced = BTreeSet::new();
        for (key, exact) in &self.exact {
            match services.iter_mut().find(|one| one.service == *key) {
                Some(one) if self.gives(one, &exact.spec) => continue,
                Some(one) => one.spec.clone_from(&exact.spec),
                None => services.push(exact.clone()),
            }
            replaced.insert(key);
        }
        // The configs of those services have returned with them.
        deployment.items.retain(|item: &ProjectItem| {
            let users = services
                .iter()
                .filter(|one| uses(&one.service, &one.spec, item));
            let mut users = users.map(|one| &one.service).peekable();
            item.kind != ItemKind::Config
                || users.peek().is_none()
                || users.any(|key| !replaced.contains(key))
        });
    }

    /// Whether the files give the service the specification that it is to have.
    fn gives(&self, deployed: &DeployService, exact: &ServiceSpec) -> bool {
        mark(&deployed.spec) == mark(exact)
            && self.services.has_image(&deployed.service, &deployed.spec)
    }
}

/// As in the rollback of one service, rules stay. Those of manifests are objects, and return with the others.
fn keep_rules(deployment: &mut Outcome, snapshot: &Snapshot) {
    for one in &mut deployment.request.services {
        let key = &one.service;
        let spec = &mut one.spec;
        let known = snapshot.service(key).map(|known| &known.spec);
        let Some(present) =
            known.filter(|present| present.traffic.only_rules() != spec.traffic.only_rules())
        else {
            continue;
        };
        if spec.is_of_kubernetes() {
            let note = format!(
                "{key} gets the rules of the earlier policies; `dunlin explain {key}` lists them"
            );
            deployment.notes.push(note);
            continue;
        }
        spec.take_rules(present);
        deployment.notes.push(format!(
            "{key} keeps its present callers, egress and bandwidth; a deploy changes them"
        ));
    }
}

/// A rollback starts no service that a user has stopped, only one whose successor it stops.
fn keep_stopped(deployment: &mut Outcome, snapshot: &Snapshot) {
    let services = deployment.request.services.iter();
    let successors: Vec<_> = services
        .filter(|one| one.stopped)
        .filter_map(|one| snapshot.service(&one.service))
        .collect();
    let was_renamed = |known: &dunlin_api::KnownService| {
        successors
            .iter()
            .any(|new| new.running && new.spec.volumes == known.spec.volumes)
    };
    for one in &mut deployment.request.services {
        one.stopped |= snapshot
            .service(&one.service)
            .is_some_and(|known| !known.running && !was_renamed(known));
    }
}
