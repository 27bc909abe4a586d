//! Finds why a site cannot try an update. Such a site must not keep the turn from the others.

use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, NodeRegister, ServiceKey, Slot};

use crate::cluster::{ClusterView, volumes};
use crate::placement::{NodeView, Verdict, judge, resolve_runtime};

fn present<'a>(service: &Service, view: &'a ClusterView) -> Vec<&'a NodeRegister> {
    let hosts = view.desired.fleet.tied(&service.spec).into_iter();
    let hosts = hosts.filter(|host| view.cluster.health(host.id).holds_claims());
    hosts
        .filter_map(|host| Some(&**view.cluster.register(host.id)?))
        .collect()
}

/// What a user has to change before the site can start the newest revision. `has_begun` says that a replica has it, and
/// so is past its dependencies.
pub(super) fn lasting(
    key: &ServiceKey,
    service: &Service,
    has_begun: bool,
    view: &ClusterView,
) -> Option<String> {
    if let Some(missing) = view.desired.missing_input(key, &service.spec) {
        return Some(format!("it {missing}"));
    }
    let is_stopped = |other: &&ServiceKey| {
        let known = view.desired.services.get(*other);
        known.is_some_and(|known| !known.running && !known.spec.is_skipped_hook())
    };
    let mut needed = service.spec.depends_on.iter().map(|on| &on.service);
    if let Some(other) = needed.find(is_stopped).filter(|_| !has_begun) {
        return Some(format!(
            "it waits for {other}, which is stopped: `dunlin start {other}`"
        ));
    }
    let hosts = present(service, view);
    let lacks_runtime =
        |host: &&NodeRegister| resolve_runtime(&service.spec, &host.report.runtimes).is_err();
    (!hosts.is_empty() && hosts.iter().all(lacks_runtime))
        .then(|| "no node of its site offers the runtime that it needs".to_owned())
}

/// Whether a node of the site would take a replica, according to the registers.
pub(super) fn has_place(key: &ServiceKey, service: &Service, view: &ClusterView) -> bool {
    present(service, view)
        .into_iter()
        .any(|NodeRegister { node, report, .. }| {
            let slot = match service.spec.mode {
                Mode::Replicated => Slot::Replica(0),
                Mode::Global => Slot::Node(*node),
            };
            let known =
                NodeView::of_report(*node, report, view.cluster.health(*node), &view.desired);
            matches!(judge(&service.spec, key, &known), Verdict::Fit { .. })
                && volumes::lacks(&view.cluster, key, &service.spec, slot, *node).is_empty()
                && !report
                    .failed_starts
                    .iter()
                    .any(|start| start.service == *key && start.revision == service.revision)
        })
}
