//! `dunlin nodes`

use clap::{Args, Subcommand, ValueEnum};
use dunlin_api::{ErrorBody, ErrorCode, Exit, Node, PathKind, RoleRequest};
use dunlin_state::model::Resources;
use dunlin_state::model::devices::GpuVendor;

use super::docker::{run_as, words};
use super::sites::{Selection, sum_up};
use super::user::report;
use super::{remove, role, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, cores, size};

/// Arguments of `dunlin nodes`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct NodesArgs {
    /// Print ids only
    #[arg(short, long)]
    pub quiet: bool,
    #[command(flatten)]
    pub selection: Selection,
    /// A subcommand, as with `docker node`
    #[command(subcommand)]
    pub command: Option<NodeCommand>,
}

/// Subcommands for nodes, with the syntax of `docker node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes
    #[command(visible_alias = "list")]
    Ls {
        /// Print ids only
        #[arg(short, long)]
        quiet: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// List the replicas on a node (`dunlin ps --node NODE`)
    Ps {
        /// The node
        node: String,
    },
    /// Show a node in full, in JSON
    Inspect {
        /// The node
        node: String,
    },
    /// Change a node's role, availability and labels (`dunlin drain`, `cordon`, `uncordon`, `label`)
    Update(UpdateArgs),
    /// Let nodes administer the cluster (`dunlin node update NODE --role admin`)
    Promote(RoleArgs),
    /// Let nodes only run workloads (`dunlin node update NODE --role node`)
    Demote(RoleArgs),
    /// Remove a node from the cluster permanently: its key is refused from then on
    Rm(remove::RemoveArgs),
    /// Let the other hosts go on with the schedules and the shared storage of nodes that are off
    ///
    /// Make sure first that the nodes are off. One that is only cut off goes on too, and its work then runs twice.
    Release {
        /// The nodes that do not answer
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<String>,
    },
    /// End the open risks of a removed node whose disk is erased or in safe hands
    Forget {
        /// The name that the node had
        node: String,
    },
}

/// Arguments of `dunlin node update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    /// The node's role: `node` only runs workloads, `operator` or `operator:NAMESPACE[,…]` deploys, `viewer` reads, and
    /// `admin` may do everything
    #[arg(long, value_name = "ROLE", value_parser = role::parse)]
    pub role: Option<String>,
    /// Proceed even if no node would be left that may make changes
    #[arg(long, requires = "role")]
    pub force: bool,
    /// Only if fewer than N nodes have that role
    #[arg(long, requires = "role", hide = true, value_name = "N")]
    pub up_to: Option<u32>,
    /// Whether the node takes replicas
    #[arg(long, value_enum)]
    pub availability: Option<Takes>,
    /// A label to set
    #[arg(long, value_name = "KEY=VALUE")]
    pub label_add: Vec<String>,
    /// A label to remove
    #[arg(long, value_name = "KEY")]
    pub label_rm: Vec<String>,
    /// Accept the new name of a leaf, or of a plain node of a tightened cluster
    #[arg(long)]
    pub accept_name: bool,
    /// The node
    pub node: String,
}

/// Arguments of `dunlin node promote` and `demote`.
#[derive(Debug, Args)]
pub struct RoleArgs {
    /// The nodes
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Proceed even if no node would be left that may make changes
    #[arg(long)]
    pub force: bool,
}

/// Whether a node takes replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Takes {
    /// Takes new replicas
    Active,
    /// Keeps its replicas and takes no new ones
    Pause,
    /// Moves its replicas to other nodes
    Drain,
}

impl UpdateArgs {
    fn words(&self) -> Vec<Vec<String>> {
        let node = std::slice::from_ref(&self.node);
        let command = self.availability.map(|takes| match takes {
            Takes::Active => "uncordon",
            Takes::Pause => "cordon",
            Takes::Drain => "drain",
        });
        let mut lines: Vec<Vec<String>> = command.iter().map(|c| words([*c], node)).collect();
        if !self.label_add.is_empty() || !self.label_rm.is_empty() {
            let dropped = self.label_rm.iter().map(|key| format!("{key}-"));
            let labels = self.label_add.iter().cloned().chain(dropped);
            let mut line = words(["label"], node);
            line.extend(labels);
            lines.push(line);
        }
        lines
    }
}

pub async fn run(args: &NodesArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        None => list(args.quiet, &args.selection, context).await,
        Some(NodeCommand::Ls { quiet, selection }) => list(*quiet, selection, context).await,
        Some(NodeCommand::Ps { node }) => {
            let line = words(["ps", "--node"], std::slice::from_ref(node));
            run_as(vec![line], context).await
        }
        Some(NodeCommand::Inspect { node }) => inspect(node, context).await,
        Some(NodeCommand::Update(update)) => change(update, context).await,
        Some(NodeCommand::Promote(args)) => set_roles(args, "admin", context).await,
        Some(NodeCommand::Demote(args)) => set_roles(args, "node", context).await,
        Some(NodeCommand::Rm(args)) => remove::run(args, context).await,
        Some(NodeCommand::Release { nodes }) => release(nodes, context).await,
        Some(NodeCommand::Forget { node }) => {
            let answer = context.client.forget_node(node).await?;
            report(
                context,
                &answer,
                &format!("The open risks of the removed node {node} are closed"),
            )?;
            Ok(Exit::Ok)
        }
    }
}

async fn release(nodes: &[String], context: &mut Context) -> Result<Exit, Failure> {
    let request = dunlin_api::ReleaseRequest {
        nodes: nodes.to_vec(),
    };
    let answer = context.client.release_nodes(&request).await?;
    let names = nodes.join(" and ");
    let text = if answer.changed {
        format!(
            "The other hosts go on without {names}. Start such a host only when it can reach them"
        )
    } else {
        format!("Nothing waits for {names}")
    };
    report(context, &answer, &text)?;
    Ok(Exit::Ok)
}

async fn change(update: &UpdateArgs, context: &mut Context) -> Result<Exit, Failure> {
    let lines = update.words();
    if update.accept_name {
        let answer = context.client.accept_name(&update.node).await?;
        let text = match answer.changed {
            true => "The new name counts from now on",
            false => "The name that the node reports counts already",
        };
        report(context, &answer, text)?;
    } else if lines.is_empty() && update.role.is_none() {
        let message = "say what to change: --role, --availability, --label-add or --label-rm";
        return Err(Failure::usage(message));
    }
    if let Some(role) = &update.role {
        let request = RoleRequest {
            role: role.clone(),
            up_to: update.up_to,
            force: update.force,
        };
        let exit = role::set(&update.node, &request, context).await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
    }
    run_as(lines, context).await
}

async fn set_roles(args: &RoleArgs, role: &str, context: &mut Context) -> Result<Exit, Failure> {
    let request = RoleRequest {
        role: role.to_owned(),
        up_to: None,
        force: args.force,
    };
    for node in &args.nodes {
        let exit = role::set(node, &request, context).await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
    }
    Ok(Exit::Ok)
}

async fn inspect(name: &str, context: &mut Context) -> Result<Exit, Failure> {
    let nodes = context.client.nodes().await?;
    let is_it = |node: &&Node| {
        node.name.eq_ignore_ascii_case(name)
            || node.id.to_string().starts_with(name)
            || (name == "self" && node.this)
    };
    let mut found: Vec<&Node> = nodes.iter().filter(is_it).collect();
    if found
        .iter()
        .any(|node| node.state != dunlin_api::NodeState::Left)
    {
        found.retain(|node| node.state != dunlin_api::NodeState::Left);
    }
    match found.as_slice() {
        [node] => context.out.json(node)?,
        [] => {
            let body = ErrorBody::new(ErrorCode::NoSuchNode, format!("no node is named '{name}'"));
            let body = body.with_hint("`dunlin nodes` lists them");
            return Err(dunlin_api::client::ClientError::Answered(body).into());
        }
        _ => {
            let body = ErrorBody::new(
                ErrorCode::Ambiguous,
                format!("several nodes are named '{name}'"),
            );
            let body = body.with_hint("name it by its id");
            return Err(dunlin_api::client::ClientError::Answered(body).into());
        }
    }
    Ok(Exit::Ok)
}

async fn list(quiet: bool, selection: &Selection, context: &mut Context) -> Result<Exit, Failure> {
    let mut nodes = match quiet || selection.by.is_some() {
        true => context.client.nodes().await?,
        false => context.client.nodes_and_paths().await?,
    };
    selection.apply(&mut nodes);
    if let Some(by) = selection.by {
        return sum_up(&nodes, by, context);
    }
    if context.json {
        context.out.json(&nodes)?;
    } else if quiet {
        for node in &nodes {
            context.out.line(node.id.to_string())?;
        }
    } else {
        let table = table(&nodes);
        context.out.table(&table)?;
        for node in &nodes {
            if let Some(why) = node.path.as_ref().and_then(|path| path.why.as_ref()) {
                context
                    .out
                    .note(format!("No direct path to {}: {why}.", node.name))?;
            }
        }
        // Weaker roles may not read this list.
        if let Ok(lan) = context.client.lan().await {
            super::admit::show(&lan, context)?;
        }
        if context.client.node().await.is_ok_and(|node| node.removed) {
            let note = "This node was removed from its cluster by an admin: this is the last state that it knew.";
            context.out.note(note)?;
        }
    }
    Ok(Exit::Ok)
}

fn table(nodes: &[Node]) -> Table {
    let mut table = Table::new([
        "NAME",
        "ID",
        "STATE",
        "ROLE",
        "AVAILABILITY",
        "ADDRESS",
        "PATH",
        "REPLICAS",
        "CPU",
        "MEMORY",
        "GPU",
        "LABELS",
        "VERSION",
        "CPU IN USE",
        "MEMORY IN USE",
        "DISK IN USE",
        "LAST SEEN",
    ])
    .prose(&["LABELS"])
    .optional(&[
        "DISK IN USE",
        "VERSION",
        "LABELS",
        "ID",
        "PATH",
        "ADDRESS",
        "MEMORY",
        "CPU",
        "ROLE",
    ]);
    let is_on_leaf = nodes.iter().any(|node| node.this && node.is_leaf());
    for node in nodes {
        let name = format!("{}{}", node.name, if node.this { "*" } else { "" });
        let used = |used: String, of: String| Cell::from(format!("{used}/{of}"));
        table.row([
            Cell::from(name),
            Cell::from(node.id.short()),
            show::node_state_cell(node.state),
            Cell::from(&node.role),
            show::node_availability(node),
            Cell::from(node.address.map(|a| a.to_string()).unwrap_or_default()),
            path(node),
            replicas(node, is_on_leaf),
            used(
                cores(node.reserved.cpu_millis),
                cores(node.capacity.cpu_millis),
            ),
            used(size(node.reserved.memory), size(node.capacity.memory)),
            match gpus(node) {
                0 => Cell::from(""),
                total => used(node.reserved_gpus.to_string(), total.to_string()),
            },
            labels(node),
            Cell::from(&node.version),
            in_use(node, |used| cores(used.cpu_millis)),
            in_use(node, |used| size(used.memory)),
            in_use(node, |used| {
                format!("{}/{}", size(used.disk), size(node.facts.disk))
            }),
            Cell::from(
                node.last_seen
                    .map(dunlin_state::windows::in_words)
                    .unwrap_or_default(),
            ),
        ]);
    }
    without_unused(table, nodes)
}

/// A leaf does not learn what its hubs run.
fn replicas(node: &Node, is_on_leaf: bool) -> Cell {
    match is_on_leaf && !node.is_leaf() {
        true => Cell::from(""),
        false => Cell::from(node.replicas.to_string()),
    }
}

fn without_unused(mut table: Table, nodes: &[Node]) -> Table {
    if nodes.iter().all(|node| node.last_seen.is_none()) {
        table = table.without("LAST SEEN");
    }
    if !nodes.iter().any(|node| gpus(node) > 0) {
        table = table.without("GPU");
    }
    if nodes.iter().all(|node| node.in_use.is_none()) {
        let unknown = ["CPU IN USE", "MEMORY IN USE", "DISK IN USE"];
        table = unknown.into_iter().fold(table, Table::without);
    }
    table
}

fn labels(node: &Node) -> Cell {
    let labels = node.labels.iter().map(|(k, v)| format!("{k}={v}"));
    Cell::from(labels.collect::<Vec<_>>().join(","))
}

fn gpus(node: &Node) -> u32 {
    GpuVendor::Any.count(&node.facts.devices)
}

/// The actual usage of the whole host, as opposed to the reservations of replicas.
fn in_use(node: &Node, read: impl Fn(&Resources) -> String) -> Cell {
    match &node.in_use {
        Some(used) => Cell::from(read(used)),
        None => Cell::toned("-", Tone::Dim),
    }
}

/// How the connected node reaches this node, and the round-trip time.
fn path(node: &Node) -> Cell {
    let Some(path) = &node.path else {
        return Cell::from("");
    };
    let Some(round_trip) = path.round_trip_us else {
        return Cell::toned("no answer", Tone::Bad);
    };
    let behind = path.from.filter(|from| node.address != Some(*from));
    let way = match (path.kind, behind) {
        (PathKind::Relay, _) => format!("via {}", path.relay.as_deref().unwrap_or("a relay")),
        (PathKind::Tcp, _) => "TCP 443".to_owned(),
        (PathKind::Direct, Some(from)) => format!("behind {}", from.ip()),
        (PathKind::Direct, None) => "direct".to_owned(),
    };
    let (whole, part) = (round_trip / 1_000, round_trip % 1_000 / 100);
    Cell::from(format!("{way}, {whole}.{part} ms"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn an_update_of_a_node_is_several_of_our_commands() {
        let line =
            "dunlin node update --availability drain --label-add disk=ssd --label-rm zone n1";
        let cli = Cli::try_parse_from(line.split(' ')).unwrap();
        let Command::Nodes(NodesArgs {
            command: Some(NodeCommand::Update(update)),
            ..
        }) = cli.command
        else {
            panic!("{line}")
        };
        let lines: Vec<String> = update.words().iter().map(|line| line.join(" ")).collect();
        assert_eq!(lines, ["drain n1", "label n1 disk=ssd zone-"]);
    }
}
