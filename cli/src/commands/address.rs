//! `dunlin address`

use std::net::IpAddr;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use dunlin_api::Exit;
use dunlin_api::client::Client;

use super::user::report;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

const PATIENCE: Duration = Duration::from_secs(10);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Arguments of `dunlin address`.
#[derive(Debug, Args)]
pub struct AddressArgs {
    #[command(subcommand)]
    command: Option<AddressCommand>,
}

#[derive(Debug, Subcommand)]
enum AddressCommand {
    /// Let one live node of its subnet hold an address, and serve published ports and HTTP routes there
    Add {
        /// A free address of the nodes' LAN, outside the range of the DHCP server
        #[arg(value_parser = parse)]
        address: IpAddr,
    },
    /// List the addresses with their holders
    #[command(visible_alias = "list")]
    Ls,
    /// Release an address
    #[command(visible_alias = "remove")]
    Rm {
        /// The address
        #[arg(value_parser = parse)]
        address: IpAddr,
    },
}

fn parse(text: &str) -> Result<IpAddr, &'static str> {
    let address = text.parse::<IpAddr>().map(|address| address.to_canonical());
    address.or(Err(
        "use an address such as 192.0.2.50 or 2001:db8::50, without a prefix length",
    ))
}

pub async fn run(args: AddressArgs, context: &mut Context) -> Result<Exit, Failure> {
    match args.command {
        Some(AddressCommand::Add { address }) => add(&address.to_string(), context).await,
        Some(AddressCommand::Rm { address }) => {
            let answer = context.client.remove_address(&address.to_string()).await?;
            report(context, &answer, &format!("{address} is released"))?;
            Ok(Exit::Ok)
        }
        Some(AddressCommand::Ls) | None => list(context).await,
    }
}

async fn add(address: &str, context: &mut Context) -> Result<Exit, Failure> {
    context.client.add_address(address).await?;
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        let mut all = context.client.addresses().await?.addresses.into_iter();
        if let Some(held) = all.find(|one| one.address == address && one.holders.len() == 1) {
            let others = if held.standbys.is_empty() {
                "no other node".to_owned()
            } else {
                held.standbys.join(", ")
            };
            report(
                context,
                &held,
                &format!(
                    "{} holds {address}; {others} can take it over",
                    held.holders[0]
                ),
            )?;
            return Ok(Exit::Ok);
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
    context.out.note(format!(
        "{address} is added, but no node holds it yet: see `dunlin status` and `dunlin events`"
    ))?;
    Ok(Exit::TimedOut)
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let addresses = context.client.addresses().await?.addresses;
    let mut table =
        Table::new(["ADDRESS", "HOLDER", "STANDBY", "STATE"]).prose(&["STANDBY", "STATE"]);
    for one in &addresses {
        let state = match (&one.conflict, one.holders.is_empty()) {
            (Some(device), _) => Cell::toned(format!("the device {device} uses it"), Tone::Bad),
            (None, true) => Cell::toned("no node holds it", Tone::Bad),
            (None, false) if one.unreached => Cell::toned("no standby reaches it", Tone::Bad),
            (None, false) => Cell::from("held"),
        };
        table.row([
            Cell::from(&one.address),
            Cell::from(one.holders.join(",")),
            Cell::from(one.standbys.join(",")),
            state,
        ]);
    }
    match context.json {
        true => context.out.json(&addresses)?,
        false => context.out.table(&table)?,
    }
    Ok(Exit::Ok)
}

/// Gives other nodes a moment to take over the addresses of a node that is drained or stopping. Returns those that stay.
pub(super) async fn hand_over(client: &Client, node: &str) -> Vec<String> {
    let began = Instant::now();
    loop {
        let mut held = client.addresses().await.unwrap_or_default().addresses;
        held.retain(|one| {
            one.holders
                .iter()
                .any(|holder| holder.eq_ignore_ascii_case(node))
        });
        if held
            .iter()
            .all(|one| one.standbys.is_empty() && one.holders.len() == 1)
            || began.elapsed() > PATIENCE / 4
        {
            return held.into_iter().map(|one| one.address).collect();
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}
