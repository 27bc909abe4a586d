//! Makes sure that an edit of a mounted file reaches its service, or stops the deploy.
//!
//! The first decision only lists offers. The nodes with the data compare them, and the second decision has their answers.

mod unsent;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{Seed, Snapshot};
use dunlin_compose::Project;
use dunlin_state::model::{
    Consent, HostVolume, PathComparison, PathOffer, PathSurvey, Risk, RiskKind, ServiceKey,
    Tracking, VolumeId,
};
use serde::{Deserialize, Serialize};

use super::job_files::Writers;
use super::project_home::is_guarded;
use super::volumes::active_copy;
use crate::reruns::runs_at_deploy;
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
    /// The jobs whose files have changed in another way than by a delivery.
    pub(crate) reruns: BTreeSet<ServiceKey>,
}

impl Edits {
    pub(super) fn rerun(&mut self, job: ServiceKey, path: &str, notes: &mut Vec<String>) {
        let note = format!("{} runs again, because {path} has changed", job.name());
        if self.reruns.insert(job) {
            notes.push(note);
        }
    }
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
    let is_placeholder =
        |name: &String| PLACEHOLDERS.contains(&name.rsplit('/').next().unwrap_or_default());
    for (path, checkout) in &mut facts.checkouts {
        match Writers::of(path, project, snapshot) {
            Writers::Services => checkout.folder = None,
            Writers::Jobs(_) if is_read_by_service(path, project) => {
                // These are the results of a test on the caller's machine, and must not be served.
                if let Some(folder) = &mut checkout.folder {
                    folder.files.retain(|_, file| file.git != Tracking::Ignored);
                }
            }
            Writers::Jobs(_) | Writers::Nobody => {}
        }
        checkout
            .folder
            .take_if(|folder| !folder.is_small() || folder.files.keys().all(is_placeholder));
        checkout
            .tracked
            .iter_mut()
            .for_each(|tracked| tracked.retain(|name, _| !is_placeholder(name)));
    }
}

fn is_read_by_service(path: &str, project: &Project) -> bool {
    let mut specs = project.services.iter().map(|one| &one.spec);
    specs.any(|spec| spec.job.is_none() && spec.mounts_part_of(path))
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
    /// Whether jobs write to it, and nothing else does.
    is_of_jobs: bool,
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
                                is_of_jobs: matches!(
                                    Writers::of(&whole.path, project, self.snapshot),
                                    Writers::Jobs(_)
                                ),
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

    fn offer(&self, project: &Project, mounted: &Mounted) -> PathOffer {
        let whole = &mounted.whole;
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
        let mut nodes = self.snapshot.nodes.iter();
        let is_live = self.facts.sees(&whole.path) && nodes.any(|one| one.this && one.id == node);
        // What the jobs write would make a new version after each run.
        checkout.folder.take_if(|_| is_live && mounted.is_of_jobs);
        PathOffer {
            node,
            whole: whole.clone(),
            checkout,
            is_live,
            services: users.map(|one| one.key.name().to_owned()).collect(),
            version: None,
        }
    }

    fn volume(&mut self, project: &mut Project, mounted: &Mounted) -> Result<(), Refusal> {
        let mut offer = self.offer(project, mounted);
        let path = &mounted.whole.path;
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
        if let Some(found) = found.filter(|found| !found.arrived.is_empty()) {
            self.rerun_jobs(project, mounted, &offer);
            let is_stale = answers.survey.stale.contains_key(&mounted.service);
            let mut users = project.services.iter();
            if !is_stale && users.any(|one| one.key == mounted.service && one.spec.job.is_none()) {
                self.arrived(mounted, &found.arrived);
            }
        }
        let changes_files = offer.version.is_some()
            && found.is_some_and(|found| changes_files(mounted, &offer, found, &present));
        self.assign_version(project, mounted, &offer, changes_files);
        if found.is_some() && (offer.version.is_some() || offer.checkout.tracked.is_some()) {
            self.edits.offers.push(offer);
        }
        Ok(())
    }

    /// Repeats the jobs that mount a folder whose tracked files have changed on its node.
    fn rerun_jobs(&mut self, project: &Project, mounted: &Mounted, offer: &PathOffer) {
        // A job may have written them itself, which only their times show.
        if offer.is_live && mounted.is_of_jobs {
            return;
        }
        let users = project.services.iter();
        for job in users.filter(|one| offer.services.contains(one.key.name())) {
            if runs_at_deploy(&job.spec) && self.snapshot.service(&job.key).is_some() {
                self.edits
                    .rerun(job.key.clone(), &mounted.whole.path, self.notes);
            }
        }
    }

    /// Names the version of the folder with which its services start. What jobs write to is data to the other services,
    /// and restarts none of them.
    fn assign_version(
        &mut self,
        project: &mut Project,
        mounted: &Mounted,
        offer: &PathOffer,
        changes_files: bool,
    ) {
        let path = &mounted.whole.path;
        for one in project.services.iter_mut().filter(|one| {
            offer.services.contains(one.key.name())
                && (!mounted.is_of_jobs || runs_at_deploy(&one.spec))
        }) {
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
        let conflicts = listed(&found.conflicts);
        let changes_files = changes_files(mounted, offer, found, present);
        let message = format!(
            "the deploy would replace {conflicts} in {path}, where the node has content of its own, and keep that aside"
        );
        let fix = "to keep the node's change, deploy in the project's home on that node, or fetch the files with `dunlin cp` and deploy them unchanged";
        let risk = Risk::new(RiskKind::OtherData, path, message, fix);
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
            self.edits.risks.push(risk);
        }
        if !found.staying.is_empty() && (changes_files || !mounted.is_of_jobs) {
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

/// Whether a delivery would change the folder. It is no change that a job has moved or deleted a file of its version.
fn changes_files(
    mounted: &Mounted,
    offer: &PathOffer,
    found: &PathComparison,
    present: &BTreeSet<&str>,
) -> bool {
    let mut folder = offer.checkout.folder.iter();
    let is_delivered = mounted.is_of_jobs
        && folder.any(|folder| present.iter().any(|version| folder.is_version(version)));
    found.has_changes && !is_delivered || !found.conflicts.is_empty()
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(5) {
        Some((first, [_, ..])) => format!("{} and others", first.join(", ")),
        _ => names.join(", "),
    }
}
