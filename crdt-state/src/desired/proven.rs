//! The versions that have worked at a site. Each of its nodes keeps them on its own disk, because the site needs them
//! when it has no link, and the document has only the two newest.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Desired, Extent, Item, Previous, mounted_items};
use crate::model::{ContentId, ItemKey, ItemKind, NodeId, Per, ServiceKey, ServiceSpec};

/// What a node knows about the instances at its site.
pub type SiteHistories = BTreeMap<ServiceKey, SiteHistory>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteHistory {
    /// The last two, newest first.
    pub proven: Vec<ProvenVersion>,
    /// Whether the newest has not yet run for a minute without a break, so that a crash withdraws its proof.
    pub is_on_probation: bool,
    /// The update that the site has begun since.
    pub attempt: Option<Attempt>,
}

/// A version of the template. It names secrets, and never has their values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvenVersion {
    pub revision: String,
    pub spec: Arc<ServiceSpec>,
    /// The revision of the claims that have proven it.
    pub claimed: String,
    /// The project's configs, with the content that they had then.
    pub configs: BTreeMap<ItemKey, KeptConfig>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptConfig {
    #[serde(with = "base64")]
    content: Bytes,
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The revision of the template.
    pub revision: String,
    pub round: u32,
    /// Why the site has gone back, if it has.
    pub failure: Option<String>,
}

impl Desired {
    /// The present content of the project's configs that a specification of this template mounts.
    pub fn configs_of(
        &self,
        template: &ServiceKey,
        spec: &ServiceSpec,
    ) -> BTreeMap<ItemKey, KeptConfig> {
        let mounted = mounted_items(spec, template.namespace(), ItemKind::Config);
        let kept = mounted.filter_map(|key| {
            // A kept config has no signer, so nothing would withhold it later.
            let item = self.items.configs.get(&key).filter(|item| {
                item.signer.is_none() || self.extent(template, spec) == Extent::Namespace
            })?;
            let (content, labels) = (item.stored.clone(), item.labels.clone());
            Some((key, KeptConfig { content, labels }))
        });
        kept.collect()
    }

    /// A proven version, as the instance at this node's place runs it. Where a config of the project has changed or is
    /// gone, the earlier content is added under a name of its own, so that other services keep the present one.
    pub fn restore(
        &mut self,
        node: NodeId,
        instance: &ServiceKey,
        version: &ProvenVersion,
    ) -> Option<Previous> {
        let (host, per) = (self.fleet.host(node)?, version.spec.policy.per?);
        let place = match per {
            Per::Site => host.site.as_ref()?,
            Per::Node => &host.name,
        };
        let mut spec = self.spec_at(instance, &version.spec, (per, place));
        self.mount_kept(instance.namespace(), &mut spec, version);
        Some(Previous {
            spec: Arc::new(spec),
            revision: self.revision_at(instance, &version.spec, &version.revision),
        })
    }

    /// Points the mounts of an instance's specification to the content that the version was proven with.
    pub fn mount_kept(&mut self, namespace: &str, spec: &mut ServiceSpec, version: &ProvenVersion) {
        for mount in &mut spec.configs {
            let kept = mount.item(namespace).ok().and_then(|key| {
                let (kept, present) = (version.configs.get(&key)?, self.items.configs.get(&key));
                present
                    .is_none_or(|item| item.stored != kept.content)
                    .then_some(kept)
            });
            let Some(kept) = kept else { continue };
            let content = ContentId::of(&kept.content);
            let Ok(key) = ItemKey::new(namespace, &format!("proven.{:.16}", content.to_string()))
            else {
                continue;
            };
            key.name().clone_into(&mut mount.source);
            let item = Item {
                version: 1,
                content,
                stored: kept.content.clone(),
                boxes: BTreeMap::new(),
                labels: kept.labels.clone(),
                updated: 0,
                signer: None,
            };
            Arc::make_mut(&mut self.items)
                .configs
                .insert(key, Arc::new(item));
        }
        for companion in spec.pod.iter_mut().flat_map(|pod| &mut pod.companions) {
            self.mount_kept(namespace, &mut companion.spec, version);
        }
    }
}

mod base64 {
    use bytes::Bytes;
    use data_encoding::BASE64;
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64.encode(bytes))
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Bytes, D::Error> {
        let bytes = BASE64.decode(String::deserialize(from)?.as_bytes());
        bytes.map(Bytes::from).map_err(D::Error::custom)
    }
}
