//! Simulates a controller's host: starts and stops replicas, and stores keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_state::desired::Item;
use dunlin_state::model::{
    BadOutputs, ContentId, Endpoint, ItemKey, Load, NodeId, Outputs, ServiceKey, Slot, SlotId,
    VolumeId, VolumeMount,
};

use super::{Delivery, RUNTIME, TestCluster};
use crate::io::{
    Adopted, Obstacle, ReportPart, Running, RuntimeCommand, RuntimeEvent, Workload, WorkloadId,
};
use crate::placement::Sample;
use crate::secrets::{self, Order};

impl TestCluster {
    pub(super) fn run_command(&mut self, id: NodeId, command: RuntimeCommand) {
        let event = match command {
            RuntimeCommand::Adopt => self.adopt(id),
            RuntimeCommand::Refresh { id: workload, .. } => {
                self.refreshed.push((id, workload));
                return;
            }
            RuntimeCommand::Expect { suspect, replicas } => {
                let services = replicas.into_iter().map(|replica| replica.slot.service);
                self.expected.insert((id, suspect), services.collect());
                return;
            }
            RuntimeCommand::Resize {
                id: workload,
                revision,
                spec,
                ..
            } => self.resize(id, workload, revision, spec.limit.memory),
            RuntimeCommand::Prepare(workload) => self.prepare(id, &workload),
            RuntimeCommand::Start(workload) => self.start(id, *workload),
            RuntimeCommand::Stop { id: workload, .. } => {
                self.judge_stop(id, &workload);
                self.nodes.get_mut(&id).unwrap().running.remove(&workload);
                RuntimeEvent::Exited {
                    id: workload,
                    code: 143,
                    oom: false,
                    last_words: Vec::new(),
                    outputs: Ok(Outputs::default()),
                }
            }
            RuntimeCommand::Extend {
                id: workload,
                lease_ms,
            } => {
                let until = self.now.saturating_add(lease_ms);
                self.leased.insert((id, workload), until);
                return;
            }
            RuntimeCommand::Remove { id: workload } => {
                self.nodes.get_mut(&id).unwrap().ended.remove(&workload);
                self.removed.push((id, workload));
                return;
            }
            RuntimeCommand::Probe(order) => {
                let workload = &order.id.workload;
                let opens = self.opens.get(workload);
                let unwell =
                    self.unwell.contains(workload) || opens.is_some_and(|at| *at > self.now);
                RuntimeEvent::Probed {
                    id: order.id,
                    result: if unwell {
                        Err("it is unwell".into())
                    } else {
                        Ok(())
                    },
                }
            }
        };
        self.push(RUNTIME, id, Delivery::Runtime(event));
    }

    fn adopt(&self, id: NodeId) -> RuntimeEvent {
        let node = &self.nodes[&id];
        // The containers of an unresponsive engine cannot be listed.
        let seen = self.has_engine(id);
        let living = node.running.iter().map(|w| (w, None));
        let dead = node.ended.iter().map(|(w, code)| (w, Some((*code, false))));
        let found = living.chain(dead).filter(|_| seen);
        let found = found.map(|(w, exited)| Adopted {
            running: self.describe(w),
            revision: node.revisions[w].clone(),
            exited,
            was_stopped: node.stopped.contains(w),
            outputs: Ok(Outputs::default()),
        });
        RuntimeEvent::Adopted(found.collect())
    }

    /// Reports that the image is being fetched, if that takes a while.
    fn prepare(&mut self, id: NodeId, workload: &Workload) -> RuntimeEvent {
        let image = &workload.spec.image;
        let result = match self.absent.get(image) {
            Some(Absence::Coming(after)) => {
                let after = after.saturating_sub(self.now);
                let there = prepared(workload, Ok(()));
                self.push(after.max(RUNTIME + 1), id, Delivery::Runtime(there));
                return RuntimeEvent::Preparing(workload.id.clone());
            }
            Some(absence) => Err(Obstacle {
                reason: absence.reason(),
                permanent: *absence == Absence::Unknown,
            }),
            None => Ok(()),
        };
        prepared(workload, result)
    }

    /// Replicas use a MiB of memory.
    fn resize(
        &mut self,
        node: NodeId,
        id: WorkloadId,
        revision: String,
        memory: u64,
    ) -> RuntimeEvent {
        let result = match (1..1 << 20).contains(&memory) {
            true => Err("it uses more".to_owned()),
            false => {
                self.nodes
                    .get_mut(&node)
                    .unwrap()
                    .revisions
                    .insert(id.clone(), revision.clone());
                Ok(())
            }
        };
        RuntimeEvent::Resized {
            id,
            revision,
            result,
        }
    }

    /// Lets a minute pass in which the replicas use this much.
    pub(crate) fn use_for_a_minute(&mut self, used: impl Fn(&SlotId) -> Sample) {
        self.run(60_000);
        for id in Vec::from_iter(self.nodes.keys().copied()) {
            let now = self.now();
            let node = self.nodes.get_mut(&id).unwrap();
            let samples = node
                .running
                .iter()
                .map(|workload| (workload.clone(), used(&workload.slot)));
            if let Some(controller) = &mut node.controller {
                let out = controller.report_part(ReportPart::Used(samples.collect()), now);
                self.perform(id, out);
            }
        }
        self.run(10);
    }

    /// Whether this image is currently unavailable.
    fn is_absent(&self, image: &str) -> bool {
        match self.absent.get(image) {
            Some(Absence::Coming(after)) => *after > self.now,
            Some(Absence::Unknown | Absence::Unreachable | Absence::Stalling(_)) => true,
            None => false,
        }
    }

    fn start(&mut self, id: NodeId, workload: Workload) -> RuntimeEvent {
        self.judge_start(id, &workload);
        if let Some(&Absence::Stalling(until)) = self.absent.get(&workload.spec.image) {
            for after in (1_000..until.saturating_sub(self.now)).step_by(5_000) {
                let event = RuntimeEvent::Fetched(workload.id.clone(), after);
                self.push(after, id, Delivery::Runtime(event));
            }
            return RuntimeEvent::Preparing(workload.id);
        }
        if self.is_absent(&workload.spec.image) {
            return RuntimeEvent::StartFailed {
                id: workload.id,
                reason: "its image is not there".into(),
                permanent: true,
                of_program: false,
            };
        }
        let broken = self.broken.contains(&workload.spec.image);
        if self.full_nodes.contains(&id) {
            RuntimeEvent::StartFailed {
                id: workload.id,
                reason: "write /blobs/sha256: no space left on device".into(),
                permanent: false,
                of_program: self.init_complains,
            }
        } else if broken || self.broken_nodes.contains(&id) {
            RuntimeEvent::StartFailed {
                id: workload.id,
                reason: "no such program".into(),
                permanent: true,
                of_program: false,
            }
        } else {
            let node = self.nodes.get_mut(&id).unwrap();
            node.running.insert(workload.id.clone());
            if let Some(ms) = workload.lease_ms {
                let until = self.now + ms;
                self.leased.insert((id, workload.id.clone()), until);
            }
            let node = self.nodes.get_mut(&id).unwrap();
            self.started.push(workload.id.clone());
            self.environments
                .insert(workload.id.clone(), workload.given.clone());
            node.revisions
                .insert(workload.id.clone(), workload.revision);
            if let Some((port, after)) = self.exposes.get(&workload.spec.image).copied() {
                let event = RuntimeEvent::Listening {
                    id: workload.id.clone(),
                    declared: Vec::new(),
                    learned: vec![end(port)],
                };
                self.opens.insert(workload.id.clone(), self.now + after);
                self.push(after, id, Delivery::Runtime(event));
            }
            RuntimeEvent::Started(self.describe(&workload.id))
        }
    }

    /// Simulates the key store. A sealed box is simply the id of its recipient.
    pub(super) fn keep_keys(&mut self, id: NodeId, order: Order) {
        let vault = self.vaults.entry(id).or_default();
        let answer = match order {
            Order::Open {
                secret,
                item,
                sealed,
            } => {
                let own = |sealed: &[u8]| sealed == id.as_bytes();
                let opened = vault.get(&secret) == Some(&item.content)
                    || item.boxes.get(&id).is_some_and(|b| own(b))
                    || sealed.is_some_and(|b| own(&b));
                let content = item.content;
                if opened {
                    vault.insert(secret.clone(), content);
                }
                secrets::Answer::Opened {
                    secret,
                    content,
                    opened,
                }
            }
            Order::Seal {
                to,
                secret,
                content,
            } => {
                assert_eq!(vault.get(&secret), Some(&content), "it has not got the key");
                self.given.insert(to);
                secrets::Answer::Sealed {
                    to,
                    secret,
                    content,
                    sealed: to.as_bytes().to_vec().into(),
                }
            }
            Order::Forget(secret) => {
                vault.remove(&secret);
                return;
            }
        };
        self.push(0, id, Delivery::Answer(answer));
    }

    /// Adds a secret, with its key sealed to the nodes in `boxes`.
    pub(crate) fn secret(&mut self, name: &str, value: &str, boxes: &[NodeId]) {
        let stored: Bytes = value.as_bytes().to_vec().into();
        let boxes = boxes.iter();
        let item = Item {
            version: 1,
            content: ContentId::of(&stored),
            stored,
            boxes: boxes.map(|n| (*n, n.as_bytes().to_vec().into())).collect(),
            labels: BTreeMap::new(),
            updated: 0,
            signer: None,
        };
        let name: ItemKey = name.parse().unwrap();
        self.edit(|d| {
            Arc::make_mut(&mut d.items)
                .secrets
                .insert(name, Arc::new(item));
        });
    }

    fn judge_start(&mut self, id: NodeId, workload: &Workload) {
        let vault = self.vaults.get(&id);
        for mount in &workload.spec.secrets {
            let name: ItemKey = mount.source.parse().unwrap();
            if vault.is_none_or(|vault| !vault.contains_key(&name)) {
                self.blind_starts
                    .push(format!("{name} for {:?}", workload.id));
            }
        }
    }

    /// Checks invariant I2, as far as the stopping node can know: a replica that serves a wanted slot with the current
    /// specification on an active node is stopped only when another replica serves that slot.
    fn judge_stop(&mut self, id: NodeId, workload: &WorkloadId) {
        let slot = &workload.slot;
        let revision = self.nodes[&id].revisions.get(workload);
        let Some(service) = self.desired.services.get(&slot.service) else {
            return;
        };
        let active =
            self.desired.nodes.get(&id).is_none_or(|intent| {
                intent.availability != dunlin_state::model::Availability::Drained
            });
        let wanted = match slot.slot {
            Slot::Replica(index) => index < service.wanted_replicas(),
            Slot::Node(_) => false,
        };
        let current = revision == Some(&service.revision);
        if active && wanted && !current && self.is_absent(&service.spec.image) {
            let text = format!("for an update whose image is not there: {workload:?}");
            self.wrong_stops.push(text);
        }
        let elsewhere = self
            .nodes
            .iter()
            .any(|(other, node)| *other != id && node.running.iter().any(|w| w.slot == *slot));
        if active && wanted && current && !elsewhere {
            let text = format!("n{} at {}: {workload:?}", id.as_bytes()[7], self.now);
            self.wrong_stops.push(text);
        }
    }

    pub(crate) fn put_volume(&mut self, id: NodeId, volume: VolumeId) {
        let now = self.now();
        let node = self.nodes.get_mut(&id).unwrap();
        let out = node.controller.as_mut().unwrap().put_volume(volume, 0, now);
        self.perform(id, out);
    }

    pub(crate) fn measure(&mut self, id: NodeId, samples: BTreeMap<ServiceKey, Load>) {
        let now = self.now();
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        if let Some(controller) = controller {
            let out = controller.measured(samples, now);
            self.perform(id, out);
        }
    }

    /// Sets the slots of a service to which a node's proxies have connections.
    pub(crate) fn connect(&mut self, id: NodeId, name: &str, slots: &[u32]) {
        let slots = slots.iter().map(|index| SlotId {
            service: super::key(name),
            slot: Slot::Replica(*index),
        });
        let controller = self.nodes.get_mut(&id).and_then(|n| n.controller.as_mut());
        controller.unwrap().set_in_use(slots.collect());
    }

    /// Ends a replica while the daemon is down.
    pub(crate) fn exit_unseen(&mut self, id: NodeId, workload: &WorkloadId, code: i32) {
        let node = self.nodes.get_mut(&id).unwrap();
        assert!(node.controller.is_none() && node.running.remove(workload));
        node.ended.insert(workload.clone(), code);
    }

    /// Records that a daemon has asked a replica to stop just before it went down.
    pub(crate) fn signal_unseen(&mut self, id: NodeId, workload: &WorkloadId) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.stopped.insert(workload.clone());
    }

    /// Leaves an ended attempt for a starting daemon to find.
    pub(crate) fn leave_dead(&mut self, id: NodeId, workload: &WorkloadId, code: i32) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.ended.insert(workload.clone(), code);
    }

    /// Discards the claims that a daemon has saved, as if its disk had lost them.
    pub(crate) fn lose_claims(&mut self, id: NodeId) {
        self.nodes.get_mut(&id).unwrap().saved.clear();
    }

    /// Leaves an attempt running that no daemon knows of.
    pub(crate) fn leave_running(&mut self, id: NodeId, workload: WorkloadId, revision: &str) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.revisions.insert(workload.clone(), revision.to_owned());
        node.running.insert(workload);
    }

    pub(crate) fn detach(&mut self, id: NodeId, workload: WorkloadId) {
        self.push(0, id, Delivery::Runtime(RuntimeEvent::Detached(workload)));
    }

    pub(crate) fn exit(&mut self, id: NodeId, workload: WorkloadId, code: i32) {
        self.exit_with_outputs(id, workload, code, Ok(Outputs::default()));
    }

    /// A replica ends by itself and leaves its file of outputs. With code 78 it logs "bad setting".
    pub(crate) fn exit_with_outputs(
        &mut self,
        id: NodeId,
        workload: WorkloadId,
        code: i32,
        outputs: Result<Outputs, BadOutputs>,
    ) {
        self.nodes.get_mut(&id).unwrap().running.remove(&workload);
        let event = RuntimeEvent::Exited {
            id: workload,
            code,
            oom: false,
            last_words: Vec::from_iter(
                (code == 78).then(|| dunlin_state::desired::ProgramText::line("bad setting")),
            ),
            outputs,
        };
        self.push(0, id, Delivery::Runtime(event));
    }

    fn has_engine(&self, id: NodeId) -> bool {
        let runtimes = &self.nodes[&id].config.runtimes;
        runtimes.iter().any(|name| name == "docker")
    }

    /// Starts or stops a node's container engine, whether or not its daemon is running.
    pub(crate) fn set_engine(&mut self, id: NodeId, there: bool) {
        let now = self.now();
        let node = self.nodes.get_mut(&id).unwrap();
        node.config.runtimes = vec!["process".to_owned()];
        if there {
            node.config.runtimes.push("docker".to_owned());
        }
        let runtimes = node.config.runtimes.clone();
        if let Some(controller) = &mut node.controller {
            let out = controller.host_changed(runtimes, true, None, now);
            self.perform(id, out);
        }
    }

    pub(crate) fn fill_disk(&mut self, id: NodeId) {
        let now = self.now();
        let node = self.nodes.get_mut(&id).unwrap();
        let runtimes = node.config.runtimes.clone();
        let out = node
            .controller
            .as_mut()
            .unwrap()
            .host_changed(runtimes, false, None, now);
        self.perform(id, out);
    }

    fn describe(&self, id: &WorkloadId) -> Running {
        let service = self.desired.services.get(&id.slot.service);
        let place = service.and_then(|s| self.image_volumes.get(&s.spec.image));
        let volume = place.and_then(|place| VolumeMount::anonymous(place).volume(&id.slot));
        let listens = service.filter(|_| self.listening);
        let exposed = service.and_then(|s| self.exposes.get(&s.spec.image));
        let ports = listens.into_iter().flat_map(|s| &s.spec.ports);
        let endpoints = ports.map(|port| end(port.target));
        Running {
            id: id.clone(),
            workload: format!("{id:?}"),
            endpoints: endpoints.collect(),
            image_health: None,
            volumes: volume.into_iter().collect(),
            exposes: exposed.map(|(port, _)| end(*port)).into_iter().collect(),
            addresses: None,
        }
    }
}

/// Why no node has an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Absence {
    /// Its registry does not know it.
    Unknown,
    /// Its registry does not answer.
    Unreachable,
    /// It is being fetched until this instant.
    Coming(u64),
    /// Its download makes progress until this instant, and never ends.
    Stalling(u64),
}

impl Absence {
    fn reason(self) -> String {
        let text = match self {
            Self::Unknown => "its registry has no such image",
            Self::Unreachable | Self::Coming(_) | Self::Stalling(_) => {
                "its registry does not answer"
            }
        };
        text.to_owned()
    }
}

fn prepared(workload: &Workload, result: Result<(), Obstacle>) -> RuntimeEvent {
    RuntimeEvent::Prepared {
        id: workload.id.clone(),
        revision: workload.revision.clone(),
        result,
    }
}

fn end(port: u16) -> Endpoint {
    Endpoint {
        target: port,
        protocol: Default::default(),
        address: ([127, 0, 0, 1], port).into(),
        more: 0,
    }
}
