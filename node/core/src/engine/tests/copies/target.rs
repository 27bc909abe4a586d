//! A backup target in memory that two clusters share.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{
    Cause, Choice, CopyKind, DataCopy, KeepBackups, Lineage, VolumeId, Wanted,
};

use super::site::{Done, Rows, Site, volumes};
use crate::data::backups::recovery::{Lost, Recovery};
use crate::data::backups::{Catalog, Stored, expired};
use crate::data::switch::Content;
use crate::data::{VolumeError, history};

type Lines = BTreeMap<VolumeId, Lineage>;

#[derive(Default)]
pub(super) struct Target {
    pub(super) backups: BTreeMap<String, (Stored, Rows)>,
    states: Vec<(DataCopy, Lines)>,
}

fn lines(site: &Site, host: u8) -> Lines {
    volumes()
        .into_iter()
        .filter_map(|volume| Some((volume.clone(), history::active(site.engine(host), &volume)?)))
        .collect()
}

impl Target {
    fn catalog(&self) -> Catalog {
        self.backups
            .values()
            .map(|(stored, _)| stored.clone())
            .collect()
    }

    /// A scheduled backup with `keep: {last: 2}`. Returns the id of one of its volumes.
    pub(super) fn save(&mut self, site: &Site, host: u8, cluster: &str) -> String {
        let (at, lines) = (site.wall(), lines(site, host));
        let id = format!("{cluster} {at} {host}");
        let state = DataCopy {
            id: id.clone(),
            kind: CopyKind::Backup,
            place: "t".into(),
            cluster: Some(cluster.into()),
            lineage: Lineage::default(),
            at,
        };
        for (volume, line) in &lines {
            let copy = DataCopy {
                id: format!("{id} {volume}"),
                lineage: line.clone(),
                ..state.clone()
            };
            let with = lines
                .keys()
                .filter(|other| *other != volume)
                .cloned()
                .collect();
            let rows = site.disks[&host].data[volume].clone();
            self.backups.insert(
                copy.id.clone(),
                (
                    Stored {
                        volume: volume.clone(),
                        copy,
                        with,
                        due: Some(at),
                        progress: None,
                    },
                    rows,
                ),
            );
        }
        self.states.push((state, lines.clone()));
        let keep = KeepBackups {
            last: Some(2),
            ..KeepBackups::default()
        };
        let retention = lines
            .into_iter()
            .map(|(volume, line)| (volume, (line, Some(keep))))
            .collect();
        for old in expired(&self.catalog(), &retention, cluster, at) {
            assert!(
                old.copy.id.starts_with(cluster),
                "{cluster} removes the backup '{}'",
                old.copy.id
            );
            self.backups.remove(&old.copy.id);
        }
        format!("{id} {}", volumes()[0])
    }

    /// Returns the id of the backup.
    pub(super) fn restore(
        &self,
        site: &mut Site,
        host: u8,
        cluster: &str,
        id: Option<&String>,
    ) -> Done<String> {
        let (catalog, lines) = (self.catalog(), lines(site, host));
        let wanted = |volume: &VolumeId| Wanted {
            active: lines.get(volume),
            cluster: Some(cluster),
            until: None,
            now: Some(site.wall()),
        };
        let set = match id {
            Some(id) => catalog.set(&self.backups[id].0),
            None => catalog.choose_set(&volumes()[0], wanted)?,
        };
        self.put(site, host, &set)
    }

    pub(super) fn recover(&self, site: &mut Site, cluster: &str) -> Done<String> {
        let (catalog, recovery) = (
            self.catalog(),
            Recovery {
                own: cluster,
                until: None,
                now: site.wall(),
            },
        );
        let states: Vec<_> = self.states.iter().map(|(state, _)| state.clone()).collect();
        let Choice::One(state) = recovery.state(&states, &catalog) else {
            return self.put(site, 0, &[]);
        };
        let active = self
            .states
            .iter()
            .find(|(other, _)| other == state)
            .map(|(_, lines)| lines);
        let plan = recovery.plan(
            &catalog,
            &Lost {
                state,
                active,
                needed: &BTreeSet::from(volumes()),
            },
            &Lines::new(),
        );
        assert!(
            plan.lacks.is_empty() || plan.sets.is_empty(),
            "recover takes part of a set"
        );
        self.put(site, 0, &plan.sets.concat())
    }

    fn put(&self, site: &mut Site, host: u8, set: &[&Stored]) -> Done<String> {
        let [data, _] = volumes();
        let first = set.first().ok_or(VolumeError::NoData(data))?;
        let changes = set.iter().map(|Stored { volume, copy, .. }| {
            (
                volume.clone(),
                Content::Active(Cause::Restore, Some((copy.lineage.clone(), Some(copy.at)))),
                Some(self.backups[&copy.id].1.clone()),
            )
        });
        site.switch(host, changes.collect())?;
        Ok(first.copy.id.clone())
    }
}
