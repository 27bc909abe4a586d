//! The I/O layer for the pure state machines: membership over sealed UDP datagrams, everything else over libp2p.
//! The [`Tunnel`] carries both to members that are not reachable at their addresses.
//!
//! It holds no policy. It seals and opens datagrams, dials and accepts connections, enforces limits and counts.
//! Non-members are rejected: an unsealed datagram is dropped, and a connection without proof of membership is closed
//! before any protocol sees it. `dunlin-trust` defines membership.
//!
//! [`Net::start`] takes the bound membership socket and binds the next port for the control plane, UDP and TCP. It
//! spawns tasks only into [`NetTasks`], which the caller supervises and shuts down.

mod control;
mod counters;
mod datagram;
pub mod seal;
mod shares;
#[cfg(test)]
mod tests;
mod trust;
mod tunnel;

use std::fmt;
use std::io;
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use dunlin_state::model::NodeId;
use dunlin_trust::{Gatekeeper, SecretKey};
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use self::control::{
    Control, ControlEvent, Lan, MAX_MESSAGE, MAX_REQUEST, MAX_RESPONSE, MAX_RPC_TIME, PROBE_TIME,
    PeerStream, Place, RpcError, StartError, Visit, reread_frames,
};
pub use self::counters::{CounterValues, Counters};
pub use self::datagram::{Datagram, DatagramSender};
pub use self::trust::{Trust, TrustEvent};
pub use self::tunnel::{
    Dialer, Duplex, RELAY_LIMIT, Reaches, TUNNEL_IDLE, TUNNEL_KEEP_ALIVE, TUNNEL_MTU, Tunnel,
    TunnelConfig,
};

use self::control::{ControlTask, Listen};
use self::datagram::DatagramTask;
use self::tunnel::{Carriers, Udp};

/// Time for all network tasks to end before they are aborted.
const SHUTDOWN: Duration = Duration::from_secs(4);

pub struct NetConfig {
    /// Seed of the node's ed25519 key (RFC 8032).
    pub seed: NodeSeed,
    /// The node's boot epoch, greater than all earlier ones.
    pub boot: u64,
    pub gatekeeper: Gatekeeper,
    /// The membership socket, bound. The control plane listens on the same address and the next
    /// port.
    pub membership: UdpSocket,
    /// Whether to discover other nodes on the local network and to advertise this node there.
    pub mdns: bool,
    pub tunnel: TunnelConfig,
}

/// Secret: never log it.
#[derive(Clone)]
pub struct NodeSeed(pub [u8; 32]);

impl NodeSeed {
    pub fn node(&self) -> NodeId {
        control::node_of(self.0)
    }
}

impl fmt::Debug for NodeSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NodeSeed(..)")
    }
}

/// Why the network layer did not start. Nothing is left bound or running.
#[derive(Debug, Error)]
pub enum NetError {
    #[error("cannot use the membership socket: {0}")]
    Socket(#[source] io::Error),
    #[error(transparent)]
    Control(#[from] StartError),
}

#[derive(Debug)]
pub struct Net {
    pub node: NodeId,
    pub datagrams: DatagramSender,
    pub received: mpsc::Receiver<Datagram>,
    pub control: Control,
    pub events: mpsc::Receiver<ControlEvent>,
    pub trust: Trust,
    pub gate: mpsc::Receiver<TrustEvent>,
    pub tunnel: Tunnel,
    /// The tunnel's socket for connections to replicas.
    pub services: Arc<dyn quinn::AsyncUdpSocket>,
    pub counters: Arc<Counters>,
    /// The caller supervises these tasks and shuts them down.
    pub tasks: NetTasks,
}

impl Net {
    /// Binds the control ports and spawns the tasks. Must be called within a tokio runtime.
    pub fn start(config: NetConfig) -> Result<Self, NetError> {
        Self::start_on(config, Listen::Both)
    }

    fn start_on(config: NetConfig, listen: Listen) -> Result<Self, NetError> {
        let socket = config.membership;
        let address = socket.local_addr().map_err(NetError::Socket)?;
        let udp = Arc::new(Udp::new(socket).map_err(NetError::Socket)?);
        let counters = Arc::new(Counters::default());
        let key = SecretKey::from_seed(config.seed.0);
        let (trust, gate) = Trust::new(config.gatekeeper);
        let TunnelConfig {
            relay_limit,
            dialer,
            endpoint,
        } = config.tunnel;
        let (tunnel, sockets, orders) =
            Tunnel::new(key.clone(), &udp, relay_limit, Arc::clone(&counters));
        let (control_task, node, control, events) = ControlTask::new(
            config.seed.0,
            trust.clone(),
            (address, listen),
            (tunnel.clone(), sockets.control, endpoint),
            config.mdns,
            Arc::clone(&counters),
        )?;
        let carriers = Carriers::new(tunnel.clone(), dialer, orders);
        let (wires, own) = ((udp, tunnel.clone(), carriers), (key, config.boot));
        let (datagram_task, datagrams, received) =
            DatagramTask::new(wires, own, trust.keys(), Arc::clone(&counters));
        Ok(Self {
            node,
            datagrams,
            received,
            control,
            events,
            trust,
            gate,
            tunnel,
            services: sockets.services,
            counters,
            tasks: NetTasks::spawn(control_task, datagram_task),
        })
    }
}

/// Dropping it aborts the tasks.
#[derive(Debug)]
pub struct NetTasks {
    set: JoinSet<&'static str>,
    stop_control: CancellationToken,
    stop_datagrams: CancellationToken,
}

impl NetTasks {
    fn spawn(control: ControlTask, datagrams: DatagramTask) -> Self {
        let (stop_control, stop_datagrams) = (CancellationToken::new(), CancellationToken::new());
        let mut set = JoinSet::new();
        let stop = stop_control.clone();
        set.spawn(async move {
            control.run(stop).await;
            "control plane"
        });
        let stop = stop_datagrams.clone();
        set.spawn(async move {
            datagrams.run(stop).await;
            "membership socket"
        });
        Self {
            set,
            stop_control,
            stop_datagrams,
        }
    }

    /// Waits until a task ends. No task ends normally, so the node must then stop. Returns the task's name, or its
    /// panic. Cancel safe.
    pub async fn ended(&mut self) -> Result<&'static str, JoinError> {
        self.set.join_next().await.unwrap_or(Ok("all tasks"))
    }

    /// Ends all tasks: first the control plane, so that peers see its connections close, then the membership socket,
    /// once its queue (a goodbye) has been sent. Afterwards the ports can be bound again. Returns false if a task had
    /// to be aborted.
    pub async fn shutdown(mut self) -> bool {
        let in_order = async {
            self.stop_control.cancel();
            let _ = self.set.join_next().await;
            self.stop_datagrams.cancel();
            while self.set.join_next().await.is_some() {}
        };
        let ended = timeout(SHUTDOWN, in_order).await.is_ok();
        self.set.shutdown().await;
        ended
    }
}
