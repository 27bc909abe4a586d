//! Faults of floating addresses and of an upgrade of the daemons.

use std::net::IpAddr;

use dunlin_state::model::{FloatingReport, Level, UpgradePhase, hardware_address};

use super::{Fault, SOON_MS, rule};
use crate::cluster::ClusterView;

pub(super) fn faults(view: &ClusterView) -> impl Iterator<Item = Fault> {
    let addresses = view.desired.trust.settings.addresses();
    addresses
        .filter_map(|(address, _)| of_address(view, address))
        .chain(of_upgrade(view))
}

fn of_address(view: &ClusterView, address: IpAddr) -> Option<Fault> {
    let present = view
        .cluster
        .registers()
        .filter(|register| view.cluster.health(register.node).holds_claims());
    let reports: Vec<_> = present
        .flat_map(|register| &register.report.floating)
        .filter(|report| report.address == address)
        .collect();
    let (title, next) = match reports.iter().find_map(|report| report.conflict) {
        Some(device) => (
            format!(
                "the device {} uses the floating address {address}",
                hardware_address(device)
            ),
            "give that device another address",
        ),
        None if !reports.iter().any(|report| report.holds) => (
            format!("no node holds the floating address {address}"),
            "start a node in its subnet",
        ),
        None if FloatingReport::none_hears(reports.iter().copied()) => (
            format!("no standby reaches the floating address {address} at its holder"),
            "check the network between the nodes that `dunlin address ls` names",
        ),
        None => return None,
    };
    let fault = Fault::new(
        format!("{}/{address}", rule::ADDRESS_LOST),
        Level::Down,
        title,
    );
    Some(
        fault
            .after(SOON_MS)
            .next(format!("{next}, or `dunlin address rm {address}`")),
    )
}

fn of_upgrade(view: &ClusterView) -> Option<Fault> {
    let id = view.desired.trust.settings.upgrade()?.id;
    view.cluster.registers().find_map(|register| {
        let report = register
            .report
            .upgrade
            .as_ref()
            .filter(|report| report.id == id && report.phase == UpgradePhase::Failed)?;
        let title = format!(
            "the upgrade of Dunlin has failed on {}",
            register.report.name
        );
        let mut fault = Fault::new(
            format!("{}/cluster", rule::UPGRADE_FAILED),
            Level::Warning,
            title,
        );
        fault.finding.reason.clone_from(&report.reason);
        Some(
            fault
                .after(0)
                .next("`dunlin upgrade FILE` with a working program, or `dunlin upgrade --cancel`"),
        )
    })
}
