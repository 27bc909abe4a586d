//! The cluster's setting for public certificates.

use serde::{Deserialize, Serialize};

use super::{BadItemName, ItemKey};

/// The ACME authority from which every node may order. Stored as JSON in a config.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeSetting {
    pub directory: String,
    pub email: String,
    /// The certificate that verifies the authority's own server, in PEM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root: Option<String>,
    /// The key ID of an external account binding. Its MAC key is the secret [`Self::key`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binding: Option<String>,
    /// Milliseconds since the Unix epoch. It makes a repeated setting a change, which ends the backoff of failed orders.
    pub at: u64,
}

impl AcmeSetting {
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

    pub fn is_email(text: &str) -> bool {
        let parts = text
            .split_once('@')
            .filter(|_| !text.contains(char::is_whitespace));
        parts.is_some_and(|(name, domain)| !name.is_empty() && domain.contains('.'))
    }

    /// Every member may open the secrets of this namespace.
    pub const NAMESPACE: &str = "dunlin-https";

    /// The name of the config and of the secret.
    ///
    /// # Errors
    /// Never: the name is valid.
    pub fn key() -> Result<ItemKey, BadItemName> {
        ItemKey::new(Self::NAMESPACE, "acme")
    }
}
