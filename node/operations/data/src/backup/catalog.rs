//! Records the origin of backups in restic's tags, and lists the backups of targets.

use std::collections::BTreeMap;

use dunlin_api::{Backup, ErrorBody, ErrorCode, RestoreOrder};
use dunlin_backup::Backup as Snapshot;
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Failure};
use dunlin_core::data::backups::{Catalog, Stored, awaited_moment};
use dunlin_core::engine::Engine;
use dunlin_core::services::backups::automatic::is_automatic;
use dunlin_state::model::{Lineage, VolumeId, Wanted};
use dunlin_state::windows::in_words;
use futures::future::join_all;

use super::relay::{self, Request};
use crate::Data;
use crate::volume::failed;

pub(super) const DUE: &str = "due=";
pub(super) const CLUSTER: &str = "from=";
pub(super) const LINEAGE: &str = "lineage=";
pub(super) const PROGRESS: &str = "progress=";
pub(super) const PROJECT: &str = "project=";
pub(super) const REVISION: &str = "revision=";
pub(super) const NODE: &str = dunlin_backup::Subject::OWNER;
pub(super) const WHY: &str = "why=";
pub(super) const WITH: &str = "with=";
pub(super) const SAFETY: &str = "safety";

pub(super) fn tagged<'a>(snapshot: &'a Snapshot, key: &'a str) -> impl Iterator<Item = &'a str> {
    snapshot
        .tags
        .iter()
        .filter_map(move |tag| tag.strip_prefix(key))
}

/// Any member can write tags, so only a plain word is shown.
pub(super) fn cluster_of(snapshot: &Snapshot) -> Option<String> {
    let name = tagged(snapshot, CLUSTER).next()?;
    Some(
        name.chars()
            .filter(char::is_ascii_alphanumeric)
            .take(32)
            .collect(),
    )
}

/// Converts a snapshot to its API form; `None` if it is not a backup of a volume.
pub(super) fn shown(found: &Snapshot, target: &str) -> Option<Backup> {
    let volume: VolumeId = found.name.strip_prefix('/')?.parse().ok()?;
    let named = |key| {
        tagged(found, key)
            .filter_map(|name| format!("{}/{name}", volume.namespace()).parse().ok())
            .collect()
    };
    Some(Backup {
        with: named(WITH),
        project: named(PROJECT),
        before_update: tagged(found, REVISION).map(str::to_owned).collect(),
        volume,
        id: found.id.clone(),
        full_id: found.full_id.clone(),
        target: target.to_owned(),
        at: found.at,
        due: tagged(found, DUE).find_map(|due| due.parse().ok()),
        files: found.files,
        bytes: found.bytes,
        added: found.added,
        cluster: cluster_of(found),
        lineage: tagged(found, LINEAGE)
            .find_map(|text| text.parse().ok())
            .unwrap_or_default(),
        safety: tagged(found, WHY).any(|why| why == SAFETY),
        foreign: false,
        incomplete: false,
        removed: false,
        node: tagged(found, NODE).next().map(str::to_owned),
        verified: None,
        progress: tagged(found, PROGRESS).find_map(|text| text.parse().ok()),
    })
}

fn stored(backup: &Backup) -> Stored {
    Stored {
        volume: backup.volume.clone(),
        copy: backup.as_copy(),
        with: [&backup.with[..], &backup.project].concat(),
        due: backup.due,
        progress: backup.progress.clone(),
    }
}

/// The active line of each volume.
pub(super) fn active_lines(engine: &Engine) -> BTreeMap<VolumeId, Lineage> {
    let active = dunlin_core::data::active_copies(engine).filter(|copy| copy.held.used);
    active
        .map(|copy| (copy.held.volume.clone(), copy.held.lineage_on(copy.node)))
        .collect()
}

/// What targets hold.
#[derive(Default, Clone)]
pub(crate) struct Listing {
    /// The oldest first.
    pub(crate) backups: Vec<Backup>,
    pub(super) catalog: Catalog,
    /// Saved states, each with its target.
    pub(super) states: Vec<(String, Snapshot)>,
    pub(super) images: Vec<(String, Snapshot)>,
    /// Targets that cannot be read. Each text begins with the name and a colon.
    pub(crate) faults: Vec<String>,
    /// Single backups that cannot be read.
    pub(crate) skipped: Vec<String>,
}

impl Listing {
    /// Leaves out the backups that other nodes have made of their own data in the volumes of global services.
    pub(crate) fn of_node(mut self, name: &str) -> Self {
        self.backups
            .retain(|backup| backup.node.as_ref().is_none_or(|own| own == name));
        self.catalog = self.backups.iter().map(stored).collect();
        self
    }

    /// The same for a restore, which must not guess whose data a backup has if it names no node.
    pub(crate) fn only_of_node(mut self, name: &str) -> Self {
        self.backups.retain(|backup| backup.node.is_some());
        self.of_node(name)
    }

    /// Reads all targets, or one of them.
    pub(crate) async fn read(server: &Data, target: Option<&str>) -> Result<Self, ErrorBody> {
        let backups = &server.backups;
        let names = match target {
            Some(name) => vec![name.to_owned()],
            None => backups.names().await?,
        };
        let read = names.iter().map(|name| async move {
            match relay::is_needed(server, name) {
                true => relay::ask(server, name, Request::List).await,
                false => backups.list(&backups.target(name)?).await,
            }
        });
        let mut all = Self::default();
        let unused = server
            .engine
            .ask(crate::targets::unused)
            .await
            .unwrap_or_default();
        for (name, read) in names.iter().zip(join_all(read).await) {
            match read {
                Ok((found, skipped)) => {
                    all.backups
                        .extend(found.iter().filter_map(|found| shown(found, name)));
                    let images = found
                        .iter()
                        .filter(|found| found.name == super::images::NAME);
                    all.images
                        .extend(images.map(|image| (name.clone(), image.clone())));
                    let states = found
                        .into_iter()
                        .filter(|found| found.name == super::state::NAME);
                    all.states.extend(states.map(|state| (name.clone(), state)));
                    all.skipped
                        .extend(skipped.iter().map(|text| format!("{name}: {text}")));
                }
                Err(body) if target.is_some() => return Err(body),
                Err(_away) if unused.contains(name) => {}
                Err(body) => all.faults.push(format!("{name}: {}", body.message)),
            }
        }
        if server.engine.is_leaf().await {
            let mut found = std::mem::take(&mut all.backups);
            let own = server.engine.ask(move |engine| {
                found.retain(|backup| engine.sees_backup(&backup.volume, backup.node.as_deref()));
                found
            });
            (all.backups, all.states) = (own.await.unwrap_or_default(), Vec::new());
        }
        all.backups.sort_by_key(|backup| backup.at);
        all.catalog = all.backups.iter().map(stored).collect();
        let own = server.info.cluster.to_string();
        for backup in &mut all.backups {
            backup.incomplete = !all.catalog.is_complete(&stored(backup));
            backup.foreign = backup
                .cluster
                .as_ref()
                .is_some_and(|cluster| *cluster != own);
        }
        Ok(all)
    }

    pub(super) fn backups_of(&self, chosen: &[&Stored]) -> Vec<Backup> {
        let find = |chosen: &&Stored| {
            let first = self
                .backups
                .partition_point(|backup| backup.at < chosen.copy.at);
            self.backups[first..]
                .iter()
                .find(|backup| backup.id == chosen.copy.id && backup.target == chosen.copy.place)
        };
        chosen.iter().filter_map(find).cloned().collect()
    }

    /// The backup with this id or prefix, and then the rest of its set.
    pub(crate) fn set_of(&self, volume: &VolumeId, id: &str) -> Answer<Vec<Backup>> {
        let fits = |backup: &&Backup| {
            backup.volume == *volume && !id.is_empty() && backup.full_id.starts_with(id)
        };
        let found: BTreeMap<_, _> = self
            .backups
            .iter()
            .filter(fits)
            .map(|backup| (&*backup.full_id, backup))
            .collect();
        if found.len() > 1 {
            let ids = Vec::from_iter(found.into_keys().take(8)).join(", ");
            return Err(Failure::new(
                ErrorCode::BadRequest,
                format!("several backups begin with '{id}': {ids}"),
            ));
        }
        let found = found
            .into_values()
            .next()
            .ok_or_else(|| self.absent(volume, "such"))?;
        Ok(self.backups_of(&self.catalog.set(&stored(found))))
    }

    /// The backups that an order asks for, that of `volume` first.
    pub(crate) async fn choose(
        &self,
        server: &Data,
        volume: &VolumeId,
        order: &RestoreOrder,
    ) -> Answer<Vec<Backup>> {
        let mut set = match order.id.as_deref().filter(|id| !id.is_empty()) {
            Some(id) => self.set_of(volume, id)?,
            None => {
                let asked = volume.clone();
                let awaited = server
                    .engine
                    .ask(move |engine| awaited_moment(engine, &asked));
                self.newest(server, volume, order.at.or(awaited.await?))
                    .await?
            }
        };
        // The other services of the project may be on other nodes, and get requests of their own.
        let others = set
            .first()
            .map(|named| named.project.clone())
            .unwrap_or_default();
        set.retain(|backup| !others.contains(&backup.volume));
        if !order.set {
            set.truncate(1);
        } else if let Some(part) = set.iter().find(|backup| backup.incomplete) {
            let text = format!(
                "backup {} is part of a set of volumes that is not complete",
                part.id
            );
            return Err(Failure(failed(&text).with_hint(
                "choose another; `dunlin backup restore --only` takes this volume alone",
            )));
        }
        Ok(set)
    }

    async fn newest(
        &self,
        server: &Data,
        volume: &VolumeId,
        until: Option<u64>,
    ) -> Answer<Vec<Backup>> {
        let lines = server.engine.ask(active_lines).await?;
        let (cluster, now) = (server.info.cluster.to_string(), Some(wall_millis()));
        let wanted = |volume: &VolumeId| Wanted {
            // A line that is active on one node says nothing about the data of another.
            active: lines.get(volume).filter(|_| {
                self.backups
                    .iter()
                    .all(|backup| backup.volume != *volume || backup.node.is_none())
            }),
            cluster: Some(&cluster),
            until,
            now,
        };
        let set = self.backups_of(&self.catalog.choose_set(volume, wanted)?);
        let has_parts = self
            .backups
            .iter()
            .any(|backup| backup.volume == *volume && backup.incomplete);
        let newest = set
            .first()
            .ok_or_else(|| self.absent(volume, if has_parts { "complete" } else { "such" }))?;
        if let Some(fault) = self.fault_for(server, std::slice::from_ref(volume)).await? {
            let text = format!(
                "a target that cannot be read may have a newer backup of volume {volume}: {fault}"
            );
            let hint = format!(
                "`--from {}` takes the backup of {}",
                newest.target,
                in_words(newest.at)
            );
            return Err(Failure(failed(&text).with_hint(hint)));
        }
        Ok(set)
    }

    /// The first unreadable target that may have a newer backup of these volumes. Their nodes say whether an automatic
    /// one has.
    pub(crate) async fn fault_for(
        &self,
        server: &Data,
        volumes: &[VolumeId],
    ) -> Answer<Option<String>> {
        let mut faults = self.faults.clone();
        let volumes = volumes.to_vec();
        let found = server.engine.ask(move |engine| {
            let copies = engine.volumes().into_iter();
            let own = copies.filter(|copy| copy.counts && volumes.contains(&copy.held.volume));
            let last: Vec<String> = own
                .filter_map(|copy| Some(copy.held.backup?.target))
                .collect();
            faults.retain(|fault| {
                let (name, _) = fault.split_once(':').unwrap_or_default();
                !is_automatic(engine.desired(), name) || last.iter().any(|one| one == name)
            });
            faults.into_iter().next()
        });
        Ok(found.await?)
    }

    fn absent(&self, volume: &VolumeId, kind: &str) -> Failure {
        let first = [format!("there is no {kind} backup of volume {volume}")];
        let text = [&first[..], &self.faults, &self.skipped]
            .concat()
            .join("; ");
        Failure(
            ErrorBody::new(ErrorCode::NoSuchItem, text)
                .with_hint("`dunlin backup ls` lists the backups"),
        )
    }
}
