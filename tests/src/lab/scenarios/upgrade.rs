//! A cluster in which the former release and this one work together, and then an upgrade, host by host, with a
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
        LabError::broken("--former has to name the program of the former release")
    })?;
    let present = lab.hosts[0].binary().to_owned();
    share_images(lab)?;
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
    let mut shop = Project::new("shop", PORT)?;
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
    for host in 0..lab.hosts.len() {
        let present = lab.hosts[new].binary().to_owned();
        if lab.hosts[host].binary() != present {
            let before = containers(lab)?;
            lab.hosts[host].stop_daemon()?;
            lab.hosts[host].set_binary(&present);
            lab.hosts[host].start(None)?;
            let when = format!("after {} was upgraded", lab.hosts[host].name());
            let took = rows.settle(&when).await?;
            figures.add("upgrade: a daemon replaced, all answer with all rows", took);

            shop.deploy(lab, host)?;
            if containers(lab)? != before {
                return Err(LabError::broken(
                    "an upgrade, or the same file after it, has replaced containers",
                ));
            }
        }
    }
    // A restart reuses a container only if its label of settings still matches.
    let before = containers(lab)?;
    shop.dunlin(lab, old, &["restart", "--no-pull", "db", "cache"])?;
    if containers(lab)? != before {
        return Err(LabError::broken(
            "a restart after the upgrade has replaced containers",
        ));
    }
    shop.update(lab, old, "front")?;
    rows.settle("after the upgrade").await?;
    drop(rows);
    shop.remove(lab)
}

/// The ids of the project's running containers on all hosts.
fn containers(lab: &Lab) -> Result<BTreeSet<String>, LabError> {
    let mut all = BTreeSet::new();
    for host in &lab.hosts {
        let ids = host.docker(&["ps", "--quiet", "--filter", "name=dunlin-shop."])?;
        all.extend(ids.lines().map(str::to_owned));
    }
    match all.is_empty() {
        true => Err(LabError::broken("no container of the project runs")),
        false => Ok(all),
    }
}

/// Each host has built its own images, so a deploy on another host would rightly update all services.
fn share_images(lab: &Lab) -> Result<(), LabError> {
    let archive = lab.folder().join("images.tar").display().to_string();
    lab.hosts[0].docker(&["save", "-o", &archive, "dunlin-lab-db", "dunlin-lab-web"])?;
    lab.hosts[1..]
        .iter()
        .try_for_each(|host| host.docker(&["load", "-i", &archive]).map(drop))
}
