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
    /// Whether an address counts if the provider does not say whether it has verified it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trust_email: bool,
    /// The claim that holds a person's address, which then counts as verified.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address_claim: Option<String>,
    /// The claim that holds a person's groups, if that is not `groups`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups_claim: Option<String>,
}

/// What an OpenID provider has said about a person.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenIdAccount {
    pub issuer: String,
    pub email: Option<String>,
    pub email_verified: Option<bool>,
    pub groups: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Google's claim `hd`: the domain that manages the account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosted_domain: Option<String>,
}

impl PanelLogin {
    pub const GROUP: &str = "group:";
    pub const SUBJECT: &str = "openid:";
    const GOOGLE: &str = "https://accounts.google.com";

    /// The role of a rule that names this person.
    pub fn own_role(&self, account: &OpenIdAccount) -> Option<&String> {
        let subject = account
            .subject
            .as_ref()
            .map(|subject| format!("{}{subject}", Self::SUBJECT));
        subject
            .into_iter()
            .chain(self.address_of(account))
            .find_map(|who| self.roles.get(&who))
    }

    /// The account's address, if rules may rely on it. Only ASCII case is ignored: Unicode lowercases the Kelvin sign to `k`.
    pub fn address_of(&self, account: &OpenIdAccount) -> Option<String> {
        let address = account.email.as_ref()?.to_ascii_lowercase();
        let (local, domain) = address.split_once('@')?;
        let is_plain = |part: &str| !part.is_empty() && !part.contains(['@', ':', ' ']);
        let is_verified = account.email_verified.unwrap_or(self.trust_email);
        (is_verified && is_plain(local) && is_plain(domain)).then_some(address)
    }

    pub fn role_of_group(&self, group: &str) -> Option<&String> {
        self.roles
            .get(&format!("{}{}", Self::GROUP, group.to_ascii_lowercase()))
    }

    /// The roles of the most specific rules that match: for the address, else for its groups, else for its domain.
    pub fn roles_of(&self, account: &OpenIdAccount) -> Vec<&String> {
        if account.issuer != self.issuer {
            return Vec::new();
        }
        if let Some(role) = self.own_role(account) {
            return vec![role];
        }
        // Anybody can make a private Google account with a work address, and keeps it after leaving.
        let address = self.address_of(account).filter(|address| {
            self.issuer != Self::GOOGLE
                || address.rsplit('@').next() == account.hosted_domain.as_deref()
        });
        let groups = account.groups.iter();
        let mut roles: Vec<_> = groups
            .filter_map(|group| self.role_of_group(group))
            .collect();
        if roles.is_empty() {
            roles
                .extend(address.and_then(|address| self.roles.get(&address[address.find('@')?..])));
        }
        roles
    }
}

impl PanelSite {
    /// Operators of single namespaces cannot write to this namespace.
    pub const NAMESPACE: &str = "dunlin-panel";
    /// The label of a webhook's secret that names the branches whose events count.
    pub const BRANCHES: &str = "dunlin.branches";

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
