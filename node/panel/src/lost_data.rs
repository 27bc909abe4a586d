//! Offers to restore, in one step, the volumes that a project has lost with a node.

use std::collections::BTreeSet;

use dunlin_api::Volume;
use maud::{Markup, html};

use crate::frame::Frame;
use crate::volumes::counting;
use crate::words;

/// Whether services wait for a volume on a node that does not answer.
pub(crate) fn is_stranded(volume: &Volume) -> bool {
    !volume.used_by.is_empty() && counting(volume).is_some_and(|copy| !copy.reachable)
}

/// The time of its newest backup, if only that can bring the volume back.
fn restorable(volume: &Volume) -> Option<u64> {
    let has_standby = volume.standbys.iter().any(|standby| standby.reachable);
    volume
        .copies
        .iter()
        .filter_map(|copy| copy.backed_up)
        .max()
        .filter(|_| is_stranded(volume) && !has_standby)
}

pub(crate) struct LostData<'a> {
    /// At least one.
    volumes: Vec<&'a Volume>,
    /// Whether the project has no others.
    is_project: bool,
}

impl<'a> LostData<'a> {
    /// This volume and the others of its namespace and node, if it can be restored.
    pub(crate) fn with(volume: &Volume, all: &'a [Volume]) -> Option<Self> {
        restorable(volume)?;
        let node = |volume| counting(volume).map(|copy| copy.node);
        let project = all.iter().filter(|other| {
            other.volume.namespace() == volume.volume.namespace() && !other.used_by.is_empty()
        });
        let (volumes, others): (Vec<_>, Vec<_>) =
            project.partition(|other| restorable(other).is_some() && node(other) == node(volume));
        let is_project = others.iter().all(|other| other.volume.is_anonymous());
        (!volumes.is_empty()).then_some(Self {
            volumes,
            is_project,
        })
    }

    pub(crate) fn begins_with(&self, volume: &Volume) -> bool {
        self.volumes[0].volume == volume.volume
    }

    fn names(&self) -> Vec<String> {
        match self.is_project {
            true => vec![self.volumes[0].volume.namespace().to_owned()],
            false => self
                .volumes
                .iter()
                .map(|lost| lost.volume.to_string())
                .collect(),
        }
    }

    pub(crate) fn name(&self) -> String {
        words::list(&self.names(), 3)
    }

    pub(crate) fn command(&self) -> String {
        format!("dunlin backup restore {}", self.names()[0])
    }

    pub(crate) fn users(&self) -> String {
        let users: BTreeSet<_> = self.volumes.iter().flat_map(|lost| &lost.used_by).collect();
        words::list(&Vec::from_iter(users), 3)
    }

    pub(crate) fn button(&self, frame: &Frame) -> Markup {
        let first = &self.volumes[0].volume;
        let also = Vec::from_iter(
            self.volumes[1..]
                .iter()
                .map(|lost| lost.volume.local_name()),
        );
        let oldest = self
            .volumes
            .iter()
            .filter_map(|lost| restorable(lost))
            .min()
            .unwrap_or(0);
        html! {
            @if frame.person.may_write_in(first.namespace()) {
                details {
                    summary.button { "Restore" }
                    form method="post" action="/volumes" {
                        (frame.token())
                        input type="hidden" name="volume" value=(first);
                        input type="hidden" name="also" value=(also.join(","));
                        p {
                            "Restore " (self.name()) " from the backup made " (words::ago(frame.at, oldest))
                            "? Later writes stay unused, even if the host returns."
                        }
                        button.main name="do" value="replace" { "Yes, restore" }
                    }
                }
            }
        }
    }
}
