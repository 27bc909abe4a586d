//! The secret of a pipeline or a device, as one word.

use std::str::FromStr;

use data_encoding::BASE32_NOPAD;

use crate::encode::Malformed;
use crate::keys::{ClusterId, SecretKey};

/// Lets scanners for leaked secrets recognise a token.
const PREFIX: &str = "dunlin_";

/// A private key and its cluster. The cluster stores only the public key, from which the token cannot be recovered.
#[derive(Debug, Clone)]
pub struct Token {
    pub cluster: ClusterId,
    pub key: SecretKey,
}

impl Token {
    /// Not `Display`, so that no message prints a token by accident.
    pub fn reveal(&self) -> String {
        let bytes = [&self.cluster.0[..], &self.key.seed()].concat();
        format!(
            "{PREFIX}{}",
            BASE32_NOPAD.encode(&bytes).to_ascii_lowercase()
        )
    }
}

impl FromStr for Token {
    type Err = Malformed;

    fn from_str(text: &str) -> Result<Self, Malformed> {
        let read = || {
            let text = text.trim().strip_prefix(PREFIX)?.to_ascii_uppercase();
            let bytes = BASE32_NOPAD.decode(text.as_bytes()).ok()?;
            let (cluster, seed) = bytes.split_first_chunk()?;
            Some(Self {
                cluster: ClusterId(*cluster),
                key: SecretKey::from_seed(seed.try_into().ok()?),
            })
        };
        read().ok_or(Malformed(
            "a token has 84 characters and begins with 'dunlin_'",
        ))
    }
}
