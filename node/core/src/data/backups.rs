//! Decides about backups. This file retries failed ones, and keeps a service from starting on an empty volume although
//! a backup of it exists, as after the loss of all nodes.

mod catalog;
#[cfg(test)]
mod choice_tests;
pub mod finished;
pub mod holds;
mod keep;
pub mod records;
pub mod recovery;
mod sets;

use std::collections::BTreeMap;

use dunlin_state::desired::Command;
use dunlin_state::model::{
    BackupPolicy, ItemKind, ProjectKey, ServiceKey, Slot, SlotId, VolumeId, VolumeKind,
};

use super::VolumeError;
pub use crate::cluster::rollback::{RollbackRecord, RollbackState};
pub use crate::cluster::volumes::awaited::AwaitedVolumes;
use crate::engine::VolumeCopy;
use crate::services::backups::DueBackup;
pub use catalog::{Catalog, Stored};
pub use keep::{Retention, expired, retained};
pub use sets::{ProjectSet, due_verifications, saved_with, updated_projects, volumes_of};

/// The backoff doubles with each failure.
const FIRST_BACKOFF_MS: u64 = 60_000;
const MAX_BACKOFF_MS: u64 = 1_800_000;

/// Volumes with a failed backup, with the time of the next attempt and the backoff after it.
#[derive(Debug, Default)]
pub struct BackupRetries(BTreeMap<VolumeId, (u64, u64)>);

impl BackupRetries {
    /// Selects, from all due backups, those to attempt now.
    pub fn ready(&mut self, mut due: Vec<DueBackup>, now: u64) -> Vec<DueBackup> {
        self.0.retain(|v, _| due.iter().any(|due| due.volume == *v));
        due.retain(|due| self.0.get(&due.volume).is_none_or(|(at, _)| *at <= now));
        due
    }

    pub fn finish(&mut self, volume: VolumeId, is_ok: bool, now: u64) {
        let (_, backoff) = self.0.remove(&volume).unwrap_or((0, FIRST_BACKOFF_MS));
        if !is_ok {
            let next = MAX_BACKOFF_MS.min(backoff * 2);
            self.0.insert(volume, (now + backoff, next));
        }
    }
}

/// Volumes by namespace and name, each with its backup policy.
pub type NewVolumes = BTreeMap<String, Option<BackupPolicy>>;

/// The volumes of all replicas and instances of a service share this name.
fn name(volume: &VolumeId) -> String {
    format!(
        "{}/{}",
        dunlin_state::model::template_namespace(volume.namespace()),
        volume.name()
    )
}

/// The volumes that a deploy would create. Fails if it names a backup target that is not among `targets`.
pub fn new_volumes(
    commands: &[Command],
    existing: &[VolumeCopy],
    targets: &[String],
) -> Result<NewVolumes, VolumeError> {
    let mut new = NewVolumes::new();
    for command in commands {
        let Command::Deploy { service, spec, .. } = command else {
            continue;
        };
        let policies = &spec.policy.backups;
        let mut named = policies.values().filter_map(|policy| policy.to.as_ref());
        if let Some(absent) = named.find(|name| !targets.contains(name)) {
            return Err(VolumeError::NoTarget(absent.clone()));
        }
        let (service, slot) = (service.clone(), Slot::Replica(0));
        let first = SlotId { service, slot };
        for mount in &spec.volumes {
            if let Some(volume) = mount
                .pinning(&first)
                .filter(|v| v.kind() != VolumeKind::Anonymous)
            {
                let known = new.entry(name(&volume)).or_default();
                *known = known.take().or(policies.get(&mount.source).cloned());
            }
        }
    }
    for copy in existing {
        new.remove(&name(&copy.held.volume));
    }
    Ok(new)
}

/// Fails if a new volume has a backup, or may have one. Each of `backups` is a volume, a target and a time. Each of
/// `faults` begins with the name of an unreadable target and a colon.
pub fn check_no_backup(
    new: NewVolumes,
    backups: impl Iterator<Item = (VolumeId, String, u64)>,
    faults: &[String],
) -> Result<(), VolumeError> {
    let backups = backups.filter(|(volume, ..)| new.contains_key(&name(volume)));
    if let Some((volume, target, at)) = backups.max_by_key(|(.., at)| *at) {
        return Err(VolumeError::ExistingBackup(volume, target, at));
    }
    for (volume, policy) in new {
        let Some(policy) = policy else { continue };
        let prefix = policy.to.map(|to| format!("{to}: ")).unwrap_or_default();
        if let Some(fault) = faults.iter().find(|f| f.starts_with(&prefix)).cloned() {
            return Err(VolumeError::UnreadableTarget { volume, fault });
        }
    }
    Ok(())
}

/// Whether no node has the volume, and no service uses it or waits for it.
pub fn is_removed(engine: &crate::engine::Engine, volume: &VolumeId) -> bool {
    let (desired, cluster) = (engine.desired(), engine.cluster());
    // A site whose device is gone has no instances, so its template counts.
    let is_used = desired.services.iter().any(|(key, service)| {
        let at_site = service
            .is_template()
            .then(|| ServiceKey::new(volume.namespace(), key.name()).ok())
            .flatten();
        let user = at_site.filter(|instance| instance.template() == *key);
        volume.is_used_by(user.as_ref().unwrap_or(key), &service.spec.volumes)
    });
    !is_used
        && cluster.atlas().home(volume).is_none()
        && !AwaitedVolumes::has(desired, cluster, volume)
}

/// The moment to which a volume that waits is restored by default, so that it matches the rest of the recovery.
pub fn awaited_moment(engine: &crate::engine::Engine, volume: &VolumeId) -> Option<u64> {
    AwaitedVolumes::moment(engine.desired(), engine.cluster(), volume)
}

/// Removes the records of awaited volumes that are all back, so that a later volume of such a name may begin empty.
pub fn restored_records(engine: &crate::engine::Engine) -> Vec<Command> {
    let (desired, me) = (engine.desired(), engine.me().node);
    let over = AwaitedVolumes::all(desired, engine.cluster()).filter(|(key, open)| {
        open.is_empty() && desired.trust.role_of(me).may_write_in(key.namespace())
    });
    let removals = over.map(|(key, _)| Command::RemoveItem {
        kind: ItemKind::Config,
        item: key.clone(),
    });
    removals.collect()
}

/// The project's rollback with data, unless it is over.
pub fn open_rollback(
    engine: &crate::engine::Engine,
    project: &ProjectKey,
) -> Option<(RollbackRecord, RollbackState)> {
    let record = RollbackRecord::all(engine.desired()).find(|record| record.project == *project)?;
    let state = record.state(engine.desired(), engine.cluster());
    (state != RollbackState::Over).then_some((record, state))
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::{ServiceSpec, VolumeMount};

    use super::*;

    fn volume() -> VolumeId {
        "shop/data".parse().unwrap()
    }

    #[test]
    fn the_backoff_doubles_up_to_half_an_hour() {
        let due = DueBackup {
            volume: volume(),
            policy: BackupPolicy::default(),
            at: 0,
        };
        let (mut retries, mut attempts) = (BackupRetries::default(), Vec::new());
        for minute in 0..100 {
            for due in retries.ready(vec![due.clone()], minute * 60_000) {
                attempts.push(minute);
                retries.finish(due.volume, false, minute * 60_000);
            }
        }
        assert_eq!(attempts, [0, 1, 3, 7, 15, 31, 61, 91]);
    }

    #[test]
    fn a_deploy_creates_no_volume_that_may_have_a_backup() {
        let mut spec = Box::<ServiceSpec>::default();
        let policy = BackupPolicy {
            to: Some("nas".into()),
            ..BackupPolicy::default()
        };
        spec.policy.backups.insert("data".into(), policy);
        spec.volumes.push(VolumeMount {
            source: "data".into(),
            ..VolumeMount::default()
        });
        let deploy = [Command::Deploy {
            service: "shop/db".parse().unwrap(),
            spec,
            replicas: None,
        }];
        let check = |target: &str, times: &[u64], fault: &str| {
            let new = new_volumes(&deploy, &[], &[target.into()])?;
            let backups = times.iter().map(|at| (volume(), target.into(), *at));
            check_no_backup(new, backups, &[fault.into()])
        };
        assert_eq!(check("nas", &[], "s3: down"), Ok(()));
        assert!(check("nas", &[], "nas: down").is_err());
        assert_eq!(
            check("s3", &[], ""),
            Err(VolumeError::NoTarget("nas".into()))
        );
        let newest = VolumeError::ExistingBackup(volume(), "nas".into(), 2);
        assert_eq!(check("nas", &[1, 2], ""), Err(newest));
    }
}
