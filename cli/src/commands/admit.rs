//! `dunlin admit`

use std::io::IsTerminal as _;
use std::time::{Duration, Instant};

use clap::Args;
use dunlin_api::{AdmitRequest, Exit, LanStatus, NodeState, WaitingHost};

use super::role::EQUALS;
use super::user::millis;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, to_the_second};
use crate::{prompt, words};

const PATIENCE: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Arguments of `dunlin admit`.
#[derive(Debug, Args)]
#[command(
    after_help = "Without arguments it lists the waiting hosts. A host joins only if it agrees too: `dunlin join auto`."
)]
pub struct AdmitArgs {
    /// The name of a waiting host, or the code that `dunlin nodes` shows on it. Any device can claim a name
    #[arg(value_name = "HOST", conflicts_with = "all")]
    hosts: Vec<String>,
    /// Admit every host that has agreed to join
    #[arg(long)]
    all: bool,
    /// Also admit all that come in this time, up to 24h; 0 ends that
    #[arg(long = "for", requires = "all", conflicts_with = "hosts", value_parser = words::duration, value_name = "DURATION")]
    window: Option<Duration>,
    /// Make the hosts admins until the cluster has three, without asking. Name them by their codes
    #[arg(long, requires = "hosts")]
    admins: bool,
}

pub async fn run(args: AdmitArgs, context: &mut Context) -> Result<Exit, Failure> {
    if args.hosts.is_empty() && !args.all {
        return list(context).await;
    }
    let makes_admins = args.admins || offer_admins(&args.hosts, context).await?;
    let request = AdmitRequest {
        admins_up_to: makes_admins.then_some(EQUALS),
        hosts: args.hosts,
        all: args.all,
        for_ms: args.window.map(millis),
    };
    let admitted = context.client.admit(&request).await?;
    if admitted.hosts.is_empty() && args.window.is_none() {
        return Err(Failure::Refused {
            message: "no waiting host has agreed to join this cluster".to_owned(),
            hint: Some(
                "run `dunlin join auto` on the hosts; with `--for 10m` they may come later"
                    .to_owned(),
            ),
        });
    }
    let (cluster, began) = (context.client.node().await?.cluster, Instant::now());
    let mut exit = Exit::Ok;
    for host in &admitted.hosts {
        let is_admin = admitted
            .admins
            .iter()
            .flatten()
            .any(|code| *code == host.code());
        let role = if is_admin { " as an admin" } else { "" };
        let state = if !host.would_join() {
            format!(
                "is admitted{role} for an hour; if it does not join in a moment, run `dunlin join auto {cluster}` on it"
            )
        } else if joins(host, began, context).await? {
            format!("has joined{role}")
        } else {
            exit = Exit::TimedOut;
            format!("is admitted{role} for an hour, but has not joined yet: look at its log")
        };
        if !context.json {
            context.out.line(format!(
                "{} ({}, {}) {state}",
                host.name,
                host.address,
                host.code()
            ))?;
        }
    }
    if context.json {
        context.out.json(&admitted)?;
    } else if args.window.is_some() {
        let until = context.client.lan().await?.admit_until;
        context.out.line(until.map_or(
            "Hosts are no longer admitted by themselves".to_owned(),
            window,
        ))?;
    }
    Ok(exit)
}

/// Asks a person whether hosts that were named by their codes should become admins, if the cluster has too few.
async fn offer_admins(words: &[String], context: &mut Context) -> Result<bool, Failure> {
    if words.is_empty() || context.json || !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    let (lan, nodes) = tokio::try_join!(context.client.lan(), context.client.nodes())?;
    let admins = nodes
        .iter()
        .filter(|node| node.role == "admin" && node.state != NodeState::Left);
    let (admins, is_at_admin) = (
        admins.clone().count(),
        admins.into_iter().any(|node| node.this),
    );
    let named = |word: &String| {
        lan.waiting
            .iter()
            .find(|host| host.code().eq_ignore_ascii_case(word))
    };
    let names: Option<Vec<&str>> = words
        .iter()
        .map(|word| Some(named(word)?.name.as_str()))
        .collect();
    let Some(mut names) = names.filter(|_| is_at_admin && admins < EQUALS as usize) else {
        return Ok(false);
    };
    names.truncate(EQUALS as usize - admins);
    let question = format!(
        "With three admins, the cluster can be changed after the loss of any one; it has {admins}.\n\
         Give the role admin to {}? Agree only if you have read the code on the host itself. [y/N] ",
        names.join(" and ")
    );
    Ok(matches!(
        prompt::line(&question, "")?.trim(),
        "y" | "Y" | "yes"
    ))
}

/// Waits until the host has used its ticket, and answers as a node.
async fn joins(host: &WaitingHost, began: Instant, context: &Context) -> Result<bool, Failure> {
    loop {
        let (open, nodes) = tokio::try_join!(context.client.tickets(), context.client.nodes())?;
        let mut alive = nodes
            .iter()
            .filter(|node| node.state == NodeState::Alive && !node.name.is_empty());
        let is_node = alive.any(|node| {
            node.name == host.name || node.address.is_some_and(|own| own.ip() == host.address)
        });
        let has_joined = is_node && open.tickets.iter().all(|ticket| ticket.id != host.invite);
        if has_joined || began.elapsed() > PATIENCE {
            return Ok(has_joined);
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let lan = context.client.lan().await?;
    if context.json {
        context.out.json(&lan)?;
        return Ok(Exit::Ok);
    }
    if lan.waiting.is_empty() {
        context.out.line("No host is waiting")?;
    }
    show(&lan, context)?;
    Ok(Exit::Ok)
}

fn window(until: u64) -> String {
    format!(
        "Every host on the LAN that asks is admitted until {}; `dunlin admit --all --for 0` ends that",
        to_the_second(until)
    )
}

pub(super) fn show(lan: &LanStatus, context: &mut Context) -> Result<(), Failure> {
    if !lan.waiting.is_empty() {
        let mut table = Table::new(["HOST", "CODE", "ADDRESS", "STATE"]).prose(&["STATE"]);
        for host in &lan.waiting {
            table.row(
                [
                    host.name.clone(),
                    host.code(),
                    host.address.to_string(),
                    lan.state_of(host),
                ]
                .map(Cell::from),
            );
        }
        context.out.line("")?;
        context.out.table(&table)?;
        context
            .out
            .note("`dunlin admit CODE` lets a waiting host into this cluster")?;
    }
    let own = lan.search.iter().map(|search| search.summary.clone());
    for note in own
        .chain(lan.admit_until.map(window))
        .filter(|note| !note.is_empty())
    {
        context.out.note(note)?;
    }
    Ok(())
}
