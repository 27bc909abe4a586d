//! Exchanges users' tickets for certificates.

use dunlin_api::{ErrorCode, Membership, RedeemRequest, op};
use dunlin_base::authority::Authority;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_trust::{PublicKey, Signature};

use crate::Members;

/// The key is the one that the client proved in the TLS handshake. The client proves the ticket with a signature that
/// is valid only for this key at this node, so an eavesdropper cannot reuse it.
#[expect(clippy::unused_async, reason = "the router awaits every operation")]
pub async fn redeem(context: &Members, call: Call<op::Redeem>) -> Answer<Membership> {
    answer(&*context.authority, &call.caller, &call.body)
}

const OVER_TLS: &str = "tickets are redeemed over TLS";

fn refused(reason: &str) -> Failure {
    Failure::new(ErrorCode::Forbidden, reason)
}

pub fn answer(
    authority: &dyn Authority,
    caller: &Caller,
    request: &RedeemRequest,
) -> Answer<Membership> {
    let key = caller.key().ok_or_else(|| refused(OVER_TLS))?;
    let bad = |what| Failure::new(ErrorCode::BadRequest, format!("the {what} is malformed"));
    let invite: PublicKey = request.invite.parse().map_err(|_malformed| bad("invite"))?;
    let proof = data_encoding::HEXLOWER.decode(request.proof.as_bytes());
    let proof = proof.ok().and_then(|bytes| bytes.try_into().ok());
    let proof = Signature(proof.ok_or_else(|| bad("proof"))?);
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
