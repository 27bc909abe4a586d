//! Services whose constraints exclude the node with their data. They go on running there, since only a person moves data.

use dunlin_state::desired::Service;
use dunlin_state::model::{Mode, ServiceKey};

use super::risks::risk_in;
use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::placement::{NodeView, matches_constraints};
use crate::services::places::needed_volumes;

pub(super) fn risks(view: &ClusterView) -> impl Iterator<Item = Fault> {
    let constrained = view.desired.services.iter().filter(|(key, service)| {
        service.running
            && service.spec.mode == Mode::Replicated
            && service.jobs.run.is_none()
            && !(service.is_template() || key.is_instance())
            && !service.spec.placement.constraints.is_empty()
    });
    constrained.filter_map(|(key, service)| risk(view, key, service))
}

fn risk(view: &ClusterView, key: &ServiceKey, service: &Service) -> Option<Fault> {
    let cluster = &view.cluster;
    let (volume, home) = needed_volumes(&view.cluster, key, service).find_map(|volume| {
        let (home, _) = cluster.atlas().home(&volume).filter(|(_, own)| own.used)?;
        let report = &cluster.register(home)?.report;
        let node = NodeView::of_report(home, report, cluster.health(home), &view.desired);
        (!matches_constraints(&service.spec, key, &node)).then_some((volume, home))
    })?;
    Some(risk_in(
        key.namespace(),
        (rule::MISPLACED, &key.to_string()),
        format!(
            "{key} is bound to its data on {}, which its constraints exclude",
            view.name(home)
        ),
        format!("`dunlin volume move {volume} --node NODE` moves both; or change the constraints"),
    ))
}
