//! Ports that replicas open and no specification names.

use dunlin_state::model::{Endpoint, Protocol, RunId};

use super::{LocalReplica, Stage, Surroundings};
use crate::cluster::ClusterView;

impl LocalReplica {
    /// Updates the endpoints after ports were opened or closed. Declared ports are always reported, and others as long
    /// as the total is within `room`.
    pub(crate) fn on_listening(
        &mut self,
        declared: Vec<Endpoint>,
        learned: Vec<Endpoint>,
        room: usize,
        around: &mut Surroundings<'_>,
    ) {
        if !self.is_up() {
            return;
        }
        let room = room.saturating_sub(declared.len());
        let mut endpoints = declared;
        endpoints.extend(learned.into_iter().take(room));
        self.guesses_ports = false;
        if self.claim.endpoints != endpoints {
            let opened = tcp_ports(&endpoints);
            if !opened.is_empty() {
                self.served = opened;
            }
            self.claim.endpoints = endpoints;
            around.report();
        }
    }

    /// Makes a newly started replica wait for a port that it will probably open, so that it gets no traffic and
    /// replaces no other replica before it listens.
    pub(super) fn await_port(&mut self, exposes: Vec<Endpoint>, view: &ClusterView) {
        let (ports, exposes) = self.likely_ports(exposes, view);
        if let Stage::Running { health, .. } = &mut self.stage
            && !ports.is_empty()
        {
            health.await_port(ports);
            self.claim.ready = health.is_ready();
            self.ready_since = None;
            // Clients wait at these endpoints meanwhile.
            self.guesses_ports = !exposes.is_empty();
            self.claim.endpoints.extend(exposes);
        }
    }

    /// Guesses the ports that the replica may open if its specification declares none: those of its predecessor, of
    /// other replicas, or of the image if it runs the image's own program. Also returns the endpoints of the image's
    /// ports.
    fn likely_ports(
        &self,
        mut exposes: Vec<Endpoint>,
        view: &ClusterView,
    ) -> (Vec<u16>, Vec<Endpoint>) {
        let service = &self.claim.slot.service;
        let declares = !tcp_ports(&self.claim.endpoints).is_empty();
        let spec = self
            .spec
            .as_deref()
            .filter(|spec| !declares && spec.readiness.is_none());
        let Some(spec) = spec.filter(|_| RunId::of_service(service).is_none()) else {
            return Default::default();
        };
        if !spec.command.is_empty() || !spec.entrypoint.is_empty() {
            // A worker that uses the same image has no clients.
            exposes.clear();
        }
        let claims = view.cluster.all_claims(service);
        let serving = claims.into_iter().filter(|(_, claim)| claim.ready);
        let of_others = serving.map(|(_, claim)| tcp_ports(&claim.endpoints));
        let known = [self.served.clone()].into_iter().chain(of_others);
        let known = known.chain([tcp_ports(&exposes)]);
        let ports = known.into_iter().find(|ports| !ports.is_empty());
        (ports.unwrap_or_default(), exposes)
    }

    /// Drops the image's exposed ports once the replica is ready without having opened any.
    pub(super) fn settle_ports(&mut self) {
        if let Stage::Running { health, .. } = &self.stage
            && self.guesses_ports
            && !health.has_opened()
        {
            self.guesses_ports = false;
            self.claim.endpoints.clear();
        }
    }
}

fn tcp_ports(endpoints: &[Endpoint]) -> Vec<u16> {
    let tcp = endpoints.iter().filter(|end| end.protocol == Protocol::Tcp);
    tcp.map(|end| end.target).collect()
}
