//! Faults of nodes, and the problems that nodes report.

use std::collections::BTreeSet;

use dunlin_state::Now;
use dunlin_state::desired::Service;
use dunlin_state::model::previous_release::{UPGRADE_FIRST, is_too_old};
use dunlin_state::model::{
    Availability, DiskFault, Failover, Finding, Level, MAX_PROBLEMS, NodeId, NodeReport, Phrase,
    Problem, ServiceKey, Slot, advice,
};
use dunlin_state::windows::in_words;

use super::{Fault, Faults, LATER_MS, add, rule, split};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::cluster::volumes;
use crate::cluster::volumes::copied::asked_setting;
use crate::cluster::volumes::copies;
use crate::placement::resolve_runtime;

/// Milliseconds in which a volume gets a new standby copy after a move or a failover.
const CATCH_UP_MS: u64 = 120_000;

pub(super) fn faults(view: &ClusterView, now: Now) -> Faults {
    let mut faults = Faults::new();
    for (node, entry) in view.remembered().filter(|_| view.startup.is_over(now.mono)) {
        if let Some(mut fault) = of_node(view, node, &entry.host, NodeHealth::Gone) {
            // The nodes that saw it go have raised the alert.
            fault.after = None;
            if entry.seen > 0 {
                fault.finding.reason = format!("it was last seen {}", in_words(entry.seen));
            }
            add(&mut faults, fault);
        }
    }
    for register in view.cluster.registers() {
        let (report, health) = (&register.report, view.cluster.health(register.node));
        let problems = report.problems.iter().filter_map(|problem| match health {
            NodeHealth::Alive | NodeHealth::Suspect => Some(reported(problem)),
            // Its services may be well elsewhere by now, so the report only keeps its alert open.
            NodeHealth::Gone if !is_of_proxy(problem) => Some(Fault::new(
                problem.alert.clone(),
                Level::Changing,
                problem.text.clone(),
            )),
            NodeHealth::Gone | NodeHealth::Left => None,
        });
        // A lost node cannot report free space, so its alert about a full disk stays open until it returns.
        let was_full = (health == NodeHealth::Gone && has_full_disk(report))
            .then(|| full_disk(&report.name, Level::Changing));
        for fault in problems
            .chain(was_full)
            .chain(super::disks::faults(view, register))
            .chain(of_node(view, register.node, report, health))
            .chain(without_direct_path(view, report).filter(|_| health == NodeHealth::Alive))
        {
            add(&mut faults, fault);
        }
    }
    faults
}

/// The node has an address in a private network, but its kernel or `nft` refuses the direct path.
fn without_direct_path(view: &ClusterView, report: &NodeReport) -> Option<Fault> {
    let private = report.private.as_ref()?;
    let obstacle = private.obstacle.as_ref()?;
    let mut declared = view.desired.trust.settings.private_networks();
    let subnet = declared.find(|subnet| subnet.contains(private.address.into()))?;
    let name = &report.name;
    let title =
        format!("node {name} cannot use the private network {subnet}, so its packets use QUIC");
    let mut fault = Fault::new(
        format!("{}/{name}", rule::DIRECT_PATH_OFF),
        Level::Warning,
        title,
    );
    fault.finding.reason.clone_from(obstacle);
    let next = format!("mend that on {name}, or run `dunlin private-network rm {subnet}`");
    Some(fault.after(LATER_MS).next(next))
}

fn is_of_proxy(problem: &Problem) -> bool {
    [
        rule::REQUESTS,
        rule::REDIRECT_LOOP,
        rule::CERTIFICATE_ENDING,
        rule::CERTIFICATE_INVALID,
    ]
    .contains(&split(&problem.alert).0)
}

fn reported(problem: &Problem) -> Fault {
    if let (
        rule @ (rule::PARTLY_SAVED
        | rule::PATH_BLOCKED
        | rule::LONG_PAUSE
        | rule::BACKUP_AT_RISK
        | rule::STATE_LARGE),
        subject,
    ) = split(&problem.alert)
        && let Some(impact) = &problem.impact
    {
        return Fault {
            namespace: problem.namespace.clone(),
            ..super::risks::risk(rule, subject, problem.text.clone(), impact.next.clone())
        };
    }
    let level = problem.level().min(Level::Changing);
    let mut fault = Fault::new(problem.alert.clone(), level, problem.text.clone());
    if let Some(impact) = &problem.impact {
        if let (rule::REQUESTS, [key]) = (split(&problem.alert).0, impact.services.as_slice()) {
            fault = Fault::of_service(rule::REQUESTS, key, level, problem.text.clone());
        }
        fault.finding.services.clone_from(&impact.services);
        fault.finding.last_lines.clone_from(&impact.last_lines);
        fault.finding.expected_until = impact.expected_until;
        fault.finding.next = impact.expected_until.is_none().then(|| impact.next.clone());
    }
    fault.namespace.clone_from(&problem.namespace);
    fault.after = (level < Level::Unknown).then(|| match split(&problem.alert).0 {
        rule::EDIT_UNUSED | rule::UNPROTECTED | rule::DRAIN_BLOCKED => CATCH_UP_MS,
        _ if is_of_proxy(problem) => LATER_MS,
        _ => 0,
    });
    fault
}

fn of_node(
    view: &ClusterView,
    node: NodeId,
    report: &NodeReport,
    health: NodeHealth,
) -> Option<Fault> {
    let name = &report.name;
    let intent = view.desired.nodes.get(&node);
    let is_worked_on = intent.is_some_and(|i| i.availability == Availability::Drained);
    match health {
        NodeHealth::Gone if !is_worked_on => {
            let cause = if report.stopping {
                " since it was shut down"
            } else {
                ""
            };
            let title = format!("node {name}{}{cause}", Phrase::NodeLost);
            let mut fault = Fault::new(
                format!("{}/{node}", rule::NODE_LOST),
                Level::Degraded,
                title,
            );
            fault.finding.reason = fate(view, node, report);
            // A leaf whose router has forgotten its flow is gone only until its next keep-alive.
            let patience = if report.is_leaf() && !view.is_leaf() {
                LATER_MS
            } else {
                0
            };
            // The fault may be this node's own, and the others well.
            Some(fault.after(patience).next(if is_too_old(&report.dunlin_version) {
                advice!("{name} runs too old a version, and is kept out even while it is up: {UPGRADE_FIRST}")
            } else if view.isolation.is_cut_off() {
                advice!("start {name} again; if it runs, check the network of this node, which reaches fewer than half of the nodes")
            } else if view.cluster.registers().any(|other| other.node != node && other.report.name == *name) {
                advice!("another node has its name; if the host was reinstalled, remove the former node with {}", RemoveNode(node.short()))
            } else {
                advice!("start {name} again; if it is gone for good, {}", RemoveNode(name))
            }))
        }
        NodeHealth::Alive | NodeHealth::Suspect if has_full_disk(report) => {
            let fault = full_disk(name, Level::Degraded);
            Some(fault.after(0).next(format!(
                "free space on {name}; `dunlin image prune` removes unused images"
            )))
        }
        NodeHealth::Alive => without_engine(view, report),
        _ => None,
    }
}

/// A disk that is not known to be broken counts as full.
fn has_full_disk(report: &NodeReport) -> bool {
    !report.disk_ok && !report.state_disk_fault().is_some_and(DiskFault::is_broken)
}

fn full_disk(node: &str, level: Level) -> Fault {
    let title = format!("the disk of node {node} is full or refuses writes");
    Fault::new(format!("{}/{node}", rule::DISK_FULL), level, title)
}

/// Containers may have ended unnoticed while their engine does not answer. The fault outlasts a failover that it has
/// caused, since the services could not come back.
fn without_engine(view: &ClusterView, report: &NodeReport) -> Option<Fault> {
    let unseen = report.claims.iter().filter(|claim| {
        let service = view.desired.services.get(&claim.slot.service);
        let spec = service.and_then(|service| service.spec_of(&claim.revision));
        !claim.phase.has_ended()
            && spec.is_some_and(|spec| resolve_runtime(spec, &report.runtimes).is_err())
    });
    let services: BTreeSet<_> = unseen.map(|claim| claim.slot.service.clone()).collect();
    let level = match services.is_empty() {
        true => has_lost_containers(view, report).then_some(Level::Degraded)?,
        false => Level::Unknown,
    };
    let name = &report.name;
    let title = format!("the container engine of node {name} does not answer");
    let mut fault = Fault::new(format!("{}/{name}", rule::ENGINE_LOST), level, title);
    fault.finding.services = services.into_iter().collect();
    Some(
        fault
            .after(LATER_MS)
            .next(format!("restart Docker or Podman on {name}")),
    )
}

/// Whether the node has data of a service with standby copies, and lacks the runtime to run it again.
fn has_lost_containers(view: &ClusterView, report: &NodeReport) -> bool {
    let held = report.volumes.iter().filter(|held| held.used);
    let aside = report
        .kept
        .iter()
        .filter(|kept| kept.is_aside() && !kept.deleted);
    let mut volumes = held
        .map(|held| &held.volume)
        .chain(aside.map(|kept| &kept.volume));
    !report.runtimes.iter().any(|name| name == "docker")
        && volumes.any(|volume| {
            let user = asked_setting(&view.cluster, &view.desired, volume)
                .and_then(|(key, _)| view.desired.services.get(&key));
            user.is_some_and(|user| {
                user.running && resolve_runtime(&user.spec, &report.runtimes).is_err()
            })
        })
}

/// Says what happens to the replicas of a lost node.
fn fate(view: &ClusterView, node: NodeId, report: &NodeReport) -> String {
    let [mut tied, mut awaited, mut copied] = [const { BTreeSet::new() }; 3];
    for claim in report
        .claims
        .iter()
        .filter(|claim| !claim.phase.has_ended())
    {
        let Some(service) = view.desired.services.get(&claim.slot.service) else {
            continue;
        };
        let spec = &service.spec;
        let named = spec
            .volumes
            .iter()
            .filter_map(|mount| mount.pinning(&claim.slot));
        let anonymous = volumes::written(&view.cluster, spec, &claim.slot).cloned();
        for volume in named.chain(anonymous) {
            let standby = volumes::setting(&volume, &claim.slot.service, spec);
            let fails_over = standby.is_some_and(|standby| standby.failover == Failover::Auto)
                && !copies::standbys(&view.cluster, &volume).is_empty();
            let is_replaced = view
                .cluster
                .atlas()
                .home(&volume)
                .is_some_and(|(home, _)| home != node);
            let services = if is_replaced && claim.slot.slot != Slot::Node(node) {
                &mut copied
            } else if fails_over {
                &mut awaited
            } else {
                &mut tied
            };
            services.insert(claim.slot.service.to_string());
        }
    }
    let [tied, awaited, copied] =
        [tied, awaited, copied].map(|names| Vec::from_iter(names).join(", "));
    let parts = [
        (!tied.is_empty()).then(|| format!("it has the data of {tied}")),
        // The alert is sent before the failover, and no second one follows.
        (!awaited.is_empty()).then(|| {
            format!("it has the data of {awaited}, whose standby copies are to take over, so the last writes may be lost")
        }),
        (!copied.is_empty()).then(|| {
            format!("copies have replaced its data of {copied}, and may lack the last writes")
        }),
    ];
    match (
        report.replicas(),
        Vec::from_iter(parts.into_iter().flatten()).join("; "),
    ) {
        (0, _) => String::new(),
        (1, data) if data.is_empty() => "it ran 1 replica".to_owned(),
        (count, data) if data.is_empty() => format!("it ran {count} replicas"),
        (_, data) => data,
    }
}

/// Says why the other findings may be incomplete.
pub(super) fn unchecked<'a>(
    view: &ClusterView,
    services: impl Iterator<Item = (&'a ServiceKey, &'a Service)>,
) -> Option<Finding> {
    let mut alive = view
        .cluster
        .alive()
        .filter_map(|node| view.cluster.register(node));
    let title = if view.desired_known {
        // Nodes report their worst problems first, so a report with a harmless one has all that matter.
        let is_full = |report: &NodeReport| {
            report
                .problems
                .iter()
                .filter(|p| p.level().is_wrong())
                .count()
                >= MAX_PROBLEMS
        };
        let name = &alive
            .find(|register| is_full(&register.report))?
            .report
            .name;
        format!("node {name} reports only its {MAX_PROBLEMS} worst problems")
    } else {
        "this node has not received the cluster's state yet".to_owned()
    };
    let measured =
        services.filter(|(_, s)| !s.spec.traffic.http.is_empty() || !s.spec.volumes.is_empty());
    Some(Finding {
        services: measured.map(|(key, _)| key.clone()).collect(),
        ..Fault::new(
            format!("{}/cluster", rule::UNCHECKED),
            Level::Unknown,
            title,
        )
        .finding
    })
}
