//! Metrics for the host's resource usage, the age of backups and certificate expiry.

use std::collections::BTreeMap;

use dunlin_base::{Caller, host};
use dunlin_core::engine::Engine;
use dunlin_state::model::{BackupMark, VolumeId};

use super::text::{Kind, Text};
use crate::Monitor;

pub(super) fn of_host(text: &mut Text, context: &Monitor, caller: &Caller) {
    if let Some(ticks) = host::cpu_ticks() {
        let name = "dunlin_host_cpu_seconds_total";
        let help = "Time that the processors of this host were busy.";
        text.one(name, Kind::Counter, help, ticks.busy_seconds());
    }
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let help = "Processors of this host.";
    text.one("dunlin_host_cpus", Kind::Gauge, help, cpus);
    let (size, used) = host::memory_size_and_use();
    let help = "Memory of this host.";
    text.one("dunlin_host_memory_bytes", Kind::Gauge, help, size);
    let help = "Memory that programs have, without what the kernel could drop at once.";
    text.one("dunlin_host_memory_used_bytes", Kind::Gauge, help, used);
    if let Some((size, free)) = host::disk(&context.info.data_dir) {
        let help = "Size of the disk with the daemon's data.";
        text.one("dunlin_disk_size_bytes", Kind::Gauge, help, size);
        let help = "Free space on the disk with the daemon's data.";
        text.one("dunlin_disk_free_bytes", Kind::Gauge, help, free);
        let help = "Used space on the disk with the daemon's data.";
        let used = size.saturating_sub(free);
        text.one("dunlin_disk_used_bytes", Kind::Gauge, help, used);
    }
    let Some(http_proxy) = &context.traffic.http_proxy else {
        return;
    };
    let routes = context.traffic.routes.borrow().clone();
    let shown = http_proxy.show(&routes, |service| caller.sees(service.namespace()));
    let hosts = shown.into_iter().flat_map(|shown| shown.hosts);
    let ends = hosts.filter_map(|host| Some((host.host, host.certificate?)));
    // Several routes may have one host.
    let ends: BTreeMap<_, _> = ends.collect();
    if ends.is_empty() {
        return;
    }
    text.family(
        "dunlin_certificate_expiry_timestamp_seconds",
        Kind::Gauge,
        "When the certificate of a host name expires, in seconds since 1970.",
    );
    for (host, certificate) in &ends {
        let labels = [("host", host.as_str()), ("by", certificate.by.as_str())];
        text.value(&labels, certificate.until / 1_000);
    }
}

/// The newest backup of each volume that has its active copy on this node.
pub(super) async fn backups(context: &Monitor, caller: &Caller) -> Vec<(VolumeId, BackupMark)> {
    let find = |engine: &Engine| {
        let held = engine.report().volumes.into_iter().filter(|held| held.used);
        let backups = held.filter_map(|held| Some((held.volume, held.backup?)));
        backups.collect::<Vec<_>>()
    };
    let mut backups = context.engine.ask(find).await.unwrap_or_default();
    backups.retain(|(volume, _)| caller.sees(volume.namespace()));
    backups
}

pub(super) fn of_backups(text: &mut Text, backups: &[(VolumeId, BackupMark)]) {
    if backups.is_empty() {
        return;
    }
    text.family(
        "dunlin_volume_backup_timestamp_seconds",
        Kind::Gauge,
        "When the newest backup of a volume was made, in seconds since 1970.",
    );
    for (volume, backup) in backups {
        let name = volume.local_name();
        let labels = [
            ("namespace", volume.namespace()),
            ("volume", name.as_str()),
            ("target", backup.target.as_str()),
        ];
        text.value(&labels, backup.at / 1_000);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_backups_is_known() {
        let mark = BackupMark {
            at: 1_700_000_000_000,
            due: None,
            target: "offsite".to_owned(),
            node: None,
            verified: None,
            checkpoint: None,
        };
        let mut text = Text::default();
        of_backups(&mut text, &[("shop/data".parse().unwrap(), mark)]);
        let line = "{namespace=\"shop\",volume=\"data\",target=\"offsite\"} 1700000000\n";
        assert!(text.finish().ends_with(line));
    }
}
