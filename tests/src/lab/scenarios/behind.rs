//! One host is behind a router that blocks inbound connections, so its replicas are reached over connections that the
//! host opened. Then the router's address changes.

use std::net::SocketAddr;
use std::time::Duration;

use dunlin_api::Replica;
use dunlin_state::route::ZONE_LABEL;

use super::{deploy, exactly, get, key, remove, whoami};
use crate::lab::net::LabError;
use crate::lab::router::Router;
use crate::lab::{Figures, Lab, eventually, within};

/// Port that is published on every host.
const PORT: u16 = 8_091;

/// How long other hosts may take to reach the host again. It takes about 2 s, and twice that on a busy machine.
const BACK: Duration = Duration::from_secs(10);

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    if !Router::is_possible() {
        println!("skipped: needs nftables");
        return Ok(());
    }
    let last = lab.hosts.len() - 1;
    lab.hosts[last].stop_daemon()?;
    lab.hosts[last].finds_its_address();
    let router = Router::before(&lab.network, last)?;
    lab.hosts[last].start(None)?;
    for host in &lab.hosts {
        eventually("all see each other through the router", 20, async || {
            Ok(host.knows_all(last + 1).await)
        })
        .await?;
    }
    eventually("the router divides the hosts into sites", 20, async || {
        is_apart(lab, last).await
    })
    .await?;
    let mut spec = whoami();
    // By default, calls stay at the caller's site.
    spec.traffic.all_zones = true;
    spec.ports[0].published = Some(PORT);
    spec.placement.max_per_node = Some(1);
    let replicas = u32::try_from(last + 1).unwrap_or(u32::MAX);
    deploy(lab, 0, "hidden", spec, replicas).await?;
    exactly(lab, "hidden", last + 1, 20).await?;
    let hidden = on(lab, last).await?;
    eventually(
        "the hidden replica answers calls of another host",
        10,
        async || Ok(answers_at(lab, 0, &hidden)),
    )
    .await?;
    if !runs_beside(lab, 0, &hidden)? {
        return Err(LabError::broken("no command runs behind the router"));
    }
    router.readdress(241)?;
    let took = within("it is reached behind another address", BACK, async || {
        runs_beside(lab, 0, &hidden)
    })
    .await?;
    figures.add(
        "behind: another address of the router, commands run again",
        took,
    );
    exactly(lab, "hidden", last + 1, 20).await?;
    if on(lab, last).await?.workload != hidden.workload {
        return Err(LabError::broken("the hidden replica was touched"));
    }
    router.remove(&lab.network, last)?;
    let (name, address) = (lab.hosts[last].name(), lab.network.address(last));
    eventually("the host is reached without the router", 20, async || {
        Ok(lab.hosts[0].sees_at(&name, &address).await)
    })
    .await?;
    remove(lab, "hidden").await
}

/// Whether the first host has a zone, and knows that this host is not in it.
async fn is_apart(lab: &Lab, host: usize) -> Result<bool, LabError> {
    let nodes = lab.hosts[0].client().nodes().await;
    let nodes = nodes.map_err(|e| LabError::new("list nodes", e))?;
    let zone = |host: usize| {
        let name = lab.hosts[host].name();
        let node = nodes.iter().find(|node| node.name == name)?;
        node.labels.get(ZONE_LABEL)
    };
    Ok(zone(0).is_some() && zone(0) != zone(host))
}

async fn on(lab: &Lab, host: usize) -> Result<Replica, LabError> {
    let (service, name) = (key("hidden")?, lab.hosts[host].name());
    let replicas = lab.hosts[0].replicas().await?;
    let mut all = replicas.into_iter();
    let found = all.find(|replica| replica.service == service && replica.node_name == name);
    found.ok_or_else(|| LabError::broken(format!("{name} has no replica")))
}

/// Whether any of several calls to a host's published port reaches the replica.
fn answers_at(lab: &Lab, host: usize, replica: &Replica) -> bool {
    let ip = lab.network.address(host).parse();
    let address = SocketAddr::new(ip.unwrap_or([0, 0, 0, 0].into()), PORT);
    let slot = format!("\"slot\":\"{}\"", replica.slot);
    let unquoted = format!("\"slot\":{}", replica.slot);
    (0..20)
        .any(|_| get(address).is_some_and(|body| body.contains(&slot) || body.contains(&unquoted)))
}

/// Whether `dunlin exec` from a host succeeds in the replica.
fn runs_beside(lab: &Lab, host: usize, replica: &Replica) -> Result<bool, LabError> {
    let name = format!("hidden.{}", replica.slot);
    let mut command = lab.hosts[host].command();
    let output = command.args(["exec", &name, "--", "true"]).output();
    let output = output.map_err(|e| LabError::new("run dunlin exec", e))?;
    Ok(output.status.success())
}
