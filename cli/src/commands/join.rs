//! `dunlin join`

use std::time::Duration;

use clap::Args;
use dunlin_api::client::{Client, ClientError, Host};
use dunlin_api::{ErrorBody, ErrorCode, Exit, JoinStatus, NodeState};
use dunlin_trust::Ticket;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::ticket;
use crate::context::Context;
use crate::failure::Failure;

/// Timeout of a join. The node itself gives up after 20 s and answers again a moment later.
const PATIENCE: Duration = Duration::from_secs(40);

/// Timeout for a new member to learn of the others, which takes a few datagrams.
const GREETINGS: Duration = Duration::from_secs(5);

const ASK_EVERY: Duration = Duration::from_millis(100);

/// Arguments of `dunlin join`.
#[derive(Debug, Args)]
#[command(after_help = "\
A daemon that runs nothing yet switches to the cluster of the ticket, with no restart. `dunlin ticket` on a
member prints one; `dunlin add HOST` does all of it over ssh.")]
pub struct JoinArgs {
    /// The ticket, a file that holds it, or '-' for standard input
    #[arg(value_name = "TICKET")]
    pub ticket: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct Joined {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) cluster: String,
    /// The node's role in the cluster; empty from an older daemon.
    #[serde(skip_serializing_if = "String::is_empty")]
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
    let ticket = ticket::read(&args.ticket)?;
    if !matches!(context.client.host(), Host::Unix(_)) {
        return Err(Failure::Usage {
            message: "`dunlin join` must run on the daemon's own host".to_owned(),
            hint: Some("`dunlin add [USER@]HOST` runs it there over ssh".to_owned()),
        });
    }
    let joined = go_over(&context.client, &ticket).await?;
    if context.json {
        context.out.json(&joined)?;
        return Ok(Exit::Ok);
    }
    let (name, cluster) = (&joined.name, &joined.cluster);
    let with = joined.company();
    let how = match joined.changed {
        true => "has joined",
        false => "is already in",
    };
    let role = match joined.role.as_str() {
        "" => String::new(),
        role => format!(", as {role}"),
    };
    context
        .out
        .line(format!("{name} {how} cluster {cluster}{with}{role}"))?;
    Ok(Exit::Ok)
}

/// Moves a daemon to the cluster of a ticket.
pub(super) async fn go_over(client: &Client, ticket: &Ticket) -> Result<Joined, Failure> {
    let changed = match client.join(&ticket.to_string()).await {
        Ok(answer) => answer.changed,
        Err(ClientError::Answered(body)) if body.code == ErrorCode::NoSuchRoute => {
            let message = "this host's daemon is older than `dunlin join`";
            let hint = "restart it with this program, or join with `dunlin up --join TICKET`";
            let body = ErrorBody::new(ErrorCode::Refused, message).with_hint(hint);
            return Err(ClientError::Answered(body).into());
        }
        Err(error) => return Err(error.into()),
    };
    let cluster = ticket.cluster.to_string();
    let began = Instant::now();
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
            Err(error) if began.elapsed() > PATIENCE => return Err(error.into()),
            Ok(_) if began.elapsed() > PATIENCE => {
                let text = format!(
                    "no member has let this node in within {} s",
                    PATIENCE.as_secs()
                );
                return Err(Failure::Ended(text));
            }
            Ok(_) | Err(_) => sleep(ASK_EVERY).await,
        }
    }
    let node = client.node().await?.node;
    let others = others(client).await?;
    Ok(Joined {
        id: node.id.to_string(),
        name: node.name,
        role: node.role,
        cluster,
        changed,
        others,
    })
}

/// Waits for at least one other live member, and returns their names.
async fn others(client: &Client) -> Result<Vec<String>, Failure> {
    let began = Instant::now();
    loop {
        let nodes = client.nodes().await?.into_iter();
        let alive = nodes.filter(|node| !node.this && node.state == NodeState::Alive);
        // A member's name arrives a moment after it is first seen alive.
        let names: Vec<String> = alive
            .map(|node| node.name)
            .filter(|name| !name.is_empty())
            .collect();
        if !names.is_empty() || began.elapsed() > GREETINGS {
            return Ok(names);
        }
        sleep(ASK_EVERY).await;
    }
}
