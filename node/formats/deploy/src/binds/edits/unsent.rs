//! Names the edits in writable mounts, which no deploy delivers, and the steps that bring them to their services.

use std::path::Path;

use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::{PathOffer, Risk, RiskKind, ServiceKey};

use super::{Mounted, Planner, listed};

impl Planner<'_> {
    /// `tracked` are files that git tracks, and `others` those that were edited after the data had left this host.
    pub(super) fn unsent(
        &mut self,
        project: &Project,
        (mounted, offer): (&Mounted, &PathOffer),
        tracked: &[String],
        others: &[String],
    ) {
        let (Mounted { service, whole, .. }, names) = (mounted, [tracked, others].concat());
        if names.is_empty() {
            return;
        }
        let local = self.facts.local(&whole.path);
        let files = Vec::from_iter(names.iter().map(|name| within(local, name)));
        let is_deleted = |name: &String| {
            let mut present = offer.checkout.tracked.iter();
            name.ends_with('.')
                || tracked.contains(name) && !present.any(|all| all.contains_key(name))
        };
        let is_deployed = self
            .snapshot
            .services
            .iter()
            .any(|known| known.spec.mounts_part_of(&whole.path));
        let steps = Vec::from_iter(names.iter().zip(&files).map(|(name, file)| {
            let path = within(&whole.path, name);
            let mut usable = project
                .services
                .iter()
                .filter(|one| !is_deployed || self.snapshot.service(&one.key).is_some());
            let mount = usable.find_map(|one| Some((&one.key, writable_at(one, &path)?)));
            step(
                (!is_deleted(name)).then_some(file),
                mount,
                &format!("{path} on {}", self.node_name(offer)),
            )
        }));
        // The next deploy finds tracked files equal by itself.
        let accept = if others.is_empty() {
            ""
        } else {
            " --accept unsent-edit"
        };
        let by_hand = if is_deployed {
            format!(
                "{}, and then `dunlin deploy{accept}` and `dunlin restart --no-pull {service}`",
                listed(&steps)
            )
        } else {
            format!(
                "run `dunlin deploy --accept unsent-edit`, then {}, and then `dunlin restart --no-pull {service}`",
                listed(&steps)
            )
        };
        let fix = match offer.version {
            Some(_) => by_hand,
            None => {
                format!("if no service writes there, add ':ro' to its mounts; otherwise {by_hand}")
            }
        };
        // A checkout that lacks a colleague's commit looks the same as one that has deleted the file.
        let (change, fix) = match names.iter().all(is_deleted) {
            true => (
                "deletion",
                format!("if this checkout is behind, run `git pull`; {fix}"),
            ),
            false => ("edit", fix),
        };
        let message = format!(
            "the {change} of {} would not reach {service}, which has its own copy of that mount",
            listed(&files)
        );
        if mounted.is_guarded {
            let risk = Risk::new(RiskKind::UnsentEdit, &whole.path, message, fix);
            self.edits.risks.push(risk);
        } else {
            self.notes.push(format!("warning: {message}; {fix}"));
        }
    }

    /// Most programs read their settings only when they start.
    pub(super) fn arrived(&mut self, Mounted { service, whole, .. }: &Mounted, names: &[String]) {
        if !names.is_empty() {
            let files = Vec::from_iter(names.iter().map(|name| within(&whole.path, name)));
            self.notes.push(format!(
                "warning: a deploy restarts no service for the edit of {}; if {service} has to read it again, run `dunlin restart --no-pull {service}`",
                listed(&files)
            ));
        }
    }
}

/// Brings one file to a service's mount, or else to its `place` on the host. Without a file, it is deleted there.
fn step(file: Option<&String>, mount: Option<(&ServiceKey, String)>, place: &str) -> String {
    match (file, mount) {
        (Some(file), Some((key, target))) => format!("run `dunlin cp {file} {key}:{target}`"),
        (None, Some((key, target))) => {
            format!("delete the same at {target} with `dunlin exec {key}`")
        }
        (Some(file), None) => format!("copy {file} to {place}"),
        (None, None) => format!("delete the same at {place}"),
    }
}

/// The path at which `dunlin cp` can replace a host's file in this service. Engines fail at mounts within mounts.
fn writable_at(service: &ProjectService, path: &str) -> Option<String> {
    let mounts = || service.spec.volumes.iter();
    let mut around = mounts().filter(|mount| Path::new(path).starts_with(&mount.source));
    let mount = around
        .next()
        .filter(|mount| !mount.read_only && service.spec.job.is_none())?;
    let target = within(
        &mount.target,
        Path::new(path).strip_prefix(&mount.source).ok()?.to_str()?,
    );
    let is_alone = around.next().is_none()
        && mounts()
            .filter(|other| Path::new(&target).starts_with(&other.target))
            .count()
            == 1;
    is_alone.then_some(target)
}

fn within(folder: &str, name: &str) -> String {
    format!("{folder}/{name}").trim_end_matches('/').to_owned()
}
