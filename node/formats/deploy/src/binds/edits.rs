//! Makes sure that an edit of a mounted file reaches its service, or stops the deploy.
//!
//! The first decision only lists offers. The nodes with the data compare them, and the second decision has their answers.

mod unsent;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{Seed, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::{
    Consent, HostVolume, PathComparison, PathOffer, PathSurvey, Risk, RiskKind, ServiceKey,
    VolumeId, overlap,
};
use serde::{Deserialize, Serialize};

use super::project_home::is_guarded;
use super::volumes::active_copy;
use crate::{Facts, Options, Refusal};

/// Git needs them to keep an empty folder.
const PLACEHOLDERS: [&str; 3] = [".gitkeep", ".keep", ".gitignore"];

/// What a deploy does about the mounted files of its checkout.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Edits {
    /// The nodes record these before the services are written.
    pub offers: Vec<PathOffer>,
    pub risks: Vec<Risk>,
    /// The volumes whose former paths on the caller's host have edits that this deploy deals with.
    pub settled: Vec<VolumeId>,
    /// The files of the caller's host that become configs and secrets: for each service, their paths and targets.
    pub copied: BTreeMap<ServiceKey, BTreeMap<String, String>>,
    /// The services that need new containers to see an edit.
    pub(crate) restarts: BTreeSet<ServiceKey>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PathAnswers {
    /// By path. A node that does not answer has none.
    pub comparisons: BTreeMap<String, PathComparison>,
    /// Its unused edits are those of the caller's host.
    pub survey: PathSurvey,
}

/// Keeps of the checkout what a deploy can use. It delivers no folder that a service writes to.
pub(super) fn narrow(facts: &mut Facts, project: &Project, snapshot: &Snapshot) {
    facts
        .checkouts
        .retain(|path, _| facts.sources.contains_key(path));
    let others = snapshot.services.iter().filter(|known| {
        known.service.namespace() == project.namespace
            && project.services.iter().all(|one| one.key != known.service)
    });
    let specs = project
        .services
        .iter()
        .map(|one| &one.spec)
        .chain(others.map(|known| &known.spec));
    let written = Vec::from_iter(
        specs
            .flat_map(|spec| spec.own_binds())
            .filter(|mount| !mount.read_only),
    );
    let is_placeholder =
        |name: &String| PLACEHOLDERS.contains(&name.rsplit('/').next().unwrap_or_default());
    for (path, checkout) in &mut facts.checkouts {
        checkout.folder.take_if(|folder| {
            !folder.is_small()
                || folder.files.keys().all(is_placeholder)
                || written.iter().any(|mount| overlap(&mount.source, path))
        });
        checkout
            .tracked
            .iter_mut()
            .for_each(|tracked| tracked.retain(|name, _| !is_placeholder(name)));
    }
}

pub(super) struct Planner<'a> {
    pub(super) options: &'a Options,
    pub(super) facts: &'a Facts,
    pub(super) snapshot: &'a Snapshot,
    pub(super) seeds: &'a [Seed],
    pub(super) notes: &'a mut Vec<String>,
    pub(super) edits: &'a mut Edits,
}

/// A volume, and the service that messages name for it.
struct Mounted {
    whole: HostVolume,
    service: ServiceKey,
    is_guarded: bool,
}

impl Planner<'_> {
    pub(super) fn plan(mut self, project: &mut Project) -> Result<(), Refusal> {
        let mut all = BTreeMap::new();
        for one in &project.services {
            for (mount, whole) in one
                .spec
                .volumes
                .iter()
                .filter_map(|mount| Some((mount, mount.part_of.as_deref()?)))
            {
                let rank = (
                    mount.source == whole.path,
                    !mount.read_only,
                    one.spec.job.is_none(),
                );
                if all.get(&whole.path).is_none_or(|(best, _)| *best < rank) {
                    all.insert(
                        whole.path.clone(),
                        (
                            rank,
                            Mounted {
                                whole: whole.clone(),
                                service: one.key.clone(),
                                is_guarded: is_guarded(&one.spec, &mount.source),
                            },
                        ),
                    );
                }
            }
        }
        for (_, mounted) in all.values() {
            self.volume(project, mounted)?;
        }
        for (key, path) in self
            .facts
            .answers
            .iter()
            .flat_map(|answers| &answers.survey.stale)
        {
            if project.services.iter().any(|one| one.key == *key)
                && self.edits.restarts.insert(key.clone())
            {
                self.notes.push(format!(
                    "{} restarts, because {path} was replaced after its start",
                    key.name()
                ));
            }
        }
        Ok(())
    }

    fn offer(&self, project: &Project, whole: &HostVolume) -> PathOffer {
        let node = active_copy(self.snapshot, &project.namespace, &whole.name)
            .map_or(whole.origin, |copy| copy.node);
        let users = project
            .services
            .iter()
            .filter(|one| one.spec.host_volumes().any(|own| own.path == whole.path));
        let mut checkout = self
            .facts
            .checkouts
            .get(&whole.path)
            .cloned()
            .unwrap_or_default();
        let spared = BTreeSet::from_iter(
            users
                .clone()
                .flat_map(|one| &one.spec.policy.mounts)
                .flat_map(|record| &record.spared),
        );
        let is_data = |name: &String| !spared.contains(&format!("{}/{name}", whole.path));
        checkout
            .tracked
            .iter_mut()
            .for_each(|tracked| tracked.retain(|name, _| is_data(name)));
        PathOffer {
            node,
            whole: whole.clone(),
            checkout,
            is_live: self.facts.sees(&whole.path)
                && self
                    .snapshot
                    .nodes
                    .iter()
                    .any(|one| one.this && one.id == node),
            services: users.map(|one| one.key.name().to_owned()).collect(),
            version: None,
        }
    }

    fn volume(&mut self, project: &mut Project, mounted: &Mounted) -> Result<(), Refusal> {
        let (mut offer, path) = (self.offer(project, &mounted.whole), &mounted.whole.path);
        let Some(answers) = &self.facts.answers else {
            self.edits
                .offers
                .extend(self.facts.sources.contains_key(path).then_some(offer));
            return Ok(());
        };
        let known = self.snapshot.services.iter().filter(|known| {
            known.service.namespace() == project.namespace
                && offer.services.contains(known.service.name())
        });
        let present = BTreeSet::from_iter(known.filter_map(|known| known.spec.delivered(path)));
        let found = self.usable(&offer, answers.comparisons.get(path), &present)?;
        offer.version = found.and_then(|found| self.version(mounted, &offer, found, &present));
        let name = &mounted.whole.name;
        let is_seeded = self.seeds.iter().any(|seed| seed.volume.name() == name)
            || mounted.whole.is_file()
                && active_copy(self.snapshot, &project.namespace, name).is_none();
        let tracked = found
            .filter(|_| !is_seeded)
            .map_or(&[][..], |found| &found.unsent);
        let others = self.unused_edits(&offer, found, &answers.survey);
        self.unsent(project, (mounted, &offer), tracked, &others);
        if let Some(found) = found.filter(|_| !answers.survey.stale.contains_key(&mounted.service))
        {
            self.arrived(mounted, &found.arrived);
        }
        let changes_files = offer.version.is_some()
            && found.is_some_and(|found| found.has_changes || !found.conflicts.is_empty());
        for one in project
            .services
            .iter_mut()
            .filter(|one| offer.services.contains(one.key.name()))
        {
            let before = self
                .snapshot
                .service(&one.key)
                .and_then(|known| known.spec.delivered(path));
            let Some(version) = offer
                .version
                .as_deref()
                .or(self.facts.delivered.get(path).map(String::as_str))
                .or(before)
            else {
                continue;
            };
            if changes_files || before.is_some_and(|before| before != version) {
                self.edits.restarts.insert(one.key.clone());
            }
            one.spec
                .policy
                .mounts
                .get_or_insert_default()
                .delivered
                .insert(path.clone(), version.to_owned());
        }
        if found.is_some() && (offer.version.is_some() || offer.checkout.tracked.is_some()) {
            self.edits.offers.push(offer);
        }
        Ok(())
    }

    fn node_name(&self, offer: &PathOffer) -> &str {
        let mut nodes = self.snapshot.nodes.iter();
        nodes
            .find(|node| node.id == offer.node)
            .map_or("its node", |node| &node.name)
    }

    /// The node's comparison, if it could make one. Fails if the deploy depends on it.
    fn usable<'c>(
        &self,
        offer: &PathOffer,
        found: Option<&'c PathComparison>,
        present: &BTreeSet<&str>,
    ) -> Result<Option<&'c PathComparison>, Refusal> {
        let path = &offer.whole.path;
        let node = self.node_name(offer);
        let must_send = !offer.is_live
            && offer.checkout.folder.iter().any(|folder| {
                present.is_empty() || !present.iter().all(|version| folder.is_version(version))
            });
        match found.map(|found| &found.fault) {
            Some(None) => Ok(found),
            Some(Some(fault)) if must_send || self.facts.is_node && !self.facts.sees(path) => Err(Refusal::new(format!("on {node}, {fault}; nothing was changed")).hint("if you have moved the project with its data, write 'x-dunlin: {home: DIRECTORY}' at the top of its file")),
            None if must_send => Err(Refusal::new(format!("{path} cannot be sent, because {node} does not answer; nothing was changed")).hint("bring that node back, or deploy the other services with --only")),
            Some(Some(_)) | None => Ok(None),
        }
    }

    /// The version of a folder that this deploy delivers.
    fn version(
        &mut self,
        mounted: &Mounted,
        offer: &PathOffer,
        found: &PathComparison,
        present: &BTreeSet<&str>,
    ) -> Option<String> {
        let (folder, path) = (offer.checkout.folder.as_ref()?, &offer.whole.path);
        let (conflicts, changes_files) = (
            listed(&found.conflicts),
            found.has_changes || !found.conflicts.is_empty(),
        );
        let message = format!(
            "the deploy would replace {conflicts} in {path}, where the node has content of its own, and keep that aside"
        );
        let risk = Risk::warning(RiskKind::OtherData, path, message);
        let needs_consent = !found.conflicts.is_empty() || changes_files && present.is_empty();
        if !mounted.is_guarded
            && needs_consent
            && !Consent::default()
                .and(&self.options.accept, false)
                .names(&risk.name())
        {
            self.notes.push(format!("warning: {} is not sent, so its edits have no effect; `--accept {}` sends it, and keeps the node's files aside", self.facts.local(path), risk.name()));
            return None;
        }
        if !found.conflicts.is_empty() {
            self.edits.risks.push(
                risk.needing_consent("to keep the node's change, deploy in the project's home on that node, or fetch the files with `dunlin cp` and deploy them unchanged"),
            );
        }
        if !found.staying.is_empty() {
            self.notes.push(format!(
                "{path} keeps the node's own {}",
                listed(&found.staying)
            ));
        }
        let same = present
            .iter()
            .find(|version| !changes_files && folder.is_version(version));
        Some(same.map_or_else(
            || folder.version_after(present.first().copied()),
            ToString::to_string,
        ))
    }

    /// The files that were edited on the caller's host after the data had left, and that the deploy neither delivers nor compares.
    fn unused_edits(
        &mut self,
        offer: &PathOffer,
        found: Option<&PathComparison>,
        survey: &PathSurvey,
    ) -> Vec<String> {
        let (path, mut all) = (&offer.whole.path, survey.unused_edits.iter());
        let Some((volume, files)) =
            all.find(|(volume, _)| volume.name() == offer.whole.name && self.facts.sees(path))
        else {
            return Vec::new();
        };
        self.edits.settled.push(volume.clone());
        let stays =
            |name: &str| found.is_some_and(|found| found.staying.iter().any(|own| own == name));
        let is_compared = |name: &str| {
            offer.version.is_some() && !stays(name)
                || offer
                    .checkout
                    .tracked
                    .iter()
                    .any(|tracked| tracked.contains_key(name))
        };
        let names = files
            .iter()
            .filter_map(|file| Some(file.strip_prefix(path)?.trim_start_matches('/')));
        names
            .filter(|name| !is_compared(name))
            .map(str::to_owned)
            .collect()
    }
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(5) {
        Some((first, [_, ..])) => format!("{} and others", first.join(", ")),
        _ => names.join(", "),
    }
}
