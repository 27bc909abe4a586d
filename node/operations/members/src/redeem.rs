//! Exchanges users' tickets for logins or certificates.

use dunlin_api::{ErrorCode, Membership, RedeemRequest, op};
use dunlin_base::authority::Authority;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_trust::{InviteKey, PublicKey, Signature};

use crate::Members;
use crate::access::logins::{LoginRequest, TicketProof};

/// The key is the one that the client proved in the TLS handshake. The client proves the ticket with a signature that
/// is valid only for this key at this node, so an eavesdropper cannot reuse it.
///
/// The key becomes a login. Only a ticket without a name, at the API's own port, gives a certificate.
pub async fn redeem(context: &Members, call: Call<op::Redeem>) -> Answer<Membership> {
    let (key, invite, proof) = read(&call.caller, &call.body)?;
    let is_by_https = InviteKey::is_proven(&invite, context.info.cluster, &key, &key, &proof);
    if !is_by_https && context.access().trust.invites.contains_key(&invite) {
        return answer(&*context.authority, &call.caller, &call.body);
    }
    let proof = TicketProof {
        invite: invite.0,
        id: key.0,
        member: if is_by_https {
            key.0
        } else {
            *context.node.as_bytes()
        },
        signature: proof.0.to_vec(),
        is_browser: false,
    };
    LoginRequest::Ticket(proof).submit(context).await?;
    let view = context.access();
    let role = view
        .role(&key)
        .map_err(|why| refused(&format!("your key {why}")))?;
    let expires_at = view
        .trust
        .grants
        .records
        .get(&key)
        .and_then(|login| login.grant.expires_at);
    Ok(Membership {
        role: role.to_string(),
        chain: String::new(),
        expires_at: expires_at.unwrap_or(0),
    })
}

const OVER_TLS: &str = "tickets are redeemed over TLS";

fn refused(reason: &str) -> Failure {
    Failure::new(ErrorCode::Forbidden, reason)
}

/// The client's key, the ticket's key, and the ticket's signature.
fn read(caller: &Caller, request: &RedeemRequest) -> Answer<(PublicKey, PublicKey, Signature)> {
    let key = caller.key().ok_or_else(|| refused(OVER_TLS))?;
    let bad = |what| Failure::new(ErrorCode::BadRequest, format!("the {what} is malformed"));
    let invite: PublicKey = request.invite.parse().map_err(|_malformed| bad("invite"))?;
    let proof = data_encoding::HEXLOWER.decode(request.proof.as_bytes());
    let proof = proof.ok().and_then(|bytes| bytes.try_into().ok());
    let proof = Signature(proof.ok_or_else(|| bad("proof"))?);
    Ok((key, invite, proof))
}

pub fn answer(
    authority: &dyn Authority,
    caller: &Caller,
    request: &RedeemRequest,
) -> Answer<Membership> {
    let (key, invite, proof) = read(caller, request)?;
    let now = wall_millis() / 1_000;
    let chain = authority.redeem(&invite, &key, &proof, now);
    let chain = chain.map_err(|reason| {
        tracing::warn!(key = %key.short(), "a ticket is refused: {reason}");
        refused(&reason)
    })?;
    let ours = authority.proof(now);
    let ours = ours.ok_or_else(|| refused("this node is not a member yet"))?;
    let verified = chain.verify_at(&ours.root, now);
    let verified = verified.map_err(|bad| Failure::new(ErrorCode::Internal, bad.to_string()))?;
    let role = verified.power.to_string();
    tracing::info!(key = %key.short(), role, "a ticket is redeemed");
    Ok(Membership {
        role,
        chain: data_encoding::HEXLOWER.encode(&chain.encode()),
        expires_at: verified.not_after.saturating_mul(1_000),
    })
}
