//! Compares the files of a deploy with the project's record.

use std::collections::BTreeSet;
use std::path::Path;

use dunlin_api::Snapshot;
use dunlin_compose::{Project, are_usual_names, normal_path};
use dunlin_state::model::{Risk, RiskKind};

use super::{FileRecord, NO_ENV_FILE, PROFILES, STDIN, variables};
use crate::{Facts, Kind, Options};

/// The record that a deploy leaves, and what it drops from the last one.
#[derive(Default)]
pub(crate) struct Settled {
    pub(crate) record: Option<FileRecord>,
    pub(crate) risks: Vec<Risk>,
}

/// `project` is as its files have it, with the services that the deploy does not select.
pub(crate) fn settle(
    project: &Project,
    options: &Options,
    facts: &Facts,
    snapshot: &Snapshot,
) -> Settled {
    let has_list = !project.origin.is_manifests && !project.sources.compose.is_empty();
    if !has_list || !matches!(options.kind, Kind::Project) {
        return Settled::default();
    }
    if facts.is_kept && !facts.is_commit {
        // A rollback or an edit of stored files names its change.
        return Settled {
            record: facts.record_of_kept.clone(),
            risks: Vec::new(),
        };
    }
    let active = project.services.iter().map(|service| &service.key);
    let defined = active.chain(project.origin.profiles.keys());
    let new = FileRecord {
        services: defined.map(|key| key.name().to_owned()).collect(),
        ..FileRecord::of(&project.sources, &options.listing)
    };
    let mut settled = match &facts.record {
        Some(old) if exists(project, snapshot) => Comparison {
            old,
            new: &new,
            project,
            options,
            snapshot,
        }
        .settle(),
        _ => Settled {
            record: Some(new),
            risks: Vec::new(),
        },
    };
    if facts.is_commit {
        // From now on the repository says which files the project has.
        settled.record = None;
        for risk in &mut settled.risks {
            risk.fix = "deploy a Compose file that includes it, or set its variables".to_owned();
        }
    }
    settled
}

/// Whether the project has services, or has left data behind.
fn exists(project: &Project, snapshot: &Snapshot) -> bool {
    let mut volumes = snapshot.volumes.iter();
    crate::ownership::has_made(&project.name, &project.namespace, snapshot)
        || volumes.any(|one| one.volume.namespace() == project.namespace)
}

struct Comparison<'a> {
    old: &'a FileRecord,
    new: &'a FileRecord,
    project: &'a Project,
    options: &'a Options,
    snapshot: &'a Snapshot,
}

impl Comparison<'_> {
    fn settle(&self) -> Settled {
        if self.is_beside() {
            let is_main = self.new.list.is_found == Some(true);
            return Settled {
                record: Some(if is_main { self.new } else { self.old }.clone()),
                risks: Vec::new(),
            };
        }
        let mut record = self.new.clone();
        let mut risks = self.compose_files();
        risks.extend(self.env_files(&mut record));
        risks.extend(self.profiles(&mut record));
        Settled {
            record: Some(record),
            risks,
        }
    }

    /// Whether the deploy only adds a file of further services, and leaves those of the recorded files as they are.
    fn is_beside(&self) -> bool {
        let first = self.old.list.compose.first();
        first.is_some_and(|first| self.is_present(first) && !self.is_used(first))
            && !self.options.remove_orphans
            && !self.old.services.is_empty()
            && self.old.services.is_disjoint(&self.new.services)
    }

    fn is_present(&self, name: &str) -> bool {
        self.options.listing.present.contains(name)
    }

    /// Whether a recorded name and a new one mean the same file: in two checkouts, or beside both.
    fn is_same(&self, old: &str, new: &str) -> bool {
        let path =
            |record: &FileRecord, name| normal_path(&Path::new(&record.list.folder).join(name));
        old == new || path(self.old, old) == path(self.new, new)
    }

    fn is_used(&self, old: &str) -> bool {
        let list = &self.new.list;
        let mut names = list.compose.iter().chain(&list.env_files);
        names.any(|new| self.is_same(old, new))
    }

    /// Whether a Compose file is gone, and a new one clearly takes its place.
    fn is_renamed(&self, old: &str, is_first: bool) -> bool {
        let recorded = &self.old.list.compose;
        let is_added = |new: &&String| !recorded.iter().any(|old| self.is_same(old, new));
        let names = &self.new.list.compose;
        let is_named = self.new.list.is_found == Some(false);
        let has_new_first = is_first && is_named && names.first().filter(is_added).is_some();
        let mut added = names.iter().filter(is_added);
        !self.is_present(old) && (has_new_first || added.any(|new| are_usual_names(old, new)))
    }

    fn compose_files(&self) -> Vec<Risk> {
        let recorded = &self.old.list.compose;
        let new = &self.new.list;
        if recorded.len() == 1 && new.compose.len() == 1 && new.is_found == Some(false) {
            // The command names the one file that takes the place of the other, so none is forgotten.
            return Vec::new();
        }
        let dropped = recorded
            .iter()
            .filter(|name| !self.is_used(name))
            .filter(|name| !self.is_renamed(name, recorded.first() == Some(name)));
        let fix = format!("deploy with `{}`", flags("-f", recorded));
        let risk = |name: &String| {
            let shown = if name == STDIN {
                "a file from standard input"
            } else {
                name
            };
            left_out(name, shown, fix.clone())
        };
        dropped.map(risk).collect()
    }

    /// A missing file whose variables are all set stays in the record, for the checkouts that have it.
    fn env_files(&self, record: &mut FileRecord) -> Vec<Risk> {
        let recorded = &self.old.list.env_files;
        let mut risks = Vec::new();
        let mut staying = Vec::new();
        for name in recorded.iter().filter(|name| *name != NO_ENV_FILE) {
            if self.is_used(name) {
                staying.push(name.clone());
            } else if self.is_present(name) {
                let fix = format!("deploy with `{}`", flags("--env-file", recorded));
                risks.push(left_out(name, &format!("the env file {name}"), fix));
            } else if let Some(risk) = self.missing(name) {
                risks.push(risk);
            } else {
                staying.push(name.clone());
            }
        }
        let names = &self.new.list.env_files;
        let used = names.iter().filter(|name| *name != NO_ENV_FILE);
        let has_new_file = used.clone().any(|name| !staying.contains(name));
        if !has_new_file && staying.len() > used.count() {
            for name in &staying {
                let variables = self.old.variables.get(name).cloned().unwrap_or_default();
                record.variables.entry(name.clone()).or_insert(variables);
            }
            record.list.env_files = staying;
            // The caller has not seen the missing files, and so does not vouch for them.
            record.list.chosen_by.clone_from(&self.old.list.chosen_by);
        }
        risks
    }

    /// The risk of an env file that the checkout lacks, unless the deploy has all that it needs of it.
    fn missing(&self, name: &str) -> Option<Risk> {
        let sources = &self.project.sources;
        let texts: Vec<String> = sources
            .files
            .values()
            .map(|bytes| variables::text_of(bytes))
            .collect();
        let is_set = |variable: &str| {
            let mut files = self.new.variables.values();
            let in_shell = sources.variables.get(variable);
            in_shell.is_some_and(|value| !value.is_empty())
                || files.any(|names| names.contains(variable))
        };
        let is_needed = |variable: &str| {
            variable == PROFILES
                || self.leaves_a_service(variable)
                || texts
                    .iter()
                    .any(|text| variables::is_used_in(text, variable))
        };
        let names = self.old.variables.get(name)?.iter().map(String::as_str);
        let unset: Vec<&str> = names
            .filter(|variable| !is_set(variable) && is_needed(variable))
            .collect();
        if unset.is_empty() {
            return None;
        }
        let unset = unset.join(", ");
        let message = format!(
            "the project was deployed with the env file {name}, which this deploy leaves out; nothing else sets {unset}"
        );
        let fix = format!("provide {name}, or set {unset} in the shell");
        Some(Risk::new(RiskKind::DroppedFile, name, message, fix))
    }

    /// A service may have the whole file as an optional `env_file`, and then names none of its variables.
    fn leaves_a_service(&self, variable: &str) -> bool {
        self.project.services.iter().any(|service| {
            let known = self.snapshot.service(&service.key);
            known.is_some_and(|known| known.spec.environment.contains_key(variable))
                && !service.spec.environment.contains_key(variable)
        })
    }

    fn profiles(&self, record: &mut FileRecord) -> Vec<Risk> {
        let recorded = &self.old.list.profiles;
        let mut risks = Vec::new();
        for profile in recorded {
            if record.list.profiles.contains(profile) {
                continue;
            }
            let idle = self.left_by(profile);
            // Selecting a service activates its profile for this deploy alone.
            let is_selected = self.options.choice.is_some()
                && self.project.origin.active_profiles.contains(profile);
            if is_selected || !idle.is_empty() && !self.options.listing.drops_profiles {
                record.list.profiles.push(profile.clone());
            } else if !idle.is_empty() {
                let message = format!(
                    "the project was deployed with the profile {profile}, which this deploy leaves out; deploys would no longer update {}",
                    idle.into_iter().collect::<Vec<_>>().join(", ")
                );
                let fix = format!("add `--profile {profile}`");
                risks.push(Risk::new(RiskKind::DroppedFile, profile, message, fix));
            }
        }
        risks
    }

    /// The deployed services of a profile that this deploy does not activate.
    fn left_by(&self, profile: &str) -> BTreeSet<&str> {
        let idle = self.project.origin.profiles.iter();
        idle.filter(|(_, own)| profile == "*" || own.iter().any(|own| own == profile))
            .filter(|(key, _)| self.snapshot.service(key).is_some())
            .map(|(key, _)| key.name())
            .collect()
    }
}

fn left_out(name: &str, shown: &str, fix: String) -> Risk {
    let message = format!("the project was deployed with {shown}, which this deploy leaves out");
    Risk::new(RiskKind::DroppedFile, name, message, fix)
}

fn flags(flag: &str, names: &[String]) -> String {
    let each: Vec<String> = names.iter().map(|name| format!("{flag} {name}")).collect();
    each.join(" ")
}
