//! The lab scenarios, one file each. All have the same shape: take a running lab, act on it, wait for the required
//! outcome, and record the measurements.

mod behind;
mod blackout;
mod calls;
mod certificates;
mod clients;
mod containers;
mod deploy;
mod hostile;
mod https;
mod idle;
mod images;
mod isolated;
mod kill;
mod load;
mod moved;
mod names;
mod partition;
mod removed;
mod roaming;
mod rough;
mod spread;
mod stack;
mod torture;
mod upgrade;

pub use deploy::processes_ready;
pub use idle::deploy_services;
pub use spread::write_seen;

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use dunlin_api::{DeployRequest, DeployService, Replica};
use dunlin_state::model::{PortSpec, Resources, RuntimeKind, ServiceKey, ServiceSpec, Slot};

use super::net::LabError;
use super::report::Figures;
use super::{Lab, Workloads, eventually};

/// Size parameters, for the scenarios that have any.
#[derive(Debug, Clone)]
pub struct Pace {
    pub times: usize,
    /// How often a project goes through its whole lifecycle.
    pub rounds: usize,
    /// The program of the former release, for the upgrade scenario.
    pub former: Option<PathBuf>,
    /// How long torture lasts, in seconds.
    pub seconds: u64,
    /// Determines which faults torture injects, and in which order.
    pub seed: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    Deploy,
    /// A host loses power or its network cable; its replicas move.
    Kill,
    /// A partition with edits on both sides.
    Partition,
    /// A host reboots while it is cut off.
    Isolated,
    /// All hosts lose power.
    Blackout,
    /// All hosts get other addresses, and one is new.
    Moved,
    /// A host behind a router that blocks inbound connections.
    Behind,
    /// Addresses that appear late or change, and that the daemons must detect themselves.
    Roaming,
    /// Daemons restarted one by one, power lost in an update, a wrong clock.
    Rough,
    /// A public authority issues certificates; the ordering node is killed in the middle of an order.
    Certificates,
    /// Steady load while a service is updated and a host drained.
    Load,
    /// Steady HTTPS load, also while a host dies and a daemon is restarted.
    Https,
    /// Foreign nodes, lying members and traffic floods.
    Hostile,
    /// Like `Hostile`, with a hundred megabytes and ten thousand connections for each port.
    Siege,
    /// A program gets all files of a plain node.
    Stolen,
    /// A host is removed for good, and comes back as a new node.
    Removed,
    /// Measures how fast a write reaches all hosts.
    Spread,
    /// Names follow changes, and come back after a host has lost its network.
    Names,
    Idle,
    /// A seeded mix of faults and changes, judged from outside.
    Torture,
    DockerDeploy,
    DockerKill,
    /// Containers call each other by their short names, across hosts and networks.
    DockerNames,
    /// UDP programs in containers see their clients' addresses.
    DockerClients,
    /// A Compose project with databases, under every kind of container and host failure.
    DockerStack,
    /// Images travel between nodes, also without their registry.
    DockerImages,
    /// The same with large images and slow links, beside `docker pull`.
    Images,
    /// Updates bring more images than a disk holds.
    SmallDisk,
    /// The former release and this one in one cluster, and an upgrade host by host.
    Upgrade,
}

impl Scenario {
    pub const ALL: [Self; 29] = [
        Self::Deploy,
        Self::Kill,
        Self::Partition,
        Self::Isolated,
        Self::Blackout,
        Self::Removed,
        Self::Hostile,
        Self::Moved,
        Self::Spread,
        Self::Names,
        Self::Rough,
        Self::Roaming,
        Self::Behind,
        Self::Certificates,
        Self::DockerDeploy,
        Self::DockerKill,
        Self::DockerNames,
        Self::DockerClients,
        Self::DockerStack,
        Self::DockerImages,
        Self::Idle,
        Self::Load,
        Self::Https,
        Self::Siege,
        Self::Stolen,
        Self::Images,
        Self::SmallDisk,
        Self::Torture,
        Self::Upgrade,
    ];

    /// Its name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Deploy => "deploy",
            Self::Kill => "kill",
            Self::Certificates => "certificates",
            Self::Load => "load",
            Self::Https => "https",
            Self::Partition => "partition",
            Self::Isolated => "isolated",
            Self::Blackout => "blackout",
            Self::Moved => "moved",
            Self::Roaming => "roaming",
            Self::Behind => "behind",
            Self::Rough => "rough",
            Self::Hostile => "hostile",
            Self::Siege => "siege",
            Self::Stolen => "stolen",
            Self::Removed => "removed",
            Self::Spread => "spread",
            Self::Names => "names",
            Self::Idle => "idle",
            Self::Torture => "torture",
            Self::DockerDeploy => "docker-deploy",
            Self::DockerKill => "docker-kill",
            Self::DockerNames => "docker-names",
            Self::DockerClients => "docker-clients",
            Self::DockerStack => "docker-stack",
            Self::DockerImages => "docker-images",
            Self::Images => "images",
            Self::SmallDisk => "small-disk",
            Self::Upgrade => "upgrade",
        }
    }

    pub const fn workloads(self) -> Workloads {
        match self {
            Self::DockerDeploy
            | Self::DockerKill
            | Self::DockerNames
            | Self::DockerClients
            | Self::DockerStack
            | Self::DockerImages
            | Self::Images
            | Self::SmallDisk
            | Self::Upgrade => Workloads::Containers,
            Self::Deploy
            | Self::Kill
            | Self::Partition
            | Self::Isolated
            | Self::Blackout
            | Self::Certificates
            | Self::Load
            | Self::Https
            | Self::Hostile
            | Self::Siege
            | Self::Stolen
            | Self::Moved
            | Self::Roaming
            | Self::Behind
            | Self::Rough
            | Self::Removed
            | Self::Spread
            | Self::Names
            | Self::Idle => Workloads::Processes,
            Self::Torture => Workloads::Both,
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|s| s.name() == name)
    }

    pub async fn run(
        self,
        lab: &mut Lab,
        pace: &Pace,
        figures: &mut Figures,
    ) -> Result<(), LabError> {
        let times = pace.times;
        match self {
            Self::Deploy => deploy::run(lab, times, figures).await,
            Self::Kill => kill::run(lab, times, figures).await,
            Self::Certificates => certificates::run(lab, pace.rounds, figures).await,
            Self::Load => load::run(lab, figures).await,
            Self::Https => https::run(lab, figures).await,
            Self::Partition => partition::run(lab, figures).await,
            Self::Isolated => isolated::run(lab, figures).await,
            Self::Blackout => blackout::run(lab, figures).await,
            Self::Moved => moved::run(lab, figures).await,
            Self::Roaming => roaming::run(lab, figures).await,
            Self::Behind => behind::run(lab, figures).await,
            Self::Rough => rough::run(lab, figures).await,
            Self::Hostile => hostile::run(lab, hostile::Force::SHORT, figures).await,
            Self::Siege => hostile::run(lab, hostile::Force::WHOLE, figures).await,
            Self::Stolen => hostile::stolen::run(lab).await,
            Self::Removed => removed::run(lab, times, figures).await,
            Self::Spread => spread::run(lab, times, figures).await,
            Self::Names => names::run(lab, times, figures).await,
            Self::Idle => idle::run(lab, figures).await,
            Self::Torture => torture::run(lab, pace, figures).await,
            Self::DockerDeploy => containers::deploy_many(lab, times, figures).await,
            Self::DockerKill => containers::kill(lab, times, figures).await,
            Self::DockerNames => calls::run(lab, figures).await,
            Self::DockerClients => clients::run(lab, figures).await,
            Self::DockerStack => stack::run(lab, pace.rounds, figures).await,
            Self::DockerImages => images::check(lab, figures).await,
            Self::Images => images::measure(lab, figures).await,
            Self::SmallDisk => images::small_disk(lab, times).await,
            Self::Upgrade => upgrade::run(lab, pace.former.as_deref(), figures).await,
        }
    }
}

/// A service's name in the default namespace.
fn key(name: &str) -> Result<ServiceKey, LabError> {
    ServiceKey::new(ServiceKey::DEFAULT_NAMESPACE, name).map_err(|e| LabError::new("name", e))
}

/// The built-in workload with one port.
fn whoami() -> ServiceSpec {
    ServiceSpec {
        command: vec!["dunlin".to_owned(), "whoami".to_owned()],
        runtime: RuntimeKind::Process,
        ports: vec![PortSpec {
            target: 80,
            ..PortSpec::default()
        }],
        reservation: Resources {
            cpu_millis: 10,
            memory: 8 << 20,
            disk: 0,
        },
        stop_grace_ms: Some(2_000),
        ..ServiceSpec::default()
    }
}

async fn deploy(
    lab: &Lab,
    at: usize,
    name: &str,
    spec: ServiceSpec,
    replicas: u32,
) -> Result<(), LabError> {
    let service = DeployService {
        service: key(name)?,
        spec,
        replicas: Some(replicas),
        canary: None,
        stopped: false,
        runs_on: false,
    };
    let request = DeployRequest {
        services: vec![service],
        ..DeployRequest::default()
    };
    let answer = lab.hosts[at].client().deploy(&request).await;
    answer
        .map(|_revision| ())
        .map_err(|e| LabError::new("deploy", e))
}

/// Removes a service and waits until all its replicas are gone.
async fn remove(lab: &Lab, name: &str) -> Result<(), LabError> {
    let service = key(name)?;
    let answer = lab.hosts[0].client().remove(&service).await;
    answer.map_err(|e| LabError::new("remove", e))?;
    eventually("all replicas are gone", 30, async || {
        Ok(lab.hosts[0]
            .replicas()
            .await?
            .iter()
            .all(|r| r.service != service))
    })
    .await?;
    Ok(())
}

/// A service's ready replicas on live nodes, by slot, as one host sees them.
async fn ready(
    lab: &Lab,
    at: usize,
    service: &ServiceKey,
) -> Result<BTreeMap<Slot, Vec<Replica>>, LabError> {
    let mut slots: BTreeMap<Slot, Vec<Replica>> = BTreeMap::new();
    for replica in lab.hosts[at].replicas().await? {
        let counts = replica.ready && replica.node_state == dunlin_api::NodeState::Alive;
        if replica.service == *service && counts {
            slots.entry(replica.slot).or_default().push(replica);
        }
    }
    Ok(slots)
}

/// Waits until every host sees exactly `replicas` slots of the service, each with one ready replica.
async fn exactly(lab: &Lab, name: &str, replicas: usize, seconds: u64) -> Result<(), LabError> {
    let service = key(name)?;
    for at in 0..lab.hosts.len() {
        let what = format!(
            "{} sees {replicas} of {name}, each once",
            lab.hosts[at].name()
        );
        eventually(&what, seconds, async || {
            let slots = ready(lab, at, &service).await?;
            let listed = lab.hosts[at].replicas().await?;
            let claims = listed.iter().filter(|r| r.service == service).count();
            Ok(slots.len() == replicas && claims == replicas)
        })
        .await?;
    }
    Ok(())
}

/// Whether the replica responds on its port with the expected slot.
fn answers(replica: &Replica) -> bool {
    let Some(endpoint) = replica.endpoints.first() else {
        return false;
    };
    let slot = replica.slot.to_string();
    get(endpoint.address).is_some_and(|body| {
        body.contains(&format!("\"slot\":\"{slot}\"")) || body.contains(&format!("\"slot\":{slot}"))
    })
}

fn get(address: SocketAddr) -> Option<String> {
    let bound = Duration::from_millis(500);
    let mut stream = TcpStream::connect_timeout(&address, bound).ok()?;
    stream.set_read_timeout(Some(bound)).ok()?;
    stream
        .write_all(b"GET / HTTP/1.1\r\nHost: lab\r\nConnection: close\r\n\r\n")
        .ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}
