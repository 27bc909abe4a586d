//! Daemons that detect their own address. One host's address changes at run time, and one host starts its daemon before
//! it has a network.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_api::NodeState;
use dunlin_state::model::Slot;

use super::{deploy, exactly, get, key, remove, whoami};
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab, eventually, within};

/// Port that is published on every host.
const PORT: u16 = 8_090;

/// How long others may take to reach a host at another address.
const MOVED: Duration = Duration::from_secs(5);

/// How long a host may take to be a member again once it has a network.
const LATE: Duration = Duration::from_secs(3);

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    for host in &mut lab.hosts {
        host.stop_daemon()?;
        host.finds_its_address();
        host.start(None)?;
    }
    let all = lab.hosts.len();
    for host in &lab.hosts {
        eventually(
            "all see each other without an address by flag",
            20,
            async || Ok(host.alive().await? == all),
        )
        .await?;
    }
    let mut spec = whoami();
    spec.ports[0].published = Some(PORT);
    let replicas = u32::try_from(all).unwrap_or(u32::MAX);
    deploy(lab, 0, "roamer", spec, replicas).await?;
    exactly(lab, "roamer", all, 20).await?;
    // A VPN that takes the default route does not lead to the other members.
    lab.network.tunnel(1, true)?;
    another_address(lab, figures).await?;
    lab.network.tunnel(1, false)?;
    late_network(lab, figures).await?;
    exactly(lab, "roamer", all, 30).await?;
    remove(lab, "roamer").await
}

async fn another_address(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    let before = workloads(lab).await?;
    let old = published(lab, 1);
    if get(old).is_none() {
        return Err(LabError::broken(format!(
            "nothing answers at {old} before the change"
        )));
    }
    lab.network.readdress(1, Some(201))?;
    let new = published(lab, 1);
    let took = within("all reach the host at its new address", MOVED, async || {
        for at in 0..lab.hosts.len() {
            if !is_known_at(lab, at, 1, new).await? {
                return Ok(false);
            }
        }
        Ok(get(new).is_some())
    })
    .await?;
    figures.add("roaming: another address, reached by all", took);
    if get(old).is_some() {
        return Err(LabError::broken(format!(
            "{old} still answers: nothing has changed"
        )));
    }
    match workloads(lab).await? == before {
        true => Ok(()),
        false => Err(LabError::broken("a replica was touched by the new address")),
    }
}

async fn late_network(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    lab.hosts[2].stop_daemon()?;
    lab.network.readdress(2, None)?;
    lab.hosts[2].start(None)?;
    let name = lab.hosts[2].name();
    eventually("a host without a network is missed", 20, async || {
        let answers = lab.hosts[2].client().version().await.is_ok();
        Ok(answers && lab.hosts[0].state_of(&name).await == Some(NodeState::Down))
    })
    .await?;
    lab.network.readdress(2, Some(202))?;
    let new = published(lab, 2);
    let took = within("it is a member once it has a network", LATE, async || {
        Ok(is_known_at(lab, 0, 2, new).await? && is_known_at(lab, 1, 2, new).await?)
    })
    .await?;
    figures.add(
        "roaming: network after the daemon's start, member again",
        took,
    );
    Ok(())
}

async fn is_known_at(
    lab: &Lab,
    at: usize,
    other: usize,
    address: SocketAddr,
) -> Result<bool, LabError> {
    let name = lab.hosts[other].name();
    let nodes = lab.hosts[at].client().nodes().await;
    let nodes = nodes.map_err(|e| LabError::new("list nodes", e))?;
    let known = nodes.iter().find(|node| node.name == name);
    Ok(known.is_some_and(|node| {
        let there = node.address.is_some_and(|known| known.ip() == address.ip());
        there && node.state == NodeState::Alive
    }))
}

fn published(lab: &Lab, host: usize) -> SocketAddr {
    let ip = lab.network.address(host).parse();
    SocketAddr::new(ip.unwrap_or([0, 0, 0, 0].into()), PORT)
}

/// Slot, node and process of each replica.
async fn workloads(lab: &Lab) -> Result<BTreeSet<(Slot, String, Option<String>)>, LabError> {
    let service = key("roamer")?;
    let replicas = lab.hosts[0].replicas().await?.into_iter();
    let own = replicas.filter(|replica| replica.service == service);
    Ok(own.map(|r| (r.slot, r.node_name, r.workload)).collect())
}
