//! Recovers a lost cluster into a new one: secrets, configs, volume data, then the services.
//!
//! What exists in the cluster stays, so a second run completes the first.

mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dunlin_api::{
    Backup, ErrorBody, RecoverOrder, Recovered, RestoredVolume, SavedService, SavedState,
};
use dunlin_base::Caller;
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::Restore;
use dunlin_core::data::backups::recovery::{Lost, Recovery};
use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{ImageRef, Mode, Slot, SlotId, VolumeId};

use tokio::io::AsyncWrite;
use tokio::task::spawn_blocking;

use super::catalog::active_lines;
use super::restore::restore;
use super::state::Document;
use super::{Listing, names, note, patiently, unknown};
use crate::Data;
use crate::saved_state::{adapt, deploy, items, plugin_note, propose, restore_images};
use crate::targets::addresses;
use crate::volume::{failed, unanswered};

struct Run<'a> {
    server: &'a Data,
    caller: &'a Caller,
    is_dry: bool,
    report: Recovered,
    /// The volumes that are not restored, each with the reason.
    lacks: BTreeMap<VolumeId, String>,
}

pub(super) async fn recover(
    server: &Data,
    order: &RecoverOrder,
    caller: &Caller,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<Recovered, ErrorBody> {
    let known = server.engine.ask(|engine| {
        (
            engine.desired().clone(),
            active_lines(engine),
            addresses(engine),
        )
    });
    let (desired, here, targets) = known.await.map_err(unanswered)?;
    if let Some(name) = order
        .target
        .as_ref()
        .filter(|name| !targets.contains_key(*name))
    {
        return Err(unknown(name));
    }
    let listing = patiently(to, Listing::read(server, None)).await?;
    if let Some(fault) = listing.faults.first() {
        let text = format!("a target that cannot be read may have newer backups: {fault}");
        return Err(failed(&text)
            .with_hint("try again, or go on without it after `dunlin backup target rm`"));
    }
    let (own, mut report) = (server.info.cluster.to_string(), Recovered::default());
    let mut recovery = Recovery {
        own: &own,
        until: order.at,
        now: wall_millis(),
    };
    let (state, document) = patiently(
        to,
        source::find(server, &listing, order, &mut recovery, &mut report),
    )
    .await?;
    note(to, source::describe(&state, &own)).await;
    report.lacking.extend(listing.skipped.iter().cloned());

    let needed = document.state.services.iter().flat_map(needed_by).collect();
    let lost = Lost {
        state: &state,
        active: document.volumes.as_ref(),
        needed: &needed,
    };
    let plan = recovery.plan(&listing.catalog, &lost, &here);
    let lacks = plan
        .lacks
        .into_iter()
        .map(|(volume, lack)| (volume, lack.to_string()));
    let mut run = Run {
        server,
        caller,
        is_dry: order.dry_run,
        report,
        lacks: lacks.collect(),
    };
    run.check_targets(&document, &targets, &here.into_keys().collect());
    let commands = items(&server.vault, &desired, &document.state)?;
    run.report.items = commands.len();
    patiently(to, run.propose(commands)).await?;
    for set in &plan.sets {
        run.restore(listing.backups_of(set), to).await;
    }
    run.report.lacking.extend(run.lacks.values().cloned());
    patiently(to, run.finish(document.state, &desired)).await?;
    Ok(run.report)
}

/// The volumes without which a service must not start.
fn needed_by(saved: &SavedService) -> BTreeSet<VolumeId> {
    let slots = (0..saved.replicas.max(1)).filter(|_| saved.spec.mode == Mode::Replicated);
    let slots = slots.map(|index| SlotId {
        service: saved.service.clone(),
        slot: Slot::Replica(index),
    });
    slots
        .flat_map(|slot| {
            saved
                .spec
                .volumes
                .iter()
                .filter_map(move |mount| mount.pinning(&slot))
        })
        .collect()
}

impl Run<'_> {
    async fn finish(&mut self, state: SavedState, desired: &Desired) -> Result<(), ErrorBody> {
        self.deploy(state.services, desired).await?;
        let images = state.images.filter(|_| !self.is_dry);
        let note = restore_images(&self.server.engine, images, self.caller).await?;
        self.report.notes.extend(note);
        Ok(())
    }

    async fn propose(&self, commands: Vec<Command>) -> Result<(), ErrorBody> {
        match self.is_dry {
            true => Ok(()),
            false => propose(&self.server.engine, commands, self.caller).await,
        }
    }

    /// Holds back volumes whose scheduled backups are in a target that was not added: those found here may be old.
    fn check_targets(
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

    async fn restore(&mut self, mut set: Vec<Backup>, to: &mut (impl AsyncWrite + Unpin)) {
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
                node_name: self.server.name.clone(),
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
            restore(
                self.server,
                &Restore {
                    volume: backup.volume.clone(),
                    backup,
                    path: None,
                    with: set,
                },
                to,
            )
            .await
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

    async fn deploy(
        &mut self,
        services: Vec<SavedService>,
        desired: &Desired,
    ) -> Result<(), ErrorBody> {
        let mut changes = Vec::new();
        for mut saved in services {
            let (service, needed) = (saved.service.clone(), needed_by(&saved));
            let known = desired.services.get(&service);
            if known.is_some_and(|known| known.running) {
                continue;
            }
            let restored = self
                .report
                .volumes
                .iter()
                .filter(|restored| needed.contains(&restored.volume));
            let moments: BTreeSet<_> = restored.map(|restored| restored.backup.at).collect();
            if moments.len() > 1 && saved.replicas <= 1 {
                self.report.notes.push(format!(
                    "the volumes of {service} were saved at different moments"
                ));
            }
            let absent = absent(self.server, &saved).await;
            if saved.running
                && (!absent.is_empty()
                    || needed.iter().any(|volume| self.lacks.contains_key(volume)))
            {
                saved.running = false;
                self.report.stopped.push(service.clone());
            }
            self.report.lacking.extend(absent);
            if known.is_none() {
                self.report.notes.extend(plugin_note(&saved));
                self.report
                    .notes
                    .extend(adapt(&self.server.engine, &mut saved).await?);
                changes.push((service, Vec::from(deploy(saved))));
            } else if saved.running && moments.is_empty() {
                self.report.notes.push(format!(
                    "{service} is here but stopped: `dunlin start {service}` starts it"
                ));
            } else if saved.running {
                changes.push((
                    service.clone(),
                    vec![Command::SetRunning {
                        service,
                        running: true,
                    }],
                ));
            }
        }
        let all = changes
            .iter()
            .flat_map(|(_, commands)| commands.clone())
            .collect();
        let is_done = self.propose(all).await.is_ok();
        for (service, commands) in changes {
            // One refused service must not keep the others away.
            if !is_done && let Err(body) = self.propose(commands).await {
                self.report.stopped.retain(|stopped| *stopped != service);
                self.report.lacking.push(format!(
                    "service {service} is not deployed: {}",
                    body.message
                ));
            } else {
                self.report.services.push(service);
            }
        }
        Ok(())
    }
}

/// Describes what a service needs, no backup has, and this host lacks.
async fn absent(server: &Data, saved: &SavedService) -> Vec<String> {
    let (service, image) = (&saved.service, &saved.spec.image);
    let mut paths: Vec<_> = saved
        .spec
        .host_files()
        .map(|mount| PathBuf::from(&mount.source))
        .collect();
    let empty = spawn_blocking(move || {
        paths.retain(|path| {
            !path.exists()
                || path
                    .read_dir()
                    .is_ok_and(|mut files| files.next().is_none())
        });
        paths
    });
    let describe = |path: &PathBuf| {
        format!(
            "{service} mounts {}, which is missing or empty on {}; backups hold no files of hosts, so copy them there",
            path.display(),
            server.name
        )
    };
    let mut absent: Vec<_> = empty
        .await
        .unwrap_or_default()
        .iter()
        .map(describe)
        .collect();
    if let Some(id) = ImageRef::new(image).local_id()
        && !server.runtimes.has_image(id).await
    {
        absent.push(format!(
            "no registry has the image {} of {service}; deploy its project again",
            ImageRef::shown(image)
        ));
    }
    absent
}
