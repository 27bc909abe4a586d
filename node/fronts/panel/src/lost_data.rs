//! Offers to recover, in one step, the volumes that a project has lost with a node.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::Verb;
use dunlin_api::{Volume, VolumeCopy, VolumeStandby};
use dunlin_model::{NodeId, ServiceKey};
use maud::{Html, html};

use crate::forms::hidden;
use crate::frame::Frame;
use crate::parts::volume_path;
use crate::volumes::counting;
use crate::words;

/// The volumes of one namespace for which services wait, on one node that does not answer.
pub(crate) struct LostData<'a> {
    pub(crate) node: NodeId,
    pub(crate) host: &'a str,
    namespace: &'a str,
    volumes: Vec<(&'a Volume, Remedy<'a>)>,
}

#[derive(Clone, Copy)]
enum Remedy<'a> {
    Promote(&'a VolumeStandby),
    /// Data that a move or promotion has left on another node, with the latest time that it can have.
    Older(&'a VolumeCopy, u64),
    /// With the time of the newest backup.
    Restore(u64),
    None,
}

fn standby(volume: &Volume) -> Option<&VolumeStandby> {
    volume.standbys.iter().find(|standby| standby.reachable)
}

fn backed_up(volume: &Volume) -> Option<u64> {
    volume.copies.iter().filter_map(|copy| copy.backed_up).max()
}

/// The newest data that a reachable node has kept.
pub(crate) fn left_behind(volume: &Volume) -> Option<&VolumeCopy> {
    volume
        .copies
        .iter()
        .filter(|copy| copy.reachable && copy.used && !copy.counts && !copy.own)
        .max_by_key(|copy| copy.generation)
}

/// That data, unless a backup may be newer.
fn older(volume: &Volume) -> Option<(&VolumeCopy, u64)> {
    let (copy, active) = (left_behind(volume)?, counting(volume)?);
    let is_previous = copy.generation.saturating_add(1) == active.generation;
    backed_up(volume)
        .is_none_or(|at| is_previous && at < active.since)
        .then_some((copy, active.since))
}

/// A promotion takes all volumes of a service, so each of them needs a standby copy.
fn remedy<'a>(volume: &'a Volume, lost: &[&Volume]) -> Remedy<'a> {
    let together = lost.iter().filter(|other| {
        !other.is_scratch()
            && other
                .used_by
                .iter()
                .any(|user| volume.used_by.contains(user))
    });
    if let Some(standby) =
        standby(volume).filter(|_| together.clone().all(|other| standby(other).is_some()))
    {
        return Remedy::Promote(standby);
    }
    let is_whole = |node| {
        together
            .clone()
            .all(|other| older(other).is_some_and(|(copy, _)| copy.node == node))
    };
    match older(volume).filter(|(copy, _)| is_whole(copy.node)) {
        Some((copy, at)) => Remedy::Older(copy, at),
        None => backed_up(volume).map_or(Remedy::None, Remedy::Restore),
    }
}

impl<'a> LostData<'a> {
    pub(crate) fn all(volumes: &'a [Volume]) -> Vec<Self> {
        let mut groups = BTreeMap::<_, Vec<&Volume>>::new();
        for volume in volumes.iter().filter(|volume| !volume.used_by.is_empty()) {
            if let Some(copy) = counting(volume).filter(|copy| !copy.reachable) {
                groups
                    .entry((
                        copy.node,
                        copy.node_name.as_str(),
                        volume.volume.namespace(),
                    ))
                    .or_default()
                    .push(volume);
            }
        }
        let all = groups.into_iter().map(|((node, host, namespace), lost)| {
            // A replica makes its scratch space anew, and nothing waits for a lost node's part of a global service.
            let each = lost
                .iter()
                .filter(|volume| volume.copies.iter().all(|copy| !copy.own))
                .map(|volume| (*volume, remedy(volume, &lost)));
            let volumes = each
                .filter(|(volume, remedy)| !volume.is_scratch() || !matches!(remedy, Remedy::None))
                .collect();
            Self {
                node,
                host,
                namespace,
                volumes,
            }
        });
        all.filter(|lost| !lost.volumes.is_empty()).collect()
    }

    pub(crate) fn users(&self) -> Vec<&'a ServiceKey> {
        Vec::from_iter(BTreeSet::from_iter(
            self.volumes.iter().flat_map(|(volume, _)| &volume.used_by),
        ))
    }

    pub(crate) fn reason(&self) -> Html {
        html! {
            (words::list(&self.users(), 3)) " cannot start without the data on it. "
            @for (volume, _) in self.volumes.iter().filter(|(_, remedy)| matches!(remedy, Remedy::None)) {
                a href=(volume_path(&volume.volume)) { (volume.volume) }
                @if left_behind(volume).is_some() || standby(volume).is_some() { " has a copy, but not all volumes of its services do: start the host again, or see its history. " }
                @else { " has no copy to recover from: start the host again, or go on without its data. " }
            }
        }
    }

    pub(crate) fn command(&self) -> String {
        match self.volumes[0] {
            (volume, Remedy::Promote(_)) => format!("dunlin volume promote {}", volume.volume),
            (_, Remedy::Restore(_)) => format!("dunlin backup restore {}", self.namespace),
            (volume, Remedy::Older(..) | Remedy::None) => {
                format!("dunlin volume history {}", volume.volume)
            }
        }
    }

    /// Empty if nothing can be recovered, or not by this user.
    pub(crate) fn button(&self, frame: &Frame) -> Html {
        let age = |at| words::span(frame.at.saturating_sub(at));
        let volumes = self.volumes.iter();
        let seen: Vec<&str> = volumes
            .filter_map(|(volume, _)| volume.basis.as_deref())
            .collect();
        html! {
            @if frame.person.may(Verb::Data, self.namespace) && self.volumes.iter().any(|(_, remedy)| !matches!(remedy, Remedy::None)) {
                form.recover id={ "recover-" (self.namespace) "-" (self.node.short()) } method="post" action="/recover" {
                    (frame.token())
                    (hidden("seen", seen.join(",")))
                    details.ask {
                        summary.button.long { "Recover " (self.namespace) }
                        @for (volume, remedy) in &self.volumes {
                            p {
                                (volume.volume.local_name())
                                @match remedy {
                                    Remedy::Promote(standby) => {
                                        (hidden(&format!("promote:{}", volume.volume), standby.node))
                                        " goes on from its copy on " (words::plain(&standby.node_name)) ", which is " (age(standby.at)) " old."
                                    },
                                    Remedy::Older(copy, at) => {
                                        (hidden(&format!("promote:{}", volume.volume), copy.node))
                                        " goes on from its older copy on " (words::plain(&copy.node_name)) ", which is at least " (age(*at)) " old."
                                    },
                                    Remedy::Restore(at) => {
                                        (hidden(&format!("restore:{}", volume.volume), self.node))
                                        " comes back from its backup, which is " (age(*at)) " old."
                                    },
                                    Remedy::None => { " is not recovered, so its services keep waiting." },
                                }
                            }
                        }
                        p { strong { "You lose what was written since then." } " It stays unused on " (words::plain(self.host)) ", even if that host returns. Volumes of the project that were copied in the same pause go back too." }
                        button.main name="do" value="recover" { "Yes, recover" }
                    }
                }
            }
        }
    }
}
