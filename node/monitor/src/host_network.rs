//! Tests the host's network with real packets from containers, since any program of root can change routes and firewalls.

use std::time::Duration;

use dunlin_core::hosts::probes;
use dunlin_state::model::{Level, Problem};
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::Monitor;
use crate::alerts::problem;

const EVERY: Duration = Duration::from_secs(30);
/// The interval while a fault is suspected or open.
const AGAIN: Duration = Duration::from_secs(5);

/// The faults of this moment; `None` if no container runs here that could show any.
pub async fn faults(context: &Monitor) -> Option<Vec<Problem>> {
    let probes = context.engine.ask(probes::choose).await.ok()?;
    probes.names.first()?;
    let (node, runtimes) = (&context.name, &context.runtimes);
    let (names, neighbours, lacks_nat) = tokio::join!(
        join_all(
            probes
                .names
                .iter()
                .map(|container| runtimes.reaches(container, None))
        ),
        join_all(
            probes
                .neighbours
                .iter()
                .map(|one| runtimes.reaches(&one.container, Some(one.address)))
        ),
        runtimes.has_lost_nat(),
    );
    let fails =
        |answers: &[Option<bool>]| answers.contains(&Some(false)) && !answers.contains(&Some(true));
    let others =
        Vec::from_iter(probes.neighbours.iter().map(|one| one.node_name.as_str())).join(", ");
    let doctor = |hosts: &str| {
        format!("`dunlin doctor` as root on {hosts} names the firewall rules that are in the way")
    };
    let all = [
        (
            fails(&names),
            "names",
            format!("containers on {node} reach neither names nor addresses of services"),
            doctor(node),
        ),
        (
            fails(&neighbours),
            "addresses",
            format!("containers on {node} do not reach the own addresses of those on {others}"),
            doctor("these hosts"),
        ),
        (
            lacks_nat,
            "outside",
            format!(
                "containers on {node} reach nothing outside the cluster: another program has removed Docker's NAT rules"
            ),
            format!(
                "restart Docker on {node}, and take `flush ruleset` out of its /etc/nftables.conf"
            ),
        ),
    ];
    let found =
        all.into_iter()
            .filter(|(has_failed, ..)| *has_failed)
            .map(|(_, path, text, next)| {
                problem(format!("network-blocked/{node}/{path}"), None, &text).affecting(
                    probes.services.clone(),
                    Level::Degraded,
                    &next,
                )
            });
    Some(found.collect())
}

/// Publishes the faults that three tests in a row have found, so that a restart of another daemon raises no alert.
pub(crate) async fn watch(context: &Monitor, lasting: watch::Sender<Vec<Problem>>) {
    let mut earlier: [Vec<Problem>; 2] = Default::default();
    loop {
        sleep(if earlier[0].is_empty() { EVERY } else { AGAIN }).await;
        let found = faults(context).await.unwrap_or_default();
        let lasts = |one: &&Problem| {
            earlier
                .iter()
                .all(|all| all.iter().any(|known| known.alert == one.alert))
        };
        lasting.send_replace(found.iter().filter(lasts).cloned().collect());
        earlier = [found, std::mem::take(&mut earlier[0])];
    }
}
