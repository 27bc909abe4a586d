//! The secrets and configs of a file. They are created before the services, and new content replaces the replicas that
//! read it at startup.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::DeployRequest;
use dunlin_api::{DeployService, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::DockerRecord;
use dunlin_state::model::{
    Consent, ContentId, FileMount, ItemKey, ItemKind, RiskKind, ServiceKey, ServiceSpec,
    template_namespace,
};

use crate::Facts;
use crate::Refusal;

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

    /// A secret or config has one content for all revisions, so new content passes every stage of an update.
    pub(crate) fn check_stages(
        &self,
        request: &DeployRequest,
        snapshot: &Snapshot,
        notes: &mut Vec<String>,
    ) -> Result<(), Refusal> {
        for service in &request.services {
            let Some(known) = snapshot.service(&service.service) else {
                continue;
            };
            check_sites_own(service, &known.spec, snapshot)?;
            let mut items = known.spec.item_sources().filter_map(|(kind, source)| {
                Some((
                    kind,
                    ItemKey::new(service.service.namespace(), source).ok()?,
                ))
            });
            let Some((kind, item)) = items.find(|item| self.changed.contains(item)) else {
                continue;
            };
            let text = format!(
                "new content of {kind} {item} reaches all replicas of {} at once, and no rollback undoes it",
                service.service
            );
            let is_rotated = |one: &dunlin_api::ItemSummary| {
                one.name == item && one.labels.contains_key(RiskKind::ROTATED_LABEL)
            };
            let hint = match kind == ItemKind::Secret && snapshot.secrets.iter().any(is_rotated) {
                true => {
                    "`dunlin secret update` has changed it since the last deploy: put that value into the files"
                }
                false => {
                    "give it a new name and keep its target, so that it changes with the update"
                }
            };
            let could_strand = known.spec.touches_network()
                && snapshot.roaming().any(|node| may_run_on(&known.spec, node));
            let label = service
                .spec
                .all_labels()
                .get("dunlin.accept")
                .cloned()
                .unwrap_or_default();
            let is_accepted = Consent::default()
                .and(&request.accept, false)
                .and(&label, false)
                .names(RiskKind::Unstaged.name());
            let is_staged = known.spec.policy.per.is_some() || service.canary.is_some();
            if !is_accepted && (could_strand || is_staged) {
                return Err(Refusal::new(text).hint(format!(
                    "{hint}; or pass --accept unstaged, in git as the label dunlin.accept=unstaged"
                )));
            }
            if service.canary.is_some() || service.spec.policy.defers_updates() {
                notes.push(format!("{text}; {hint}"));
            }
        }
        Ok(())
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
            // A service that was deployed without an edition keeps running while nothing has changed.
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

/// A site's own secret or config replaces the project's by its name, so a new name would take it away.
fn check_sites_own(
    new: &DeployService,
    old: &ServiceSpec,
    snapshot: &Snapshot,
) -> Result<(), Refusal> {
    let name = |mount: &FileMount| ServiceKey::place_of("", &mount.source).1.to_owned();
    for (kind, before) in mounts(old).filter(|_| old.policy.per.is_some()) {
        let mut same_place = mounts(&new.spec)
            .filter(|(other, mount)| *other == kind && mount.target() == before.target());
        let Some((before, after)) = same_place
            .next()
            .map(|(_, after)| (name(before), name(after)))
        else {
            continue;
        };
        let items = match kind {
            ItemKind::Secret => &snapshot.secrets,
            ItemKind::Config => &snapshot.configs,
        };
        let owners = |name: &str| {
            let keys = items
                .iter()
                .map(|item| &item.name)
                .filter(|key| key.name() == name);
            let project = new.service.namespace();
            BTreeSet::from_iter(
                keys.map(ItemKey::namespace)
                    .filter(|own| *own != project && template_namespace(own) == project),
            )
        };
        if let Some(site) = owners(&before).difference(&owners(&after)).next() {
            let text = format!(
                "{site} has its own {kind} {before}, and would get the project's {after} in its place"
            );
            let hint = format!(
                "first run `dunlin -n {site} {kind} create {after} FILE` for each such site, or `{kind} rm {before}` there"
            );
            return Err(Refusal::new(text).hint(hint));
        }
    }
    Ok(())
}

/// The secrets and configs that replicas get.
pub(crate) fn mounts(spec: &ServiceSpec) -> impl Iterator<Item = (ItemKind, &FileMount)> {
    let secrets = spec.secrets.iter().map(|mount| (ItemKind::Secret, mount));
    secrets.chain(spec.configs.iter().map(|mount| (ItemKind::Config, mount)))
}

/// Whether no constraint on names or labels keeps the service off the node.
fn may_run_on(spec: &ServiceSpec, node: &dunlin_api::Node) -> bool {
    spec.placement
        .constraints
        .iter()
        .all(|rule| match rule.key().strip_prefix("node.labels.") {
            Some(label) => rule.holds(node.labels.get(label).map(String::as_str)),
            None => rule.key() != "node.hostname" || rule.holds(Some(&node.name)),
        })
}
