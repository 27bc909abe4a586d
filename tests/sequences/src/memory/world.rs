//! The engines with their clock. Performs their effects until none is left.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use dunlin_base::Context;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Request;
use dunlin_base::streams::{IncomingStream, Opener, Stream};
use dunlin_core::engine::Engine;
use dunlin_core::handover::Task;
use dunlin_core::io::{
    Effect, Input, ReportPart, Running, RuntimeCommand, RuntimeEvent, Workload, WorkloadId,
};
use dunlin_gossip::net::RpcError;
use dunlin_gossip::replication::ProposalId;
use dunlin_runtime::{SecretVault, VolumeRoot};
use dunlin_state::Now;
use dunlin_state::desired::Rejection;
use dunlin_state::model::{Availability, NodeId};
use dunlin_state::route::digest_of_calls;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::docker_engine;
use crate::cluster::{NODES, Replica};

#[derive(Clone)]
pub(super) struct World(Arc<Mutex<State>>);

pub(super) struct State {
    pub(super) now: Now,
    nodes: Vec<Node>,
    /// A node that is cut off from the others, and goes on running.
    away: Option<usize>,
    connected: BTreeSet<(usize, usize)>,
    inputs: VecDeque<(usize, Input)>,
    proposals: Vec<Option<oneshot::Sender<Result<bool, Rejection>>>>,
}

pub(super) struct Node {
    engine: Engine,
    folder: PathBuf,
    vault: Arc<SecretVault>,
    streams: mpsc::Sender<IncomingStream>,
    handovers: mpsc::Sender<Task>,
    replicas: BTreeMap<WorkloadId, Replica>,
    /// Replicas that started beside another writer of their folder. They stay listed, however briefly they ran.
    rivals: Vec<Replica>,
}

impl World {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            now: Now {
                mono: 0,
                wall: wall_millis(),
            },
            nodes: Vec::new(),
            away: None,
            connected: BTreeSet::new(),
            inputs: VecDeque::new(),
            proposals: Vec::new(),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no engine panics")
    }

    pub(super) fn opener(&self, from: NodeId) -> Arc<dyn Opener> {
        Arc::new(Links(self.clone(), from))
    }
}

struct Links(World, NodeId);

impl Opener for Links {
    fn open(&self, node: NodeId, _: SocketAddr) -> BoxFuture<'_, Result<Stream, RpcError>> {
        let (world, (near, far)) = (self.0.lock(), tokio::io::duplex(1 << 16));
        let incoming = IncomingStream {
            from: Some(self.1),
            stream: Box::new(far),
        };
        let (from, to) = (world.index(self.1), world.index(node));
        let is_open = world.reaches(from, to) && world.nodes[to].streams.try_send(incoming).is_ok();
        Box::pin(std::future::ready(
            is_open
                .then(|| Box::new(near) as Stream)
                .ok_or(RpcError::TimedOut),
        ))
    }
}

impl State {
    pub(super) fn add(&mut self, node: Node, first: Vec<Effect>) {
        self.nodes.push(node);
        let at = self.nodes.len() - 1;
        first
            .into_iter()
            .for_each(|effect| self.perform(at, effect));
    }

    pub(super) fn form(&mut self) {
        for at in 1..self.nodes.len() {
            self.input(at, Input::Join(self.nodes[0].engine.me().address));
        }
        while self
            .nodes
            .iter()
            .any(|node| node.engine.reachable().count() < self.nodes.len())
        {
            assert!(self.now.mono < 60_000, "the nodes do not find each other");
            self.advance(100);
        }
    }

    pub(super) fn advance(&mut self, millis: u64) {
        self.now.mono += millis;
        self.now.wall = wall_millis().max(self.now.wall + millis);
        for at in 0..self.nodes.len() {
            if self.nodes[at]
                .engine
                .poll_timeout()
                .is_some_and(|due| due <= self.now.mono)
            {
                self.input(at, Input::Timeout);
            }
        }
    }

    pub(super) fn set_away(&mut self, node: usize, is_away: bool) {
        self.away = is_away.then_some(node);
        for (from, to) in self.connected.clone() {
            if !self.reaches(from, to) {
                self.connected.remove(&(from, to));
                self.input(from, Input::Disconnected(self.nodes[to].engine.me().node));
            }
        }
    }

    pub(super) fn replicas(&self, at: usize) -> Vec<Replica> {
        let node = &self.nodes[at];
        node.replicas
            .values()
            .chain(&node.rivals)
            .cloned()
            .collect()
    }

    pub(super) fn may_move_data(&self) -> bool {
        self.nodes.iter().any(
            |Node {
                 engine, replicas, ..
             }| {
                let is_drained = engine
                    .desired()
                    .nodes
                    .get(&engine.me().node)
                    .is_some_and(|node| node.availability == Availability::Drained);
                engine.moves_data()
                    || (is_drained && replicas.values().any(|one| one.data.is_some()))
            },
        )
    }

    pub(super) fn request(&mut self, at: usize, request: Request) {
        let engine = &self.nodes[at].engine;
        let input = match request {
            Request::Ask(question) => return question(engine),
            Request::Propose(proposal) => {
                if !proposal.basis.holds(engine.desired()) {
                    return;
                }
                let id = ProposalId(self.proposals.len() as u64);
                self.proposals.push(Some(proposal.reply));
                Input::Propose {
                    id,
                    commands: proposal.commands.into(),
                    author: proposal.author,
                }
            }
            Request::Volume(event) => Input::Volume(event),
            Request::Handover(change) => Input::Handover(change),
            Request::Copies(copies) => Input::Copies(copies),
            _ => return,
        };
        self.input(at, input);
    }

    fn input(&mut self, at: usize, input: Input) {
        self.inputs.push_back((at, input));
        while let Some((at, input)) = self.inputs.pop_front() {
            for effect in self.nodes[at].engine.handle(input, self.now) {
                self.perform(at, effect);
            }
        }
    }

    fn index(&self, id: NodeId) -> usize {
        self.nodes
            .iter()
            .position(|node| node.engine.me().node == id)
            .expect("the node is a member")
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.away.is_none_or(|away| away != from && away != to)
    }

    fn connect(&mut self, from: usize, to: usize) -> bool {
        for (one, other) in [(from, to), (to, from)] {
            if self.reaches(from, to) && self.connected.insert((one, other)) {
                self.inputs
                    .push_back((one, Input::Connected(self.nodes[other].engine.me().node)));
            }
        }
        self.reaches(from, to)
    }

    fn perform(&mut self, at: usize, effect: Effect) {
        let node = &mut self.nodes[at];
        let me = node.engine.me();
        let input = match effect {
            Effect::SendDatagram { to, bytes } => {
                let to = self
                    .nodes
                    .iter()
                    .position(|node| node.engine.me().address == to);
                to.filter(|to| self.reaches(at, *to)).map(|to| {
                    (
                        to,
                        Input::Datagram {
                            from: me.address,
                            bytes,
                        },
                    )
                })
            }
            Effect::SendMessage { to, message, .. } => {
                let to = self.index(to);
                self.connect(at, to).then_some((
                    to,
                    Input::Decoded {
                        from: me.node,
                        message,
                    },
                ))
            }
            Effect::Connect { node, .. } => {
                self.connect(at, self.index(node));
                None
            }
            Effect::Probe { node, .. } => Some((
                at,
                Input::ProbeDone {
                    node,
                    reachable: self.reaches(at, self.index(node)),
                },
            )),
            Effect::Persist { id, .. } => Some((at, Input::Persisted(id))),
            Effect::Runtime(command) => node.run(command).map(|event| (at, Input::Runtime(event))),
            Effect::Secret(order) => {
                node.vault.set_items(&node.engine.desired().items);
                node.vault
                    .perform(order)
                    .map(|answer| (at, Input::Secret(answer)))
            }
            Effect::Changed(changed) if changed.desired => {
                node.vault.set_items(&node.engine.desired().items);
                Some((at, Input::Report(node.loaded_rules())))
            }
            Effect::Handover(task) => {
                return node
                    .handovers
                    .try_send(task)
                    .expect("few moves are under way");
            }
            Effect::Proposed { id, result } => {
                let reply = self.proposals.get_mut(id.0 as usize).and_then(Option::take);
                return drop(reply.map(|reply| reply.send(result)));
            }
            _ => None,
        };
        self.inputs.extend(input);
    }
}

impl Node {
    pub(super) fn new(engine: Engine, context: &Context, handovers: mpsc::Sender<Task>) -> Self {
        Self {
            engine,
            folder: context.info.data_dir.clone(),
            vault: Arc::clone(&context.vault),
            streams: context.streams.server.clone(),
            handovers,
            replicas: BTreeMap::new(),
            rivals: Vec::new(),
        }
    }

    /// A daemon reports the rules that its kernel has loaded. These nodes have no packet filter, and confirm them at once.
    fn loaded_rules(&self) -> ReportPart {
        let desired = self.engine.desired();
        let digests = desired.services.iter().map(|(key, service)| {
            (
                key.clone(),
                digest_of_calls(&desired.rules_of(key, &service.spec)),
            )
        });
        ReportPart::Rules(digests.filter(|(_, digest)| !digest.is_empty()).collect())
    }

    fn run(&mut self, command: RuntimeCommand) -> Option<RuntimeEvent> {
        Some(match command {
            RuntimeCommand::Adopt => RuntimeEvent::Adopted(Vec::new()),
            RuntimeCommand::Prepare(workload) => RuntimeEvent::Prepared {
                id: workload.id,
                revision: workload.revision,
                result: Ok(()),
            },
            RuntimeCommand::Start(workload) => {
                match VolumeRoot::below(&self.folder).open_host_volumes(&workload) {
                    Ok(()) => RuntimeEvent::Started(self.start(&workload)),
                    Err(error) => RuntimeEvent::StartFailed {
                        id: workload.id,
                        reason: error.to_string(),
                        permanent: false,
                        of_program: false,
                    },
                }
            }
            RuntimeCommand::Stop { id, .. } => {
                self.replicas.remove(&id);
                RuntimeEvent::Exited {
                    id,
                    code: 143,
                    oom: false,
                    last_words: Vec::new(),
                    outputs: Ok(Default::default()),
                }
            }
            RuntimeCommand::Probe(order) => RuntimeEvent::Probed {
                id: order.id,
                result: Ok(()),
            },
            _ => return None,
        })
    }

    /// The folder that a replica sees at `target`.
    fn mounted(&self, Workload { id, spec, .. }: &Workload, target: &str) -> Option<PathBuf> {
        let mount = spec
            .volumes
            .iter()
            .find(|mount| mount.target.starts_with(target))?;
        let driver = spec
            .container
            .as_ref()
            .and_then(|options| options.volume_drivers.get(&mount.source));
        let folder = match driver {
            Some(driver) => docker_engine::volume(&self.folder, driver.options.get("name")?),
            // All nodes see the first one's disk, so a replica that has left it gets an empty folder.
            None if mount.is_bind() && !self.folder.ends_with(NODES[0]) => self.folder.join("disk"),
            None if mount.is_bind() && mount.target == target => PathBuf::from(&mount.source),
            None if mount.is_bind() => Path::new(&mount.source).parent()?.to_owned(),
            None => VolumeRoot::below(&self.folder).path(&mount.volume(&id.slot)?),
        };
        std::fs::create_dir_all(&folder).ok().map(|()| folder)
    }

    fn start(&mut self, workload: &Workload) -> Running {
        let Workload { id, spec, .. } = workload;
        let of_pod = spec
            .pod
            .iter()
            .flat_map(|pod| &pod.variables)
            .find_map(|entry| match &entry.value {
                dunlin_state::model::EntryValue::Text(text) => Some(text),
                _ => None,
            });
        let replica = Replica {
            service: id.slot.service.name().to_owned(),
            id: format!("{} {} {}", id.slot, id.epoch, id.attempt),
            version: spec
                .environment
                .get("VERSION")
                .or(of_pod)
                .cloned()
                .unwrap_or_default(),
            image: spec.image.clone(),
            data: self.mounted(workload, "/data"),
            shared: self.mounted(workload, "/shared"),
        };
        if replica.data.is_some()
            && self
                .replicas
                .iter()
                .any(|(other, known)| other != id && known.data == replica.data)
        {
            self.rivals.push(replica.clone());
        }
        let workload = replica.id.replace(['/', ' '], "-");
        self.replicas.insert(id.clone(), replica);
        Running {
            id: id.clone(),
            workload,
            endpoints: Vec::new(),
            image_health: None,
            volumes: Vec::new(),
            exposes: Vec::new(),
            addresses: None,
        }
    }
}
