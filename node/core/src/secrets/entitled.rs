//! Decides, from this node's knowledge, which nodes are entitled to the key of a secret.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::Now;
use dunlin_state::desired::VariableKeys;
use dunlin_state::desired::{Desired, Service, items_of};
use dunlin_state::model::{
    AcmeSetting, BACKUP_TARGETS, Claim, HttpCertificate, HttpRoute, ItemKey, ItemKind, LogTarget,
    Mode, NodeId, PanelSite, Receiver, ServiceKey, ServiceSpec, Slot, prevails,
};
use dunlin_trust::{Chain, PublicKey, rights};

use super::{SecretKeys, View};
use crate::cluster::Cluster;
use crate::cluster::liveness::NodeHealth;
use crate::placement::{NodeView, matches_constraints};

impl SecretKeys {
    pub(super) fn is_entitled(
        &self,
        node: NodeId,
        secret: &ItemKey,
        proof: Option<&[u8]>,
        view: View<'_>,
        now: Now,
    ) -> bool {
        if view
            .desired
            .trust
            .revoked
            .contains_key(&PublicKey(*node.as_bytes()))
        {
            return false;
        }
        is_common(node, secret, view.desired) && !is_relayed(node, secret, view.cluster)
            || of_site(node, view.desired).contains(secret)
            || is_certificate(secret, view.desired)
                && view.desired.trust.may_serve(node, secret.namespace())
            || proof.is_some_and(|proof| self.proves(node, secret, proof, view.desired, now))
            || !view.desired.is_of_other_site(node, secret.namespace())
                && users(secret, view.desired)
                    .any(|service| holds_slot(node, service, secret, view))
    }

    fn proves(
        &self,
        node: NodeId,
        secret: &ItemKey,
        proof: &[u8],
        desired: &Desired,
        now: Now,
    ) -> bool {
        let (Some(root), Ok(chain)) = (self.root, Chain::decode(proof)) else {
            return false;
        };
        if !desired.trust.orders.against(&chain).is_empty() {
            return false;
        }
        let Ok(verified) = chain.verify_at(&root, now.wall / 1_000) else {
            return false;
        };
        verified.subject.0 == *node.as_bytes()
            && rights::check(&verified.power, &register_key(secret)).is_ok()
    }
}

/// The certificate secrets for the HTTP proxy, which runs on every member: those named by a route of a service in the
/// same namespace.
pub(super) fn certificates(desired: &Desired) -> BTreeSet<ItemKey> {
    let services = desired.services.iter();
    let named = services
        .filter(|(key, service)| !key.is_instance() && !service.is_template())
        .flat_map(|(key, service)| {
            let routes = service.spec.traffic.http.iter();
            routes.filter_map(|route| certificate_of(key, route))
        });
    named.collect()
}

/// Whether the node gets the secret whatever it runs at present.
pub(super) fn is_common(node: NodeId, secret: &ItemKey, desired: &Desired) -> bool {
    leads_outside(secret, desired)
        || opens_backups(secret, desired)
        || VariableKeys::is_key(secret) && desired.trust.may_know(node, secret.namespace())
}

/// Whether the secret is the address of a receiver of alerts or logs, to which every node may have to send.
pub(super) fn leads_outside(secret: &ItemKey, desired: &Desired) -> bool {
    let item = desired.items.secrets.get(secret);
    item.is_some_and(|item| is_address(secret, &item.labels))
}

fn is_address(secret: &ItemKey, labels: &BTreeMap<String, String>) -> bool {
    Receiver::is(secret, labels) || LogTarget::is(secret, labels)
}

/// Whether every member may have the secret: the credentials for a backup target, the panel's login provider or the
/// ACME authority.
fn opens_backups(secret: &ItemKey, desired: &Desired) -> bool {
    !desired.trust.settings.is_tight()
        && [BACKUP_TARGETS, PanelSite::NAMESPACE, AcmeSetting::NAMESPACE]
            .contains(&secret.namespace())
}

/// Whether the secret is a backup target, which this leaf reaches through a full node. A node of which nothing is
/// known yet may be a leaf.
pub(super) fn is_relayed(node: NodeId, secret: &ItemKey, cluster: &Cluster) -> bool {
    secret.namespace() == BACKUP_TARGETS
        && cluster
            .register(node)
            .is_none_or(|known| known.report.is_leaf())
}

fn is_certificate(secret: &ItemKey, desired: &Desired) -> bool {
    desired.services.iter().any(|(key, service)| {
        let mut routes = service.spec.traffic.http.iter();
        !key.is_instance()
            && !service.is_template()
            && key.namespace() == secret.namespace()
            && routes.any(|route| certificate_of(key, route).as_ref() == Some(secret))
    })
}

fn certificate_of(service: &ServiceKey, route: &HttpRoute) -> Option<ItemKey> {
    match route.certificate() {
        HttpCertificate::Secret(name) => ItemKey::new(service.namespace(), name).ok(),
        HttpCertificate::Auto
        | HttpCertificate::Acme
        | HttpCertificate::Internal
        | HttpCertificate::Off
        | HttpCertificate::Unknown => None,
    }
}

/// The secret's key in desired state, which permissions are checked against.
pub(super) fn register_key(secret: &ItemKey) -> String {
    format!("{}/{secret}", ItemKind::Secret)
}

/// The nodes that a new version of a secret is sealed to at once: those that hold a slot of a
/// service that uses it, and all nodes for the cluster's receivers of alerts or logs.
pub(crate) fn recipients(
    secret: &ItemKey,
    cluster: &Cluster,
    desired: &Desired,
) -> BTreeSet<NodeId> {
    // The new version may have other labels than the stored one. Nodes ask for the key of a namespace's receiver.
    if is_address(secret, &BTreeMap::new()) {
        return cluster.alive().collect();
    }
    if VariableKeys::is_key(secret) {
        // The deploy must outlive the node that accepts it. The other nodes ask these.
        let mut nodes = Vec::from_iter(
            cluster
                .alive()
                .filter(|node| desired.trust.may_know(*node, secret.namespace())),
        );
        nodes.sort_by_key(|node| !desired.is_manager(*node));
        return nodes.into_iter().take(8).collect();
    }
    let used = &BTreeSet::new();
    let view = View {
        cluster,
        desired,
        used,
    };
    let services: Vec<&ServiceKey> = users(secret, desired).collect();
    let holds = |node: &NodeId| {
        opens_backups(secret, desired) && !is_relayed(*node, secret, cluster)
            || services.iter().any(|s| holds_slot(*node, s, secret, view))
    };
    cluster
        .peers()
        .map(|(node, _)| node)
        .filter(holds)
        .collect()
}

pub(super) fn users<'a>(
    secret: &'a ItemKey,
    desired: &'a Desired,
) -> impl Iterator<Item = &'a ServiceKey> {
    let services = desired.services.iter();
    let uses = move |(key, service): &(&'a ServiceKey, &'a Service)| {
        let specs = service.rollout.previous.iter().map(|p| &p.spec);
        specs
            .chain([&service.spec])
            .any(|spec| names(spec, key, secret))
    };
    services.filter(uses).map(|(key, _)| key)
}

fn names(spec: &ServiceSpec, service: &ServiceKey, secret: &ItemKey) -> bool {
    items_of(spec, service.namespace(), ItemKind::Secret).any(|named| named == *secret)
}

/// Whether a node holds a slot of this service with a specification that names the secret.
fn holds_slot(node: NodeId, key: &ServiceKey, secret: &ItemKey, view: View<'_>) -> bool {
    holds_slot_with(node, key, |spec| names(spec, key, secret), view)
}

pub(super) fn holds_slot_with(
    node: NodeId,
    key: &ServiceKey,
    needs: impl Fn(&ServiceSpec) -> bool,
    view: View<'_>,
) -> bool {
    let Some(service) = view.desired.services.get(key).filter(|s| s.running) else {
        return false;
    };
    let Some(register) = view.cluster.register(node) else {
        return false;
    };
    let health = view.cluster.health(node);
    let conditions = NodeView::conditions(node, &register.report, health, view.desired);
    let mut claims = register.report.claims.iter();
    claims.any(|claim| {
        let slot = claim.slot.slot;
        let exists = match (slot, service.spec.mode) {
            (Slot::Replica(index), Mode::Replicated) => index < service.wanted_replicas(),
            (Slot::Node(of), Mode::Global) => of == node,
            (Slot::Replica(_), Mode::Global) | (Slot::Node(_), Mode::Replicated) => false,
        };
        // A replica of another revision is about to change to the current specification, and needs its secrets
        // beforehand.
        let own = service.spec_of(&claim.revision);
        let mut specs = own.into_iter().chain([&service.spec]);
        claim.slot.service == *key
            && exists
            && specs.any(|s| needs(s) && matches_constraints(s, key, &conditions))
            && !is_beaten(node, claim, view)
    })
}

/// Whether another live node has a better claim to the slot.
fn is_beaten(node: NodeId, claim: &Claim, view: View<'_>) -> bool {
    let others = view.cluster.alive().filter(|other| *other != node);
    let mut registers = others.filter_map(|other| Some((other, view.cluster.register(other)?)));
    registers.any(|(other, register)| {
        let claims = &register.report.claims;
        let theirs = claims.iter().find(|c| c.slot == claim.slot && !c.leaving);
        theirs.is_some_and(|theirs| {
            view.cluster.health(other) == NodeHealth::Alive
                && prevails((&other, theirs), (&node, claim))
        })
    })
}

/// The secrets of the instances that this node may run.
pub(crate) fn of_site(node: NodeId, desired: &Desired) -> BTreeSet<ItemKey> {
    let items = desired.instances_on(node).flat_map(|(key, service)| {
        let specs = service
            .rollout
            .previous
            .iter()
            .map(|previous| &previous.spec)
            .chain([&service.spec]);
        specs.flat_map(|spec| desired.items_for(key, spec))
    });
    items
        .filter_map(|(kind, item)| (kind == ItemKind::Secret).then_some(item))
        .collect()
}
