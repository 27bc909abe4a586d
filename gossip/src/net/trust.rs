//! Trust state shared by the network tasks: the gate's rules and their data, and the membership datagram keys derived
//! from them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_state::model::NodeId;
use dunlin_trust::{
    Admission, Chain, Gatekeeper, Keyring, PublicKey, Redeemed, Refusal, Role, Seconds, Signature,
    Welcome,
};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::seal::SealKey;

/// Capacity of the queue of gate events for the node. More than a few a second occur only when a whole cluster joins at
/// once, and the next connection makes up for a lost event.
const EVENTS: usize = 256;

/// How long datagrams under the previous keyring are accepted: long enough for the new keyring to reach every reachable
/// node, but short because a removed node still has the old one.
const PREVIOUS_LIFETIME: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub enum TrustEvent {
    /// This node admitted a new node. The caller must record it in desired state.
    Admitted { node: NodeId, redeemed: Redeemed },
    /// This node issued a certificate to a person. The caller must record it in desired state.
    Redeemed {
        person: PublicKey,
        invite: PublicKey,
        role: Role,
    },
    /// This node was admitted; the caller must store the welcome on disk.
    Welcomed(Box<Welcome>),
    /// Another node had a newer keyring. The caller must store it on disk.
    NewKeyring(Box<Keyring>),
    /// Another node refused to admit this node.
    Refused {
        by: NodeId,
        /// The membership address that was dialed.
        at: Option<SocketAddr>,
        reason: String,
    },
    /// This node refused another one, because a certificate is not valid by this node's clock.
    OutOfDate { node: NodeId, reason: String },
    /// An admin removed this node; the removal order was verified.
    Removed,
}

#[derive(Clone)]
pub(super) struct DatagramKeys {
    pub(super) current: Option<SealKey>,
    pub(super) previous: Option<(SealKey, Instant)>,
    pub(super) revoked: Arc<BTreeSet<PublicKey>>,
}

/// Cheap to clone; all clones share one state.
#[derive(Clone)]
pub struct Trust {
    gatekeeper: Arc<Mutex<Gatekeeper>>,
    keys: Arc<watch::Sender<DatagramKeys>>,
    events: mpsc::Sender<TrustEvent>,
}

impl std::fmt::Debug for Trust {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Trust").finish_non_exhaustive()
    }
}

impl Trust {
    pub(super) fn new(gatekeeper: Gatekeeper) -> (Self, mpsc::Receiver<TrustEvent>) {
        let (events, receiver) = mpsc::channel(EVENTS);
        let (keys, _) = watch::channel(DatagramKeys {
            current: None,
            previous: None,
            revoked: Arc::default(),
        });
        let trust = Self {
            gatekeeper: Arc::new(Mutex::new(gatekeeper)),
            keys: Arc::new(keys),
            events,
        };
        trust.update(|_| ());
        (trust, receiver)
    }

    /// Reads or changes the rules, then updates the datagram keys. `change` must not block.
    pub fn update<T>(&self, change: impl FnOnce(&mut Gatekeeper) -> T) -> T {
        let mut gatekeeper = self.lock();
        let result = change(&mut gatekeeper);
        let current = match gatekeeper.admission() {
            Admission::Invited(_) => None,
            Admission::Member { keyring, .. } => Some(SealKey::new(&keyring.secret.datagram_key())),
        };
        let revoked: BTreeSet<PublicKey> = gatekeeper.knowledge().revoked.keys().copied().collect();
        self.keys.send_if_modified(|keys| {
            let rotated = keys.current != current;
            if rotated {
                let until = Instant::now() + PREVIOUS_LIFETIME;
                keys.previous = keys.current.take().map(|old| (old, until));
                keys.current = current;
            }
            let removed = *keys.revoked != revoked;
            if removed {
                keys.revoked = Arc::new(revoked);
            }
            rotated || removed
        });
        result
    }

    /// Grants a ticket's role to a person who has proven the ticket, and emits an event to record that.
    ///
    /// # Errors
    /// The reason why the ticket was refused.
    pub fn redeem(
        &self,
        invite: &PublicKey,
        person: &PublicKey,
        proof: &Signature,
        now: Seconds,
    ) -> Result<Chain, Refusal> {
        let (chain, role) = self.lock().redeem(invite, person, proof, now)?;
        let (person, invite) = (*person, *invite);
        self.report(TrustEvent::Redeemed {
            person,
            invite,
            role,
        });
        Ok(chain)
    }

    pub(super) fn keys(&self) -> watch::Receiver<DatagramKeys> {
        self.keys.subscribe()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Gatekeeper> {
        self.gatekeeper.lock().unwrap_or_else(|e| e.into_inner())
    }

    pub(super) fn report(&self, event: TrustEvent) {
        if self.events.try_send(event).is_err() {
            tracing::debug!("an event of the gate was dropped: the node is busy");
        }
    }
}

/// Seconds since the Unix epoch.
pub(super) fn wall_seconds() -> Seconds {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

pub(super) fn public(node: &NodeId) -> PublicKey {
    PublicKey(*node.as_bytes())
}
