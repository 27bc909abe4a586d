//! A typical Compose file: a database with a volume, a database with only its image's defaults, a web program, and a
//! reverse proxy that alone publishes a port. No service declares its listening ports. Rows are written continuously.
//! Through kills, restarts, updates and power cuts, every acknowledged row must survive, and no call may fail during an
//! update.

mod project;
mod rows;

use std::time::{Duration, Instant};

use self::project::PARTS;
pub(super) use self::project::Project;
pub(super) use self::rows::Rows;
use crate::lab::net::LabError;
use crate::lab::{Figures, Host, Lab, eventually};

/// The published ports of the project `shop`, and of `blog`, which has the same service names.
const SHOP: u16 = 8_080;
const BLOG: u16 = 8_081;

/// Seconds within which a removed project must be gone.
const REMOVED: u64 = 60;

pub(super) async fn run(
    lab: &mut Lab,
    rounds: usize,
    figures: &mut Figures,
) -> Result<(), LabError> {
    let mut shop = Project::new("shop", SHOP)?;
    let start = Instant::now();
    shop.deploy(lab, 0)?;
    figures.add("stack: deployed and as wanted", start.elapsed());
    let database = Rows::write(lab, SHOP, 0)?;
    for round in 0..rounds.max(1) {
        let cache = Rows::write(lab, SHOP + 100, round)?;
        let rows = [&database, &cache];
        settle(&rows, "before the round").await?;
        update(lab, &mut shop, &rows, figures).await?;
        kill(lab, &rows, figures).await?;
        if round == 0 {
            beside_another(lab, &rows).await?;
        }
        restart_engine(lab, &rows, figures).await?;
        // A volume that only the image declares does not pin its replica to a host without power.
        drop(cache);
        cut_power(lab, &database, figures).await?;
    }
    drop(database);
    shop.remove(lab)?;
    eventually("no container is left", REMOVED, async || {
        let counts = lab.hosts.iter().map(Host::containers);
        Ok(counts.sum::<Result<usize, _>>()? == 0)
    })
    .await
    .map(drop)
}

async fn settle(rows: &[&Rows], when: &str) -> Result<Duration, LabError> {
    let mut longest = Duration::ZERO;
    for rows in rows {
        longest = longest.max(rows.settle(when).await?);
    }
    Ok(longest)
}

/// Updates each service and renames one. Callers may wait, but none may be rejected.
async fn update(
    lab: &Lab,
    shop: &mut Project,
    rows: &[&Rows],
    figures: &mut Figures,
) -> Result<(), LabError> {
    let steps = PARTS.into_iter().map(Some).chain([None]);
    for step in steps {
        let before: Vec<_> = rows.iter().map(|rows| rows.count()).collect();
        let start = Instant::now();
        let when = match step {
            Some(part) => {
                shop.update(lab, 0, part)?;
                format!("in an update of {part}")
            }
            None => {
                shop.rename_web(lab)?;
                "while web got another name".to_owned()
            }
        };
        figures.add("stack: a part updated", start.elapsed());
        settle(rows, &when).await?;
        for (rows, before) in rows.iter().zip(before) {
            rows.none_failed(before, &when)?;
        }
    }
    Ok(())
}

async fn kill(lab: &Lab, rows: &[&Rows], figures: &mut Figures) -> Result<(), LabError> {
    let mut parts = 0;
    // The web program has one of two names.
    for part in ["db", "cache", "app", "web", "front"] {
        let mut killed = 0;
        for host in &lab.hosts {
            killed += host.kill_containers(&format!("shop.{part}"))?;
        }
        if killed > 0 {
            parts += 1;
            let took = settle(rows, &format!("after {part} was killed")).await?;
            figures.add("stack: a container killed, all answer with all rows", took);
        }
    }
    match parts == PARTS.len() {
        true => Ok(()),
        false => Err(LabError::broken(format!("only {parts} parts ran"))),
    }
}

/// Deploys and removes a second project with the same service names.
async fn beside_another(lab: &Lab, rows: &[&Rows]) -> Result<(), LabError> {
    let blog = Project::new("blog", BLOG)?;
    blog.deploy(lab, 0)?;
    let others = [Rows::write(lab, BLOG, 0)?, Rows::write(lab, BLOG + 100, 0)?];
    settle(&others.each_ref(), "in a second project with equal names").await?;
    drop(others);
    settle(rows, "beside a second project").await?;
    blog.remove(lab)
}

/// Restarts the container engine of the host that has the database.
async fn restart_engine(
    lab: &mut Lab,
    rows: &[&Rows],
    figures: &mut Figures,
) -> Result<(), LabError> {
    let replicas = lab.hosts[0].replicas().await?;
    let database = replicas.iter().find(|r| r.service.name() == "db");
    let name = database.map(|replica| replica.node_name.clone());
    let host = lab.hosts.iter_mut().find(|host| Some(host.name()) == name);
    let host = host.ok_or_else(|| LabError::broken("no host has the database"))?;
    host.stop_engine("TERM")?;
    host.restart_engine()?;
    let took = settle(rows, "after an engine was restarted").await?;
    figures.add("stack: an engine restarted, all answer with all rows", took);
    Ok(())
}

async fn cut_power(lab: &mut Lab, rows: &Rows, figures: &mut Figures) -> Result<(), LabError> {
    for host in 0..lab.hosts.len() {
        lab.hosts[host].has_saved().await?;
        lab.hosts[host].power_off();
        lab.hosts[host].start(None)?;
        let name = lab.hosts[host].name();
        let took = rows
            .settle(&format!("after {name} had lost its power"))
            .await?;
        figures.add("stack: power lost and back, all answer with all rows", took);
    }
    Ok(())
}
