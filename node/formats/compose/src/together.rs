//! Relations between the services of one file.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Constraint, ContentId, Mode, NetworkOptions, ServiceKey, ServiceSpec};

use super::names;
use super::read::View;
use super::report::Report;
use super::service::Read;
use super::tree::{Node, Value};

/// Adds the aliases from `links` to the linked services. In Compose only the linking service sees such an alias. In
/// Dunlin all services see it, unless the name means another service to them.
pub(super) fn link(report: &mut Report, found: &mut [Read]) {
    let mut given: BTreeMap<String, ServiceKey> = BTreeMap::new();
    let keys: BTreeSet<ServiceKey> = found.iter().map(|read| read.service.key.clone()).collect();
    let mut links = Vec::new();
    for read in found.iter() {
        for link in &read.links {
            links.push((
                link.service.clone(),
                link.alias.clone(),
                read.at,
                read.path.clone(),
            ));
        }
    }
    for (service, alias, at, path) in links {
        let taken = given
            .entry(alias.clone())
            .or_insert_with(|| service.clone());
        let own = names::key(service.namespace(), &alias).ok();
        let is_other = own.is_some_and(|own| own != service && keys.contains(&own));
        if *taken != service || is_other {
            let text = format!(
                "links is not honoured for the name '{alias}', which means another service too: use '{}'",
                service.name()
            );
            report.warn(at, &path, text);
            continue;
        }
        if let Some(target) = found.iter_mut().find(|read| read.service.key == service) {
            let nowhere = Node::new(at, Value::Null);
            let field = View::root(&nowhere);
            let names = &mut target.service.spec.traffic.names;
            names::add(report, &field, &alias, &service, names);
        }
    }
}

/// Adds the volumes of the services in `volumes_from`.
pub(super) fn share_volumes(found: &mut [Read]) {
    for index in 0..found.len() {
        for (service, read_only) in found[index].volumes_from.clone() {
            let other = found.iter().find(|read| read.service.key == service);
            let theirs = other.map(|read| read.service.spec.volumes.clone());
            let reader = &mut found[index].service;
            let own = &mut reader.spec.volumes;
            for mut volume in theirs.unwrap_or_default() {
                if !own.iter().any(|v| v.target == volume.target) {
                    volume.read_only |= read_only;
                    own.push(volume);
                    reader.written.shared_volumes += 1;
                }
            }
        }
    }
}

/// Keeps the services of networks with fixed addresses on one node, because such an address is local to its host and
/// unreachable from elsewhere. All of them follow one service that depends on none of the others.
pub(super) fn stay_near(report: &mut Report, found: &mut [Read]) {
    let mut groups: Vec<(BTreeSet<String>, BTreeSet<usize>)> = Vec::new();
    for (index, read) in found.iter().enumerate() {
        let networks = read.service.spec.networks.iter();
        let mut networks: BTreeSet<String> = networks.map(ToString::to_string).collect();
        let mut members = BTreeSet::from([index]);
        // Merge the groups that this service connects.
        groups.retain(|(other, theirs)| {
            let apart = other.is_disjoint(&networks);
            if !apart {
                networks.extend(other.iter().cloned());
                members.extend(theirs);
            }
            apart
        });
        groups.push((networks, members));
    }
    for (_, members) in groups {
        let fixed = members.iter().filter(|index| has_address(&found[**index]));
        let fixed: Vec<usize> = fixed.copied().collect();
        for index in &fixed {
            let read = &found[*index];
            if read.service.replicas.is_some_and(|number| number > 1) {
                let text = "a service with an address of its own has one replica";
                report.error(read.at, &read.path, text);
            }
        }
        fix_subnets(found, &members);
        if !fixed.is_empty() && members.len() > 1 {
            follow_one(found, &members);
        }
    }
}

/// Gives services that share a network stack the constraints of all of them, since they need one node.
pub(super) fn share_constraints(found: &mut [Read]) {
    let is_single = |read: &Read| {
        let spec = &read.service.spec;
        spec.mode == Mode::Replicated
            && spec.job.is_none()
            && spec.autoscale.is_none()
            && read.service.replicas.is_none_or(|number| number <= 1)
    };
    let mut pairs = Vec::new();
    for (guest, read) in found.iter().enumerate().filter(|(_, read)| is_single(read)) {
        for name in read
            .service
            .spec
            .container
            .iter()
            .flat_map(|options| options.joined())
        {
            let owner = found
                .iter()
                .position(|other| other.service.key.name() == name && is_single(other));
            pairs.extend(
                owner
                    .into_iter()
                    .flat_map(|owner| [(guest, owner), (owner, guest)]),
            );
        }
    }
    // These follow from a service's own options, and are checked against them.
    let is_derived = |one: &Constraint| {
        one.key().starts_with(Constraint::DEVICE_PREFIX) || one.key() == "node.engine"
    };
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (from, to) in &pairs {
            let mut missing = found[*from].service.spec.placement.constraints.clone();
            let own = &mut found[*to].service.spec.placement.constraints;
            missing.retain(|one| !own.contains(one) && !is_derived(one));
            has_changed |= !missing.is_empty();
            own.extend(missing);
        }
    }
}

/// Records in all services of a network that one of them has a fixed address in it.
fn fix_subnets(found: &mut [Read], members: &BTreeSet<usize>) {
    let options = |read: &Read| {
        let options = read.service.spec.container.as_ref();
        options
            .map(|options| options.network_options.clone())
            .unwrap_or_default()
    };
    let all = members.iter().flat_map(|index| options(&found[*index]));
    let fixed = all.filter(|(_, options)| options.has_address());
    let fixed: BTreeSet<String> = fixed.map(|(network, _)| network).collect();
    for index in members {
        let options = found[*index].service.spec.container.as_mut();
        let networks = options.into_iter().flat_map(|o| &mut o.network_options);
        for (_, options) in networks.filter(|(network, _)| fixed.contains(*network)) {
            options.fixed = true;
        }
    }
}

fn has_address(read: &Read) -> bool {
    let options = read.service.spec.container.as_ref();
    let mut networks = options.into_iter().flat_map(|o| o.network_options.values());
    networks.any(NetworkOptions::has_address)
}

/// Gives all members an affinity to the first member that depends on none of the others.
fn follow_one(found: &mut [Read], members: &BTreeSet<usize>) {
    let key = |index: &usize| found[*index].service.key.clone();
    let keys: BTreeSet<ServiceKey> = members.iter().map(key).collect();
    let waits = |index: &&usize| waits_for(found, **index, &keys);
    let first = members.iter().find(|index| !waits(index));
    let Some(first) = first.map(key) else {
        return;
    };
    for index in members {
        let service = &mut found[*index].service;
        let affinity = &mut service.spec.placement.affinity;
        if service.key != first && !affinity.contains(&first) {
            affinity.push(first.clone());
        }
    }
}

/// Whether a service depends on one of `others`, directly or transitively.
fn waits_for(found: &[Read], index: usize, others: &BTreeSet<ServiceKey>) -> bool {
    let (mut open, mut seen) = (vec![index], BTreeSet::from([index]));
    while let Some(index) = open.pop() {
        for dependency in &found[index].service.spec.depends_on {
            if others.contains(&dependency.service) {
                return true;
            }
            let next = found
                .iter()
                .position(|read| read.service.key == dependency.service);
            open.extend(next.filter(|next| seen.insert(*next)));
        }
    }
    false
}

/// A hash of the specification that changes whenever the service's replicas are replaced.
pub(super) fn edition(spec: &ServiceSpec) -> String {
    let mut text = serde_json::to_value(spec).unwrap_or_default();
    // Fields that change without restarting this service do not restart other services either.
    for field in ["traffic", "depends_on", "hooks", "policy", "autoscale"] {
        text[field] = serde_json::Value::Null;
    }
    ContentId::of(text.to_string().as_bytes()).to_string()
}

/// Changes the edition of a service when a dependency that restarts it has changed.
pub(super) fn restart(found: &mut [Read]) {
    let mut editions: BTreeMap<ServiceKey, String> = BTreeMap::new();
    let keys: BTreeSet<ServiceKey> = found.iter().map(|read| read.service.key.clone()).collect();
    // A service is handled after its dependencies, in a later round if necessary.
    for _round in 0..found.len() {
        let known = editions.len();
        for read in found.iter_mut() {
            let service = &mut read.service;
            let others = service.written.restarts_with.intersection(&keys);
            if editions.contains_key(&service.key) {
                continue;
            }
            let of_others: Option<Vec<&str>> = others
                .map(|other| editions.get(other).map(String::as_str))
                .collect();
            let Some(of_others) = of_others else {
                continue;
            };
            if !of_others.is_empty() {
                service.spec.follow(&of_others.join(" "));
            }
            editions.insert(service.key.clone(), edition(&service.spec));
        }
        if editions.len() == known {
            return;
        }
    }
}
