//! Stateless reset (RFC 9000, 10.3): lets a killed and restarted daemon notify its peers that their old connections are
//! gone.
//!
//! A packet for an unknown connection is answered with a token that only this node can derive, from its key and the
//! connection id. By default quinn generates a new key at each start, so peers would keep using a dead connection until
//! its idle timeout.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};

use super::transport::MAX_MTU;

/// Contexts that separate these uses of the node's key from all others. With a shared key, one endpoint would give
/// away the tokens of another.
pub(super) const PLAIN: &str = "dunlin 2026 hop stateless reset";
pub(super) const TUNNEL: &str = "dunlin 2026 tunnelled hop stateless reset";

/// Length of a connection id. As with quinn's default, collisions are unlikely enough.
const ID_BYTES: usize = 8;

/// The settings of an endpoint of the node with this seed: the same at each start.
pub fn endpoint(context: &str, seed: &[u8; 32]) -> EndpointConfig {
    let key = ResetKey(blake3::derive_key(context, seed));
    let mut config = EndpointConfig::new(Arc::new(key));
    // quinn's default ids carry a mark of the process that made them, and quinn ignores ids with another mark.
    config.cid_generator(|| Box::new(RandomIds));
    // Peers never try packets larger than the size that this node advertises.
    if let Err(error) = config.max_udp_payload_size(MAX_MTU) {
        tracing::debug!(%error, "no jumbo frames");
    }
    config
}

struct RandomIds;

impl ConnectionIdGenerator for RandomIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; ID_BYTES]>())
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        let hash = blake3::keyed_hash(&self.0, data);
        signature_out.copy_from_slice(hash.as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // This comparison runs in constant time.
        let same = blake3::keyed_hash(&self.0, data) == *signature;
        same.then_some(()).ok_or(CryptoError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_taken_that_are_as_large_as_those_that_are_tried() {
        let config = endpoint(PLAIN, &[1; 32]);
        assert_eq!(config.get_max_udp_payload_size(), u64::from(MAX_MTU));
    }
}
