//! Checks what a confined host has signed. A host is confined if its role is limited to namespaces.
//!
//! Such a host may run a modified program that skips the [checks of commands](super::effects). Each of its registers looks
//! valid alone, so every node checks whether it affects a service with more access.

use std::collections::BTreeSet;

use super::{Escape, Extent, check_joined, without_common};
use crate::desired::items::mounted_items;
use crate::desired::missing::Missing;
use crate::desired::snapshot::Desired;
use crate::model::{ItemKey, ItemKind, NodeId, ServiceKey, ServiceSpec, names_namespace};

/// The signer of a register, if its role is limited to namespaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfinedSigner {
    pub node: NodeId,
    pub namespaces: BTreeSet<String>,
}

impl Desired {
    /// The first secret or config that `node` must not give to a replica, because its signer may not deploy that replica.
    pub fn withheld_item(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        node: NodeId,
    ) -> Option<Missing> {
        let mut mounted = ItemKind::ALL.into_iter().flat_map(|kind| {
            mounted_items(spec, key.namespace(), kind).map(move |item| (kind, item))
        });
        let (kind, item) = mounted.find(|(kind, item)| {
            let signer = self
                .items
                .of(*kind)
                .get(item)
                .and_then(|known| known.signer.as_deref());
            // The signer already controls the replicas on its own host.
            signer.is_some_and(|signer| signer.node != node && !self.may_feed(signer, key, spec))
        })?;
        Some(Missing {
            what: format!(
                "an admin to rewrite {kind} '{item}', whose writer may not deploy this service"
            ),
            fix: format!(
                "check its content, then on an admin's node run `dunlin -n {} {kind} update {} FILE`",
                item.namespace(),
                item.name()
            ),
        })
    }

    /// The secrets and configs that a node refuses to mount, because a host with fewer rights has signed them.
    /// Writing such an item again gives it a new signature, so an undo or import must not write it.
    pub fn withheld_items(&self) -> BTreeSet<(ItemKind, ItemKey)> {
        let mut found = BTreeSet::new();
        for (key, service) in self
            .services
            .iter()
            .filter(|(_, service)| !service.is_template())
        {
            for kind in ItemKind::ALL {
                let is_withheld = |item: &ItemKey| {
                    let signer = self
                        .items
                        .of(kind)
                        .get(item)
                        .and_then(|known| known.signer.as_deref());
                    signer.is_some_and(|signer| {
                        !(key.is_instance() && self.is_only_host(signer.node, key.namespace())
                            || self.may_feed(signer, key, &service.spec))
                    })
                };
                found.extend(
                    mounted_items(&service.spec, key.namespace(), kind)
                        .filter(is_withheld)
                        .map(|item| (kind, item)),
                );
            }
        }
        found
    }

    /// Whether the signer could deploy this service, and so may write the files that it reads.
    pub fn may_feed(&self, signer: &ConfinedSigner, key: &ServiceKey, spec: &ServiceSpec) -> bool {
        let template = key.template();
        let project = template.namespace();
        // A site's hosts already hold the project's secrets that its instance uses, so those are no further access.
        let has_secrets = key.is_instance()
            && (names_namespace(&signer.namespaces, project)
                || self.fleet.is_tied_to(spec, signer.node));
        match has_secrets {
            true => {
                self.extent(key, &without_common(spec, project, ItemKind::Secret))
                    == Extent::Namespace
            }
            false => self.extent(key, spec) == Extent::Namespace,
        }
    }
}

/// Checks that a specification from a confined host joins no container with more access. `known` returns the
/// specifications that a service currently uses.
pub(in crate::desired) fn check_partners<'a>(
    service: &ServiceKey,
    spec: &'a ServiceSpec,
    known: impl Fn(&ServiceKey) -> Vec<&'a ServiceSpec>,
) -> Result<(), Escape> {
    check_joined(service, spec, Extent::Namespace, known)
}
