//! The task that owns the swarm: one select, one short method per branch, no policy, no waiting.

mod moving;
mod requests;
mod suspects;

use std::collections::{BTreeSet, VecDeque};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_state::model::NodeId;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use libp2p::core::ConnectedPoint;
use libp2p::core::transport::ListenerId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::swarm::{ConnectionId, DialError, Swarm, SwarmEvent};
use libp2p::{Multiaddr, PeerId};
use quinn::{AsyncUdpSocket, EndpointConfig};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::requests::Requests;
use self::suspects::Checked;
use super::gate::Gate;
use super::messages::MessagesEvent;
use super::peers::{Opener, Peers, Route, Waiting};
use super::transport::{self, Behaviour, BehaviourEvent, Listen};
use super::warnings::WarningLimiter;
use super::{
    COMMANDS, Command, Control, ControlEvent, EVENTS, RpcError, StartError, identity, tunnelled,
};
use crate::net::counters::Counters;
use crate::net::trust::Trust;
use crate::net::tunnel::{Reaches, Tunnel};

pub(super) use self::requests::Request;

/// Most undelivered events. At this limit the task stops polling the swarm.
const OUTBOX: usize = 256;

/// Interval between checks for idle connections.
const SWEEP: Duration = Duration::from_secs(5);

/// Time that a stopping node spends on sending its last messages.
const LAST_WORDS: Duration = Duration::from_secs(1);

/// Time to notify peers that this node closes its connections.
const FAREWELL: Duration = Duration::from_millis(500);

/// Time to wait after that for the ports to be released. A connection that was being set up holds a port for seconds;
/// process exit then frees it.
const RELEASE: Duration = Duration::from_millis(300);

pub(in crate::net) struct ControlTask {
    swarm: Swarm<Behaviour>,
    tasks: TaskTracker,
    listen: SocketAddr,
    listeners: Vec<ListenerId>,
    commands: mpsc::Receiver<Command>,
    events: mpsc::Sender<ControlEvent>,
    outbox: VecDeque<ControlEvent>,
    peers: Peers,
    lan: Arc<super::Lan>,
    tunnel: Tunnel,
    reaches: watch::Receiver<Reaches>,
    /// The connections with members through the tunnel.
    tunnelled: BTreeSet<ConnectionId>,
    /// Members whose connection this node has closed while no path led to them.
    severed: BTreeSet<NodeId>,
    is_connected: Arc<AtomicBool>,
    requests: Requests,
    checks: FuturesUnordered<BoxFuture<'static, Checked>>,
    counters: Arc<Counters>,
    warnings: WarningLimiter,
}

impl ControlTask {
    /// Binds the control ports, which follow the `membership` port.
    pub(in crate::net) fn new(
        seed: [u8; 32],
        trust: Trust,
        (membership, transports): (SocketAddr, Listen),
        (tunnel, socket, endpoint): (Tunnel, Arc<dyn AsyncUdpSocket>, EndpointConfig),
        mdns: bool,
        counters: Arc<Counters>,
    ) -> Result<(Self, NodeId, Control, mpsc::Receiver<ControlEvent>), StartError> {
        let listen =
            identity::control_address(membership).ok_or(StartError::NoPort(membership.port()))?;
        let keypair = identity::keypair(seed);
        let node = super::node_of(seed);
        let gate = Gate::new(trust, Arc::clone(&counters));
        let lan = Arc::clone(&gate.lan);
        let tasks = TaskTracker::new();
        let behaviour = Behaviour::new(node, mdns, Arc::clone(&counters));
        let (lane, is_connected) = ((tunnel.clone(), socket), Arc::default());
        let inside = tunnelled::Transport::new(&keypair, lane, endpoint, Arc::clone(&is_connected));
        let inside = inside.map_err(StartError::Tunnel)?;
        let mut swarm = transport::swarm(&keypair, (gate, inside), behaviour, tasks.clone())?;
        let listeners = transports.bind(&mut swarm, listen)?;
        let (command_sender, commands) = mpsc::channel(COMMANDS);
        let (events, event_receiver) = mpsc::channel(EVENTS);
        let control = Control {
            lan: Arc::clone(&lan),
            commands: command_sender,
            counters: Arc::clone(&counters),
        };
        let task = Self {
            lan,
            swarm,
            tasks,
            listen,
            listeners,
            commands,
            events,
            outbox: VecDeque::new(),
            peers: Peers::new(node),
            reaches: tunnel.reaches(),
            tunnel,
            tunnelled: BTreeSet::new(),
            severed: BTreeSet::new(),
            is_connected,
            requests: Requests::default(),
            checks: FuturesUnordered::new(),
            counters,
            warnings: WarningLimiter::default(),
        };
        Ok((task, node, control, event_receiver))
    }

    /// Runs until `stop` or until the event receiver is dropped. Then closes all connections and waits until the ports
    /// are free.
    pub(in crate::net) async fn run(mut self, stop: CancellationToken) {
        let events = self.events.clone();
        let mut sweep = tokio::time::interval(SWEEP);
        sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                permit = events.reserve(), if !self.outbox.is_empty() => {
                    let Ok(permit) = permit else { break };
                    if let Some(event) = self.outbox.pop_front() {
                        permit.send(event);
                    }
                }
                Some(command) = self.commands.recv() => self.on_command(command),
                Some(answer) = self.requests.answers.next() => self.on_answer(answer),
                Some(checked) = self.checks.next() => self.on_checked(&checked),
                event = self.swarm.select_next_some(), if self.outbox.len() < OUTBOX => {
                    self.on_swarm_event(event);
                }
                Ok(()) = self.reaches.changed() => self.follow_paths(),
                now = sweep.tick() => self.on_sweep(now),
            }
        }
        self.close().await;
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Send {
                node,
                address,
                bytes,
            } => self.submit(node, address, Waiting::Message(bytes)),
            Command::Connect { node, address } => {
                self.peers.note_address(node, address.port() != 0);
                if self.peers.want(node, Instant::now()) {
                    self.dial(node, address);
                }
            }
            Command::Knock(address) => self.knock(address),
            Command::Renew => self.renew(),
            Command::Expel(node) => {
                // Fails if there is no connection, which is fine.
                let _ = self.swarm.disconnect_peer_id(identity::peer_id(&node));
            }
            Command::CloseSilent(node, since) => self.close_silent(node, since),
            Command::Disconnect(node) => {
                let ids = self.peers.unwant(node);
                self.close_unless_busy(ids);
            }
            Command::Probe {
                node,
                address,
                reply,
            } => {
                let probe = Request::Probe {
                    reply,
                    retry: Some(address),
                };
                self.submit(node, address, Waiting::Request(probe));
            }
            Command::Rpc {
                node,
                address,
                bytes,
                reply,
            } => {
                let rpc = Request::Rpc { bytes, reply };
                self.submit(node, address, Waiting::Request(rpc));
            }
            Command::Open {
                node,
                address,
                reply,
            } => self.submit(node, address, Waiting::Request(Request::Stream(reply))),
        }
    }

    fn submit(&mut self, node: NodeId, address: SocketAddr, what: Waiting) {
        self.peers.note_address(node, address.port() != 0);
        match self.peers.route(node, what, Instant::now()) {
            Route::Now(what) => self.deliver(node, what),
            Route::Dial => self.dial(node, address),
            Route::Waits => {}
            Route::Dropped(what) => self.give_up(what, "too much waits for a connection with it"),
        }
    }

    fn deliver(&mut self, node: NodeId, what: Waiting) {
        match what {
            Waiting::Message(bytes) => {
                let (messages, id) = (&self.swarm.behaviour().messages, self.peers.preferred(node));
                if id.is_some_and(|id| messages.send(&node, id, bytes)) {
                    self.counters.messages_sent.add_one();
                } else {
                    self.counters.messages_dropped.add_one();
                }
            }
            Waiting::Request(request) => self.ask(node, request),
        }
    }

    fn give_up(&mut self, what: Waiting, reason: &str) {
        match what {
            Waiting::Message(_) => self.counters.messages_dropped.add_one(),
            Waiting::Request(request) => request.fail(RpcError::Unreachable(reason.to_owned())),
        }
    }

    /// The dial through the tunnel waits until the member needs it, which may turn out while the others are under way.
    fn dial(&mut self, node: NodeId, membership: SocketAddr) {
        let control = identity::control_address(membership);
        let control = control.filter(|_| self.tunnel.address(node).is_none());
        let plain = control.map(|at| [identity::quic_address(at), identity::tcp_address(at)]);
        let addresses = plain
            .into_iter()
            .flatten()
            .chain([tunnelled::address(&node)]);
        self.dial_at(node, addresses.collect());
        if membership.port() == 0 {
            self.peers.dialing_blindly(node);
        }
    }

    fn dial_at(&mut self, node: NodeId, addresses: Vec<Multiaddr>) {
        let now = Instant::now();
        let dial = DialOpts::peer_id(identity::peer_id(&node))
            // The caller has already decided to dial.
            .condition(PeerCondition::Always)
            .addresses(addresses)
            .build();
        let id = dial.connection_id();
        self.peers.dialing(node, id, now);
        if let Err(error) = self.swarm.dial(dial) {
            self.on_dial_failed(node, id, &dial_reason(&error));
        }
    }

    /// Dials an address without knowing the node there: over QUIC, over TCP in case QUIC is blocked, and through a
    /// carrier in case both are.
    fn knock(&mut self, membership: SocketAddr) {
        let Some(control) = identity::control_address(membership) else {
            return;
        };
        for address in [
            identity::quic_address(control),
            identity::tcp_address(control),
            tunnelled::knock_address(control),
        ] {
            let dial = DialOpts::unknown_peer_id().address(address).build();
            if let Err(error) = self.swarm.dial(dial) {
                tracing::debug!(%membership, "cannot knock: {}", dial_reason(&error));
            }
        }
    }

    fn close_silent(&mut self, node: NodeId, since: Instant) {
        let silent = self.peers.silent(node, since);
        for id in &silent {
            self.abandon(node, *id);
            self.peers.disconnected(node, *id);
        }
        if !silent.is_empty() {
            // Messages were lost, so the nodes exchange their state anew.
            self.outbox.push_back(ControlEvent::Disconnected(node));
            self.outbox.extend(
                self.peers
                    .connections(node)
                    .next()
                    .map(|_| ControlEvent::Connected(node)),
            );
        }
    }

    /// Closing takes a moment, in which the connection must count neither as usable nor as busy.
    fn abandon(&mut self, node: NodeId, id: ConnectionId) {
        self.swarm.behaviour_mut().messages.forget(node, id);
        self.swarm.behaviour_mut().streams.forget(node, id);
        self.swarm.close_connection(id);
    }

    /// Connections in the tunnel do not depend on this host's address.
    fn renew(&mut self) {
        let peers = self.swarm.connected_peers().filter_map(identity::node_id);
        let all = peers.flat_map(|node| self.peers.connections(node));
        let plain: Vec<ConnectionId> = all.filter(|id| !self.tunnelled.contains(id)).collect();
        for id in plain {
            self.swarm.close_connection(id);
        }
    }

    /// Does not retry: the caller gets an event and decides.
    fn on_dial_failed(&mut self, node: NodeId, id: ConnectionId, reason: &str) {
        let Some(waited) = self.peers.dial_failed(node, id, Instant::now()) else {
            return;
        };
        tracing::debug!(%node, reason, "no control connection");
        for what in waited {
            self.give_up(what, reason);
        }
        // Unlike the other events, this one can come from commands, which continue while the node reads no events.
        if self.outbox.len() < OUTBOX {
            self.outbox.push_back(ControlEvent::Unreachable {
                node,
                reason: reason.to_owned(),
            });
        }
    }

    fn on_swarm_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        match event {
            SwarmEvent::Behaviour(event) => self.on_behaviour_event(event),
            SwarmEvent::ConnectionEstablished {
                peer_id,
                connection_id,
                endpoint,
                ..
            } => self.on_connected(&peer_id, connection_id, &endpoint),
            SwarmEvent::ConnectionClosed {
                peer_id,
                connection_id,
                ..
            } => {
                if let Some(node) = identity::node_id(&peer_id) {
                    self.on_disconnected(node, connection_id);
                }
                let any = self.swarm.connected_peers().next().is_some();
                self.is_connected.store(any, Ordering::Relaxed);
            }
            SwarmEvent::OutgoingConnectionError {
                connection_id,
                peer_id,
                error,
            } => {
                self.counters.connections_failed.add_one();
                if let Some(node) = peer_id.as_ref().and_then(identity::node_id) {
                    self.on_dial_failed(node, connection_id, &dial_reason(&error));
                }
            }
            SwarmEvent::IncomingConnectionError {
                error,
                send_back_addr,
                ..
            } => {
                self.counters.connections_failed.add_one();
                tracing::debug!(from = %send_back_addr, %error, "connection not accepted");
            }
            // Any client can cause this by sending an invalid handshake.
            SwarmEvent::ListenerError { error, .. } if self.warnings.may_warn(Instant::now()) => {
                tracing::warn!(%error, "control listener");
            }
            SwarmEvent::ListenerError { error, .. } => tracing::debug!(%error, "control listener"),
            SwarmEvent::ListenerClosed {
                addresses, reason, ..
            } => tracing::error!(?addresses, ?reason, "control listener closed"),
            _ => {}
        }
    }

    fn on_connected(&mut self, peer: &PeerId, id: ConnectionId, endpoint: &ConnectedPoint) {
        let Some(node) = identity::node_id(peer) else {
            return;
        };
        let opener = if endpoint.is_dialer() {
            Opener::Us
        } else {
            Opener::Them
        };
        tracing::debug!(%node, address = %endpoint.get_remote_address(), "control connection up");
        self.is_connected.store(true, Ordering::Relaxed);
        if tunnelled::is_member(endpoint.get_remote_address()) {
            self.tunnelled.insert(id);
        }
        let busy = self.busy();
        let up = self
            .peers
            .connected(node, id, opener, &busy, Instant::now());
        for old in &up.replaced {
            tracing::debug!(%node, "it has opened another connection, which replaces the older one");
            self.abandon(node, *old);
        }
        if up.has_suspects {
            self.check_suspects(node);
        }
        if up.first && (up.has_suspects || !up.replaced.is_empty()) {
            // Recently sent messages may not have arrived.
            self.outbox.push_back(ControlEvent::Disconnected(node));
        }
        if up.first {
            self.outbox.push_back(ControlEvent::Connected(node));
        }
        for what in up.waited {
            self.deliver(node, what);
        }
        if self.tunnel.address(node).is_some() {
            self.follow_paths();
        }
    }

    fn on_disconnected(&mut self, node: NodeId, id: ConnectionId) {
        let was_used = self.peers.connections(node).any(|open| open == id);
        let was_plain = !self.tunnelled.remove(&id);
        if self.peers.disconnected(node, id) {
            self.outbox.push_back(ControlEvent::Disconnected(node));
        } else if was_used && (!was_plain || !self.connections_with(node).0.is_empty()) {
            // Messages may have been lost with a replaced connection, or with one in the tunnel that the peer has
            // refused as one too many. So the nodes exchange their state anew.
            self.outbox.push_back(ControlEvent::Disconnected(node));
            self.outbox.push_back(ControlEvent::Connected(node));
        }
    }

    fn on_behaviour_event(&mut self, event: BehaviourEvent) {
        match event {
            BehaviourEvent::Limits(never) | BehaviourEvent::Admission(never) => match never {},
            BehaviourEvent::Messages(MessagesEvent::Received(from, bytes, place)) => {
                self.peers.used(&from, Instant::now());
                let message = ControlEvent::Message { from, bytes, place };
                self.outbox.push_back(message);
            }
            BehaviourEvent::Messages(MessagesEvent::Finished) => {}
            BehaviourEvent::Messages(MessagesEvent::Dead(node, id)) => {
                self.on_disconnected(node, id);
            }
            BehaviourEvent::Rpc(event) => self.on_rpc_event(event),
            BehaviourEvent::Probe(event) => self.on_probe_event(event),
            BehaviourEvent::Streams((from, stream)) => {
                self.peers.used(&from, Instant::now());
                self.outbox.push_back(ControlEvent::Stream { from, stream });
            }
            BehaviourEvent::Mdns(libp2p::mdns::Event::Discovered(found)) => {
                self.on_discovered(&found);
            }
            BehaviourEvent::Mdns(libp2p::mdns::Event::Expired(gone)) => {
                for (peer, address) in &gone {
                    if let (Some(node), Some((control, false))) =
                        (identity::node_id(peer), identity::socket_address(address))
                    {
                        self.lan.forget(node, control);
                    }
                }
            }
        }
    }

    fn on_discovered(&mut self, found: &[(PeerId, Multiaddr)]) {
        for (peer, address) in found {
            let node = identity::node_id(peer).filter(|_| peer != self.swarm.local_peer_id());
            // Both transports use the same port number, so one address is enough.
            let quic = identity::socket_address(address).filter(|(_, tcp)| !tcp);
            let (Some(node), Some((control, _))) = (node, quic) else {
                continue;
            };
            self.lan.note(node, control);
            if self.outbox.len() < OUTBOX / 2 {
                let seen = ControlEvent::Discovered { node, control };
                self.outbox.push_back(seen);
            } else {
                self.counters.discoveries_dropped.add_one();
            }
        }
    }

    fn on_sweep(&mut self, now: Instant) {
        let ids = self.peers.sweep(now);
        self.close_unless_busy(ids);
        self.follow_paths();
        self.redial_severed(now);
    }

    /// Connections that carry operations stay open until a later sweep.
    fn close_unless_busy(&mut self, ids: Vec<ConnectionId>) {
        let busy = self.busy();
        for id in ids.into_iter().filter(|id| !busy.contains(id)) {
            self.swarm.close_connection(id);
        }
    }

    /// Sends the queued messages and waits until the peers have read them, because closing a QUIC connection discards
    /// data in flight.
    async fn say_last_words(&mut self) {
        while let Ok(command) = self.commands.try_recv() {
            // Starts no new dials or requests.
            if let Command::Send { node, bytes, .. } = command
                && self.swarm.is_connected(&identity::peer_id(&node))
            {
                self.deliver(node, Waiting::Message(bytes));
            }
        }
        self.swarm.behaviour_mut().messages.finish();
        while !self.swarm.behaviour().messages.is_finished() {
            let _ = self.swarm.next().await;
        }
    }

    async fn close(mut self) {
        if timeout(LAST_WORDS, self.say_last_words()).await.is_err() {
            tracing::debug!("the last messages may not have arrived");
        }
        let peers: Vec<PeerId> = self.swarm.connected_peers().copied().collect();
        for peer in peers {
            // Fails if the peer has just disconnected.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        // Peers redial as soon as they see the close, and a new connection holds the port for seconds. This must follow
        // the last messages, because removing a listener ends all QUIC connections.
        for listener in std::mem::take(&mut self.listeners) {
            self.swarm.remove_listener(listener);
        }
        let farewell = async {
            while self.swarm.connected_peers().next().is_some() {
                let _ = self.swarm.next().await;
            }
        };
        if timeout(FAREWELL, farewell).await.is_err() {
            tracing::debug!("some peers were not notified that this node closes its connections");
        }
        drop(self.swarm);
        self.tasks.close();
        let released = async {
            self.tasks.wait().await;
            // The QUIC endpoint's task cannot be awaited. It ends when its connections have drained, which frees the
            // port.
            while UdpSocket::bind(self.listen).is_err() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        if timeout(RELEASE, released).await.is_err() {
            tracing::debug!(address = %self.listen, "the control port is still in use");
        }
    }
}

/// A readable reason for a failed dial. libp2p's own text repeats itself at every layer.
fn dial_reason(error: &DialError) -> String {
    let attempts = match error {
        DialError::Transport(attempts) => attempts,
        DialError::WrongPeerId { obtained, address } => {
            let found = identity::node_id(obtained).map_or("another".to_owned(), |n| n.short());
            return format!("another node, {found}, answers at {address}");
        }
        DialError::LocalPeerId { address } => return format!("{address} is this node itself"),
        other => return other.to_string(),
    };
    let mut reasons: Vec<String> = Vec::new();
    let is_told = |address: &Multiaddr| attempts.len() == 1 || !tunnelled::is_member(address);
    for (address, error) in attempts.iter().filter(|(address, _)| is_told(address)) {
        let mut root: &dyn std::error::Error = error;
        while let Some(source) = root.source() {
            root = source;
        }
        let root = root.to_string();
        if reasons.iter().all(|reason| !reason.ends_with(&root)) {
            let address = identity::without_peer(address);
            reasons.push(format!("{address}: {root}"));
        }
    }
    reasons.join("; ")
}
