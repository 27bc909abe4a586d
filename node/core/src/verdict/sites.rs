//! Sums up a fleet: sites that went away together are one incident, and so is one fault at many sites.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::Host;
use dunlin_state::model::{
    Constraint, ConstraintOp, Level, Per, ServiceKey, ServiceVerdict, SiteCounts,
    instance_namespace,
};

use super::groups::merge;
use super::{Fault, Faults, add, rule, split};
use crate::cluster::ClusterView;

/// Milliseconds within which sites count as gone together.
const WAVE_MS: u64 = 600_000;

/// Milliseconds before the alert. The uplinks have noticed all sites of an outage by then, and leaves have found a restarted one.
const GATHER_MS: u64 = 120_000;

/// From this many sites of full nodes on, their nodes are not reported one by one.
const MANY: usize = 3;

const AWAY: &str = "its site does not answer";

fn is_expected_away(host: &Host) -> bool {
    host.meets(&Constraint::new(
        "node.labels.roaming",
        ConstraintOp::Equal,
        "true",
    ))
}

fn is_away(site: &str, view: &ClusterView) -> bool {
    view.desired
        .fleet
        .at(Per::Site, site)
        .all(|host| !view.cluster.has(host.id) || !view.cluster.health(host.id).holds_claims())
}

pub(super) fn counts(view: &ClusterView) -> Option<SiteCounts> {
    let (fleet, mut counts) = (&view.desired.fleet, SiteCounts::default());
    for site in fleet.places(Per::Site).filter(|_| !view.is_leaf()) {
        match is_away(site, view) {
            false => counts.up += 1,
            true if fleet.at(Per::Site, site).all(is_expected_away) => counts.roaming += 1,
            true => counts.away += 1,
        }
    }
    (counts != SiteCounts::default()).then_some(counts)
}

fn some_of<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    let more = if names.len() > 5 {
        format!(" and {} more", names.len() - 5)
    } else {
        String::new()
    };
    Vec::from_iter(names.take(5)).join(", ") + &more
}

/// Replaces the faults of the nodes of absent sites. Returns the names of the new faults, each with its sites.
pub(super) fn gather_absences<'a>(
    view: &'a ClusterView,
    faults: &mut Faults,
) -> Vec<(String, Vec<&'a str>)> {
    let (fleet, lost) = (&view.desired.fleet, |node| {
        format!("{}/{node}", rule::NODE_LOST)
    });
    if view.is_leaf() {
        gather_uplinks(view, faults);
        return Vec::new();
    }
    let away = Vec::from_iter(fleet.places(Per::Site).filter(|site| is_away(site, view)));
    let mut missed = Vec::new();
    for site in &away {
        let hosts = fleet
            .at(Per::Site, site)
            .filter(|host| host.is_leaf || away.len() >= MANY);
        let unexpected =
            hosts.filter(|host| faults.remove(&lost(host.id)).is_some() && !is_expected_away(host));
        let seen = unexpected.map(|host| {
            view.roster
                .entries()
                .get(&host.id)
                .map_or(0, |entry| entry.seen)
        });
        missed.extend(seen.max().map(|seen| (seen, *site)));
    }
    missed.sort_unstable();
    let mut waves = Vec::new();
    // A site that is down for weeks must not hide the next outage.
    while let Some(&(began, _)) = missed.first() {
        let wave = Vec::from_iter(missed.extract_if(.., |(seen, _)| *seen <= began + WAVE_MS));
        let sites = Vec::from_iter(wave.iter().map(|(_, site)| *site));
        let fault = absence(format!("{}/{}", rule::SITES_LOST, began / WAVE_MS), &sites);
        waves.push((fault.finding.name.clone(), sites));
        add(faults, fault.next("`dunlin nodes --by site --filter state=down` lists them; the label roaming=true marks devices that may be away"));
    }
    for (node, entry) in view.roster.members() {
        if let Some(fault) = faults.get_mut(&lost(node))
            && view
                .desired
                .labels_of(node, &entry.host.labels)
                .get("roaming")
                .is_some_and(|is| is == "true")
        {
            fault.after = None;
        }
    }
    waves
}

/// Repeats the absence of sites for each project and instance. Their operators and receivers do not see faults of nodes.
pub(super) fn add_to_projects(
    view: &ClusterView,
    cause: &str,
    sites: &[&str],
    faults: &mut Faults,
) {
    let services = &view.desired.services;
    let mut absent: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (key, _) in services
        .iter()
        .filter(|(_, one)| one.spec.policy.per == Some(Per::Site))
    {
        let runs = |site: &&&str| {
            let instance = ServiceKey::new(&instance_namespace(key.namespace(), site), key.name());
            instance.is_ok_and(|key| services.get(&key).is_some_and(|one| one.running))
        };
        for site in sites.iter().filter(runs) {
            absent.entry(key.namespace()).or_default().insert(site);
        }
    }
    let mut report = |namespace: &str, cause: &str, sites: &[&str]| {
        let name = format!("{cause}/{namespace}");
        let mut fault = absence(name.clone(), sites);
        (fault.namespace, fault.finding.cause) =
            (Some(namespace.to_owned()), Some(cause.to_owned()));
        add(faults, fault.next("check the power and the link there"));
        name
    };
    for (project, sites) in absent {
        let of_project = report(project, cause, &Vec::from_iter(sites.iter().copied()));
        for site in sites {
            report(&instance_namespace(project, site), &of_project, &[site]);
        }
    }
}

fn absence(name: String, sites: &[&str]) -> Fault {
    let title = match sites {
        [one] => format!("site {one} does not answer"),
        _ => format!("{} sites do not answer", sites.len()),
    };
    let mut fault = Fault::new(name, Level::Degraded, title);
    if sites.len() > 1 {
        fault.finding.reason = some_of(sites.iter().copied());
    }
    fault.after(GATHER_MS)
}

/// A leaf does not know why it lacks the full nodes.
fn gather_uplinks(view: &ClusterView, faults: &mut Faults) {
    for (node, _) in view
        .roster
        .members()
        .filter(|(node, _)| !view.is_peer(*node))
    {
        faults.remove(&format!("{}/{node}", rule::NODE_LOST));
    }
    if view.uplink.is_none() {
        let mut fault = Fault::new(
            format!("{}/uplink", rule::SITES_LOST),
            Level::Warning,
            "this leaf reaches no hub".to_owned(),
        );
        "its site goes on with the state that it has".clone_into(&mut fault.finding.reason);
        fault.is_risk = true;
        add(
            faults,
            fault.next("check its link, or bring changes by `dunlin bundle`"),
        );
    }
}

pub(super) fn gather_instances(faults: &mut Faults) {
    let mut groups: BTreeMap<(String, ServiceKey), Vec<&mut Fault>> = BTreeMap::new();
    for (name, fault) in faults
        .iter_mut()
        .filter(|(_, fault)| fault.finding.cause.is_none() && fault.finding.level.is_wrong())
    {
        let (rule, subject) = split(name);
        if let Some(key) = subject
            .parse::<ServiceKey>()
            .ok()
            .filter(ServiceKey::is_instance)
        {
            groups
                .entry((rule.to_owned(), key.template()))
                .or_default()
                .push(fault);
        }
    }
    let merged = groups
        .into_iter()
        .filter(|(_, members)| members.len() > 1)
        .filter_map(|((rule, template), members)| {
            let sites = Vec::from_iter(
                members
                    .iter()
                    .filter_map(|fault| fault.finding.services.first()?.site()),
            );
            let title = format!(
                "{template} has the same fault at {} sites ({})",
                sites.len(),
                some_of(sites.iter().copied())
            );
            let mut fault = merge(&format!("{rule}/{template}"), &title, members)?;
            fault.finding.affects.clear();
            fault.namespace = Some(template.namespace().to_owned());
            fault.finding.services = vec![template];
            Some(fault)
        });
    Vec::from_iter(merged)
        .into_iter()
        .for_each(|fault| add(faults, fault));
}

/// Marks the services that cannot be judged from here, and gives each template the sum of its instances.
pub(super) fn sum_up(view: &ClusterView, verdicts: &mut [ServiceVerdict]) {
    let mut levels: BTreeMap<ServiceKey, BTreeMap<Level, usize>> = BTreeMap::new();
    for verdict in verdicts.iter_mut() {
        let key = &verdict.service;
        if view
            .desired
            .services
            .get(key)
            .is_some_and(|service| service.running && view.is_out_of_sight(key, service))
        {
            (verdict.level, verdict.summary) = (Level::Unknown, AWAY.to_owned());
        }
        if key.is_instance() {
            *levels
                .entry(key.template())
                .or_default()
                .entry(verdict.level)
                .or_default() += 1;
        }
    }
    for verdict in verdicts.iter_mut().filter(|verdict| {
        view.desired
            .services
            .get(&verdict.service)
            .is_some_and(|known| known.is_template() && known.running)
    }) {
        let levels = levels.remove(&verdict.service).unwrap_or_default();
        let parts = Vec::from_iter(levels.iter().map(|(level, count)| {
            format!(
                "{count} {}",
                if *level == Level::Unknown {
                    "away"
                } else {
                    level.word()
                }
            )
        }));
        let known = Vec::from_iter(
            levels
                .keys()
                .copied()
                .filter(|level| *level != Level::Unknown),
        );
        let level = match known.as_slice() {
            [] => Level::Unknown,
            [only] => *only,
            [worst, ..] => Level::Degraded.max(*worst),
        };
        let sum = if parts.is_empty() {
            "no site has an instance".to_owned()
        } else {
            format!("sites: {}", parts.join(", "))
        };
        (verdict.level, verdict.summary) = match verdict.findings.first() {
            Some(own) => (
                level.min(own.level.max(Level::Degraded)),
                format!("{sum}; {}", own.summary()),
            ),
            None => (level, sum),
        };
    }
}

/// Sites whose leaves reach the hubs but not each other, and so each run the same slot.
pub(super) fn splits(view: &ClusterView) -> impl Iterator<Item = Fault> {
    let fleet = &view.desired.fleet;
    fleet
        .places(Per::Site)
        .filter(|_| !view.is_leaf())
        .filter_map(move |site| {
            let leaves = fleet
                .at(Per::Site, site)
                .filter(|host| host.is_leaf && view.is_alive(host.id));
            let claims = leaves
                .filter_map(|host| view.cluster.register(host.id))
                .flat_map(|of| {
                    of.report
                        .claims
                        .iter()
                        .map(|claim| (claim, &of.report.name))
                });
            let mut holders = BTreeMap::new();
            let mut running = claims.filter(|(claim, _)| claim.ready && !claim.leaving);
            let (slot, one, other) = running.find_map(|(claim, name)| {
                Some((&claim.slot, holders.insert(&claim.slot, name)?, name))
            })?;
            let mut fault = Fault::new(
                format!("{}/{site}", rule::SITE_SPLIT),
                Level::Degraded,
                format!("the leaves of site {site} do not reach each other"),
            );
            fault.finding.reason = format!("both {one} and {other} run {slot}");
            Some(
                fault
                    .after(GATHER_MS)
                    .next("connect them, or give each place its own zone"),
            )
        })
}
