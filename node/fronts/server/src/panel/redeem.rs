//! Redeems tickets for the panel of nodes of 0.1, whose sessions are certificates.

use data_encoding::HEXLOWER;
use dunlin_base::authority::Authority;
use dunlin_base::clock::wall_millis;
use dunlin_trust::{Chain, Signature};
use serde::Deserialize;

/// Asks another node for the certificate of a key. The proof is valid at that node only, as in
/// [`dunlin_api::RedeemRequest`].
#[derive(Debug, Deserialize)]
pub(crate) struct Redeem {
    invite: String,
    key: String,
    proof: String,
}

impl Redeem {
    /// The chain in hexadecimal, or why there is none.
    pub(crate) fn answer(&self, people: &dyn Authority) -> Result<String, String> {
        let chain = self.redeem(people)?;
        Ok(HEXLOWER.encode(&chain.encode()))
    }

    fn redeem(&self, people: &dyn Authority) -> Result<Chain, String> {
        let proof = HEXLOWER.decode(self.proof.as_bytes());
        let proof = proof.ok().and_then(|bytes| bytes.try_into().ok());
        let (Ok(invite), Ok(key), Some(proof)) = (self.invite.parse(), self.key.parse(), proof)
        else {
            return Err("the ticket is malformed".to_owned());
        };
        people.redeem(&invite, &key, &Signature(proof), wall_millis() / 1_000)
    }
}
