//! The list of comparisons, their descriptions, and the code that runs one.

use super::results::{Circumstances, Comparison};
use super::{Bench, containers, idle, machine, members, scripts, single, soak, update};
use crate::lab::{self, LabError};

/// All comparisons, in the order of the page.
pub const ALL: [Kind; 12] = [
    Kind::Deploy,
    Kind::Update,
    Kind::Loss,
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
    /// From the loss of a host to its replicas running elsewhere.
    Loss,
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
            Self::Loss => "loss",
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
            Self::Loss => "Losing a host, beside Docker Swarm",
            Self::Detection => "Failure detection, beside serf",
            Self::Spread => "Spreading a write, beside serf",
            Self::Idle => "Idle daemons",
            Self::Soak => "Busy daemons",
            Self::Start => "Start of a daemon",
            Self::Names => "DNS, beside unbound, knot and dnsmasq",
            Self::Proxy => "Proxy, beside haproxy, nginx and traefik",
            Self::Http => "HTTP proxy, beside haproxy, nginx and caddy",
            Self::Simulator => "Simulated clusters",
        }
    }

    /// The description of the method, for the page.
    pub(super) const fn story(self) -> &'static str {
        match self {
            Self::Deploy => {
                "Three hosts, each a network namespace with a dockerd of its own, a Dunlin daemon, and a Swarm of the three dockerds. `dunlin deploy --detach` and\n\
                 `docker stack deploy` (*swarm stack*) get the same Compose file, whose service has a network and a name in DNS. `docker service create -d` (*swarm*) and\n\
                 `dunlin -n default` use the engine's default bridge, which spares dockerd a quarter of its work. The time ends when the dockerds have all containers\n\
                 running. For processes it ends when Dunlin reports all as ready, after a TCP connect to each."
            }
            Self::Update => {
                "One host. `dunlin deploy` and `docker-compose up` replace the only container of a service, whose image is there; the old one stops first. A client\n\
                 asks the published port every 5 ms."
            }
            Self::Loss => {
                "The same lab with six containers. A host that is not Swarm's manager loses power or its cable, or is frozen (SIGSTOP). The time ends when the other\n\
                 two dockerds have six containers running. Without its cable a Dunlin host starts the other four containers too, here on the same processors."
            }
            Self::Detection => {
                "A Dunlin daemon (profile `lan`) and a serf agent (`-profile=lan`) on each host, of which one is killed or loses its cable. The time ends when all others\n\
                 report it."
            }
            Self::Spread => {
                "The same hosts. Dunlin: from the answer to a deploy, which is then on disk, until all daemons show it. serf: from the answer to a user event, which is\n\
                 on no disk, until all agents have logged it."
            }
            Self::Idle => {
                "Daemons with one-process services at rest, in the same labs. A sample is a daemon."
            }
            Self::Soak => {
                "`scripts/soak`: three daemons on one host get some two changes a second (deploys, scales, removals), then none. A point is two minutes."
            }
            Self::Start => {
                "A daemon in a new data directory, from its start until its API answers, and again with that data; the size of the stripped binary."
            }
            Self::Names => {
                "`scripts/bench-dns`: 1,000 names over UDP, one thread each, the server on one processor and dnsperf on the other, 4 sockets with 400 questions in\n\
                 flight. Latencies are taken at the same load for all."
            }
            Self::Proxy => {
                "`scripts/bench-proxy`: one thread for each node's proxy on one processor, clients and replica on the other; TCP. Between two nodes: QUIC, against two of\n\
                 the same proxy with TLS 1.3. Latencies are taken at the same load for all. Caddy forwards only HTTP, as released."
            }
            Self::Http => {
                "`scripts/bench-http`: one thread for each proxy on one processor, h2load and the replica on the other. HTTP/1.1 has 50 connections that stay;\n\
                 HTTP/2 has 10 with TLS, and 20 requests at a time on each."
            }
            Self::Simulator => {
                "Membership at rest in a simulated network of 1 to 20 ms (`swim_figures size`). *Cold*: the processor's caches are dropped before each input, as they are\n\
                 after the pauses of a real daemon. `sim --scenario placement` awards ten replicas of as many services as nodes, on one core."
            }
        }
    }

    pub(super) const fn axis(self) -> &'static str {
        match self {
            Self::Deploy => "replicas",
            Self::Update => "time",
            Self::Loss => "loss",
            Self::Detection | Self::Spread => "hosts",
            Self::Idle => "hosts / services",
            Self::Soak => "minutes",
            Self::Start => "start",
            Self::Names | Self::Proxy | Self::Http => "load",
            Self::Simulator => "nodes",
        }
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
            Self::Loss => containers::loss(bench, &mut taken).await?,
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
