//! `dunlin join`

use std::time::Duration;

use clap::Args;
use dunlin_api::client::{Client, Host};
use dunlin_api::{Exit, JoinStatus, LanSearch, NodeState, NodeStatus};
use dunlin_trust::{ClusterId, Ticket};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::ticket;
use crate::context::Context;
use crate::failure::Failure;
use crate::patience::Patience;

/// Timeout of a join. The node itself gives up after 20 s and answers again a moment later.
const PATIENCE: Duration = Duration::from_secs(40);

/// Timeout for a new member to learn of the others, which takes a few datagrams.
const GREETINGS: Duration = Duration::from_secs(5);

/// Time for the daemon to find the clusters on its LAN, and for one that admits all hosts to do so.
const LOOK_AROUND: Duration = Duration::from_millis(2_500);
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Arguments of `dunlin join`.
#[derive(Debug, Args)]
#[command(after_help = "\
A daemon that runs nothing yet switches to the cluster of the ticket, with no restart. `dunlin ticket` on a
member prints one; `dunlin add HOST` does all of it over ssh.")]
pub struct JoinArgs {
    /// The ticket, a file that holds it, or '-' for standard input. `auto` agrees to join the cluster on this LAN once
    /// it admits this host, which gives that cluster root here; `none` withdraws that
    #[arg(value_name = "TICKET")]
    pub ticket: String,
    /// With `auto`: join only the cluster with this id
    pub cluster: Option<String>,
}

/// The argument of `join` and of `--join`.
#[derive(Debug, PartialEq)]
pub(super) enum Way {
    Ticket(Ticket),
    /// `auto`, `auto:CLUSTER` or `none`.
    Consent(String),
}

impl Way {
    pub(super) fn read(text: &str) -> Result<Self, Failure> {
        match text.strip_prefix("auto:").map(str::parse::<ClusterId>) {
            Some(Err(bad)) => Err(Failure::usage(format!("{text:.60}: {bad}"))),
            None if !matches!(text, "auto" | "none") => ticket::read(text).map(Self::Ticket),
            _ => Ok(Self::Consent(text.to_owned())),
        }
    }
}

impl std::fmt::Display for Way {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ticket(ticket) => ticket.fmt(f),
            Self::Consent(text) => f.write_str(text),
        }
    }
}

#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum Outcome {
    Joined(Joined),
    Waits(LanSearch),
}

/// Without a ticket, waits for the join only if the cluster has admitted this host already.
pub(super) async fn join(client: &Client, way: &Way) -> Result<Outcome, Failure> {
    let process = client.node().await.ok().map(|status| status.pid);
    let mut patience = Patience::new(PATIENCE, process);
    let consent = match way {
        Way::Ticket(ticket) => return go_over(client, ticket, process).await.map(Outcome::Joined),
        Way::Consent(consent) => consent,
    };
    let before = client.join_status().await?.cluster;
    client.join(consent).await?;
    let began = Instant::now();
    while !patience.is_over() {
        // The daemon does not answer while it switches clusters.
        match client.lan().await.map(|lan| lan.search) {
            Ok(Some(search))
                if consent == "none"
                    || (began.elapsed() > LOOK_AROUND
                        && !matches!(&search.clusters[..], [only] if only.admits)) =>
            {
                return Ok(Outcome::Waits(search));
            }
            Ok(None) => {
                if let Ok(status @ JoinStatus { member: true, .. }) = client.join_status().await {
                    return joined(client, status.cluster != before, process)
                        .await
                        .map(Outcome::Joined);
                }
            }
            _ => {}
        }
        sleep(ASK_EVERY).await;
    }
    let reason = client
        .join_status()
        .await?
        .failed
        .unwrap_or_else(|| "no member answers".to_owned());
    Err(Failure::Ended(format!(
        "not joined yet, and the daemon keeps trying: {reason}"
    )))
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Joined {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) cluster: String,
    /// The node's role in the cluster.
    pub(super) role: String,
    /// Whether the node was not a member before.
    pub(super) changed: bool,
    /// The other members that the node sees.
    pub(super) others: Vec<String>,
}

impl Joined {
    /// Which other members the node sees, as the end of a sentence.
    pub(super) fn company(&self) -> String {
        match self.others.as_slice() {
            [] => String::new(),
            others => format!(" with {}", others.join(", ")),
        }
    }
}

/// Moves this host's daemon to another cluster, and waits until it is a member.
pub async fn run(args: &JoinArgs, context: &mut Context) -> Result<Exit, Failure> {
    let way = match &args.cluster {
        Some(cluster) if args.ticket == "auto" => Way::read(&format!("auto:{cluster}"))?,
        Some(_) => return Err(Failure::usage("a cluster's id goes only with `auto`")),
        None => Way::read(&args.ticket)?,
    };
    if !matches!(context.client.host(), Host::Unix(_)) {
        return Err(Failure::Usage {
            message: "`dunlin join` must run on the daemon's own host".to_owned(),
            hint: Some("`dunlin add [USER@]HOST` runs it there over ssh".to_owned()),
        });
    }
    let outcome = join(&context.client, &way).await?;
    if context.json {
        context.out.json(&outcome)?;
        return Ok(Exit::Ok);
    }
    let joined = match outcome {
        Outcome::Joined(joined) => joined,
        Outcome::Waits(search) => {
            context.out.line(if search.consent == "none" {
                "this host joins no cluster by itself"
            } else {
                &search.summary
            })?;
            return Ok(Exit::Ok);
        }
    };
    let (name, cluster) = (&joined.name, &joined.cluster);
    let with = joined.company();
    let how = match joined.changed {
        true => "has joined",
        false => "is already in",
    };
    let role = &joined.role;
    context
        .out
        .line(format!("{name} {how} cluster {cluster}{with}, as {role}"))?;
    Ok(Exit::Ok)
}

/// Moves a daemon to the cluster of a ticket.
async fn go_over(
    client: &Client,
    ticket: &Ticket,
    process: Option<u32>,
) -> Result<Joined, Failure> {
    let changed = client.join(&ticket.to_string()).await?.changed;
    let cluster = ticket.cluster.to_string();
    let mut patience = Patience::new(PATIENCE, process);
    loop {
        // The daemon does not answer while it switches clusters.
        match client.join_status().await {
            Ok(status) if status.cluster == cluster && status.member => break,
            Ok(JoinStatus {
                failed: Some(reason),
                ..
            }) => {
                return Err(Failure::Refused {
                    message: format!("not joined: {reason}"),
                    hint: Some(
                        "the daemon goes on as before; `dunlin ticket` on a member makes a new ticket"
                            .to_owned(),
                    ),
                });
            }
            Err(error) if patience.is_over() => return Err(error.into()),
            Ok(_) if patience.is_over() => {
                let text = format!(
                    "no member has let this node in within {} s",
                    PATIENCE.as_secs()
                );
                return Err(Failure::Ended(text));
            }
            Ok(_) | Err(_) => sleep(ASK_EVERY).await,
        }
    }
    joined(client, changed, process).await
}

/// Waits for another live member, and for the restart of a node that shares its name with one.
async fn joined(client: &Client, changed: bool, process: Option<u32>) -> Result<Joined, Failure> {
    let [mut patience, mut greetings] =
        [PATIENCE, GREETINGS].map(|limit| Patience::new(limit, process));
    loop {
        match tokio::try_join!(client.node(), client.nodes()) {
            Ok((NodeStatus { node, cluster, .. }, nodes)) => {
                let alive = nodes
                    .into_iter()
                    .filter(|node| !node.this && node.state == NodeState::Alive);
                // A member's name arrives a moment after it is first seen alive.
                let others: Vec<String> = alive
                    .map(|node| node.name)
                    .filter(|name| !name.is_empty())
                    .collect();
                if !(others.is_empty() || others.contains(&node.name)) || greetings.is_over() {
                    return Ok(Joined {
                        id: node.id.to_string(),
                        name: node.name,
                        role: node.role,
                        cluster,
                        changed,
                        others,
                    });
                }
            }
            Err(error) if patience.is_over() => return Err(error.into()),
            Err(_restarts) => {}
        }
        sleep(ASK_EVERY).await;
    }
}
