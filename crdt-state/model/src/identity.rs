//! A service's request for a certificate that names it.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

const DAY_MS: u64 = 86_400_000;

/// Gives replicas a certificate, its key and the trust bundle as secret files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ServiceIdentity {
    /// Milliseconds for which a certificate is valid. When absent, 7 days, or 90 days at a site or on a leaf.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lifetime_ms: Option<u64>,
    /// The user that owns the key and alone may read it. When absent, the key is as readable as a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<u32>,
}

impl ServiceIdentity {
    pub const LIFETIME_MS: RangeInclusive<u64> = 30_000..=365 * DAY_MS;

    /// The key, the certificate, both in one file, and the trust bundle.
    pub const FILES: [&str; 4] = [
        "identity.key",
        "identity.crt",
        "identity.pem",
        "identity-ca.crt",
    ];

    /// A node that is `remote` may be without the admins' nodes for weeks.
    pub fn lifetime_ms(self, is_remote: bool) -> u64 {
        let days = if is_remote { 90 } else { 7 };
        self.lifetime_ms.unwrap_or(days * DAY_MS)
    }
}
