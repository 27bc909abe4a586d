//! The top-level command line. Each command's arguments are defined in that command's module.

use clap::{Args, Parser, Subcommand};

use crate::commands::docker::{compose, images, port, serve, service, stack, swarm};
use crate::commands::rights;
use crate::commands::{
    add, address, admit, alert, audit, backup, bundle, completions, context, cordon, cp, deploy,
    diff, doctor, down, drain, events, exec, explain, history, https, image, inspect, item, job,
    join, kubectl, label, leave, login, logout, logs, ls, maintenance, man, metrics, namespace,
    nodes, panel, plan, plugin, ps, queue, rebalance, remove, restart, rm, rollout, routes, run,
    scale, ship, start, state, stats, status, stop, ticket, token, upgrade, user, version, volume,
    webhook,
};
use crate::commands::{attach, port_forward};
use crate::commands::{git, project};
#[cfg(feature = "daemon")]
use crate::{
    commands::{dns, install, root, systemd, up},
    demo::DemoArgs,
    whoami::WhoamiArgs,
};

/// The commands that this build lacks: they only make sense on a host of the cluster.
pub(crate) const ABSENT: &[&str] = match cfg!(feature = "daemon") {
    true => &[],
    false => &["demo", "dns", "install", "root", "systemd", "up", "whoami"],
};

/// `dunlin upgrade` and the packaging scripts read the first word, so the commit follows it.
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " (commit ",
    env!("DUNLIN_BUILT_FROM"),
    ")"
);

const EXIT_CODES: &str = "\
Exit codes:
  0    it worked
  1    any other error
  2    invalid arguments or invalid file
  3    the daemon, or a node that had to be asked, does not answer
  4    the operation is still in progress and did not finish in time (--timeout)
  5    no such service, node, slot, secret, config, volume, user or token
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
    version = VERSION,
    after_help = EXIT_CODES,
    max_term_width = 100,
    disable_help_subcommand = false,
    propagate_version = false
)]
pub struct Cli {
    /// Options that all commands accept.
    #[command(flatten)]
    pub global: Global,
    /// The command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Options that all commands accept.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// The daemon to talk to: unix:///run/dunlin/api.sock or ssh://USER@HOST; with a context or DUNLIN_TOKEN also
    /// https://PANEL or tcp://10.0.0.5:7443
    #[arg(
        short = 'H',
        long,
        global = true,
        env = "DUNLIN_HOST",
        value_name = "URL"
    )]
    pub host: Option<String>,
    /// The cluster to use, by the name given in `dunlin context add`
    #[arg(long, global = true, env = "DUNLIN_CONTEXT", value_name = "NAME")]
    pub context: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Only this namespace; by default a project has a namespace of the same name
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
    /// The daemon to talk to, if one was named. An empty value counts as none: that is how a shell unsets a variable
    /// for one command.
    pub fn host(&self) -> Option<&str> {
        self.host.as_deref().filter(|host| !host.is_empty())
    }

    pub fn context(&self) -> Option<&str> {
        self.context.as_deref().filter(|name| !name.is_empty())
    }

    /// The default namespace for unqualified service names, if one was given.
    pub fn namespace(&self) -> Option<&str> {
        self.namespace
            .as_deref()
            .filter(|namespace| !namespace.is_empty())
    }
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the daemon of this host in the foreground
    #[cfg(feature = "daemon")]
    Up(Box<up::UpArgs>),
    /// Add other hosts to the cluster over ssh: install the program there, start it, and join
    Add(add::AddArgs),
    /// Join this host's daemon to a cluster; it must not run any services yet
    Join(join::JoinArgs),
    /// Let in hosts that wait on the LAN
    Admit(admit::AdmitArgs),
    /// Print a ticket that lets another host join; list and revoke tickets
    Ticket(ticket::TicketArgs),
    /// Upgrade Dunlin on all nodes, step by step
    Upgrade(upgrade::UpgradeArgs),
    /// Manage floating addresses, which move to another node when theirs fails
    Address(address::AddressArgs),
    /// Declare networks between hosts private, where container traffic is faster and not encrypted
    PrivateNetwork(crate::commands::private_network::PrivateNetworkArgs),
    /// Add, list and remove the people who may use the cluster
    User(user::UserArgs),
    /// Create, list and remove tokens for pipelines and scripts
    Token(token::TokenArgs),
    /// Define roles for users and tokens
    Role(rights::RoleArgs),
    /// Explain whether a user or token may do something; the exit code is 1 if not
    Can(rights::CanArgs),
    /// Say which nodes are for which namespaces
    Pool(rights::PoolArgs),
    /// Limit what a stolen host or an operator can reach; shows first what changes
    Tighten(rights::TightenArgs),
    /// Make the cluster fit for production: admins, HTTPS, panel, alerts and backups
    Setup(crate::commands::setup::SetupArgs),
    /// Connect standard input and output to the daemon's socket, for clients that use ssh://
    #[command(hide = true)]
    #[cfg(feature = "daemon")]
    DialStdio,
    /// List the nodes; `node update` changes one, and `node rm` removes one
    #[command(visible_alias = "node")]
    Nodes(nodes::NodesArgs),
    /// Create or update the services of a Compose file or of Kubernetes' manifests
    #[command(after_help = "Examples:
  dunlin deploy --dry-run    Check the Compose file of this folder
  dunlin deploy              Deploy it
  dunlin deploy --only web   Deploy one of its services")]
    Deploy(deploy::DeployArgs),
    /// Remove a project: its services, secrets and configs, and with --volumes its data
    Down(down::DownArgs),
    /// Show what a deploy would change and where replicas would go, without deploying
    Plan(plan::PlanArgs),
    /// Show namespaces and limit the resources that their services may reserve
    #[command(visible_alias = "namespaces")]
    Namespace(namespace::NamespaceArgs),
    /// Create one service without a file
    Run(Box<run::RunArgs>),
    /// List the services
    #[command(visible_alias = "services")]
    Ls(ls::LsArgs),
    /// List the replicas
    #[command(after_help = "Examples:
  dunlin ps web   The replicas of one service, and their nodes")]
    Ps(ps::PsArgs),
    /// Show services in full
    Inspect(inspect::InspectArgs),
    /// Change how many replicas services have
    Scale(scale::ScaleArgs),
    /// Stop services without removing them
    Stop(stop::StopArgs),
    /// Start stopped services
    Start(start::StartArgs),
    /// Restart services one replica at a time, with the newest images of their tags
    Restart(restart::RestartArgs),
    /// Remove services
    Rm(rm::RmArgs),
    /// Manage secrets: encrypted for the nodes that need them, and mounted there from memory
    #[command(visible_alias = "secrets")]
    Secret(item::SecretArgs),
    /// Manage configs: files that every member may read
    #[command(visible_alias = "configs")]
    Config(item::ItemArgs),
    /// Log in to a registry, so that nodes can fetch private images
    Login(login::LoginArgs),
    /// Remove a registry login
    Logout(logout::LogoutArgs),
    /// Run jobs, list their runs, show their logs, cancel them
    #[command(visible_alias = "jobs")]
    Job(job::JobArgs),
    /// Share the cluster among jobs: list queues, set weights, guarantees and maximums
    #[command(visible_alias = "queues")]
    Queue(queue::QueueArgs),
    /// Manage services that check deploys, watch the cluster or place replicas
    #[command(visible_alias = "plugins")]
    Plugin(plugin::PluginArgs),
    /// Show the logs of replicas
    #[command(after_help = "Examples:
  dunlin logs web --tail 20              The last lines of each replica
  dunlin logs --since 10m --grep error   Search this folder's project")]
    Logs(logs::LogsArgs),
    /// Notify people when something is wrong: by webhook, mail, ntfy, Slack, Discord, Telegram or Gotify
    #[command(visible_alias = "alerts")]
    Alert(alert::AlertArgs),
    /// Send logs to syslog, Loki or OpenTelemetry
    Ship(ship::ShipArgs),
    /// Show the resource usage of replicas
    Stats(stats::StatsArgs),
    /// Run a command in a replica, on any node
    #[command(after_help = "Examples:
  dunlin exec web env            Run a command in any replica
  dunlin exec web.0 -- ls -l /   In the first replica, with flags of its own")]
    Exec(exec::ExecArgs),
    /// Connect to the input and output of a replica's main program
    Attach(attach::AttachArgs),
    /// Forward local ports to a replica, on any node
    PortForward(port_forward::PortForwardArgs),
    /// Copy files between this host and replicas
    Cp(cp::CpArgs),
    /// List and remove images on nodes, and push images without a registry
    Image(image::ImageArgs),
    /// Let a Git forge or a script update services after pushing their images
    Webhook(webhook::WebhookArgs),
    /// Deploy a project from a git repository whenever its branch changes
    Git(git::GitArgs),
    /// List projects, fetch their stored files, and roll them back as a whole
    Project(project::ProjectArgs),
    /// List, inspect and remove volumes, and move their data
    Volume(volume::VolumeArgs),
    /// Back up and restore volumes, even after all nodes are lost
    #[command(visible_alias = "backups")]
    Backup(backup::BackupArgs),
    /// Save all services, secrets and configs to an encrypted file, or restore them from one
    State(state::StateArgs),
    /// Explain a service's state and why each node can or cannot run it
    #[command(after_help = "Examples:
  dunlin explain web   What each node offers it, or lacks")]
    Explain(explain::ExplainArgs),
    /// Show a service's change history with authors, including edits that lost a conflict
    History(history::HistoryArgs),
    /// Show the differences between two revisions of a service
    Diff(diff::DiffArgs),
    /// Show a rollout's progress, or pause, resume, promote or abort it
    Rollout(rollout::RolloutArgs),
    /// Undo the last deploy, removal or restore of a project, service or volume
    #[command(after_help = "Examples:
  dunlin rollback shop --dry-run   Say what would return
  dunlin rollback web              Undo the last update of one service
  dunlin rollback shop             Undo the last operation on the project")]
    Rollback(crate::commands::rollback::RollbackArgs),
    /// Show where this node's proxies and DNS send traffic, and which replicas they skip and why
    Routes(routes::RoutesArgs),
    /// Print this node's metrics in Prometheus format
    Metrics(metrics::MetricsArgs),
    /// Show the events that the node has recorded
    Events(events::EventsArgs),
    /// Open the cluster's web panel in a browser, with your permissions
    #[command(after_help = "Examples:
  dunlin panel --no-open   Print a link that works until Ctrl-C")]
    Panel(panel::PanelArgs),
    /// Move a node's replicas to other nodes and place no new ones on it
    Drain(drain::DrainArgs),
    /// Place no new replicas on a node; its running replicas stay
    Cordon(cordon::CordonArgs),
    /// Let a cordoned or drained node take replicas again
    Uncordon(cordon::UncordonArgs),
    /// Schedule maintenance windows: nodes are drained for them and come back by themselves
    Maintenance(maintenance::MaintenanceArgs),
    /// Move running replicas to even out the load on nodes, or show what would move
    Rebalance(rebalance::RebalanceArgs),
    /// Bring a site without a network its state and images in a signed file
    Bundle(bundle::BundleArgs),
    /// Change the labels that the cluster assigns to a node
    Label(label::LabelArgs),
    /// The same as `node rm`, but refused if a service or project has that name
    #[command(hide = true)]
    Remove(remove::RemoveArgs),
    /// Show the audit log: each change with its author and signing key
    Audit(audit::AuditArgs),
    /// Move the cluster's root key to a safe place and back
    #[cfg(feature = "daemon")]
    Root(root::RootArgs),
    /// Take this node out of its cluster permanently and stop its daemon
    Leave(leave::LeaveArgs),
    /// Query a node's DNS server, or configure this host to use it
    #[cfg(feature = "daemon")]
    Dns(dns::DnsArgs),
    /// Show what is wrong in the cluster, worst first; exit code 1 if anything is
    #[command(after_help = "Examples:
  dunlin status       The whole cluster
  dunlin status web   One service")]
    Status(status::StatusArgs),
    /// Get certificates that browsers trust, from Let's Encrypt or another ACME authority
    Https(https::HttpsArgs),
    /// Check this node's setup for problems
    Doctor(doctor::DoctorArgs),
    /// Run a demo cluster on this host, show it recover from a crash, and clean up
    #[cfg(feature = "daemon")]
    Demo(DemoArgs),
    /// Serve HTTP and say which replica answers; a workload for demos and tests
    #[cfg(feature = "daemon")]
    Whoami(WhoamiArgs),
    /// Manage the clusters that this host can connect to
    Context(context::ContextArgs),
    /// Install the daemon to start at boot: program, systemd unit, manual pages, completions
    #[cfg(feature = "daemon")]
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
    /// Manage the project of a Compose file with the syntax of `docker compose`
    Compose(compose::ComposeArgs),
    /// Manage projects with the syntax of `docker stack`
    Stack(stack::StackArgs),
    /// Deploy Kubernetes' manifests; the same as `deploy`
    Apply(deploy::DeployArgs),
    /// List pods, deployments, services or other objects by Kubernetes' words
    Get(kubectl::GetArgs),
    /// Show a workload in full and explain its state, or show a secret or config
    Describe(kubectl::Objects),
    /// Remove the objects of manifests, or those that are named; volumes stay
    Delete(kubectl::DeleteArgs),
    /// Manage services with the syntax of `docker service`
    Service(Box<service::ServiceArgs>),
    /// Manage the cluster with the syntax of `docker swarm`
    Swarm(swarm::SwarmArgs),
    /// Let Docker's own tools use a remote cluster
    Docker(serve::DockerArgs),
    /// Hooks that the systemd unit runs when the daemon starts and stops
    #[command(hide = true)]
    #[cfg(feature = "daemon")]
    Systemd(systemd::SystemdArgs),
}
