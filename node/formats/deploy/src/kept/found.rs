//! The record from which a deploy is undone.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployRequest, Snapshot};
use dunlin_state::model::{ImageRef, ProjectKey, ServiceKey, ServiceSpec};
use serde::{Deserialize, Serialize};

use super::{Marks, mark};

/// The services of a project as a deploy has found them. They need not be those of one version: a failed deploy may
/// have gone back in part, and commands may have changed or removed some.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Found {
    pub marks: Marks,
    /// The end of the digest of each image that the deploy has replaced, since a mark has only the tag.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub images: BTreeMap<ServiceKey, String>,
    /// Those whose update or run had failed, or waited for a run that had.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub failed: BTreeSet<ServiceKey>,
}

impl Found {
    const DIGITS: usize = 12;

    pub(super) fn by(request: &DeployRequest, project: &ProjectKey, snapshot: &Snapshot) -> Self {
        let known = snapshot
            .services
            .iter()
            .filter(|known| project.has(&known.service, &known.spec));
        let mut found = Self::default();
        for known in known {
            let key = &known.service;
            found.marks.insert(key.clone(), mark(&known.spec));
            let new = request.services.iter().find(|new| new.service == *key);
            if new.is_some_and(|new| new.spec.image != known.spec.image)
                && let Some(digest) = Self::digest(&known.spec)
            {
                found.images.insert(key.clone(), digest.to_owned());
            }
        }
        found
    }

    fn digest(spec: &ServiceSpec) -> Option<&str> {
        let digest = ImageRef::new(&spec.image).digest?;
        digest.get(digest.len().saturating_sub(Self::DIGITS)..)
    }

    pub fn has(&self, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        self.marks.get(service) == Some(&mark(spec)) && self.has_image(service, spec)
    }

    pub fn has_image(&self, service: &ServiceKey, spec: &ServiceSpec) -> bool {
        let recorded = self.images.get(service);
        recorded.is_none_or(|digest| Self::digest(spec) == Some(digest))
    }
}

/// A state to which a project can return.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Earlier {
    /// The position of the version whose files it had.
    pub version: usize,
    pub services: Found,
}
