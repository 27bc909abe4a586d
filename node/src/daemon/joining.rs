//! Contacts members while this node is isolated: when it has a ticket and is not admitted yet, or when it has lost
//! contact with all peers. Warns when no member answers.
//!
//! Membership also retries forever, but with datagrams that only nodes with the same keyring can read. A node that
//! missed a keyring rotation, or was removed while it was away, finds that out only at the control plane's gate.

mod address;
mod mapping;
mod names;

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use dunlin_base::events::{EventLog, record_event};
use dunlin_base::handle::EngineHandle;
use dunlin_core::io::Event;
use dunlin_gossip::net::{Control, Trust, Tunnel};
use dunlin_members::node::alone;
use dunlin_server::peers::ask_for_calls;
use dunlin_state::model::NodeId;
use dunlin_trust::Admission;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Time for members to answer before a warning. Several attempts are made in this time.
const PATIENCE: Duration = Duration::from_secs(8);
/// Interval between repeated warnings that no member answers.
const REMINDER: Duration = Duration::from_secs(60);
/// Interval between join attempts of a new node.
const KNOCK: Duration = Duration::from_secs(2);
/// Interval between attempts of an isolated member. The others may be down for days.
const KNOCK_ALONE: Duration = Duration::from_secs(10);
const KNOCK_AS_LEAF: Duration = Duration::from_secs(600);
/// Maximum addresses tried in one round.
const MAX_CONTACTS: usize = 8;

/// Contacts members while no other node hears this one.
pub(super) struct Joining {
    engine: EngineHandle,
    events: EventLog,
    control: Control,
    trust: Trust,
    /// Whether the node's address is detected and may change.
    follows: bool,
    /// Addresses where members are expected; if empty, no warning is given.
    asked: Vec<SocketAddr>,
    /// Nodes to which the node link cannot connect although it has traffic for their replicas.
    unreached: Option<mpsc::Receiver<NodeId>>,
    /// The port that the router may be asked to forward.
    mapping: Option<(Tunnel, NonZeroU16)>,
}

impl Joining {
    pub(super) fn new(
        (engine, events): (&EngineHandle, &EventLog),
        control: &Control,
        trust: Trust,
        follows: bool,
        asked: Vec<SocketAddr>,
    ) -> Self {
        Self {
            engine: engine.clone(),
            events: events.clone(),
            control: control.clone(),
            trust,
            follows,
            asked,
            unreached: None,
            mapping: None,
        }
    }

    /// Asks nodes that cannot be reached to connect to this node.
    #[must_use]
    pub(super) fn asking(mut self, unreached: Option<mpsc::Receiver<NodeId>>) -> Self {
        self.unreached = unreached;
        self
    }

    #[must_use]
    pub(super) fn mapping(mut self, tunnel: &Tunnel, port: Option<NonZeroU16>) -> Self {
        self.mapping = port.map(|port| (tunnel.clone(), port));
        self
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let unreached = self.unreached.take();
        let follow = async {
            if self.follows {
                address::follow(&self.engine, &self.control, stop.clone()).await;
            }
        };
        let calls = async {
            if let Some(unreached) = unreached {
                ask_for_calls(&self.engine, &self.control, unreached, stop.clone()).await;
            }
        };
        let mapping = async {
            if let Some((tunnel, port)) = &self.mapping {
                stop.run_until_cancelled(mapping::keep(tunnel, *port)).await;
            }
        };
        tokio::join!(follow, calls, mapping, self.look_for_members(stop.clone()));
    }

    async fn look_for_members(&self, stop: CancellationToken) {
        let started = Instant::now();
        let mut warned = None;
        let mut missed = !self.asked.is_empty();
        let mut wait = Duration::ZERO;
        let mut round = 0;
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(wait) => {}
            }
            let invited = self
                .trust
                .update(|gate| matches!(gate.admission(), Admission::Invited(_)));
            wait = if invited { KNOCK } else { KNOCK_ALONE };
            let known = self.engine.ask(|engine| {
                let own = engine.me().address;
                let known = engine.known_addresses().collect::<Vec<_>>();
                (alone(engine), known, own, engine.is_leaf())
            });
            let (alone, known, own, is_leaf) = match known.await {
                Ok(answer) => answer,
                Err(error) => {
                    tracing::debug!(%error, "cannot look for members");
                    continue;
                }
            };
            missed &= alone;
            // A leaf calls its uplinks itself, and pays for each call.
            if is_leaf && alone && !invited {
                wait = started.elapsed().clamp(KNOCK_ALONE, KNOCK_AS_LEAF);
            }
            // A member first gives membership's own retries a chance.
            if invited || (alone && started.elapsed() > PATIENCE) {
                self.knock(&known, own, round);
                stop.run_until_cancelled(self.knock_by_name(own)).await;
                round += 1;
            }
            let due = warned.is_none_or(|at: Instant| at.elapsed() >= REMINDER);
            if missed && due && started.elapsed() >= PATIENCE {
                warned = Some(Instant::now());
                self.warn();
            }
        }
    }

    /// Contacts some addresses per round, in turn, starting with the ticket's.
    fn knock(&self, known: &[SocketAddr], own: SocketAddr, round: usize) {
        let mut contacts: Vec<SocketAddr> = self.asked.clone();
        contacts.extend(known.iter().filter(|address| !self.asked.contains(address)));
        contacts.retain(|address| *address != own);
        let start = (round * MAX_CONTACTS) % contacts.len().max(1);
        for contact in contacts
            .iter()
            .cycle()
            .skip(start)
            .take(MAX_CONTACTS.min(contacts.len()))
        {
            self.control.knock(*contact);
        }
    }

    /// The members may have moved to addresses that this node has never heard of.
    async fn knock_by_name(&self, own: SocketAddr) {
        let named = names::resolve(&self.engine, own.port()).await;
        for address in named.into_iter().filter(|address| *address != own) {
            self.control.knock(address);
            if let Err(error) = self.engine.join(address) {
                tracing::debug!(%error, "cannot ask to join");
            }
        }
    }

    fn warn(&self) {
        let event = Event {
            warning: true,
            text: no_member_answers(&self.asked),
            slot: None,
            node: None,
        };
        record_event(&self.events, event);
    }
}

fn no_member_answers(asked: &[SocketAddr]) -> String {
    let list: Vec<String> = asked.iter().map(ToString::to_string).collect();
    format!(
        "no member answers at {}; still trying: is a member running there, and do UDP and TCP pass both ways?",
        list.join(", ")
    )
}
