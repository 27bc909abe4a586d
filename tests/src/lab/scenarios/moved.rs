//! All hosts return from a power cut with new addresses, and one has lost its disk. The addresses that the hosts
//! remember and those in the ticket are stale, so only mDNS can find peers. Then the addresses change again while the
//! daemons run.

use super::{deploy, exactly, remove, whoami};
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab, eventually};

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    deploy(lab, 0, "nomad", whoami(), 5).await?;
    exactly(lab, "nomad", 5, 20).await?;
    let ticket = lab.ticket().await?;
    lab.hosts.iter_mut().for_each(super::super::Host::power_off);
    lab.network.renumber()?;
    let all = lab.hosts.len();
    let last = all - 1;
    lab.hosts[last].wipe()?;
    for (index, host) in lab.hosts.iter_mut().enumerate() {
        host.has_moved(&lab.network);
        host.finds_its_address();
        host.start((index == last).then_some(ticket.as_str()))?;
    }
    let start = std::time::Instant::now();
    for host in &lab.hosts {
        eventually("all nodes have found each other", 60, async || {
            Ok(host.alive().await? == all)
        })
        .await?;
    }
    figures.add("moved: all nodes see each other again", start.elapsed());
    exactly(lab, "nomad", 5, 60).await?;
    renumbered(lab, figures).await?;
    exactly(lab, "nomad", 5, 60).await?;
    remove(lab, "nomad").await
}

async fn renumbered(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    lab.network.renumber()?;
    let start = std::time::Instant::now();
    for host in &lab.hosts {
        for (index, other) in lab.hosts.iter().enumerate() {
            let address = lab.network.address(index);
            eventually(
                "all see each other at their new addresses",
                30,
                async || Ok(host.sees_at(&other.name(), &address).await),
            )
            .await?;
        }
    }
    figures.add(
        "moved: running daemons, all at new addresses",
        start.elapsed(),
    );
    Ok(())
}
