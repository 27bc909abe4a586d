//! The words of the command line. Each command's own words stand with the command.

use clap::{Args, Parser, Subcommand};

use crate::commands::docker::{compose, images, port, service, stack, swarm};
use crate::commands::{
    add, alert, audit, backup, completions, context, cordon, cp, deploy, diff, dns, doctor, down,
    drain, events, exec, explain, history, image, inspect, install, item, job, join, label, leave,
    login, logout, logs, ls, maintenance, man, metrics, namespace, nodes, panel, plan, ps,
    rebalance, remove, restart, rm, rollout, root, routes, run, scale, ship, start, state, stats,
    stop, systemd, ticket, up, version, volume, webhook,
};
use crate::demo::DemoArgs;
use crate::whoami::WhoamiArgs;

const EXIT_CODES: &str = "\
Exit codes:
  0    it worked
  1    any other error
  2    invalid arguments or invalid file
  3    the daemon, or a node that had to be asked, does not answer
  4    the operation is still in progress and did not finish in time (--timeout)
  5    no such service, node, slot, secret, config or volume
  6    understood and refused: a conflict, an ambiguous name, an invalid specification
  7    not allowed: by role, namespace or certificate
  130  Ctrl-C stopped the wait; the operation continues
`dunlin exec` ends with the exit code of its command.

A service is named NAME, or PROJECT/NAME if several projects have that service and none of them is
this folder's project. A node is named by its name, its id, or a unique prefix of its id.";

/// Run containers and processes on a cluster with no control-plane server
#[derive(Debug, Parser)]
#[command(
    name = "dunlin",
    version,
    after_help = EXIT_CODES,
    max_term_width = 100,
    disable_help_subcommand = false,
    propagate_version = false
)]
pub struct Cli {
    /// What all commands understand.
    #[command(flatten)]
    pub global: Global,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What all commands understand.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The daemon to talk to: unix:///run/dunlin/api.sock, or tcp://10.0.0.5:7443 with a context
    #[arg(
        short = 'H',
        long,
        global = true,
        env = "DUNLIN_HOST",
        value_name = "URL"
    )]
    pub host: Option<String>,
    /// The cluster to ask, by the name that `dunlin context add` gave it
    #[arg(long, global = true, env = "DUNLIN_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Answer in JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Only this namespace; a project has one of its own name
    #[arg(
        short,
        long,
        global = true,
        env = "DUNLIN_NAMESPACE",
        value_name = "NAME"
    )]
    pub namespace: Option<String>,
}

impl Global {
    /// The daemon to talk to, if one was named. An empty word names none: that is how a shell
    /// unsets a variable for one command.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| !host.is_empty())
    }

    pub fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }

    /// The namespace of services that name none, if one was given.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace
            .as_deref()
            .filter(|namespace| !namespace.is_empty())
    }
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the daemon of this host in the foreground
    Up(Box<up::UpArgs>),
    /// Add other hosts to the cluster over ssh: install the program there, start it, and join
    Add(add::AddArgs),
    /// Have this host's daemon, which runs nothing yet, join a cluster
    Join(join::JoinArgs),
    /// Print a ticket with which another host can join
    Ticket(ticket::TicketArgs),
    /// List the nodes
    #[command(visible_alias = "node")]
    Nodes(nodes::NodesArgs),
    /// Create or change the services of a Compose file
    Deploy(deploy::DeployArgs),
    /// Remove a project: its services, secrets and configs, and with --volumes its data
    Down(down::DownArgs),
    /// Show what a deploy would change and where replicas would go, and do nothing
    Plan(plan::PlanArgs),
    /// Show namespaces, and bound what the services of one may reserve
    #[command(visible_alias = "namespaces")]
    Namespace(namespace::NamespaceArgs),
    /// Create one service without a file
    Run(Box<run::RunArgs>),
    /// List the services
    #[command(visible_alias = "services")]
    Ls(ls::LsArgs),
    /// List the replicas
    Ps(ps::PsArgs),
    /// Show services in full
    Inspect(inspect::InspectArgs),
    /// Change how many replicas services have
    Scale(scale::ScaleArgs),
    /// Stop services and keep them
    Stop(stop::StopArgs),
    /// Start stopped services
    Start(start::StartArgs),
    /// Restart services, one replica after the other, with the newest images of their tags
    Restart(restart::RestartArgs),
    /// Remove services
    Rm(rm::RmArgs),
    /// Manage secrets: sealed to the nodes that need them, and files in memory there
    #[command(visible_alias = "secrets")]
    Secret(item::ItemArgs),
    /// Manage configs: files that every member may read
    #[command(visible_alias = "configs")]
    Config(item::ItemArgs),
    /// Log in to a registry, so that nodes can fetch private images
    Login(login::LoginArgs),
    /// Remove the login to a registry
    Logout(logout::LogoutArgs),
    /// Run jobs, list their runs, show what they write, cancel them
    #[command(visible_alias = "jobs")]
    Job(job::JobArgs),
    /// Show what replicas write
    Logs(logs::LogsArgs),
    /// Notify people when something is wrong: by webhook, mail, ntfy, Slack, Discord, Telegram or Gotify
    #[command(visible_alias = "alerts")]
    Alert(alert::AlertArgs),
    /// Send logs to syslog, Loki or OpenTelemetry
    Ship(ship::ShipArgs),
    /// Show what replicas use
    Stats(stats::StatsArgs),
    /// Run a command beside a replica, wherever that runs
    Exec(exec::ExecArgs),
    /// Copy files between this host and replicas
    Cp(cp::CpArgs),
    /// List and remove images on the disks of nodes, and push some without a registry
    Image(image::ImageArgs),
    /// Update services when their images were pushed, by a call of a forge or a script
    Webhook(webhook::WebhookArgs),
    /// List, inspect and remove volumes, and bring their data elsewhere
    Volume(volume::VolumeArgs),
    /// Save volumes and restore them, also when all nodes are lost
    #[command(visible_alias = "backups")]
    Backup(backup::BackupArgs),
    /// Save all services, secrets and configs in a sealed file, and take them over from one
    State(state::StateArgs),
    /// Explain a service's state and why each node can or cannot run it
    Explain(explain::ExplainArgs),
    /// Show who changed what about a service, also edits that lost
    History(history::HistoryArgs),
    /// Show what differs between two specifications of a service
    Diff(diff::DiffArgs),
    /// Show how far an update is, pause it, resume it, promote or abort it
    Rollout(rollout::RolloutArgs),
    /// Go back to an earlier specification of a service, or bring back what was removed
    Rollback(rollout::RollbackArgs),
    /// Show where this node's proxies and DNS lead now, and which replicas they do not use and why
    Routes(routes::RoutesArgs),
    /// Print what this node counts, as Prometheus reads it
    Metrics(metrics::MetricsArgs),
    /// Show what the node saw happen
    Events(events::EventsArgs),
    /// Open the panel in a browser: the cluster in pages, with the rights that you have
    Panel(panel::PanelArgs),
    /// Hand a node's replicas to others and give it no new ones
    Drain(drain::DrainArgs),
    /// Give a node no new replicas; it keeps what it has
    Cordon(cordon::CordonArgs),
    /// Let a cordoned or drained node take replicas again
    Uncordon(cordon::UncordonArgs),
    /// Schedule maintenance windows: nodes are drained for them and come back by themselves
    Maintenance(maintenance::MaintenanceArgs),
    /// Move replicas that run so that nodes are evenly used, or show what would move
    Rebalance(rebalance::RebalanceArgs),
    /// Change the labels that the cluster gives a node
    Label(label::LabelArgs),
    /// Remove a node from the cluster for good: its key is refused from then on
    Remove(remove::RemoveArgs),
    /// Show who changed what, with which key
    Audit(audit::AuditArgs),
    /// Move the cluster's root key to a safe place and back
    Root(root::RootArgs),
    /// Take this node out of its cluster for good and end its daemon
    Leave(leave::LeaveArgs),
    /// Ask a node's DNS server, or have this host ask it
    Dns(dns::DnsArgs),
    /// Check how well this node is set up
    Doctor(doctor::DoctorArgs),
    /// Show a cluster at work on this host, with a crash, and clean up
    Demo(DemoArgs),
    /// Serve HTTP and say which replica answers; a workload for demos and tests
    Whoami(WhoamiArgs),
    /// Manage the clusters that are asked from this host
    Context(context::ContextArgs),
    /// Have this host start the daemon at boot: program, systemd unit, manual pages, completions
    Install(install::InstallArgs),
    /// Write the manual pages
    Man(man::ManArgs),
    /// Print a completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Show the versions of this program and of the daemon
    Version(version::VersionArgs),
    /// List the images that services use
    Images(images::ImagesArgs),
    /// Show where a service's ports are published
    Port(port::PortArgs),
    /// Manage the project of a Compose file, in the words of `docker compose`
    Compose(compose::ComposeArgs),
    /// Manage projects, in the words of `docker stack`
    Stack(stack::StackArgs),
    /// Manage services, in the words of `docker service`
    Service(Box<service::ServiceArgs>),
    /// Manage the cluster, in the words of `docker swarm`
    Swarm(swarm::SwarmArgs),
    /// What the systemd unit runs when the daemon starts and stops
    #[command(hide = true)]
    Systemd(systemd::SystemdArgs),
}
