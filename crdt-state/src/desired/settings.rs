//! Settings that give power over the hosts themselves, and that only admins may write.
//!
//! Each version has a key of its own and the highest one counts, so a member that replays an old record cannot order
//! an earlier program.

use super::leftovers::Leftovers;
use crate::model::{BackupPolicy, Electorate};
use crate::model::{Delivery, template_namespace};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

use crate::model::{Cidr, MAX_PRIVATE_NETWORKS, NamespaceRights, NodeId, private_network};
use crate::model::{FloatingAddress, ImagePolicy, PluginApproval, Queue, ServiceKey, Upgrade};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Setting {
    /// Members admit all waiting hosts until this time, in milliseconds since the Unix epoch.
    AdmitUntil(u64),
    Upgrade(Option<Upgrade>),
    Address(IpAddr, Option<FloatingAddress>),
    Queue(String, Option<Queue>),
    /// By the name of the plugin's service, without its namespace.
    Plugin(String, Option<Box<PluginApproval>>),
    /// Apart from the approval, so that a change of options cannot undo a concurrent `disable`.
    PluginOptions(ServiceKey, BTreeMap<String, String>),
    Images(Option<ImagePolicy>),
    /// Stored as one `Right` for each field, so that a change of one right cannot undo a concurrent change of another.
    Namespace(String, Box<NamespaceRights>),
    /// A namespace, and a field of its rights.
    Right(String, String, serde_json::Value),
    /// The pool of a node. In a tightened cluster, this record makes it a member.
    Pool(NodeId, String),
    /// The verbs of a role, as text: those of a later release grant nothing.
    Role(String, Option<BTreeSet<String>>),
    /// Nodes get only what their pools need. It is written again whenever a node loses access, so that keys are replaced.
    Tight {
        since: u64,
        narrowed: u64,
    },
    /// The policy of volumes that have none of their own, and when it was set.
    Backups(Option<Box<BackupPolicy>>, u64),
    /// A registry, and the credential helper that nodes may ask for its login.
    RegistryHelper(String, String),
    /// The address of a git repository with templates; empty for none.
    Catalogue(String),
    /// A site, and its newest bundle.
    Delivery(String, Box<Delivery>),
    /// A subnet, and whether packets between its hosts may go unencrypted.
    PrivateNetwork(Cidr, bool),
    /// The authority with which an admin's node signs the identities of services.
    Issuer(NodeId, Option<Issuer>),
    Binding(NodeId, Binding),
    /// By the key of a removed node or person. `None` once an admin has accepted them.
    Leftovers(String, Option<Box<Leftovers>>),
    Electorate(Electorate),
}

/// The name and zone with which a node first appeared. They decide which site's secrets and backups it gets, so they
/// override what it reports later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub name: String,
    /// Of a leaf whose ticket named none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// In PEM.
    pub certificate: String,
    /// Milliseconds since the Unix epoch.
    pub since: u64,
}

impl Setting {
    pub(super) fn name(&self) -> String {
        match self {
            Self::AdmitUntil(_) => "admit".to_owned(),
            Self::Upgrade(_) => "upgrade".to_owned(),
            Self::Address(address, _) => format!("address-{address}"),
            Self::PrivateNetwork(subnet, _) => {
                format!("private-{}-{}", subnet.address(), subnet.prefix())
            }
            Self::Queue(name, _) => format!("queue-{name}"),
            Self::Plugin(name, _) => format!("plugin-{name}"),
            Self::PluginOptions(service, _) => options_name(service),
            Self::Images(_) => "images".to_owned(),
            Self::Namespace(name, _) => format!("namespace-{name}"),
            Self::Right(name, field, _) => format!("right-{name}.{field}"),
            Self::Pool(node, _) => pool_name(node),
            Self::Role(name, _) => format!("role-{name}"),
            Self::Tight { .. } => "tight".to_owned(),
            Self::Delivery(site, _) => delivery_name(site),
            Self::Issuer(node, _) => format!("issuer-{node}"),
            Self::Binding(node, _) => binding_name(*node),
            Self::Leftovers(key, _) => format!("leftovers-{key}"),
            Self::Electorate(_) => "electorate".to_owned(),
            Self::Catalogue(_) => "catalogue".to_owned(),
            Self::Backups(..) => "backups".to_owned(),
            Self::RegistryHelper(registry, _) => format!(
                "helper-{:.16}",
                blake3::hash(registry.as_bytes()).to_hex().as_str()
            ),
        }
    }
}

const RULES: &str = "rules";
const RULE: &str = "rules_";

/// The values of the [`Setting::Right`] records. Each default and ceiling for traffic is a field of its own.
pub(super) fn fields_of(rights: &NamespaceRights) -> BTreeMap<String, serde_json::Value> {
    let entries = |value: Option<serde_json::Value>| match value {
        Some(serde_json::Value::Object(fields)) => BTreeMap::from_iter(fields),
        _ => BTreeMap::new(),
    };
    let mut fields = entries(serde_json::to_value(rights).ok());
    let rules = entries(fields.remove(RULES)).into_iter();
    fields.extend(rules.map(|(rule, value)| (format!("{RULE}{rule}"), value)));
    fields
}

/// The newest version of each setting; `None` for one that this release cannot read.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<String, (u64, Option<Setting>)>);

impl Settings {
    pub fn all(&self) -> impl Iterator<Item = &Setting> {
        self.0.values().filter_map(|(_, setting)| setting.as_ref())
    }

    /// Whether this setting has been given any value.
    pub fn has(&self, setting: &Setting) -> bool {
        self.0.contains_key(&setting.name())
    }

    /// The policy of volumes that have none of their own, and when it was set.
    pub fn backups(&self) -> Option<(&BackupPolicy, u64)> {
        match self.get("backups")? {
            Setting::Backups(policy, since) => Some((policy.as_deref()?, *since)),
            _ => None,
        }
    }

    /// Whether a user has switched off the backups of volumes that have no schedule of their own.
    pub fn refuses_backups(&self) -> bool {
        matches!(self.get("backups"), Some(Setting::Backups(None, _)))
    }

    pub fn electorate(&self) -> Option<&Electorate> {
        match self.get("electorate")? {
            Setting::Electorate(electorate) if !electorate.hosts.is_empty() => Some(electorate),
            _ => None,
        }
    }

    pub fn delivery(&self, site: &str) -> Option<&Delivery> {
        match self.get(&delivery_name(site))? {
            Setting::Delivery(_, delivery) => Some(delivery),
            _ => None,
        }
    }

    pub fn issuers(&self) -> impl Iterator<Item = (NodeId, &Issuer)> {
        self.all().filter_map(|setting| match setting {
            Setting::Issuer(node, issuer) => Some((*node, issuer.as_ref()?)),
            _ => None,
        })
    }

    pub fn binding(&self, node: NodeId) -> Option<&Binding> {
        match self.get(&binding_name(node))? {
            Setting::Binding(_, binding) => Some(binding),
            _ => None,
        }
    }

    pub fn leftovers(&self) -> impl Iterator<Item = (&str, &Leftovers)> {
        let records = self
            .0
            .range("leftovers-".to_owned().."leftovers.".to_owned());
        records.filter_map(|(_, (_, setting))| match setting {
            Some(Setting::Leftovers(key, Some(left))) => Some((key.as_str(), &**left)),
            _ => None,
        })
    }

    pub fn catalogue(&self) -> &str {
        match self.get("catalogue") {
            Some(Setting::Catalogue(url)) => url,
            _ => "",
        }
    }

    pub fn admit_until(&self) -> u64 {
        match self.get("admit") {
            Some(Setting::AdmitUntil(until)) => *until,
            _ => 0,
        }
    }

    pub fn upgrade(&self) -> Option<&Upgrade> {
        match self.get("upgrade") {
            Some(Setting::Upgrade(upgrade)) => upgrade.as_ref(),
            _ => None,
        }
    }

    pub fn addresses(&self) -> impl Iterator<Item = (IpAddr, FloatingAddress)> {
        let all = self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Address(address, Some(floating))) => Some((*address, *floating)),
            _ => None,
        });
        all.take(FloatingAddress::MAX)
    }

    pub fn private_networks(&self) -> impl Iterator<Item = Cidr> {
        let records = self.0.range("private-".to_owned().."private.".to_owned());
        let all = records.filter_map(|(_, (_, setting))| match setting {
            // A later release may declare subnets that this one cannot use.
            Some(Setting::PrivateNetwork(subnet, true)) => {
                private_network(&subnet.to_string()).ok()
            }
            _ => None,
        });
        all.take(MAX_PRIVATE_NETWORKS)
    }

    pub fn queue(&self, name: &str) -> Option<&Queue> {
        match self.get(&format!("queue-{name}"))? {
            Setting::Queue(_, queue) => queue.as_ref(),
            _ => None,
        }
    }

    pub fn queues(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Queue(name, Some(queue))) => Some((name.as_str(), queue)),
            _ => None,
        })
    }

    /// The enabled plugins.
    pub fn plugins(&self) -> impl Iterator<Item = &PluginApproval> {
        self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Plugin(_, approval)) => approval.as_deref(),
            _ => None,
        })
    }

    pub fn plugin(&self, name: &str) -> Option<&PluginApproval> {
        self.plugins()
            .find(|approval| approval.service.name() == name)
    }

    /// The options that an admin has set.
    pub fn plugin_options(&self, service: &ServiceKey) -> BTreeMap<String, String> {
        match self.get(&options_name(service)) {
            Some(Setting::PluginOptions(_, options)) => options.clone(),
            _ => BTreeMap::new(),
        }
    }

    pub fn images(&self) -> Option<&ImagePolicy> {
        match self.get("images")? {
            Setting::Images(policy) => policy.as_ref(),
            _ => None,
        }
    }

    /// The rights of a namespace: the defaults, unless it has a record.
    pub fn rights(&self, namespace: &str) -> &NamespaceRights {
        static DEFAULT: LazyLock<NamespaceRights> = LazyLock::new(NamespaceRights::default);
        match self.get(&format!("namespace-{}", template_namespace(namespace))) {
            Some(Setting::Namespace(_, rights)) => rights,
            _ => &DEFAULT,
        }
    }

    pub fn namespaces(&self) -> impl Iterator<Item = (&str, &NamespaceRights)> {
        self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Namespace(name, rights)) => Some((name.as_str(), &**rights)),
            _ => None,
        })
    }

    pub fn pool(&self, node: NodeId) -> Option<&str> {
        match self.get(&pool_name(node))? {
            Setting::Pool(_, pool) => Some(pool),
            _ => None,
        }
    }

    pub(super) fn pooled(&self) -> impl Iterator<Item = NodeId> {
        self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Pool(node, _)) => Some(*node),
            _ => None,
        })
    }

    pub fn roles(&self) -> impl Iterator<Item = (&str, &BTreeSet<String>)> {
        self.0.values().filter_map(|(_, setting)| match setting {
            Some(Setting::Role(name, Some(verbs))) => Some((name.as_str(), verbs)),
            _ => None,
        })
    }

    pub fn is_tight(&self) -> bool {
        self.generation() > 0
    }

    pub fn tight_since(&self) -> Option<u64> {
        match self.get("tight")? {
            Setting::Tight { since, .. } => Some(*since),
            _ => None,
        }
    }

    /// When a node last lost access. Unlike a count, it does not recur in a recovered cluster.
    pub fn narrowed_at(&self) -> Option<u64> {
        match self.get("tight")? {
            Setting::Tight { since, narrowed } => {
                Some(if *narrowed == 0 { *since } else { *narrowed })
            }
            _ => None,
        }
    }

    /// How often nodes have lost access.
    pub fn generation(&self) -> u64 {
        self.version("tight")
    }

    pub(super) fn get(&self, name: &str) -> Option<&Setting> {
        self.0.get(name)?.1.as_ref()
    }

    pub(super) fn version(&self, name: &str) -> u64 {
        self.0.get(name).map_or(0, |(version, _)| *version)
    }

    /// Applies a setting to this copy alone, to show what writing it would do.
    pub fn assume(&mut self, setting: &Setting) {
        let name = setting.name();
        let version = self.version(&name).saturating_add(1);
        self.add(name, version, &serde_json::json!(setting));
    }

    pub(super) fn add(&mut self, name: String, version: u64, value: &serde_json::Value) {
        if version > self.version(&name) {
            let setting = Setting::deserialize(value)
                .ok()
                .filter(|setting| setting.name() == name);
            let namespace = name
                .strip_prefix("right-")
                .and_then(|rest| Some(rest.split_once('.')?.0.to_owned()));
            self.0.insert(name, (version, setting));
            if let Some(namespace) = namespace {
                self.gather_rights(namespace);
            }
        }
    }

    fn gather_rights(&mut self, namespace: String) {
        let records = self
            .0
            .range(format!("right-{namespace}.")..format!("right-{namespace}/"));
        let mut fields = serde_json::Map::new();
        for (_, (_, setting)) in records {
            let Some(Setting::Right(_, field, value)) = setting else {
                continue;
            };
            let Some(rule) = field.strip_prefix(RULE) else {
                fields.insert(field.clone(), value.clone());
                continue;
            };
            let rules = fields.entry(RULES).or_insert_with(|| serde_json::json!({}));
            if let Some(rules) = rules.as_object_mut() {
                rules.insert(rule.to_owned(), value.clone());
            }
        }
        let rights = serde_json::from_value(fields.into()).unwrap_or_default();
        let whole = Setting::Namespace(namespace, rights);
        self.0.insert(whole.name(), (u64::MAX, Some(whole)));
    }
}

impl FromIterator<Setting> for Settings {
    fn from_iter<I: IntoIterator<Item = Setting>>(all: I) -> Self {
        Self(
            all.into_iter()
                .map(|setting| (setting.name(), (1, Some(setting))))
                .collect(),
        )
    }
}

fn options_name(service: &ServiceKey) -> String {
    format!("options-{}.{}", service.namespace(), service.name())
}

fn binding_name(node: NodeId) -> String {
    format!("binding-{node}")
}

fn pool_name(node: impl std::fmt::Display) -> String {
    format!("pool-{node}")
}

pub(super) fn delivery_name(site: &str) -> String {
    format!(
        "delivery-{:.32}",
        blake3::hash(site.as_bytes()).to_hex().as_str()
    )
}
