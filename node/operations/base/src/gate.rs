//! Authenticates remote users with the trust state of the control plane's gate. Nodes and users share one root key, one
//! set of tickets and one revocation list.

use std::sync::OnceLock;

use dunlin_api::tls::Proof;
use dunlin_gossip::net::Trust;
use dunlin_trust::{Admission, Chain, PublicKey, Seconds, SecretKey, Signature};

use crate::access::Directory;
use crate::authority::Authority;

/// Delegates to the gate once it is set. The API is bound before the network starts.
#[derive(Debug)]
pub struct GateAuthority {
    key: SecretKey,
    gate: OnceLock<Trust>,
    pub directory: Directory,
}

impl GateAuthority {
    pub fn new(key: SecretKey) -> Self {
        Self {
            key,
            gate: OnceLock::new(),
            directory: Directory::default(),
        }
    }

    pub fn gate(&self) -> Option<&Trust> {
        self.gate.get()
    }

    /// Whether a key that once had access has lost it.
    pub fn has_lost_access(&self, key: &PublicKey) -> bool {
        let view = self.directory.view();
        self.is_revoked(key) || (view.trust.grants.knows(key) && view.role(key).is_err())
    }

    /// Sets the gate, once, during startup.
    pub fn open(&self, gate: Trust) {
        let _set = self.gate.set(gate);
    }
}

impl Authority for GateAuthority {
    fn key(&self) -> SecretKey {
        self.key.clone()
    }

    fn directory(&self) -> &Directory {
        &self.directory
    }

    fn proof(&self, _now: Seconds) -> Option<Proof> {
        self.gate.get()?.update(|gate| match gate.admission() {
            Admission::Member { root, chain, .. } => Some(Proof {
                root: *root,
                chain: chain.clone(),
            }),
            Admission::Invited(_) => None,
        })
    }

    fn is_revoked(&self, key: &PublicKey) -> bool {
        let gate = self.gate.get();
        gate.is_some_and(|gate| gate.update(|gate| gate.is_revoked(key)))
    }

    fn has_ended(&self, chain: &Chain) -> bool {
        let gate = self.gate.get();
        gate.is_some_and(|gate| gate.update(|gate| gate.has_ended(chain)))
    }

    fn redeem(
        &self,
        invite: &PublicKey,
        newcomer: &PublicKey,
        proof: &Signature,
        now: Seconds,
    ) -> Result<Chain, String> {
        let gate = self.gate.get().ok_or("this node is starting")?;
        gate.redeem(invite, newcomer, proof, now)
            .map_err(|refusal| refusal.to_string())
    }
}
