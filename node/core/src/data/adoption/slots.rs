//! Compares the volumes of single replicas with those that Swarm has left for its slots. They are not taken over.

use dunlin_state::model::{Risk, RiskKind, ServiceKey, VolumeId};

use super::{Answers, EngineVolume, Wanted};
use crate::data::{history, node_name};
use crate::engine::Engine;

/// A deploy waits while each engine looks up several names for each slot.
const MAX_SLOTS: usize = 100;

/// Docker's front writes this word for `{{.Task.Slot}}`.
const SLOT: &str = "slot";

/// The names that Swarm may have given to the volume of its slot `number`. The reader of files leaves the template out
/// of the name, so there the number is assumed at the end, where it usually is.
fn names(name: &str, number: u32) -> impl Iterator<Item = String> {
    let filled = name
        .match_indices(SLOT)
        .map(move |(at, _)| format!("{}{number}{}", &name[..at], &name[at + SLOT.len()..]));
    filled.chain(["_", "-", ".", ""].map(|gap| format!("{name}{gap}{number}")))
}

/// Each replica's volume with each name that it may have in an engine.
pub(super) fn namesakes(wanted: &Wanted) -> impl Iterator<Item = (VolumeId, String)> {
    let (namespace, name) = (wanted.volume.namespace(), wanted.volume.name());
    wanted.slots.clone().take(MAX_SLOTS).flat_map(move |slot| {
        names(name, slot + 1).filter_map(move |theirs| {
            let owner = wanted.volume.replica()?.0.to_owned();
            Some((
                VolumeId::new(namespace, name, Some((owner, slot))).ok()?,
                theirs,
            ))
        })
    })
}

/// A volume that was restored by hand has no label, so its name decides.
fn is_meant(
    Wanted { service, spec, .. }: &Wanted,
    name: &str,
    found: &EngineVolume,
    is_confined: bool,
) -> bool {
    let project =
        spec.policy.project.as_ref().filter(|project| {
            !is_confined || ServiceKey::namespace_of(project) == service.namespace()
        });
    match &found.stack {
        Some(stack) => project == Some(stack),
        None => {
            spec.policy.docker.is_some() && !is_confined
                || project.is_some_and(|project| name.starts_with(&format!("{project}_")))
        }
    }
}

/// The same replica's volume under the name that the other front derives from the engine's name `theirs`.
fn twin(engine: &Engine, volume: &VolumeId, theirs: &str) -> Option<VolumeId> {
    let (_, slot) = volume.replica()?;
    let mut held = engine.volumes().into_iter().map(|copy| copy.held.volume);
    held.find(|other| {
        other != volume
            && other.namespace() == volume.namespace()
            && other.replica() == volume.replica()
            && names(other.name(), slot + 1).any(|name| name == theirs)
    })
}

/// The first replica that would start without data which an engine has for it.
pub(super) fn risk(
    engine: &Engine,
    wanted: &Wanted,
    answers: &Answers,
    is_confined: bool,
) -> Option<Risk> {
    let (message, fix) = namesakes(wanted).find_map(|(volume, name)| {
        let (node, found) = answers
            .iter()
            .filter_map(|(node, answer)| Some((*node, answer.as_ref()?.volumes.get(&name)?)))
            .filter(|(_, found)| is_meant(wanted, &name, found, is_confined))
            .max_by_key(|(_, found)| found.written)?;
        let node = node_name(engine, node);
        match (history::active(engine, &volume), twin(engine, &volume, &name)) {
            (None, Some(twin)) => Some((
                format!("{} starts with the empty volume {volume}, and its data stays behind in {twin}", wanted.service),
                format!("deploy with the other of `docker stack deploy` and `dunlin deploy`, which name this volume differently; or export {twin} and import it as {volume}"),
            )),
            (None, None) => Some((
                format!("{} starts with an empty volume, and its data stays behind in Docker's {name} on {node}", wanted.service),
                format!("bring in the data of each replica, as in `dunlin volume import {volume} -i FILE`, or run `docker volume rm {name}` against that engine"),
            )),
            (Some(own), _) => found.is_newer_than(&own).then(|| (
                format!("Docker's volume {name} on {node} has writes that the cluster's volume {volume} lacks"),
                format!("compare the two, since Swarm starts a slot empty on another host; then run `docker volume rm {name}` against that engine, or replace all of the cluster's data with `dunlin volume import --force {volume} -i FILE`"),
            )),
        }
    })?;
    Some(Risk::new(
        RiskKind::OtherData,
        wanted.volume.name(),
        message,
        fix,
    ))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_number_replaces_the_word_or_ends_the_name() {
        for (ours, theirs) in [
            ("shop_work", "shop_work_2"),
            ("shop_slot-pg", "shop_2-pg"),
            ("slots_slot", "slots_2"),
        ] {
            assert!(super::names(ours, 2).any(|name| name == theirs), "{ours}");
        }
    }
}
