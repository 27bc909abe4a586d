//! A cluster in which an earlier release and this one work together, and then an upgrade, host by host, with a
//! project running.

use std::collections::BTreeSet;
use std::path::Path;

use super::stack::{Project, Rows};
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab};

const PORT: u16 = 8_080;

/// Which hosts run this release from the start: only the last one, or all but the last one.
const MIXES: [[bool; 3]; 2] = [[false, false, true], [true, true, false]];

pub(super) async fn run(
    lab: &mut Lab,
    former: Option<&Path>,
    figures: &mut Figures,
) -> Result<(), LabError> {
    let former = former.ok_or_else(|| {
        LabError::broken("--former has to name the program of an earlier release")
    })?;
    let present = lab.hosts[0].binary().to_owned();
    for mix in MIXES {
        let is_present = |host: usize| mix[host % mix.len()];
        for (index, host) in lab.hosts.iter_mut().enumerate() {
            host.kill_daemon();
            host.wipe()?;
            host.set_binary(if is_present(index) { &present } else { former });
        }
        lab.found().await?;
        let (old, new): (Vec<usize>, Vec<usize>) =
            (0..lab.hosts.len()).partition(|host| !is_present(*host));
        together(lab, (old[0], new[0]), figures).await?;
        for host in old {
            lab.hosts[host].stop_daemon()?;
            lab.hosts[host].set_binary(&present);
        }
    }
    Ok(())
}

/// Runs every user operation from a host of each version.
async fn together(
    lab: &mut Lab,
    (old, new): (usize, usize),
    figures: &mut Figures,
) -> Result<(), LabError> {
    let mut shop = Project::new("shop", PORT)?.declared();
    shop.deploy(lab, old)?;
    let rows = Rows::write(lab, PORT, 0)?;
    rows.settle("in a cluster of mixed versions").await?;
    for at in [old, new] {
        shop.update(lab, at, "web")?;
        let when = format!("after an update by {}", lab.hosts[at].name());
        rows.settle(&when).await?;
    }
    let killed = lab.hosts.iter().map(|host| host.kill_containers("db."));
    if killed.sum::<Result<usize, _>>()? == 0 {
        return Err(LabError::broken("no database runs"));
    }
    rows.settle("after the database was killed").await?;
    keeps_to_those_who_know(lab, new).await?;
    for host in 0..lab.hosts.len() {
        let present = lab.hosts[new].binary().to_owned();
        if lab.hosts[host].binary() != present {
            lab.hosts[host].stop_daemon()?;
            lab.hosts[host].set_binary(&present);
            lab.hosts[host].start(None)?;
            let when = format!("after {} was upgraded", lab.hosts[host].name());
            let took = rows.settle(&when).await?;
            figures.add("upgrade: a daemon replaced, all answer with all rows", took);
            let before = containers(lab, host).await?;
            shop.deploy(lab, host)?;
            if containers(lab, host).await? != before {
                return Err(LabError::broken(
                    "after an upgrade, the same file has replaced containers",
                ));
            }
        }
    }
    shop.update(lab, old, "front")?;
    rows.settle("after the upgrade").await?;
    drop(rows);
    shop.remove(lab)
}

async fn containers(lab: &Lab, at: usize) -> Result<BTreeSet<Option<String>>, LabError> {
    let replicas = lab.hosts[at].replicas().await?.into_iter();
    Ok(replicas.map(|replica| replica.workload).collect())
}

/// A service that requests protection runs only on nodes that support it.
async fn keeps_to_those_who_know(lab: &Lab, new: usize) -> Result<(), LabError> {
    let guarded = Project::guarded("guarded")?;
    guarded.deploy(lab, new)?;
    let present = lab.hosts[new].binary();
    let knows = |name: &str| {
        let mut hosts = lab.hosts.iter();
        hosts.any(|host| host.name() == name && host.binary() == present)
    };
    let replicas = lab.hosts[new].replicas().await?;
    let mut own = replicas.iter().filter(|r| r.service.name() == "guarded");
    let wrong = own.find(|replica| !knows(&replica.node_name));
    match wrong {
        Some(replica) => Err(LabError::broken(format!(
            "{} was given a service whose protection it does not know",
            replica.node_name
        ))),
        None => guarded.dunlin(lab, new, &["down", "--yes"]),
    }
}
