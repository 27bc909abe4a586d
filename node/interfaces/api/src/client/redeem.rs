//! Redeems a ticket to obtain a certificate for a key.

use dunlin_trust::{Chain, InviteKey, Ticket};

use super::connection::Link;
use super::{Client, ClientError};
use crate::tls::Proof;
use crate::{Membership, RedeemRequest, op};

#[derive(Debug, Clone)]
pub struct Redeemed {
    /// The root key, and the certificates from it to the client's key. `None` if the cluster has recorded the key instead.
    pub proof: Option<Proof>,
    /// It may be one that the cluster has defined.
    pub role: String,
    /// Expiry time in milliseconds since the Unix epoch.
    pub expires_at: u64,
}

pub(super) async fn redeem(client: &Client, ticket: &Ticket) -> Result<Redeemed, ClientError> {
    let garbled = |detail: String| ClientError::Garbled {
        host: client.host.clone(),
        detail,
    };
    let own = client.credentials()?.public();
    let mut link = Link::open(client).await?;
    // Behind the panel's name no node shows its key, so the proof names the client's key twice.
    let member = link.server.as_ref().map_or(own, |server| server.key);
    let invite = InviteKey::of(&ticket.secret);
    let signature = invite.prove(ticket.cluster, &own, &member);
    let request = RedeemRequest {
        invite: invite.id().to_string(),
        proof: hex(&signature.0),
    };
    let body = serde_json::to_vec(&request).map_err(ClientError::Unwritable)?;
    let answer = link.call("POST", op::Redeem::PATH, Some(body)).await?;
    let answer: Membership =
        serde_json::from_slice(&answer).map_err(|error| garbled(error.to_string()))?;
    if answer.chain.is_empty() {
        let role = answer.role;
        if role.is_empty() || !role.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(garbled("the role is malformed".to_owned()));
        }
        return Ok(Redeemed {
            proof: None,
            role,
            expires_at: answer.expires_at,
        });
    }
    let proof = link.server.and_then(|server| server.proof);
    let proof = proof.ok_or_else(|| garbled("the node shows no certificate".to_owned()))?;
    let chain = unhex(&answer.chain).and_then(|bytes| Chain::decode(&bytes).ok());
    let chain = chain.ok_or_else(|| garbled("the certificate is malformed".to_owned()))?;
    let verified = chain
        .verify(&proof.root)
        .map_err(|e| garbled(e.to_string()))?;
    match verified.role() {
        Some(role) if verified.subject == own => Ok(Redeemed {
            proof: Some(Proof {
                root: proof.root,
                chain,
            }),
            role: role.to_string(),
            expires_at: verified.not_after.saturating_mul(1_000),
        }),
        Some(_) | None => Err(garbled("the certificate is for another key".to_owned())),
    }
}

fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    data_encoding::HEXLOWER.decode(text.as_bytes()).ok()
}
