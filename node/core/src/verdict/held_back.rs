//! Work that waits for silent voters, since it must not run twice.

use dunlin_state::desired::Service;
use dunlin_state::model::{Level, NodeId, Phase, ServiceKey};

use super::{Fault, SOON_MS, rule};
use crate::cluster::ClusterView;
use crate::services::electorate::{self, Ballot, Jury};

pub(super) fn faults(view: &ClusterView) -> Vec<Fault> {
    let mut hosts = electorate::of(view)
        .into_iter()
        .flat_map(|known| known.hosts.iter().chain(&known.next).chain(&known.former));
    if hosts.all(|host| view.is_alive(*host)) {
        return Vec::new();
    }
    let services = view.desired.services.iter();
    let waiting = services.filter(|(key, service)| is_waiting(view, key, service));
    let faults = waiting.filter_map(|(key, service)| match &service.jobs.run {
        Some(run) => {
            let silent = Jury::of(view, key, service)?.lacking(view);
            let why = "may be running its schedule";
            fault(view, &run.job, &silent, "a run of", why)
        }
        None => {
            let silent = Ballot::of(view, key, service)?.lacking(view);
            let why = "may be writing to its shared storage";
            fault(view, key, &silent, "the start of", why)
        }
    });
    faults.collect()
}

/// Whether a slot should run, and no node within reach has begun it.
fn is_waiting(view: &ClusterView, key: &ServiceKey, service: &Service) -> bool {
    if service.instant().is_none() && !service.is_sole_writer() {
        return false;
    }
    let claims = view.cluster.all_claims(key);
    let mut near = claims
        .iter()
        .filter(|(node, _)| view.cluster.health(*node).holds_claims());
    let has_begun = near.any(|(_, claim)| claim.phase != Phase::Claimed);
    service.wanted_replicas() as usize > service.closed_slots().len() && !has_begun
}

fn fault(
    view: &ClusterView,
    key: &ServiceKey,
    silent: &[NodeId],
    what: &str,
    why: &str,
) -> Option<Fault> {
    let names: Vec<String> = silent.iter().map(|node| view.name(*node)).collect();
    let (reason, state) = match &names[..] {
        [] => return None,
        [name] => (format!("{name} does not answer, and {why}"), "it is"),
        _ => (
            format!(
                "{} do not answer, and one of them {why}",
                names.join(" and ")
            ),
            "they are",
        ),
    };
    let mut fault = Fault::of_service(rule::HELD_BACK, key, Level::Warning, reason);
    fault.finding.title = format!("{what} {key} is held back");
    Some(fault.after(SOON_MS).next(format!(
        "start {}; or make sure that {state} off, and run `dunlin node release {}`",
        names.join(" or "),
        names.join(" ")
    )))
}
