//! `dunlin add`: adds other hosts to the cluster through the system's `ssh`.
//!
//! This module decides what to run on each host and reports the result. The changes to a host are made by the program
//! that is copied there (`dunlin install --start`), which undoes them if it fails.

mod probe;
mod roles;
mod ssh;
#[cfg(test)]
mod tests;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use dunlin_api::client::{Client, ClientError, Host as Daemon};
use dunlin_api::{Exit, Node, NodeState, TicketRequest};
use dunlin_trust::Ticket;
use serde::Serialize;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::probe::Host;
use self::ssh::{Installed, Ssh};
use super::role;
use crate::context::{Context, default_data_dir, default_socket};
use crate::failure::Failure;
use crate::prompt;

/// The most hosts that receive the program concurrently; it is tens of megabytes.
const AT_ONCE: usize = 8;

/// How long a ticket is valid. It is created first, but used only after the program has been copied.
const TICKET_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// Timeout for a joined node to appear here with its full report.
const SEEN_WITHIN: Duration = Duration::from_secs(20);

const ASK_EVERY: Duration = Duration::from_millis(200);

/// Arguments of `dunlin add`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each host gets this program and a systemd unit, and joins the cluster you are connected to. The remote user must be root
or be able to use sudo. A host that cannot join is left as it was. Run it again for an upgrade: replicas go on running.

Added hosts become admins until there are three, so that any one can be lost. Later hosts only run workloads.

Examples:
  dunlin add root@web1 root@web2
  dunlin add --role node ann@camera7

From a machine with no daemon, such as a laptop, the first host founds the cluster, or admits the others to its cluster.")]
pub struct AddArgs {
    /// The hosts, named as for ssh
    #[arg(value_name = "[USER@]HOST", required = true, value_parser = destination)]
    pub hosts: Vec<String>,
    /// The role of the hosts, as in `dunlin ticket` [default: admin for the cluster's first three nodes, then node]
    #[arg(long, value_name = "ROLE", value_parser = role::parse)]
    pub role: Option<String>,
    /// Install this binary instead of the running one, for hosts with another architecture
    #[arg(long, value_name = "FILE")]
    pub binary: Option<PathBuf>,
    /// An option for ssh, such as Port=2222
    #[arg(short = 'o', long, value_name = "KEY=VALUE")]
    pub ssh_option: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Outcome {
    host: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    role: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    id: String,
}

#[derive(Debug, Clone)]
struct Reached {
    host: String,
    met: Host,
    /// The password for sudo, if sudo asks for one.
    password: Option<String>,
}

/// The cluster member that creates tickets and sees which nodes joined.
#[derive(Clone)]
enum Member {
    Asked(Client),
    Reached(Reached),
}

/// Adds hosts. Logins happen one at a time; the installations run concurrently.
pub async fn run(args: &AddArgs, context: &mut Context) -> Result<Exit, Failure> {
    let program = program(args)?;
    let machine = probe::machine_of(&program)?;
    let ssh = Arc::new(Ssh::new(&args.ssh_option, std::io::stdin().is_terminal())?);
    let mut outcomes = Vec::new();
    let mut hosts = args.hosts.iter();
    // Checks that the user may add hosts with that role, before any host is changed.
    let (member, giving) = match roles::ask(&context.client, args.role.as_deref()).await {
        Ok(giving) => (Member::Asked(context.client.clone()), giving),
        Err(Failure::Client(ClientError::NotRunning { .. })) if context.is_outside() => {
            let first = hosts.next().map(String::as_str).unwrap_or_default();
            let note = format!("no daemon runs here, so {first} is the first member");
            context.out.note(note)?;
            let begun = begin(first, machine, &program, &ssh).await;
            let (member, node) = match begun {
                Ok((reached, node)) => (Some(Member::Reached(reached)), Ok(node)),
                Err(reason) => (None, Err(reason)),
            };
            outcomes.push(report(first, node, context)?);
            let Some(member) = member else {
                return finish(outcomes, args, &ssh, context).await;
            };
            (member, roles::Giving::AfterJoining)
        }
        Err(failure) => return Err(failure),
    };
    if let roles::Giving::Nothing(reason) = &giving {
        context.out.note(reason)?;
    }
    let before = outcomes.len();
    let room = Arc::new(Semaphore::new(AT_ONCE));
    let mut work = JoinSet::new();
    for host in hosts {
        // One host at a time, since ssh may ask for a password.
        let reached = match reach(host, machine, &ssh).await {
            Ok(reached) => reached,
            Err(reason) => {
                outcomes.push(report(host, Err(reason), context)?);
                continue;
            }
        };
        context.out.note(format!("{host}: installing"))?;
        let gift = Gift {
            program: program.clone(),
            member: member.clone(),
        };
        let (ssh, room) = (Arc::clone(&ssh), Arc::clone(&room));
        work.spawn(async move {
            let _place = room.acquire_owned().await;
            let node = give(&reached, gift, &ssh).await;
            (reached.host, node)
        });
    }
    while let Some(ended) = work.join_next().await {
        let (host, node) = ended.map_err(|panic| Failure::Ended(panic.to_string()))?;
        outcomes.push(report(&host, node, context)?);
    }
    if matches!(giving, roles::Giving::AfterJoining) {
        roles::give(&mut outcomes[before..], args, (&member, &ssh), context).await?;
    }
    finish(outcomes, args, &ssh, context).await
}

async fn finish(
    outcomes: Vec<Outcome>,
    args: &AddArgs,
    ssh: &Ssh,
    context: &mut Context,
) -> Result<Exit, Failure> {
    ssh.close(&args.hosts).await;
    if context.json {
        context.out.json(&outcomes)?;
    }
    let failed = outcomes.iter().any(|outcome| outcome.error.is_some());
    // If the first member failed, the remaining hosts were not tried.
    let all = outcomes.len() == args.hosts.len();
    Ok(match failed || !all {
        false => Exit::Ok,
        true => Exit::Failed,
    })
}

/// Connects to a host and checks that it can be a member.
async fn reach(host: &str, machine: &str, ssh: &Ssh) -> Result<Reached, String> {
    let met = ssh.meet(host).await?;
    met.check(machine)?;
    let password = password(host, &met)?;
    let reached = Reached {
        host: host.to_owned(),
        met,
        password,
    };
    if reached.password.is_some() {
        ssh.check_password(&reached).await?;
    }
    Ok(reached)
}

/// Starts a daemon as a new single-node cluster, or upgrades the member that already runs on the host.
async fn begin(
    host: &str,
    machine: &str,
    program: &Path,
    ssh: &Ssh,
) -> Result<(Reached, Installed), String> {
    let reached = reach(host, machine, ssh).await?;
    let installed = ssh.install(&reached, program, None).await?;
    Ok((reached, installed))
}

/// Everything that one host needs to install Dunlin and join.
struct Gift {
    program: PathBuf,
    member: Member,
}

/// Installs and joins, and waits until the node takes replicas.
async fn give(reached: &Reached, gift: Gift, ssh: &Ssh) -> Result<Installed, String> {
    let ticket = match &gift.member {
        Member::Asked(client) => {
            let made = ticket(client).await;
            made.map_err(|failure| failure.to_string())?
        }
        Member::Reached(first) => ssh.ticket(first).await?,
    };
    let installed = ssh.install(reached, &gift.program, Some(&ticket)).await?;
    let began = Instant::now();
    loop {
        let nodes = match &gift.member {
            Member::Asked(client) => client.nodes().await.map_err(|error| error.to_string())?,
            Member::Reached(first) => ssh.nodes(first).await?,
        };
        let missing = match nodes.iter().find(|n| n.id.to_string() == installed.id) {
            Some(node) => missing(node),
            None => Some("this node does not see it"),
        };
        match missing {
            None => return Ok(installed),
            Some(missing) if began.elapsed() > SEEN_WITHIN => {
                return Err(format!(
                    "{} has joined, but gets no replicas after {} s, since {missing}: see `dunlin doctor` on both hosts",
                    installed.name,
                    SEEN_WITHIN.as_secs()
                ));
            }
            Some(_) => sleep(ASK_EVERY).await,
        }
    }
}

/// Why an auction would skip a node that has just joined. A cordoned node stays cordoned, so that is not checked.
fn missing(node: &Node) -> Option<&'static str> {
    if node.state != NodeState::Alive {
        Some("it does not answer here")
    } else if node.name.is_empty() {
        Some("it has not reported its resources")
    } else if node.runtimes.is_empty() {
        Some("it offers neither containers nor processes")
    } else if !node.disk_ok {
        Some("its disk refuses writes")
    } else {
        None
    }
}

fn report(
    host: &str,
    result: Result<Installed, String>,
    context: &mut Context,
) -> Result<Outcome, Failure> {
    let (node, id, error) = match result {
        Ok(installed) => (Some(installed.name), installed.id, None),
        Err(reason) => (None, String::new(), Some(reason)),
    };
    if let Some(error) = &error {
        context.out.note(format!("dunlin: {host}: {error}"))?;
    } else if let Some(node) = node.as_ref().filter(|_| !context.json) {
        context.out.line(format!("{host}: {node} is a member"))?;
    }
    Ok(Outcome {
        host: host.to_owned(),
        node,
        role: None,
        error,
        id,
    })
}

/// The program to copy to the hosts.
fn program(args: &AddArgs) -> Result<PathBuf, Failure> {
    match &args.binary {
        Some(binary) => Ok(binary.clone()),
        // The file may have been replaced since this process started.
        None if cfg!(feature = "daemon") => Ok("/proc/self/exe".into()),
        None => Err(Failure::usage(
            "this is the client-only program, which cannot run a node: name the program for Linux with --binary FILE",
        )),
    }
}

impl Context {
    /// Whether this machine has no daemon data directory and the command names no other daemon.
    fn is_outside(&self) -> bool {
        let data = [default_data_dir(), PathBuf::from("/var/lib/dunlin")];
        let is_usual = *self.client.host() == Daemon::unix(default_socket());
        is_usual && !data.iter().any(|directory| directory.exists())
    }
}

/// Creates a single-use ticket, and checks that other hosts can reach one of its addresses.
async fn ticket(client: &Client) -> Result<Ticket, Failure> {
    let request = TicketRequest {
        ttl_ms: u64::try_from(TICKET_LIFETIME.as_millis()).ok(),
        role: Some("node".to_owned()),
        uses: Some(1),
        ..TicketRequest::default()
    };
    let text = client.ticket(&request).await?.ticket;
    let ticket: Ticket = text
        .parse()
        .map_err(|bad: dunlin_trust::BadTicket| Failure::Ended(bad.to_string()))?;
    if ticket.addresses.iter().all(|a| a.ip().is_loopback()) {
        return Err(Failure::Refused {
            message: "no member of this cluster has an address that other hosts reach".to_owned(),
            hint: Some(
                "start the daemon here with --advertise IP, an address of this host".to_owned(),
            ),
        });
    }
    Ok(ticket)
}

/// Asks the user for the sudo password if sudo needs one.
fn password(host: &str, met: &Host) -> Result<Option<String>, String> {
    if met.is_root || met.sudo_is_free {
        return Ok(None);
    }
    if !met.has_sudo {
        return Err("this user is not root, and there is no sudo: add root@HOST".to_owned());
    }
    let otherwise =
        "sudo asks for a password there: use a terminal, root@HOST, or a user without one";
    let question = format!("Password for sudo on {host}: ");
    let answer = prompt::hidden(&question, otherwise);
    answer.map(Some).map_err(|failure| failure.to_string())
}

/// Checks that ssh cannot mistake the host name for an option.
fn destination(text: &str) -> Result<String, String> {
    let is_plain = !text.is_empty() && !text.starts_with('-');
    match is_plain && !text.contains(|c: char| c.is_whitespace() || c.is_control()) {
        true => Ok(text.to_owned()),
        false => Err("a host is named as for ssh: HOST, USER@HOST or ssh://USER@HOST:PORT".into()),
    }
}
