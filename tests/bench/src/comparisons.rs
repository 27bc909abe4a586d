//! The list of comparisons, their descriptions, and the code that runs one.

use super::results::{Circumstances, Comparison};
use super::{Bench, across, containers, idle, machine, members, scripts, single, soak, update};
use dunlin_tests::lab::{self, LabError};

/// All comparisons, in the order in which they run.
pub const ALL: [Kind; 17] = [
    Kind::Deploy,
    Kind::Update,
    Kind::Edit,
    Kind::Loss,
    Kind::Jobs,
    Kind::Backup,
    Kind::Standby,
    Kind::Across,
    Kind::Detection,
    Kind::Spread,
    Kind::Idle,
    Kind::Soak,
    Kind::Start,
    Kind::Names,
    Kind::Proxy,
    Kind::Http,
    Kind::Simulator,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Time from the deploy command until all replicas run.
    Deploy,
    /// How long a service is away while its container is replaced.
    Update,
    /// From a one-line edit until the services that are built from it serve it.
    Edit,
    /// From the loss of a host to its replicas running elsewhere.
    Loss,
    Jobs,
    Backup,
    /// What a standby copy costs a database under load.
    Standby,
    /// Traffic between containers on two hosts.
    Across,
    /// Time from a node's death until all other nodes have detected it.
    Detection,
    /// Time from a write until all nodes show it.
    Spread,
    Idle,
    Soak,
    Start,
    /// Throughput and latency of DNS servers.
    Names,
    Proxy,
    Http,
    Simulator,
}

impl Kind {
    /// Its name on the command line and in files.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Deploy => "deploy",
            Self::Update => "update",
            Self::Edit => "edit",
            Self::Loss => "loss",
            Self::Jobs => "jobs",
            Self::Backup => "backup",
            Self::Standby => "standby",
            Self::Across => "across",
            Self::Detection => "detection",
            Self::Spread => "spread",
            Self::Idle => "idle",
            Self::Soak => "soak",
            Self::Start => "start",
            Self::Names => "names",
            Self::Proxy => "proxy",
            Self::Http => "http",
            Self::Simulator => "simulator",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        ALL.into_iter().find(|kind| kind.name() == name)
    }

    pub(super) const fn title(self) -> &'static str {
        match self {
            Self::Deploy => "Deploys, beside Docker Swarm",
            Self::Update => "Updates, beside Docker Compose",
            Self::Edit => "From an edit until it serves, beside Docker Compose",
            Self::Loss => "Losing a host, beside Docker Swarm",
            Self::Jobs => "Short jobs, beside Nomad",
            Self::Backup => "Backups, beside restic",
            Self::Standby => "Standby copies, beside PostgreSQL's streaming replica",
            Self::Across => {
                "Traffic between hosts, beside Swarm's overlay, wireguard-go and Nebula"
            }
            Self::Detection => "Failure detection, beside serf",
            Self::Spread => "Spreading a write, beside serf",
            Self::Idle => "Idle daemons",
            Self::Soak => "Busy daemons",
            Self::Start => "Start of a daemon",
            Self::Names => "DNS, beside unbound, knot and dnsmasq",
            Self::Proxy => "TCP proxy, beside haproxy, nginx and traefik",
            Self::Http => "HTTP proxy, beside haproxy, nginx and caddy",
            Self::Simulator => "Simulated clusters",
        }
    }

    /// The description of the method, for the page.
    pub(super) fn method(self) -> &'static str {
        let mut sections = include_str!("methods.txt").split("# ");
        let own = sections.find_map(|text| text.strip_prefix(self.name())?.strip_prefix('\n'));
        own.unwrap_or_default().trim()
    }

    pub async fn run(self, bench: &Bench) -> Result<Comparison, LabError> {
        // Waits for other labs first, so that their time and load are not measured.
        lab::wait_for_others()?;
        let watch = machine::Watch::begin();
        let mut taken = Comparison::default();
        taken.versions.insert(
            "dunlin".to_owned(),
            machine::version(&bench.binary, &["--version"]),
        );
        match self {
            Self::Deploy => containers::deploy(bench, &mut taken).await?,
            Self::Update => update::run(bench, &mut taken).await?,
            Self::Edit => scripts::edit(bench, &mut taken)?,
            Self::Loss => containers::loss(bench, &mut taken).await?,
            Self::Jobs => scripts::jobs(bench, &mut taken)?,
            Self::Backup => scripts::backup(bench, &mut taken)?,
            Self::Standby => scripts::standby(bench, &mut taken)?,
            Self::Across => across::run(bench, &mut taken).await?,
            Self::Detection => members::detection(bench, &mut taken).await?,
            Self::Spread => members::spread(bench, &mut taken).await?,
            Self::Idle => idle::run(bench, &mut taken).await?,
            Self::Soak => soak::run(bench, &mut taken)?,
            Self::Start => single::run(bench, &mut taken).await?,
            Self::Names => scripts::names(bench, &mut taken)?,
            Self::Proxy => scripts::proxy(bench, &mut taken)?,
            Self::Http => scripts::http(bench, &mut taken)?,
            Self::Simulator => scripts::simulator(bench, &mut taken)?,
        }
        taken.circumstances = Circumstances {
            quick: bench.quick,
            imported: self == Self::Soak && bench.soak.is_some(),
            ..watch.end(&bench.root)
        };
        Ok(taken)
    }
}
