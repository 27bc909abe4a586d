//! Decides what a bundle for a site holds, and whether this leaf takes one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dunlin_state::desired::{Host, Listed, Rejection, Share, Signed, VariableKeys, short_hash};
use dunlin_state::model::{
    Delivery, ItemKey, ItemKind, NodeId, Per, RuntimeKind, ServiceKey, template_namespace,
};

use super::Engine;

/// A site's share, for a site whose state is unknown.
#[derive(Debug, Default)]
pub struct Packing {
    pub state: Signed,
    /// Tombstones, of which the site takes those for the keys that it holds.
    pub removals: Signed,
    /// The secrets that each leaf has to open.
    pub secrets: BTreeSet<(NodeId, ItemKey)>,
    /// The images, each with a service that uses it.
    pub images: BTreeMap<String, ServiceKey>,
    /// Without the hashes of the file.
    pub delivery: Delivery,
}

impl Engine {
    /// `None` if the site has no leaf.
    pub fn pack(&self, site: &str) -> Option<Packing> {
        let (desired, catalog) = (self.desired(), self.replication.document().catalog());
        let leaves = Vec::from_iter(
            desired
                .fleet
                .at(Per::Site, site)
                .filter(|host| host.is_leaf),
        );
        leaves.first()?;
        let (mut share, mut packing) = (
            Share::of(site, &self.replication.desired(), desired),
            Packing::default(),
        );
        for leaf in &leaves {
            self.pack_for(leaf, &share, &mut packing);
        }
        let earlier = desired
            .trust
            .settings
            .delivery(site)
            .cloned()
            .unwrap_or_default();
        let claims = leaves
            .iter()
            .filter_map(|leaf| self.register(leaf.id))
            .flat_map(|register| &register.report.claims);
        let had = earlier
            .services
            .iter()
            .chain(claims.map(|claim| &claim.slot.service))
            .chain(&share.runs)
            .map(ServiceKey::template);
        packing.delivery = Delivery {
            at: self.now.wall.max(earlier.at + 1),
            parts: Vec::new(),
            revisions: share
                .runs
                .iter()
                .filter_map(|key| Some(desired.services.get(&key.template())?.revision.clone()))
                .collect(),
            services: had
                .filter(|key| desired.services.contains_key(key))
                .collect(),
        };
        share
            .calls
            .extend(packing.delivery.services.iter().cloned());
        let entry = |listed: &Listed| (listed.key.clone(), listed.bytes.clone());
        packing.state = catalog
            .select(&share)
            .iter()
            .filter_map(|key| catalog.all().get(key))
            .map(entry)
            .collect();
        packing.removals = catalog
            .all()
            .values()
            .filter(|listed| listed.is_removal)
            .map(entry)
            .collect();
        Some(packing)
    }

    fn pack_for(&self, leaf: &Host, share: &Share, packing: &mut Packing) {
        let desired = self.desired();
        let services = share
            .runs
            .iter()
            .filter_map(|key| desired.services.get_key_value(key));
        for (key, service) in services.filter(|(key, service)| {
            !service.is_template()
                && leaf.is_meant_for(&service.spec)
                && desired.trust.may_run(leaf.id, key.namespace())
        }) {
            let rollout = &service.rollout;
            let held = rollout
                .previous
                .iter()
                .filter(|_| !rollout.is_rollback && (rollout.paused || rollout.canary.is_some()));
            for spec in held.map(|previous| &previous.spec).chain([&service.spec]) {
                let named = desired.items_for(key, spec);
                let is_needed = |secret: &&ItemKey| {
                    named.contains(&(ItemKind::Secret, (*secret).clone()))
                        || VariableKeys::is_key(secret)
                            && secret.namespace() == template_namespace(key.namespace())
                };
                packing.secrets.extend(
                    desired
                        .items
                        .secrets
                        .keys()
                        .filter(is_needed)
                        .map(|secret| (leaf.id, secret.clone())),
                );
                let containers = spec
                    .containers()
                    .filter(|one| !one.image.is_empty() && one.runtime != RuntimeKind::Process);
                packing
                    .images
                    .extend(containers.map(|one| (one.image.clone(), key.template())));
            }
        }
    }

    /// The signed record of the site's newest bundle, with its key.
    pub fn delivery_record(&self, site: &str) -> Option<(String, Bytes)> {
        self.replication
            .document()
            .catalog()
            .delivery(site)
            .map(|listed| (listed.key.clone(), listed.bytes.clone()))
    }

    /// Checks that an admin has signed a bundle with these hashes for this site, and no later one is known.
    pub fn check_bundle(&self, key: &str, record: &Bytes, hashes: &[String]) -> Result<(), String> {
        let opened = self.replication.document().open_delivery(key, record);
        let (site, delivery) = opened
            .map_err(|_unsigned| "it is damaged, or no admin of this cluster has signed it")?;
        let own = self.controller.view().site().unwrap_or_default();
        if delivery.parts != hashes {
            Err("it is damaged; copy it again".to_owned())
        } else if site != own {
            Err(format!("it is for site {site}, and this node is at {own}"))
        } else if self
            .desired()
            .trust
            .settings
            .delivery(&site)
            .is_some_and(|known| known.at > delivery.at)
        {
            Err("this site knows of a newer bundle".to_owned())
        } else {
            Ok(())
        }
    }

    /// The registers of a bundle that this leaf has to import.
    pub fn unpack(&self, mut state: Signed, removals: Signed) -> Result<Signed, Rejection> {
        let (document, catalog) = (
            self.replication.document(),
            self.replication.document().catalog(),
        );
        state.extend(
            removals
                .into_iter()
                .filter(|(key, _)| catalog.all().contains_key(&short_hash(key.as_bytes()))),
        );
        if state
            .iter()
            .any(|(key, bytes)| catalog.has_superseded(key, bytes))
        {
            return Err(Rejection::BadShare(
                "this site has a newer deploy".to_owned(),
            ));
        }
        document.verify(&state).map(|()| state)
    }
}
