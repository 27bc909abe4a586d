//! Public certificates: one node orders a certificate and all nodes serve it. The ordering node is killed in the middle
//! of an order.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use dunlin_state::model::HttpRoute;

use super::{deploy, remove, whoami};
use crate::lab::authority::Authority;
use crate::lab::https::Https;
use crate::lab::net::LabError;
use crate::lab::{Figures, Lab, eventually};

/// The authority's log lines for the stages of an order, in sequence.
const MOMENTS: [&str; 5] = [
    "POST /order-plz ",
    "POST /authZ/ ",
    "POST /chalZ/ ",
    "POST /finalize-order/ ",
    "POST /certZ/ ",
];

/// Later rounds delay the kill by this much more, to hit the moments between the stages.
const LATER: Duration = Duration::from_millis(60);

/// Minimum number of rounds; fewer would show nothing.
const FEWEST: usize = 3;

pub(super) async fn run(
    lab: &mut Lab,
    rounds: usize,
    figures: &mut Figures,
) -> Result<(), LabError> {
    let Some(authority) = Authority::start(lab.folder()).await? else {
        println!("skipped: needs pebble");
        return Ok(());
    };
    restart_with(lab, &authority.flags()).await?;
    let client = authority.client()?;
    for index in 0..rounds.max(FEWEST) {
        served(lab, index, (&authority, &client), figures).await?;
        killed(lab, index, (&authority, &client), figures).await?;
    }
    remove(lab, "shop").await?;
    restart_with(lab, &[]).await
}

async fn restart_with(lab: &mut Lab, flags: &[String]) -> Result<(), LabError> {
    for host in &mut lab.hosts {
        host.stop_daemon()?;
        host.set_flags(flags);
        host.start(None)?;
    }
    back(lab).await
}

async fn back(lab: &Lab) -> Result<(), LabError> {
    for host in &lab.hosts {
        eventually("all nodes are back", 30, async || {
            Ok(host.knows_all(lab.hosts.len()).await)
        })
        .await?;
    }
    Ok(())
}

/// Deploys a service with a new host name that resolves to the first node.
async fn publish(lab: &Lab, authority: &Authority, name: &str) -> Result<(), LabError> {
    authority.name(name, &lab.network.address(0))?;
    let mut spec = whoami();
    spec.traffic.http = vec![HttpRoute {
        host: name.to_owned(),
        ..HttpRoute::default()
    }];
    deploy(lab, 0, "shop", spec, 1).await
}

/// Waits until each of these hosts serves a certificate for the name that browsers would accept.
async fn all_serve(
    lab: &Lab,
    hosts: impl Iterator<Item = usize>,
    (client, name): (&Https, &str),
) -> Result<(), LabError> {
    for host in hosts {
        let ip: Result<IpAddr, _> = lab.network.address(host).parse();
        let address = SocketAddr::new(ip.map_err(|e| LabError::new("read an address", e))?, 443);
        let what = format!("h{host} has a certificate for {name}");
        eventually(&what, 60, async || {
            Ok(client.connect(address, name).is_ok())
        })
        .await?;
    }
    Ok(())
}

async fn served(
    lab: &Lab,
    index: usize,
    (authority, client): (&Authority, &Https),
    figures: &mut Figures,
) -> Result<(), LabError> {
    let (name, orders) = (format!("calm{index}.example.org"), authority.orders());
    let start = Instant::now();
    publish(lab, authority, &name).await?;
    all_serve(lab, 0..lab.hosts.len(), (client, &name)).await?;
    figures.add(
        "certificates: deploy until all hosts serve it",
        start.elapsed(),
    );
    ordered(authority, orders, 1)
}

async fn killed(
    lab: &mut Lab,
    index: usize,
    (authority, client): (&Authority, &Https),
    figures: &mut Figures,
) -> Result<(), LabError> {
    let (name, orders) = (format!("killed{index}.example.org"), authority.orders());
    let before = authority.log().len();
    publish(lab, authority, &name).await?;
    authority.wait_for(MOMENTS[0], before)?;
    let line = format!("ordering a certificate for {name}");
    let victim = lab.hosts.iter().position(|host| host.has_logged(&line));
    let victim = victim.ok_or_else(|| LabError::broken("no host logged a certificate order"))?;
    // The authority must validate the name at a host that stays up.
    let other = lab.network.address((victim + 1) % lab.hosts.len());
    authority.name(&name, &other)?;
    let moment = MOMENTS[index % MOMENTS.len()];
    authority.wait_for(moment, before)?;
    std::thread::sleep(LATER * u32::try_from(index / MOMENTS.len()).unwrap_or_default());
    lab.hosts[victim].kill_daemon();
    let start = Instant::now();
    let survivors = (0..lab.hosts.len()).filter(|host| *host != victim);
    all_serve(lab, survivors, (client, &name)).await?;
    println!(
        "lab: h{victim} was killed after {}: {} ms, {} orders",
        moment.trim(),
        start.elapsed().as_millis(),
        authority.orders() - orders,
    );
    figures.add(
        "certificates: orderer killed, until all others serve it",
        start.elapsed(),
    );
    lab.hosts[victim].start(None)?;
    back(lab).await?;
    all_serve(lab, 0..lab.hosts.len(), (client, &name)).await?;
    ordered(authority, orders, 2)
}

fn ordered(authority: &Authority, before: usize, most: usize) -> Result<(), LabError> {
    let orders = authority.orders() - before;
    match (1..=most).contains(&orders) {
        true => Ok(()),
        false => Err(LabError::broken(format!(
            "{orders} orders, and {most} were enough"
        ))),
    }
}
