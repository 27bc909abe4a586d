//! What admins grant to namespaces and to roles.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::Cidr;
use crate::rules::NamespaceRules;

/// The pool of a node, and of a namespace, until an admin names another.
pub const DEFAULT_POOL: &str = "default";

/// In a list of pools: all of them.
pub const ANY_POOL: &str = "*";

/// The rights of a namespace. Pools bind everybody, `host_access` binds all but admins, and the other fields bind roles
/// that are limited to namespaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct NamespaceRights {
    /// Whether roles with the verb `host` may deploy and enter services that reach their hosts.
    pub host_access: bool,
    /// The pools of the nodes that may run its services; `*` is all.
    pub pools: BTreeSet<String>,
    /// Further pools that serve its host names, and get their keys.
    pub ingress: BTreeSet<String>,
    /// The highest priority.
    pub max_priority: i32,
    /// The ranges in which its networks may choose their subnets.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub subnets: BTreeSet<Cidr>,
    /// The first and last port of each range that it may publish; any port when absent.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<Vec<u16>>>))]
    pub ports: Option<BTreeSet<[u16; 2]>>,
    /// Its host names are these or lie below them; any name when absent.
    pub domains: Option<BTreeSet<String>>,
    /// The shared networks that it may enter; any when absent.
    pub networks: Option<BTreeSet<String>>,
    /// The limit for its specifications, secrets and configs together.
    pub state_bytes: u64,
    /// Its rules for calls and bandwidth, which bind everybody. A change without this field keeps them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rules: Option<NamespaceRules>,
}

impl NamespaceRights {
    pub fn rules(&self) -> &NamespaceRules {
        static NONE: LazyLock<NamespaceRules> = LazyLock::new(NamespaceRules::default);
        self.rules.as_ref().unwrap_or(&NONE)
    }
}

impl Default for NamespaceRights {
    fn default() -> Self {
        Self {
            host_access: false,
            pools: [DEFAULT_POOL.to_owned()].into(),
            ingress: BTreeSet::new(),
            max_priority: 0,
            subnets: BTreeSet::new(),
            ports: None,
            domains: None,
            networks: None,
            state_bytes: 5 << 20,
            rules: None,
        }
    }
}

/// One thing that a role may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    Read,
    Logs,
    Variables,
    Scale,
    Run,
    Secrets,
    Deploy,
    Exec,
    Data,
    Nodes,
    Host,
}

impl Verb {
    pub const ALL: [Self; 11] = [
        Self::Read,
        Self::Logs,
        Self::Variables,
        Self::Scale,
        Self::Run,
        Self::Secrets,
        Self::Deploy,
        Self::Exec,
        Self::Data,
        Self::Nodes,
        Self::Host,
    ];

    /// The other verbs that it includes.
    pub fn includes(self) -> &'static [Self] {
        match self {
            Self::Deploy => &[
                Self::Read,
                Self::Logs,
                Self::Variables,
                Self::Scale,
                Self::Run,
                Self::Secrets,
            ],
            _ => &[Self::Read],
        }
    }

    pub fn changes_something(self) -> bool {
        !matches!(self, Self::Read | Self::Logs | Self::Variables | Self::Host)
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl FromStr for Verb {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|verb| verb.to_string() == text);
        found.ok_or_else(|| {
            format!(
                "'{text:.40}' is not a verb: use {}",
                Self::ALL.map(|verb| verb.to_string()).join(", ")
            )
        })
    }
}
