//! Ports that are open although a host filters them for Docker: they were published before the rule, or by consent.

use dunlin_state::model::Consent;

use super::risks::risk_in;
use super::{Fault, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;
use crate::risks::filters::{self, Host};

pub(super) fn risks(view: &ClusterView) -> impl Iterator<Item = Fault> {
    let registers = view.cluster.registers();
    let members = registers.filter(|one| view.cluster.health(one.node) != NodeHealth::Left);
    let mut hosts: Vec<Host> = members.filter_map(|one| Host::of(one)).collect();
    if hosts.iter().all(|host| host.facts.filters.is_empty()) {
        hosts.clear();
    }
    let services = view.desired.services.iter();
    let running = services.filter(|(_, service)| service.running);
    running.filter_map(move |(key, service)| {
        let risk = filters::open(&view.desired, key, &hosts)?;
        let consent = Consent::default().and_labels(&service.spec);
        let name = (rule::UNFILTERED, &*key.to_string());
        (!consent.allows(&risk)).then(|| risk_in(key.namespace(), name, risk.message, risk.fix))
    })
}
