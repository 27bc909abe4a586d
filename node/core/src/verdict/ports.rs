//! Judges a service by its published ports.

use dunlin_state::desired::Service;
use dunlin_state::model::{Level, ServiceKey};

use super::{Fault, LATER_MS, rule};
use crate::cluster::Cluster;
use crate::comparison::ports::problems;

pub(super) fn fault(cluster: &Cluster, key: &ServiceKey, service: &Service) -> Option<Fault> {
    let worst = problems(cluster, key, service)
        .into_iter()
        .min_by_key(|problem| !problem.everywhere)?;
    let level = if worst.everywhere {
        Level::Down
    } else {
        Level::Degraded
    };
    Some(
        Fault::of_service(rule::PORT_CLOSED, key, level, worst.to_string())
            .after(LATER_MS)
            .next(worst.fix()),
    )
}
