//! `x-dunlin.backup` of a volume.

use dunlin_state::model::{BackupPolicy, KeepBackups, VerifyPolicy};

use crate::Scope;
use crate::fault::Position;
use crate::job::schedule;
use crate::read::View;
use crate::report::Report;
use crate::service::{Read, command};
use crate::support::{BACKUP_KEEP, BACKUP_VERIFY, VOLUME_BACKUP};

/// Maximum number of backups of one kind to keep: three years of daily backups.
const MAX_KEPT: u32 = 1_100;

#[derive(Debug, Clone)]
pub(super) struct Backup {
    pub(super) policy: BackupPolicy,
    /// The service that runs the commands, as written.
    pub(super) service: Option<String>,
    at: Position,
    path: String,
}

pub(super) fn backup(report: &mut Report, view: &View<'_>) -> Backup {
    let (mut policy, mut service) = (BackupPolicy::default(), None);
    let mut is_scheduled = false;
    for (key, field) in report.section(view, &VOLUME_BACKUP) {
        match key {
            "schedule" => {
                is_scheduled = true;
                policy.schedule = schedule(report, &field);
            }
            "to" => policy.to = report.line(&field).map(str::to_owned),
            "keep" => policy.keep = keep(report, &field),
            "before" => policy.before = command(report, &field),
            "after" => policy.after = command(report, &field),
            "service" => service = report.line(&field).map(str::to_owned),
            "alone" => policy.alone = report.flag(&field).unwrap_or(false),
            "verify" => policy.verify = verify(report, &field),
            _ => report.unhandled(&field),
        }
    }
    if !is_scheduled {
        let hint =
            "write for example 'schedule: \"0 3 * * *\"'; `dunlin backup run` needs nothing here";
        report.fault_hint(view, "this backup has no schedule", hint);
    }
    Backup {
        policy,
        service,
        at: view.key_at,
        path: view.path.to_string(),
    }
}

fn keep(report: &mut Report, view: &View<'_>) -> KeepBackups {
    let mut keep = KeepBackups::default();
    for (key, field) in report.section(view, &BACKUP_KEEP) {
        let number = report.number(&field, 0, MAX_KEPT);
        match key {
            "last" => keep.last = number,
            "hourly" => keep.hourly = number,
            "daily" => keep.daily = number,
            "weekly" => keep.weekly = number,
            "monthly" => keep.monthly = number,
            "yearly" => keep.yearly = number,
            _ => report.unhandled(&field),
        }
    }
    keep
}

fn verify(report: &mut Report, view: &View<'_>) -> VerifyPolicy {
    let mut verify = VerifyPolicy::default();
    for (key, field) in report.section(view, &BACKUP_VERIFY) {
        match key {
            "schedule" => verify.schedule = Some(schedule(report, &field)),
            "command" => verify.command = command(report, &field),
            _ => report.unhandled(&field),
        }
    }
    verify
}

/// Leaves the commands of each volume only to the service that its `service` key names.
pub(crate) fn assign_commands(report: &mut Report, scope: &Scope<'_>, services: &mut [Read]) {
    for volume in scope.volumes.values() {
        let Some(Backup {
            policy,
            service,
            at,
            path,
        }) = &volume.backup
        else {
            continue;
        };
        let (mut users, mut writers) = (0, Vec::new());
        for read in services.iter_mut() {
            let (name, spec) = (&read.service.written.name, &mut read.service.spec);
            let Some(own) = spec.policy.backups.get_mut(&volume.name) else {
                continue;
            };
            if service.as_ref().is_some_and(|service| service != name) {
                (own.before, own.after, own.verify.command) = Default::default();
            }
            users += 1;
            if spec
                .volumes
                .iter()
                .any(|mount| mount.source == volume.name && !mount.read_only)
            {
                writers.push(name.clone());
            }
        }
        let has_commands = [&policy.before, &policy.after, &policy.verify.command]
            .iter()
            .any(|words| !words.is_empty());
        match service {
            Some(name) if users > 0 && !writers.contains(name) => {
                let hint = "name an active service that has it under 'volumes', and not read-only";
                report.error_hint(
                    *at,
                    path,
                    format!("no service '{name}' writes to this volume"),
                    hint,
                );
            }
            None if has_commands && writers.len() > 1 => {
                report.warn(
                    *at,
                    path,
                    format!(
                        "its commands run in any one of {}: name one with 'service'",
                        writers.join(", ")
                    ),
                );
            }
            _ => {}
        }
    }
}
