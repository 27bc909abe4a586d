//! `dunlin private-network`

use clap::{Args, Subcommand};
use dunlin_api::{Exit, NodeState, PrivateNetworkRequest};
use dunlin_state::model::{Cidr, DIRECT_PORT, private_network};

use super::user::report;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// Arguments of `dunlin private-network`.
#[derive(Debug, Args)]
pub struct PrivateNetworkArgs {
    #[command(subcommand)]
    command: Option<PrivateNetworkCommand>,
}

#[derive(Debug, Subcommand)]
enum PrivateNetworkCommand {
    /// Let the kernel carry container traffic between the hosts of a subnet, without Dunlin's encryption
    Add {
        /// The subnet of a VLAN, a cloud's network or a WireGuard network, such as 10.0.0.0/24
        #[arg(value_parser = private_network)]
        subnet: Cidr,
    },
    /// List the private networks, and the path that each pair of nodes uses
    #[command(visible_alias = "list")]
    Ls,
    /// Encrypt all traffic between the hosts of a subnet again
    #[command(visible_alias = "remove")]
    Rm {
        /// The subnet
        #[arg(value_parser = private_network)]
        subnet: Cidr,
    },
}

pub async fn run(args: PrivateNetworkArgs, context: &mut Context) -> Result<Exit, Failure> {
    let request = |subnet: Cidr| PrivateNetworkRequest {
        subnet: subnet.to_string(),
    };
    match args.command {
        Some(PrivateNetworkCommand::Add { subnet }) => {
            let answer = context.client.add_private_network(&request(subnet)).await?;
            let text = format!(
                "{subnet} is private: container traffic between its hosts is no longer encrypted by Dunlin"
            );
            report(context, &answer, &text)?;
            context.out.note(format!(
                "any device that can read or forge packets in {subnet} can do so with that traffic; \
                 the hosts need UDP port {DIRECT_PORT}, and `dunlin private-network ls` shows their paths"
            ))?;
        }
        Some(PrivateNetworkCommand::Rm { subnet }) => {
            let (request, silent) = (request(subnet), silent_hosts(subnet, context).await?);
            let answer = context.client.remove_private_network(&request).await?;
            let text = format!(
                "{subnet} is no longer private: each running daemon returns to encrypted traffic"
            );
            report(context, &answer, &text)?;
            for name in &silent {
                context.out.note(format!(
                    "{name} does not answer: until its daemon runs, its containers are cut off from other hosts, \
                     and may still send unencrypted packets"
                ))?;
            }
            if !silent.is_empty() {
                return Ok(Exit::TimedOut);
            }
        }
        Some(PrivateNetworkCommand::Ls) | None => list(context).await?,
    }
    Ok(Exit::Ok)
}

/// The hosts that use the direct path in this subnet, and whose daemons cannot learn of a change.
async fn silent_hosts(subnet: Cidr, context: &Context) -> Result<Vec<String>, Failure> {
    let nodes = context.client.nodes().await?;
    let mut hosts = context.client.private_networks().await?.nodes;
    hosts.retain(|host| {
        let address = host.address.as_ref().and_then(|text| text.parse().ok());
        let mut namesakes = nodes.iter().filter(|node| node.name == host.name);
        address.is_some_and(|ip| subnet.contains(ip))
            && !host.paths.is_empty()
            && !namesakes.any(|node| matches!(node.state, NodeState::Alive | NodeState::Left))
    });
    Ok(hosts.into_iter().map(|host| host.name).collect())
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let found = context.client.private_networks().await?;
    if context.json {
        return Ok(context.out.json(&found)?);
    }
    if found.subnets.is_empty() {
        let text = "no network is private: daemons encrypt all traffic between hosts";
        return Ok(context.out.line(text)?);
    }
    let subnets = found.subnets.join(", ");
    context.out.line(format!("private: {subnets}"))?;
    let mut table = Table::new(["FROM", "ADDRESS", "TO", "PATH", "NOTE"]).prose(&["TO", "NOTE"]);
    for node in &found.nodes {
        let mut row = |to: &str, path: Cell, note: &str| {
            let address = node.address.as_deref().unwrap_or("-");
            let (from, address) = (Cell::from(&node.name), Cell::from(address));
            table.row([from, address, Cell::from(to), path, Cell::from(note)]);
        };
        let direct = node.paths.iter().filter(|path| path.direct);
        let direct: Vec<&str> = direct.map(|path| path.to.as_str()).collect();
        if !direct.is_empty() {
            row(&direct.join(", "), Cell::from("direct"), "not encrypted");
        }
        for path in &node.paths {
            if let Some(why) = &path.why {
                row(&path.to, Cell::toned("quic", Tone::Bad), why);
            }
        }
        if node.paths.is_empty() || node.obstacle.is_some() {
            let idle =
                "no path is needed yet: no container here shares a network with another host";
            let to = if direct.is_empty() { "all" } else { "others" };
            row(
                to,
                Cell::from("quic"),
                node.obstacle.as_deref().unwrap_or(idle),
            );
        }
    }
    Ok(context.out.table(&table)?)
}
