//! The engines with their clock. Performs their effects until none is left.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Request;
use dunlin_base::questions::Question;
use dunlin_base::streams::{IncomingStream, Opener, Stream};
use dunlin_core::io::{Effect, Input, ReportPart};
use dunlin_gossip::net::RpcError;
use dunlin_gossip::replication::ProposalId;
use dunlin_state::Now;
use dunlin_state::desired::Rejection;
use dunlin_state::model::{Availability, GitRecord, NodeId};
use futures::future::BoxFuture;
use serde_json::json;
use tokio::sync::oneshot;

use super::host::Host;
use crate::cluster::{Replica, typed};

/// A write has three moments at which a daemon can stop: before it, before other nodes hear of it, and before its answer.
pub(crate) const MOMENTS: u32 = 3;

#[derive(Clone)]
pub(super) struct World(Arc<Mutex<State>>);

pub(super) struct State {
    pub(super) now: Now,
    /// Whether waits advance only the monotonic clock.
    pub(super) has_real_dates: bool,
    pub(super) nodes: Vec<Host>,
    /// The node whose daemon is to stop, and the number of moments until then.
    pub(super) fuse: Option<(usize, u32)>,
    /// A node that is cut off from the others, and goes on running.
    away: Option<usize>,
    connected: BTreeSet<(usize, usize)>,
    inputs: VecDeque<(usize, Input)>,
    proposals: Vec<Option<oneshot::Sender<Result<bool, Rejection>>>>,
}

impl World {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            now: Now {
                mono: 0,
                wall: wall_millis(),
            },
            has_real_dates: false,
            nodes: Vec::new(),
            fuse: None,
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
        let is_open = world.reaches(from, to)
            && world.nodes[to]
                .context
                .streams
                .server
                .try_send(incoming)
                .is_ok();
        Box::pin(std::future::ready(
            is_open
                .then(|| Box::new(near) as Stream)
                .ok_or(RpcError::TimedOut),
        ))
    }

    fn ask(
        &self,
        node: NodeId,
        _: SocketAddr,
        request: Bytes,
        _: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RpcError>> {
        let world = self.0.lock();
        let (from, to) = (world.index(self.1), world.index(node));
        let answer = match Question::decode(&request) {
            Ok((Question::RepositoryState, project)) if world.reaches(from, to) => {
                let state = world.nodes[to]
                    .engine
                    .desired()
                    .items
                    .configs
                    .get(&GitRecord::State.key(&typed(project)));
                Ok(json!({"Ok": state.map(|item| item.content)})
                    .to_string()
                    .into())
            }
            _ => Err(RpcError::TimedOut),
        };
        Box::pin(std::future::ready(answer))
    }
}

impl State {
    /// Adds a host, or gives one a new daemon.
    pub(super) fn put(&mut self, at: usize, mut node: Host, first: Vec<Effect>) {
        match self.nodes.get_mut(at) {
            Some(old) => {
                node.lasting = std::mem::take(&mut old.lasting);
                *old = node;
            }
            None => self.nodes.push(node),
        }
        first
            .into_iter()
            .for_each(|effect| self.perform(at, effect));
        self.input(at, Input::Timeout);
    }

    /// Ends a daemon at once. Its tasks get no further answer from its engine.
    pub(super) fn stop(&mut self, at: usize) {
        self.nodes[at].life.cancel();
        self.nodes[at].context.tasks.cancel();
        self.disconnect();
    }

    pub(super) fn dial(&mut self, from: usize, to: usize) {
        self.connect(from, to);
        self.input(from, Input::Timeout);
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
        let skipped = if self.has_real_dates { 0 } else { millis };
        self.now.wall = wall_millis().max(self.now.wall + skipped);
        for at in 0..self.nodes.len() {
            for event in self.nodes[at].end_replicas() {
                self.input(at, Input::Runtime(event));
            }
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
        self.disconnect();
    }

    fn disconnect(&mut self) {
        for (from, to) in self.connected.clone() {
            if !self.reaches(from, to) {
                self.connected.remove(&(from, to));
                self.input(from, Input::Disconnected(self.nodes[to].engine.me().node));
            }
        }
    }

    pub(super) fn replicas(&self, at: usize) -> Vec<Replica> {
        let host = &self.nodes[at].lasting;
        host.replicas
            .values()
            .map(|(replica, _)| replica)
            .chain(&host.rivals)
            .cloned()
            .collect()
    }

    /// Whether a daemon has work that takes real time.
    pub(super) fn is_busy(&self) -> bool {
        self.nodes
            .iter()
            .filter(|node| !node.life.is_cancelled())
            .any(
                |Host {
                     engine, lasting, ..
                 }| {
                    let is_drained = engine
                        .desired()
                        .nodes
                        .get(&engine.me().node)
                        .is_some_and(|node| node.availability == Availability::Drained);
                    engine.moves_data()
                        || !engine.report().operations.is_empty()
                        || (is_drained
                            && lasting.replicas.values().any(|(one, _)| one.data.is_some()))
                },
            )
    }

    /// Whether a daemon is about to write an automatic rollback. It looks for those in real time, and its engine does not
    /// wait long for that.
    pub(super) fn awaits_rollback(&self) -> bool {
        let mut living = self.nodes.iter().filter(|node| !node.life.is_cancelled());
        living.any(|node| !node.engine.due_rollbacks().is_empty())
    }

    pub(super) fn request(&mut self, at: usize, request: Request) {
        let is_write = matches!(
            request,
            Request::Propose(_)
                | Request::Import(..)
                | Request::Volume(_)
                | Request::Handover(_)
                | Request::Leave
                | Request::Report(ReportPart::Operations(_))
        );
        // The writes of other nodes count too, since an operation asks them for some of its steps.
        let Some((victim, left)) = self.fuse.filter(|_| is_write) else {
            return self.serve(at, request);
        };
        self.fuse = left.checked_sub(MOMENTS).map(|left| (victim, left));
        match left {
            0 => {
                self.stop(victim);
                self.serve(at, request);
            }
            1 => {
                let away = self.away.replace(victim);
                self.serve(at, request);
                self.away = away;
                self.stop(victim);
            }
            2 => {
                self.serve(at, request);
                self.stop(victim);
            }
            _ => self.serve(at, request),
        }
    }

    fn serve(&mut self, at: usize, request: Request) {
        if self.nodes[at].life.is_cancelled() {
            // An error would let the operation take further steps.
            return std::mem::forget(request);
        }
        let (engine, id) = (
            &self.nodes[at].engine,
            ProposalId(self.proposals.len() as u64),
        );
        let input = match request {
            Request::Ask(question) => return question(engine),
            Request::Propose(proposal) => {
                if !proposal.basis.holds(engine.desired()) {
                    return;
                }
                self.proposals.push(Some(proposal.reply));
                Input::Propose {
                    id,
                    commands: proposal.commands.into(),
                    author: proposal.author,
                }
            }
            Request::Import(registers, reply) => {
                self.proposals.push(Some(reply));
                Input::Import { id, registers }
            }
            Request::Volume(event) => Input::Volume(event),
            Request::Handover(change) => Input::Handover(change),
            Request::Copies(copies) => Input::Copies(copies),
            Request::Report(part @ ReportPart::Operations(_)) => {
                self.input(at, Input::Report(part));
                // The journal syncs its record meanwhile.
                return self.advance(5);
            }
            Request::Leave => Input::Leave,
            _ => return,
        };
        self.input(at, input);
    }

    fn input(&mut self, at: usize, input: Input) {
        self.inputs.push_back((at, input));
        while let Some((at, input)) = self.inputs.pop_front() {
            if self.nodes[at].life.is_cancelled() {
                continue;
            }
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
        [from, to]
            .into_iter()
            .all(|at| self.away != Some(at) && !self.nodes[at].life.is_cancelled())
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
            Effect::Persist { id, writes } => {
                node.lasting.disk.submit(id, writes);
                node.lasting.disk.sync(id);
                Some((at, Input::Persisted(id)))
            }
            Effect::Runtime(command) => node.run(command).map(|event| (at, Input::Runtime(event))),
            Effect::Secret(order) => {
                node.context.vault.set_desired(node.engine.desired());
                node.context
                    .vault
                    .perform(order)
                    .map(|answer| (at, Input::Secret(answer)))
            }
            Effect::Changed(changed) if changed.desired => {
                node.context.vault.set_desired(node.engine.desired());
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
