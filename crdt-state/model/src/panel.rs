//! Settings for publishing the panel.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BadItemName, ItemKey, ServiceKey};

/// The host name under which every node serves the panel. Stored as JSON in a config.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PanelSite {
    pub host: String,
    /// An external identity provider, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<PanelLogin>,
}

/// Logins by OpenID Connect.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PanelLogin {
    /// The provider's address.
    pub issuer: String,
    /// The panel's client id at the provider.
    pub client: String,
    /// The roles of mail addresses, of `group:NAME`, and of all addresses of a domain (`@example.org`).
    pub roles: BTreeMap<String, String>,
}

impl PanelSite {
    /// Operators of single namespaces cannot write to this namespace.
    pub const NAMESPACE: &str = "dunlin-panel";

    const CONFIG: &str = "site";
    const SECRET: &str = "login";
    const SERVICE: &str = "panel";

    /// The config that stores these settings.
    ///
    /// # Errors
    /// Never: the name is valid.
    pub fn config() -> Result<ItemKey, BadItemName> {
        ItemKey::new(Self::NAMESPACE, Self::CONFIG)
    }

    /// The panel's client secret for the identity provider.
    ///
    /// # Errors
    /// Never: the name is valid.
    pub fn secret() -> Result<ItemKey, BadItemName> {
        ItemKey::new(Self::NAMESPACE, Self::SECRET)
    }

    /// The label of a webhook's secret: the service that it updates.
    pub const WEBHOOK: &str = "dunlin.webhook";

    /// The secret that authenticates callers of a service's webhook.
    ///
    /// # Errors
    /// Never: the name is valid.
    pub fn webhook(service: &ServiceKey) -> Result<ItemKey, BadItemName> {
        let hash = blake3::hash(service.to_string().as_bytes()).to_hex();
        ItemKey::new(Self::NAMESPACE, &format!("webhook.{}", &hash[..32]))
    }

    /// The panel's service name in the routes of the HTTP proxy. It has no replicas.
    pub fn service() -> Option<ServiceKey> {
        ServiceKey::new(Self::NAMESPACE, Self::SERVICE).ok()
    }

    pub fn is(service: &ServiceKey) -> bool {
        service.namespace() == Self::NAMESPACE && service.name() == Self::SERVICE
    }
}
