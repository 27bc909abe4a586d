//! Chooses the registers that concern one site. Each is signed by its author, so a leaf can verify them without the rest.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::keys::{Key, TrustKey};
use super::pieces;
use super::rebase::registers;
use super::register::{Register, Stamp};
use super::rules::author;
use super::settings::delivery_name;
use super::{Aspect, Desired, Document, GrantKind, Host, Service, Setting, VariableKeys, items_of};
use crate::model::{
    ALERT_RULE_PREFIX, BACKUP_TARGETS, HttpCertificate, INSTANCE_MARK, ItemKey, ItemKind,
    LogTarget, NodeId, Per, Receiver, ServiceKey, ServiceSpec, instance_namespace, networks_of,
    share_network,
};

/// What a site needs to know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Share {
    pub site: String,
    /// The nodes of the site, and the full nodes that it talks to.
    pub nodes: BTreeSet<NodeId>,
    /// The services that may run at the site. Instances are here with their templates.
    pub runs: BTreeSet<ServiceKey>,
    /// Services of full nodes that those can call or wait for.
    pub calls: BTreeSet<ServiceKey>,
    pub items: BTreeSet<(ItemKind, ItemKey)>,
}

fn specs(service: &Service) -> impl Iterator<Item = &ServiceSpec> {
    [&*service.spec].into_iter().chain(
        service
            .rollout
            .previous
            .iter()
            .map(|previous| &*previous.spec),
    )
}

impl Share {
    /// `desired` is derived from `written`. It has thousands of instances, so only `written` is searched.
    pub fn of(site: &str, written: &Desired, desired: &Desired) -> Self {
        let hosts = desired.fleet.at(Per::Site, site);
        let mut share = Self {
            site: site.to_owned(),
            nodes: hosts.clone().map(|host| host.id).collect(),
            ..Self::default()
        };
        for (key, service) in &written.services {
            let allowed = hosts
                .clone()
                .filter(|host| host.is_leaf && desired.trust.may_run(host.id, key.namespace()));
            let instance = |host: &Host| {
                let place = match service.spec.policy.per? {
                    Per::Site => site,
                    Per::Node => desired.fleet.has_its_name(host).then_some(&host.name)?,
                };
                ServiceKey::new(&instance_namespace(key.namespace(), place), key.name()).ok()
            };
            for host in allowed.filter(|host| {
                let held =
                    instance(host).and_then(|instance| written.hold(&instance)?.version.as_ref());
                let mut all = specs(service).chain(held.map(|version| &*version.spec));
                all.any(|spec| spec.suits_leaves() && host.is_meant_for(spec))
            }) {
                share.runs.insert(key.clone());
                share.runs.extend(instance(host));
            }
        }
        let running = share
            .runs
            .iter()
            .filter_map(|key| desired.services.get_key_value(key))
            .filter(|(_, service)| !service.is_template());
        let (mut networks, mut needed) = (BTreeSet::new(), BTreeSet::new());
        for (key, spec) in
            running.flat_map(|(key, service)| specs(service).map(move |spec| (key, spec)))
        {
            networks.extend(networks_of(key, &spec.networks));
            needed.extend(spec.depends_on.iter().map(|one| &one.service));
            share.items.extend(desired.items_for(key, spec));
        }
        let is_called = |key: &ServiceKey, service: &Service| {
            let tied = desired.fleet.tied(&service.spec);
            let admits_one = || {
                let rules = desired.rules_of(key, &service.spec);
                let runs = share.runs.iter();
                let mut runs = runs.filter_map(|key| desired.services.get_key_value(key));
                !rules.callers.is_empty()
                    && runs.any(|(key, own)| {
                        !rules
                            .ports_for(&desired.rules_of(key, &own.spec))
                            .is_empty()
                    })
            };
            !service.is_template()
                && !service.is_job()
                && (share_network(&networks, &networks_of(key, &service.spec.networks))
                    || admits_one())
                && (tied.is_empty() || tied.iter().any(|host| !host.is_leaf))
        };
        let called = written.services.iter().filter(|(key, service)| {
            !share.runs.contains(key) && (needed.contains(key) || is_called(key, service))
        });
        let calls = called.map(|(key, _)| key.clone()).collect();
        share.calls = calls;
        share
    }
}

impl Desired {
    /// The secrets and configs that a node needs to run the service and to serve its host names.
    pub fn items_for(&self, key: &ServiceKey, spec: &ServiceSpec) -> Vec<(ItemKind, ItemKey)> {
        let certificates = spec
            .traffic
            .http
            .iter()
            .filter_map(|route| match route.certificate() {
                HttpCertificate::Secret(name) => {
                    Some((ItemKind::Secret, self.secret_for(key.namespace(), name)?))
                }
                _ => None,
            });
        let mounted = ItemKind::ALL
            .into_iter()
            .flat_map(|kind| items_of(spec, key.namespace(), kind).map(move |item| (kind, item)));
        mounted.chain(certificates).collect()
    }
}

/// The newest version of a register.
#[derive(Debug, Clone)]
pub struct Listed {
    pub key: String,
    pub bytes: Bytes,
    /// The [`short_hash`] of the bytes.
    pub version: u64,
    pub stamp: Stamp,
    /// Whether it is the tombstone of a service, secret or config.
    pub is_removal: bool,
}

impl Listed {
    pub fn author(&self) -> Option<NodeId> {
        author(&self.bytes).map(|(key, _)| NodeId::from_bytes(key.0))
    }
}

/// Names a key or a version between a leaf and its uplink.
pub fn short_hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(
        blake3::hash(bytes)
            .as_bytes()
            .first_chunk()
            .copied()
            .unwrap_or_default(),
    )
}

/// Selects the sites that receive a register.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Audience {
    All,
    Node(NodeId),
    Service(ServiceKey),
    Item(ItemKind, ItemKey),
    Namespace(String),
    Site(String),
}

/// The registers of a document by the [`short_hash`] of their keys, indexed so that a share costs only its own size.
#[derive(Debug, Default)]
pub struct Catalog {
    all: BTreeMap<u64, Listed>,
    by_audience: BTreeMap<Audience, Vec<u64>>,
}

impl Catalog {
    pub fn all(&self) -> &BTreeMap<u64, Listed> {
        &self.all
    }

    /// The keys of a share. Removed services and items are not in it: a leaf gets their tombstones because it holds the keys.
    pub fn select(&self, share: &Share) -> BTreeSet<u64> {
        let audiences = [Audience::All, Audience::Site(share.site.clone())]
            .into_iter()
            .chain(share.nodes.iter().copied().map(Audience::Node))
            .chain(
                share
                    .runs
                    .union(&share.calls)
                    .cloned()
                    .map(Audience::Service),
            )
            .chain(
                share
                    .items
                    .iter()
                    .map(|(kind, item)| Audience::Item(*kind, item.clone())),
            )
            .chain(
                share
                    .runs
                    .iter()
                    .map(|key| Audience::Namespace(key.namespace().to_owned())),
            );
        audiences
            .filter_map(|audience| self.by_audience.get(&audience))
            .flatten()
            .copied()
            .collect()
    }

    /// Whether a later deploy has replaced this register.
    pub fn has_superseded(&self, key: &str, bytes: &[u8]) -> bool {
        let is_deployed = matches!(
            Key::parse(key),
            Some(Key::Service(_, Aspect::Spec | Aspect::Image))
        );
        is_deployed
            && self
                .all
                .get(&short_hash(key.as_bytes()))
                .zip(Register::decode(bytes).ok())
                .is_some_and(|(own, other)| own.stamp > other.stamp)
    }

    /// The signed record of a site's newest bundle.
    pub fn delivery(&self, site: &str) -> Option<&Listed> {
        let start = format!("trust/setting/{}/", delivery_name(site));
        self.by_audience
            .get(&Audience::Site(site.to_owned()))?
            .iter()
            .filter_map(|id| self.all.get(id))
            .find(|listed| listed.key.starts_with(&start))
    }
}

impl Document {
    pub fn catalog(&self) -> Catalog {
        let mut catalog = Catalog::default();
        for (text, chosen) in registers(&self.engine.whole(), self.table.voids()) {
            let Some(key) = Key::parse(&text).filter(|key| key.stamp().is_none()) else {
                continue;
            };
            let id = short_hash(text.as_bytes());
            let register = chosen.register.unwrap_or_default();
            let is_removal = register.is_tombstone()
                && matches!(key, Key::Service(_, Aspect::Spec) | Key::Item(..));
            if let Some(audience) = audience(key, &register, self.table.desired()) {
                catalog.by_audience.entry(audience).or_default().push(id);
            }
            catalog.all.insert(
                id,
                Listed {
                    key: text,
                    version: short_hash(&chosen.bytes),
                    bytes: chosen.bytes,
                    stamp: register.stamp,
                    is_removal,
                },
            );
        }
        catalog
    }
}

fn audience(key: Key, register: &Register, desired: &Desired) -> Option<Audience> {
    Some(match key {
        Key::Service(service, _) | Key::Vip(service) => Audience::Service(service),
        Key::Ask(service, _) if !register.is_tombstone() => Audience::Service(service),
        Key::Node(node, _) => Audience::Node(node),
        Key::Quota(namespace) => Audience::Namespace(namespace),
        Key::Item(_, item) if item.namespace().contains(INSTANCE_MARK) => {
            Audience::Namespace(item.namespace().to_owned())
        }
        Key::Item(kind, item) if pieces::is_piece(&item) => Audience::Item(
            kind,
            pieces::owner(&desired.items, (kind, &item), register)?,
        ),
        Key::Item(kind, item) => {
            let is_log_target = LogTarget::is(&item, &desired.items.of(kind).get(&item)?.labels);
            let is_rule = kind == ItemKind::Config && item.name().starts_with(ALERT_RULE_PREFIX);
            match item.namespace() {
                Receiver::EVERYTHING if is_rule => Audience::All,
                BACKUP_TARGETS if kind == ItemKind::Secret => Audience::All,
                LogTarget::EVERYTHING if is_log_target => Audience::All,
                namespace if is_log_target || is_rule || VariableKeys::is_key(&item) => {
                    Audience::Namespace(namespace.to_owned())
                }
                _ => Audience::Item(kind, item),
            }
        }
        Key::Trust(key) => return trust_audience(key, desired),
        _ => return None,
    })
}

fn trust_audience(key: TrustKey, desired: &Desired) -> Option<Audience> {
    let (settings, grants) = (&desired.trust.settings, &desired.trust.grants.records);
    match key {
        TrustKey::Revoked(_) | TrustKey::Lowered(..) | TrustKey::Kept(..) => Some(Audience::All),
        TrustKey::Role(node) | TrustKey::Use(_, node) => {
            Some(Audience::Node(NodeId::from_bytes(node.0)))
        }
        // A leaf serves no panel. The end of a grant outlives the grant, which the leaf may still have.
        TrustKey::Grant(id) | TrustKey::Ended(id) => (grants
            .get(&id)
            .is_none_or(|record| record.grant.kind != GrantKind::Browser)
            && !desired.trust.invites.contains_key(&id))
        .then_some(Audience::All),
        TrustKey::Setting(name, version) if version == settings.version(&name) => {
            match settings.get(&name) {
                Some(Setting::Pool(node, _) | Setting::Binding(node, _)) => {
                    Some(Audience::Node(*node))
                }
                Some(Setting::Delivery(site, _)) => Some(Audience::Site(site.clone())),
                Some(
                    Setting::AdmitUntil(_)
                    | Setting::Catalogue(_)
                    | Setting::Electorate(_)
                    | Setting::Leftovers(..)
                    | Setting::Address(..)
                    | Setting::Plugin(..)
                    | Setting::PluginOptions(..),
                ) => None,
                _ => Some(Audience::All),
            }
        }
        // A leaf admits no host, and gets the keyring at the gate.
        TrustKey::Setting(..) | TrustKey::Invite(..) | TrustKey::Keyring(..) => None,
    }
}
