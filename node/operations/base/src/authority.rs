//! The view of the cluster's trust that the API needs to authenticate remote callers.

use dunlin_api::tls::{Presented, Proof};
use dunlin_state::desired::NoAccess;
use dunlin_trust::{Chain, ClusterId, PublicKey, Seconds, SecretKey, Signature};

use crate::access::{Directory, Shown};
use crate::caller::Caller;

pub trait Authority: Send + Sync {
    fn key(&self) -> SecretKey;
    fn directory(&self) -> &Directory;
    /// This node's certificate; `None` until the node is admitted.
    fn proof(&self, now: Seconds) -> Option<Proof>;
    fn is_revoked(&self, key: &PublicKey) -> bool;
    /// Whether an admin's order has invalidated a certificate of this chain.
    fn has_ended(&self, chain: &Chain) -> bool;
    /// Verifies that `newcomer` holds the ticket and issues a certificate for the ticket's role, or returns the reason
    /// for the refusal.
    fn redeem(
        &self,
        invite: &PublicKey,
        newcomer: &PublicKey,
        proof: &Signature,
        now: Seconds,
    ) -> Result<Chain, String>;
}

/// Identifies a client of the API: by the grant of its key, or else by its certificate.
pub fn identify(authority: &dyn Authority, presented: Option<&Presented>, now: Seconds) -> Caller {
    let Some(Presented { key, proof }) = presented else {
        return judge(authority, None, now);
    };
    match (authority.directory().caller(Shown::Key(*key)), proof) {
        (Ok(caller), _) => caller,
        (Err(NoAccess::Unknown), Some(proof)) => {
            let caller = judge(authority, presented, now);
            if !caller.is_anonymous() {
                authority.directory().note_unrecorded(*key, &proof.chain);
            }
            caller
        }
        (Err(why), _) => Caller::anonymous(
            Some(*key),
            format!("your login or token {why}: ask an admin for a new one"),
        ),
    }
}

/// Determines the caller's identity and rights from the presented certificate.
pub fn judge(authority: &dyn Authority, presented: Option<&Presented>, now: Seconds) -> Caller {
    let Some(presented) = presented else {
        return Caller::anonymous(
            None,
            "this API answers holders of a certificate only: get a ticket (`dunlin ticket --role viewer`) and add it with `dunlin context add`",
        );
    };
    match role(authority, presented, now) {
        Ok(caller) => caller,
        Err(reason) => Caller::anonymous(Some(presented.key), reason),
    }
}

fn role(authority: &dyn Authority, client: &Presented, now: Seconds) -> Result<Caller, String> {
    let Some(ours) = authority.proof(now) else {
        return Err("this node has not been let into its cluster yet".to_owned());
    };
    let Some(proof) = &client.proof else {
        return Err("your key has no certificate yet: redeem a ticket first".to_owned());
    };
    if proof.root != ours.root {
        let [theirs, ours] = [proof.root, ours.root].map(|root| ClusterId::of(&root));
        return Err(format!(
            "your certificate is of the cluster {theirs}, and this is {ours}"
        ));
    }
    let verified = proof.chain.verify_at(&ours.root, now);
    let verified = verified.map_err(|bad| format!("your certificate is not valid: {bad}"))?;
    if verified.subject != client.key {
        return Err("your certificate is for another key than yours".to_owned());
    }
    if authority.is_revoked(&client.key) {
        return Err("your key was removed from the cluster by an admin".to_owned());
    }
    if authority.has_ended(&proof.chain) {
        return Err(
            "your certificate was issued by a node that was removed, or lost that right, since: ask for a new ticket"
                .to_owned(),
        );
    }
    match verified.role() {
        Some(role) => Ok(authority.directory().key_holder(client.key, role.clone())),
        None => Err("your certificate is not a user certificate".to_owned()),
    }
}
