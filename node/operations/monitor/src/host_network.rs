//! Tests the host's network with real packets from containers, since any program of root can change routes and firewalls.

use std::time::Duration;

use dunlin_core::hosts::probes;
use dunlin_state::model::{Level, Problem, ServiceKey};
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
                .map(|group| without_names(context, group))
        ),
        join_all(
            probes
                .neighbours
                .iter()
                .map(|one| runtimes.reaches(&one.container, Some(one.address)))
        ),
        runtimes.has_lost_nat(),
    );
    let nameless = Vec::from_iter(std::collections::BTreeSet::from_iter(names.concat()));
    let all_if = |has_failed: bool| {
        if has_failed {
            probes.services.clone()
        } else {
            Vec::new()
        }
    };
    let others =
        Vec::from_iter(probes.neighbours.iter().map(|one| one.node_name.as_str())).join(", ");
    let doctor = |hosts: &str| {
        format!("`dunlin doctor` as root on {hosts} names the firewall rules that are in the way")
    };
    let all = [
        (
            nameless,
            "names",
            format!("containers on {node} reach neither names nor addresses of services"),
            doctor(node)
                + "; if there are none, restart the container engine, which sets its bridges up again",
        ),
        (
            all_if(neighbours.contains(&Some(false)) && !neighbours.contains(&Some(true))),
            "addresses",
            format!("containers on {node} do not reach the own addresses of those on {others}"),
            doctor("these hosts") + ", except those of `iptables -S DOCKER-USER`",
        ),
        (
            all_if(lacks_nat),
            "outside",
            format!(
                "containers on {node} reach nothing outside the cluster: another program has removed Docker's NAT rules"
            ),
            format!(
                "restart Docker on {node}, and take `flush ruleset` out of its /etc/nftables.conf"
            ),
        ),
    ];
    let found = all
        .into_iter()
        .filter(|(services, ..)| !services.is_empty())
        .map(|(services, path, text, next)| {
            problem(format!("network-blocked/{node}/{path}"), None, &text).affecting(
                services,
                Level::Degraded,
                &next,
            )
        });
    Some(found.collect())
}

/// The group's services, if none of its containers gets an answer.
async fn without_names<'a>(context: &Monitor, group: &'a probes::Group) -> &'a [ServiceKey] {
    let mut failed = &[][..];
    for container in &group.containers {
        match context.runtimes.reaches(container, None).await {
            Some(true) => return &[],
            Some(false) => failed = &group.services,
            None => {}
        }
    }
    failed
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
