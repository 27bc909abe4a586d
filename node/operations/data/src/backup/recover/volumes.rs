//! Restores the volumes of a recovery, and records those that must wait.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{Backup, ErrorBody, RestoredVolume, SavedService};
use dunlin_base::Answer;
use dunlin_base::nodes::place;
use dunlin_base::streams::{Destination, Restore};
use dunlin_core::data::backups::{AwaitedVolumes, Stored, recovery::Plan};
use dunlin_core::data::history;
use dunlin_core::data::moves::home_for;
use dunlin_core::engine::Engine;
use dunlin_state::model::{INSTANCE_MARK, Lineage, ServiceKey, Slot, SlotId, VolumeId};
use tokio::io::AsyncWrite;

use super::{Run, all_needed_by, needed_by};
use crate::backup::restore::restore;
use crate::backup::state::Document;
use crate::backup::{names, note, patiently};
use crate::operations::backups::restore_on;
use crate::operations::volumes::heard;
use crate::saved_state::without_nodes;
use crate::volume::{failed, unanswered};

fn is_of_site(volume: &VolumeId) -> bool {
    volume.namespace().contains(INSTANCE_MARK)
}

/// The volumes that sites had, and that come back neither from a backup nor from a node that is here.
pub(super) fn unsaved(
    document: &Document,
    plan: &Plan<'_>,
    here: &BTreeMap<VolumeId, Lineage>,
) -> BTreeSet<VolumeId> {
    let saved = BTreeSet::from_iter(plan.sets.iter().flatten().map(|backup| &backup.volume));
    let is_needed = |volume: &VolumeId| {
        document.state.services.iter().any(|saved| {
            let at_site = ServiceKey::new(volume.namespace(), saved.service.name()).ok();
            at_site
                .filter(|user| user.template() == saved.service)
                .is_some_and(|service| {
                    let slot = SlotId {
                        service,
                        slot: Slot::Replica(0),
                    };
                    saved
                        .spec
                        .volumes
                        .iter()
                        .any(|mount| mount.pinning(&slot).as_ref() == Some(volume))
                })
        })
    };
    let known = document.volumes.iter().flat_map(BTreeMap::keys);
    let lost = known.filter(|volume| {
        is_of_site(volume)
            && !saved.contains(volume)
            && !here.contains_key(volume)
            && !plan.lacks.contains_key(volume)
    });
    lost.filter(|volume| is_needed(volume)).cloned().collect()
}

impl Run<'_> {
    pub(super) fn describe_unsaved(&self) -> Option<String> {
        let site = self.unsaved.first()?.namespace();
        Some(format!(
            "no target has a backup of {}, so each of these sites waits for its device; add the target that has one and recover again, or let a site begin empty as in `dunlin config rm {site}/{}`",
            names(&Vec::from_iter(self.unsaved.iter().cloned())),
            AwaitedVolumes::NAME
        ))
    }

    pub(super) async fn restore_volumes(
        &mut self,
        sets: &[Vec<&Stored>],
        services: &[SavedService],
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), ErrorBody> {
        let trust = self
            .server
            .engine
            .ask(|engine| (*engine.desired().trust).clone());
        let (mut trust, me) = (trust.await.map_err(unanswered)?, self.server.node);
        self.assumed
            .iter()
            .for_each(|setting| trust.settings.assume(setting));
        let mut awaited = BTreeSet::new();
        for set in sets {
            let volumes = Vec::from_iter(set.iter().map(|backup| backup.volume.clone()));
            awaited.extend(volumes.clone());
            if volumes
                .iter()
                .all(|volume| trust.may_run(me, volume.namespace()))
            {
                let home = self.home_of(&volumes, services).await?;
                self.restore(self.listing.backups_of(set), &home, to).await;
                continue;
            }
            // The other sites run while one waits for its device.
            for volume in volumes.into_iter().filter(|volume| !is_of_site(volume)) {
                let text = format!(
                    "{} is not in the pool of volume {volume}; once a host of that pool has joined, run `dunlin backup restore {}`, and `dunlin start` its services",
                    self.server.name,
                    volume.namespace()
                );
                self.lacks.insert(volume, text);
            }
        }
        if let Some(volume) = awaited.iter().find(|volume| is_of_site(volume)) {
            let site = volume.namespace();
            self.report.notes.push(format!("each site waits for its data: once it has joined, restore it as in `dunlin backup restore {site}`, or keep a surviving device's data with `dunlin volume promote {site} --node NODE --force`"));
        }
        let is_saved = |volume: &&VolumeId| self.listing.catalog.of(volume).next().is_some();
        awaited.extend(
            self.lacks
                .keys()
                .filter(is_saved)
                .chain(&self.unsaved)
                .cloned(),
        );
        for restored in &self.report.volumes {
            awaited.remove(&restored.volume);
        }
        self.report.lacking.extend(self.lacks.values().cloned());
        self.note_moments();
        patiently(
            to,
            self.propose(AwaitedVolumes::record(&awaited, self.until)),
        )
        .await
    }

    /// Says where a later backup of one part of a project has replaced that of the whole.
    fn note_moments(&mut self) {
        let times = BTreeMap::from_iter(
            self.report
                .volumes
                .iter()
                .map(|one| (&one.volume, one.backup.at)),
        );
        for RestoredVolume { volume, backup, .. } in &self.report.volumes {
            if let Some(other) = backup
                .project
                .iter()
                .find(|other| times.get(other).is_some_and(|at| *at != backup.at))
            {
                self.report.notes.push(format!("{volume} and {other} were saved at different moments; `dunlin backup restore {} --at {}` takes both back to one", volume.namespace(), backup.id));
            }
        }
    }

    /// Holds back volumes whose scheduled backups are in a target that was not added: those found here may be old.
    pub(super) fn check_targets(
        &mut self,
        document: &Document,
        added: &BTreeMap<String, String>,
        here: &BTreeSet<VolumeId>,
    ) {
        let is_absent = |(name, address): &(&String, &String)| {
            !added.contains_key(*name) && !added.values().any(|known| known == *address)
        };
        // The only target is the one that had this state, under whatever name.
        let absent: BTreeMap<_, _> = document
            .targets
            .iter()
            .filter(is_absent)
            .filter(|_| document.targets.len() > 1)
            .collect();
        for (name, address) in &absent {
            self.report.notes.push(format!("the lost cluster also had the backup target {name} at {address}, which may have newer backups"));
        }
        for saved in &document.state.services {
            let named: BTreeSet<_> = saved
                .spec
                .policy
                .backups
                .values()
                .filter_map(|policy| policy.to.as_ref())
                .collect();
            for name in named.into_iter().filter(|name| !added.contains_key(*name)) {
                self.report.notes.push(format!(
                    "the scheduled backups of {} fail until a target is called {name}",
                    saved.service
                ));
                for volume in needed_by(saved)
                    .difference(here)
                    .filter(|_| absent.contains_key(name))
                {
                    let text = format!(
                        "volume {volume} was backed up to {name}; add that target and recover again, or take another backup with `dunlin backup restore {volume}`"
                    );
                    self.lacks.insert(volume.clone(), text);
                }
            }
        }
    }

    /// The node for a set of volumes: one that can run all services with data in their namespace, else those that use
    /// the set, else this node.
    async fn home_of(
        &self,
        volumes: &[VolumeId],
        services: &[SavedService],
    ) -> Result<Destination, ErrorBody> {
        let users_of = |is_meant: &dyn Fn(&VolumeId) -> bool| -> Vec<_> {
            let users = services.iter();
            users
                .filter(|saved| all_needed_by(saved, &self.anonymous).iter().any(is_meant))
                .map(|saved| (saved.service.clone(), without_nodes(saved.spec.clone())))
                .collect()
        };
        let namespace = volumes.first().map(VolumeId::namespace);
        let neighbours = users_of(&|volume| Some(volume.namespace()) == namespace);
        let users = users_of(&|volume| volumes.contains(volume));
        let chosen = self.server.engine.ask(move |engine| {
            let node = home_for(engine, &neighbours).or_else(|| home_for(engine, &users));
            place(engine, node.unwrap_or(engine.me().node), "")
        });
        chosen.await.map_err(unanswered)
    }

    async fn restore_at(
        &self,
        order: Restore,
        home: &Destination,
        to: &mut (impl AsyncWrite + Unpin),
    ) -> Result<Vec<RestoredVolume>, ErrorBody> {
        if home.node == self.server.node {
            return restore(self.server, &order, to).await;
        }
        let elsewhere = async {
            let restored = restore_on(self.server, self.caller, home, order).await?;
            let volumes: Vec<_> = restored.iter().map(|one| one.volume.clone()).collect();
            // The services that follow must not begin with empty volumes.
            let is_known = move |engine: &Engine| {
                let mut all = volumes.iter();
                all.all(|volume| history::active(engine, volume).is_some())
            };
            heard(self.server, is_known).await?;
            Answer::Ok(restored)
        };
        let restored = patiently(to, Box::pin(elsewhere)).await;
        restored.map_err(|failure| failure.0)
    }

    async fn restore(
        &mut self,
        mut set: Vec<Backup>,
        home: &Destination,
        to: &mut (impl AsyncWrite + Unpin),
    ) {
        let volumes: Vec<_> = set.iter().map(|backup| backup.volume.clone()).collect();
        let lacking = set
            .iter()
            .flat_map(|backup| &backup.with)
            .chain(&volumes)
            .find(|volume| self.lacks.contains_key(volume))
            .cloned();
        let restored = if let Some(other) = lacking {
            Err(failed(&format!("it belongs with volume {other}")))
        } else if self.is_dry {
            let planned = |backup: Backup| RestoredVolume {
                volume: backup.volume.clone(),
                node_name: home.name.clone(),
                files: backup.files,
                bytes: backup.bytes,
                backup,
                before: None,
                kept: false,
            };
            Ok(set.into_iter().map(planned).collect())
        } else {
            note(to, format!("restoring {}", names(&volumes))).await;
            let backup = Backup {
                foreign: false,
                ..set.remove(0)
            };
            let order = Restore {
                volume: backup.volume.clone(),
                backup,
                path: None,
                with: set,
            };
            self.restore_at(order, home, to).await
        };
        match restored {
            Ok(restored) => self.report.volumes.extend(restored),
            Err(body) => {
                for volume in volumes {
                    self.lacks.entry(volume).or_insert_with_key(|volume| {
                        format!("volume {volume} is not restored: {}", body.message)
                    });
                }
            }
        }
    }
}
