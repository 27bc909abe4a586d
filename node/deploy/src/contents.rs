//! The secrets and configs of a file. They are created before the services, and new content replaces the replicas that
//! read it at startup.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{DeployService, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::DockerRecord;
use dunlin_state::model::{ContentId, FileMount, ItemKey, ItemKind, ServiceSpec};

use crate::Facts;

/// The label with the project that created a secret or config, as in Docker Compose.
pub const PROJECT_LABEL: &str = "com.docker.compose.project";

pub(crate) type Item = (ItemKind, ItemKey);

/// The content of each secret and config after the deploy, and which of them changed.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    now: BTreeMap<Item, ContentId>,
    pub(crate) changed: BTreeSet<Item>,
}

impl Contents {
    pub(crate) fn after(project: &Project, facts: &Facts, snapshot: &Snapshot) -> Self {
        let secrets = snapshot.secrets.iter().map(|one| (ItemKind::Secret, one));
        let configs = snapshot.configs.iter().map(|one| (ItemKind::Config, one));
        let before = secrets.chain(configs);
        let before = before.map(|(kind, one)| ((kind, one.name.clone()), one.content));
        let mut contents = Self {
            now: before.collect(),
            changed: BTreeSet::new(),
        };
        for item in &project.items {
            let name = (item.kind, item.key.clone());
            // A secret counts as unchanged until it is sealed.
            if let Some(content) = facts.content_of(item)
                && contents.now.insert(name.clone(), content) != Some(content)
            {
                contents.changed.insert(name);
            }
        }
        contents
    }

    /// Gives a service a new edition when content that it reads at startup has changed. Services that are notified by a
    /// signal need none.
    pub(crate) fn follow(&self, services: &mut [DeployService], snapshot: &Snapshot) {
        let reads = |spec: &ServiceSpec| spec.secret_signal.is_none();
        for service in services.iter_mut().filter(|s| reads(&s.spec)) {
            let namespace = service.service.namespace().to_owned();
            let items: Vec<Item> = service
                .spec
                .item_sources()
                .filter_map(|(kind, source)| Some((kind, ItemKey::new(&namespace, source).ok()?)))
                .collect();
            // A service deployed by an earlier release has no edition, and keeps running while nothing has changed.
            let known = snapshot.service(&service.service);
            let edition = known.map(|known| &known.spec.edition);
            // So does one that `docker service update --force` has restarted.
            let is_foreign = |edition: &&Option<String>| {
                edition
                    .as_ref()
                    .is_none_or(|edition| edition.starts_with(DockerRecord::FORCED))
            };
            if let Some(edition) = edition.filter(is_foreign)
                && !items.iter().any(|item| self.changed.contains(item))
            {
                service.spec.edition = service.spec.edition.take().or(edition.clone());
                continue;
            }
            for item in &items {
                if let Some(content) = self.now.get(item) {
                    service.spec.follow(&content.to_string());
                }
            }
        }
    }
}

/// The secrets and configs that replicas get.
pub(crate) fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = (ItemKind, &FileMount)> {
    let secrets = spec.secrets.iter().map(|mount| (ItemKind::Secret, mount));
    secrets.chain(spec.configs.iter().map(|mount| (ItemKind::Config, mount)))
}
