//! Real-world host trouble: daemons restart one after another, power fails during an update, a clock is hours behind, a
//! disk becomes read-only, and a cluster is founded in 1970.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_api::{Check, CheckStatus, NodeState, RemoveQuery};
use dunlin_state::model::{Slot, UpdatePolicy};

use super::{deploy, exactly, key, ready, remove, whoami};
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab, eventually};

/// The other nodes do not mark a daemon down if it is back within this time.
const UNNOTICED: Duration = Duration::from_millis(1_500);

/// Pause after a restart, in which the holder of a strict singleton renews that voter's vote. An upgrade pauses for longer.
const RENEWED: Duration = Duration::from_secs(4);

/// Published port with an open connection while a daemon stops.
const PORT: u16 = 8_091;

/// Other nodes mark a host down after this much silence. A daemon that is draining connections must not be silent.
const DRAINED: Duration = Duration::from_millis(2_500);

/// How far behind the clock is, in seconds.
const BEHIND: i32 = -3 * 3_600;

pub(super) async fn run(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    restarts(lab).await?;
    power_in_an_update(lab, figures).await?;
    wrong_clock(lab).await?;
    locked_disk(lab).await?;
    begun_in_1970(lab).await
}

/// Restarts the daemons as in an upgrade. A strict singleton must neither run twice nor be interrupted.
async fn restarts(lab: &mut Lab) -> Result<(), LabError> {
    let nodes = lab.hosts[0].client().nodes().await;
    let nodes = nodes.map_err(|e| LabError::new("list nodes", e))?;
    let mut spec = whoami();
    spec.policy.voters = nodes.iter().map(|node| node.id).take(3).collect();
    deploy(lab, 0, "single", spec, 1).await?;
    let mut many = whoami();
    many.ports[0].published = Some(PORT);
    deploy(lab, 0, "many", many, 6).await?;
    // Voters that have just started give no votes for some seconds.
    exactly(lab, "single", 1, 30).await?;
    exactly(lab, "many", 6, 20).await?;
    let before = workloads(lab).await?;
    let mut slowest = Duration::ZERO;
    // A daemon waits only for connections to other hosts. Of this many, some reach one.
    let clients = (0..16).map(|_| connected(&lab.network.address(0)));
    let clients: io::Result<Vec<TcpStream>> = clients.collect();
    let clients = clients.map_err(|e| LabError::new("connect to a published port", e))?;
    for at in 0..lab.hosts.len() {
        let asked = Instant::now();
        lab.hosts[at].stop_daemon()?;
        if at == 0 && asked.elapsed() < DRAINED {
            let text = "a daemon did not wait for the end of a connection";
            return Err(LabError::broken(text));
        }
        let begun = Instant::now();
        lab.hosts[at].start(None)?;
        let all = lab.hosts.len();
        eventually("the daemon is back", 20, async || {
            Ok(lab.hosts[at].knows_all(all).await)
        })
        .await?;
        slowest = slowest.max(begun.elapsed());
        tokio::time::sleep(RENEWED).await;
    }
    drop(clients);
    exactly(lab, "single", 1, 60).await?;
    exactly(lab, "many", 6, 30).await?;
    match (workloads(lab).await? == before, slowest < UNNOTICED) {
        (true, _) => {}
        (false, true) => {
            let text = "restarts of daemons have touched replicas";
            return Err(LabError::broken(text));
        }
        (false, false) => {
            println!("rough: a restart took {slowest:?}, so the others took the host for gone");
        }
    }
    remove(lab, "single").await?;
    remove(lab, "many").await
}

/// A connection that a replica has answered on and keeps open.
fn connected(host: &str) -> io::Result<TcpStream> {
    let mut client = TcpStream::connect((host, PORT))?;
    client.write_all(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n")?;
    client.read_exact(&mut [0; 12])?;
    Ok(client)
}

async fn power_in_an_update(lab: &mut Lab, figures: &mut Figures) -> Result<(), LabError> {
    let mut spec = whoami();
    spec.update = UpdatePolicy {
        monitor_ms: 1_500,
        ..UpdatePolicy::default()
    };
    deploy(lab, 0, "updated", spec.clone(), 6).await?;
    exactly(lab, "updated", 6, 20).await?;
    spec.environment
        .insert("VERSION".to_owned(), "2".to_owned());
    deploy(lab, 0, "updated", spec, 6).await?;
    let service = key("updated")?;
    eventually("the update is under way", 20, async || {
        let status = lab.hosts[0].client().rollout(&service).await;
        Ok(status.is_ok_and(|status| (1..6).contains(&status.proven)))
    })
    .await?;
    for host in &lab.hosts {
        host.has_saved().await?;
    }
    lab.hosts.iter_mut().for_each(super::super::Host::power_off);
    for host in &mut lab.hosts {
        host.start(None)?;
    }
    let took = eventually("the update goes on after the power cut", 60, async || {
        let status = lab.hosts[0].client().rollout(&service).await;
        Ok(status.is_ok_and(|status| !status.paused && status.proven == status.wanted))
    })
    .await?;
    figures.add("rough: update done after a power cut", took);
    exactly(lab, "updated", 6, 20).await?;
    remove(lab, "updated").await
}

/// A host boots with a clock that is behind. It must be a normal member and receive changes.
async fn wrong_clock(lab: &mut Lab) -> Result<(), LabError> {
    let last = lab.hosts.len() - 1;
    lab.hosts[last].has_saved().await?;
    // A power cut also ends the process that holds the host's listeners.
    lab.hosts[last].power_off();
    lab.hosts[last].with_own_hardware()?;
    if !lab.hosts[last].has_clock() {
        println!("skipped: a wrong clock needs libfaketime");
    }
    lab.hosts[last].set_clock(BEHIND)?;
    lab.hosts[last].start(None)?;
    let name = lab.hosts[last].name();
    eventually("a host whose clock is behind is a member", 20, async || {
        let alive = lab.hosts[0].state_of(&name).await == Some(NodeState::Alive);
        Ok(alive && lab.hosts[last].knows_all(last + 1).await)
    })
    .await?;
    let report = lab.hosts[last].client().doctor().await;
    let checks = report
        .map_err(|e| LabError::new("examine a host", e))?
        .checks;
    let is_behind = |check: &Check| check.name == "clock" && check.status == CheckStatus::Warn;
    if lab.hosts[last].has_clock() && !checks.iter().any(is_behind) {
        return Err(LabError::broken("the clock that was set back is right"));
    }
    let mut spec = whoami();
    spec.placement.max_per_node = Some(1);
    deploy(
        lab,
        0,
        "late",
        spec,
        u32::try_from(last + 1).unwrap_or(u32::MAX),
    )
    .await?;
    exactly(lab, "late", last + 1, 20).await?;
    lab.hosts[last].set_clock(0)?;
    remove(lab, "late").await
}

/// Replicas awarded to the host with the broken disk go to the other hosts.
async fn locked_disk(lab: &Lab) -> Result<(), LabError> {
    let last = lab.hosts.len() - 1;
    let broken = &lab.hosts[last];
    broken.lock_disk(true)?;
    deploy(lab, 0, "elsewhere", whoami(), 6).await?;
    exactly(lab, "elsewhere", 6, 30).await?;
    let replicas = lab.hosts[0].replicas().await?;
    if let Some(there) = replicas.iter().find(|r| r.node_name == broken.name()) {
        let text = format!("{} runs on a disk that takes no writes", there.service);
        return Err(LabError::broken(text));
    }
    broken.lock_disk(false)?;
    remove(lab, "elsewhere").await
}

/// A host without a battery for its clock founds a cluster of its own, and learns the time later.
async fn begun_in_1970(lab: &mut Lab) -> Result<(), LabError> {
    let last = lab.hosts.len() - 1;
    if !lab.hosts[last].has_clock() {
        return Ok(());
    }
    let name = lab.hosts[last].name();
    lab.hosts[last].power_off();
    lab.hosts[last].wipe()?;
    let client = lab.hosts[0].client();
    let removed = client.remove_node(&name, &RemoveQuery::default()).await;
    removed.map_err(|e| LabError::new("remove a node", e))?;
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = since_1970.map_err(|e| LabError::new("read the clock", e))?;
    let seconds = i32::try_from(seconds.as_secs()).unwrap_or(i32::MAX);
    lab.hosts[last].set_clock(-seconds)?;
    lab.hosts[last].start(None)?;
    eventually("a cluster begins in 1970", 20, async || {
        Ok(lab.hosts[last].knows_all(1).await)
    })
    .await?;
    deploy(lab, last, "early", whoami(), 1).await?;
    lab.hosts[last].set_clock(0)?;
    deploy(lab, last, "today", whoami(), 1).await?;
    for name in ["early", "today"] {
        let service = key(name)?;
        eventually("it takes changes when its clock is right", 30, async || {
            Ok(ready(lab, last, &service).await?.len() == 1)
        })
        .await?;
    }
    back_in(lab, last).await
}

/// The scenarios that follow need all hosts in one cluster.
async fn back_in(lab: &mut Lab, host: usize) -> Result<(), LabError> {
    lab.hosts[host].power_off();
    lab.hosts[host].wipe()?;
    let ticket = lab.ticket().await?;
    lab.hosts[host].start(Some(&ticket))?;
    for each in &lab.hosts {
        eventually("the host is a member again", 30, async || {
            Ok(each.knows_all(lab.hosts.len()).await)
        })
        .await?;
    }
    Ok(())
}

/// Service, slot, node and process of each replica.
async fn workloads(
    lab: &Lab,
) -> Result<BTreeSet<(String, Slot, String, Option<String>)>, LabError> {
    let replicas = lab.hosts[0].replicas().await?.into_iter();
    let named = replicas.map(|r| (r.service.to_string(), r.slot, r.node_name, r.workload));
    Ok(named.collect())
}
