//! Health checks of a running replica: sends due probes and acts on their results.

use dunlin_state::model::{Endpoint, Health, Protocol};

use super::health::{Ask, Test, Verdict};
use super::{LocalReplica, Stage, Surroundings, Then};
use crate::cluster::ClusterView;
use crate::io::{Probe, ProbeId, ProbeOrder, RuntimeCommand, WorkloadId};

impl LocalReplica {
    /// Updates whether a container engine is available to report the replica's exit.
    pub(super) fn mind_engine(&mut self, around: &mut Surroundings<'_>) {
        let unwatched = self.lacks_engine(around.view);
        if let Stage::Running { health, .. } = &mut self.stage {
            health.set_unwatched(unwatched, around.now.mono);
            self.set_timer(around);
        }
    }

    pub(super) fn run_checks(&mut self, around: &mut Surroundings<'_>) {
        let id = self.id();
        if self.meet_monitor(around.now.wall) {
            around.report();
        }
        let Stage::Running { health, .. } = &mut self.stage else {
            return;
        };
        let mut impossible = Vec::new();
        for ask in health.handle_timeout(around.now.mono) {
            match order(&id, &ask, &self.claim.endpoints) {
                Some(order) => around.order(RuntimeCommand::Probe(order)),
                None => impossible.push(ask),
            }
        }
        for ask in impossible {
            let reason = "the service declares no such TCP port".to_owned();
            let random = around.shared.random();
            self.on_probed(&probe_id(&id, &ask), &Err(reason), random, around);
        }
        self.set_timer(around);
    }

    pub(crate) fn on_probed(
        &mut self,
        id: &ProbeId,
        result: &Result<(), String>,
        random: u64,
        around: &mut Surroundings<'_>,
    ) {
        if id.check == super::defer::CHECK {
            return self.on_answer(id, result, around);
        }
        let now = around.now.mono;
        let Stage::Running { health, .. } = &mut self.stage else {
            return;
        };
        let verdict = health.handle_probed(id.check, id.seq, result, now, random);
        let (state, proves) = (health.health(), health.proves());
        let (is_deaf, lone_failures) = (health.is_deaf(), health.lone_failures());
        let before = std::mem::replace(&mut self.claim.health, state);
        let changed = before != state;
        match verdict {
            Verdict::Same => {
                // The check has finally passed, so clear its message.
                if changed && self.claim.ready {
                    self.claim.message = None;
                }
            }
            Verdict::Ready => {
                self.claim.ready = true;
                self.ready_since = Some(now);
                self.claim.message = None;
                self.settle_ports();
                around.report();
            }
            Verdict::Unhealthy(why) => {
                if !std::mem::replace(&mut self.claim.ready, true) {
                    self.ready_since = proves.then_some(now);
                }
                if self.say_anew(&why) {
                    around.report();
                }
                if changed {
                    let slot = &self.claim.slot;
                    let text = format!("{slot} is unhealthy, and keeps its traffic: {why}");
                    around.event(slot, true, text);
                }
            }
            Verdict::NotReady(why) => self.withdraw(&why, around),
            Verdict::Dead(why) => self.condemn(why, around),
        }
        if changed {
            around.report();
        }
        self.note_lone_failures(lone_failures, around);
        if is_deaf {
            // Another node may have to take over.
            around.look(&self.claim.slot, now);
        }
        self.set_timer(around);
    }

    pub(super) fn on_detached(&mut self, id: &WorkloadId, around: &mut Surroundings<'_>) {
        if self.id() == *id && matches!(self.stage, Stage::Running { .. }) {
            self.detached = Some(id.clone());
            self.withdraw("the container that it has joined has ended", around);
        }
    }

    /// Takes it out of the routes.
    fn withdraw(&mut self, why: &str, around: &mut Surroundings<'_>) {
        let was_ready = std::mem::replace(&mut self.claim.ready, false);
        self.ready_since = None;
        if self.say_anew(why) || was_ready {
            around.report();
        }
        if was_ready {
            let slot = &self.claim.slot;
            around.event(slot, true, format!("{slot} gets no traffic: {why}"));
        }
    }

    /// Stops an unhealthy attempt; the restart policy decides what follows.
    pub(super) fn condemn(&mut self, why: String, around: &mut Surroundings<'_>) {
        let slot = &self.claim.slot;
        around.event(slot, true, format!("{slot} is stopped: {why}"));
        self.forgive(around.now.mono);
        self.say(&why);
        self.condemned = Some(why);
        self.stop(Then::Recover, around);
    }

    /// Sets the claim's message. Returns whether it has changed.
    fn say_anew(&mut self, message: &str) -> bool {
        let before = self.claim.message.take();
        self.say(message);
        before != self.claim.message
    }

    /// Why a replica that was ready is presumed dead although no exit was reported: neither its engine nor its port
    /// responds. A replica that responds keeps running without its engine.
    pub(super) fn is_lost(&self, view: &ClusterView) -> Option<String> {
        if self.is_stranded {
            return Some("the container engine of its node does not answer".to_owned());
        }
        let Stage::Running { health, .. } = &self.stage else {
            return None;
        };
        let lost = health.is_deaf() && self.lacks_engine(view);
        lost.then(|| "neither the replica nor the container engine of its node answers".to_owned())
    }

    /// Passes the state known from before to a new monitor, and clears that state. Returns whether the claim has
    /// changed.
    fn meet_monitor(&mut self, wall: u64) -> bool {
        let Stage::Running { health, .. } = &mut self.stage else {
            return false;
        };
        if !health.is_new() {
            return false;
        }
        let mounts = self.spec.iter().flat_map(|spec| &spec.volumes);
        let mut written = mounts.filter(|mount| !mount.read_only && mount.kind().has_volume());
        if written.next().is_some() || !self.own_volumes.is_empty() {
            health.set_holds_data();
        }
        // An attempt that started before now was adopted after a restart of the daemon.
        let is_taken_over = self.claim.started_at.is_some_and(|at| at < wall);
        if is_taken_over {
            health.set_taken_over();
        }
        match (self.claim.health, is_taken_over) {
            (Some(Health::Healthy), true) => health.set_was_well(),
            (Some(Health::Healthy), false) if self.in_place => health.set_follows_well(),
            (Some(Health::Unhealthy), true) => health.set_was_unwell(),
            (_, _) => {}
        }
        let state = health.health();
        std::mem::replace(&mut self.claim.health, state) != state
    }
}

fn probe_id(workload: &WorkloadId, ask: &Ask) -> ProbeId {
    ProbeId {
        workload: workload.clone(),
        check: ask.check,
        seq: ask.seq,
    }
}

/// Resolves the probe to the replica's own addresses; `None` if it has no such port.
fn order(id: &WorkloadId, ask: &Ask, endpoints: &[Endpoint]) -> Option<Box<ProbeOrder>> {
    let address = |port: Option<u16>| {
        let mut ends = endpoints.iter();
        ends.find_map(|end| end.at(Protocol::Tcp, port.unwrap_or(end.target)))
    };
    let probe = match &ask.test {
        Test::Tcp(port) => Probe::Tcp(address(*port)?),
        Test::Open(ports) => Probe::Tcp(ports.iter().find_map(|port| address(Some(*port)))?),
        Test::InTurn(number) => {
            let tcp: Vec<_> = endpoints
                .iter()
                .filter(|end| end.protocol == Protocol::Tcp)
                .collect();
            let next = usize::try_from(*number).ok()?.checked_rem(tcp.len())?;
            Probe::Tcp(address(Some(tcp.get(next)?.target))?)
        }
        Test::Http(test) => Probe::Http {
            address: address(test.port)?,
            test: test.clone(),
        },
        Test::Exec(words) => Probe::Exec(words.clone()),
        Test::Sidecar(name, probe) => Probe::Sidecar(name.clone(), probe.clone()),
    };
    Some(Box::new(ProbeOrder {
        id: probe_id(id, ask),
        probe,
        timeout_ms: ask.timeout_ms,
    }))
}
