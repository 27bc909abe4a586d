//! A certificate chain with its key, in the form that nodes exchange and in the form that TLS needs.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use dunlin_state::model::NodeId;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Maximum bytes of a certificate chain with its key.
pub(super) const MAX_PEM: usize = 64 * 1024;

/// A chain and its key as text. It never prints its key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bundle {
    /// PEM: the certificate first, then the chain up to the authority.
    pub(super) chain: String,
    /// PEM. Empty for an authority whose key this node does not have.
    pub(super) key: String,
    /// Creation time, in seconds since 1970 by the clock of the node that created it.
    pub(super) made: u64,
    /// The issuer, such as `acme` or `internal`.
    pub(super) by: String,
    /// The directory of the ACME authority that has issued it, if that is recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) directory: Option<String>,
    /// The number of node removals that its creator knew of, if that is recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) removals: Option<u32>,
    /// For an authority: the nodes that have had its key. `None` means that any member may have had it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) holders: Option<BTreeSet<NodeId>>,
    /// For an authority: the number of its predecessors.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) generation: u32,
    /// For an authority: whether it is limited to names of local networks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_local: bool,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes a reference.
fn is_zero(number: &u32) -> bool {
    *number == 0
}

impl fmt::Debug for Bundle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bundle(by {} at {})", self.by, self.made)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub(crate) enum BadBundle {
    #[error("it has no certificate in PEM ('-----BEGIN CERTIFICATE-----')")]
    NoCertificate,
    #[error("it has no private key in PEM ('-----BEGIN PRIVATE KEY-----')")]
    NoKey,
    #[error("its certificate cannot be read")]
    Unreadable,
    #[error("its key and its certificate do not belong together")]
    Mismatch,
    #[error("it is too long")]
    TooLong,
}

#[derive(Debug, Clone)]
pub(crate) struct Ready {
    pub(super) key: Arc<CertifiedKey>,
    /// Seconds since 1970.
    pub(super) from: u64,
    pub(super) until: u64,
    /// Whether Let's Encrypt's staging authority has issued it.
    pub(super) is_staging: bool,
}

impl Bundle {
    /// Wraps a text that has both the chain and the key, in any order, as users put them into one secret.
    pub(super) fn of_text(text: &str, by: &str) -> Self {
        Self {
            chain: text.to_owned(),
            key: text.to_owned(),
            by: by.to_owned(),
            ..Self::default()
        }
    }

    /// Parses and checks the certificate.
    pub(super) fn ready(&self, provider: &CryptoProvider) -> Result<Ready, BadBundle> {
        if self.chain.len().max(self.key.len()) > MAX_PEM {
            return Err(BadBundle::TooLong);
        }
        let chain = CertificateDer::pem_slice_iter(self.chain.as_bytes());
        let chain: Result<Vec<CertificateDer<'static>>, _> = chain.collect();
        let chain = chain.map_err(|_broken| BadBundle::Unreadable)?;
        let first = chain.first().ok_or(BadBundle::NoCertificate)?;
        let (_, read) =
            X509Certificate::from_der(first).map_err(|_broken| BadBundle::Unreadable)?;
        let seconds = |time: i64| u64::try_from(time).unwrap_or_default();
        let validity = read.validity();
        let (from, until) = (
            seconds(validity.not_before.timestamp()),
            seconds(validity.not_after.timestamp()),
        );
        let is_staging = read.issuer().to_string().contains("(STAGING)");
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes());
        let key = key.map_err(|_none| BadBundle::NoKey)?;
        let key = provider.key_provider.load_private_key(key);
        let key = CertifiedKey::new(chain, key.map_err(|_unusable| BadBundle::NoKey)?);
        match key.keys_match() {
            // Some key types do not expose their public key, so they cannot be checked.
            Ok(()) | Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::Unknown)) => {
                Ok(Ready {
                    key: Arc::new(key),
                    from,
                    until,
                    is_staging,
                })
            }
            Err(_other) => Err(BadBundle::Mismatch),
        }
    }
}

impl Ready {
    /// When a node that cannot sign starts to ask for a renewal: after a third of the lifetime, because the signing
    /// nodes may be down for weeks.
    pub(super) fn ask_again(&self) -> u64 {
        self.from + self.until.saturating_sub(self.from) / 3
    }

    /// When the certificate is due for renewal: with a third of its lifetime left.
    pub(super) fn renew(&self) -> u64 {
        self.until - self.until.saturating_sub(self.from) / 3
    }
}
