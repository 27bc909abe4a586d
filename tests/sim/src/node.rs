//! One host of the simulated cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dunlin_core::engine::Engine;
use dunlin_core::io::{Effect, NodeConfig};
use dunlin_gossip::membership::{MemberId, Profile};
use dunlin_state::Now;
use dunlin_state::model::{Cidr, ContainerOptions, Facts, NodeId, PacketFacts, Resources};
use dunlin_state::observed::SharedSecret;

use super::disk::Disk;
use super::runtime::{Runtime, Temper};
use super::world::Condition;
use super::world::timers::Timers;

/// Wall clocks start here: 2026-01-01, in milliseconds since the Unix epoch.
const WALL_START: i64 = 1_767_225_600_000;

/// The simulated nodes' signing secret. Only their seals use it.
const CLUSTER_SECRET: [u8; 32] = [0x5e; 32];

/// A host: its disk and its workloads outlive the daemon on it.
pub struct Host {
    pub(super) knows_pods: bool,
    /// Labels beyond those that every host has.
    pub(super) labels: Vec<(String, String)>,
    pub index: usize,
    pub id: NodeId,
    pub(super) name: String,
    /// The host that has the same node id, since one of them is a clone.
    pub(super) twin: Option<usize>,
    /// Whether its daemon is not to be started again.
    pub(super) is_absent: bool,
    /// The daemon's first start since the host has booted. The host's token is made from it.
    pub(super) first_start: Option<u64>,
    pub(crate) condition: Condition,
    pub engine: Option<Engine>,
    /// When the daemon started, in microseconds.
    pub started_at: u64,
    /// Counts starts of the daemon. Events for an earlier boot are dropped.
    pub boot: u64,
    /// Survives crashes and power loss.
    pub disk: Disk,
    /// Survives a crash of the daemon, but not a power loss.
    pub runtime: Runtime,
    /// Error of its wall clock, in milliseconds.
    pub skew: i64,
    /// How much faster than true time the host's clocks run, in thousandths.
    pub drift: i64,
    /// The daemon is frozen until then, in microseconds.
    pub stalled_until: u64,
    pub timer: Option<u64>,
    pub(crate) timers: Timers,
}

pub(super) fn address(index: usize) -> SocketAddr {
    let [_, _, high, low] = u32::try_from(index + 1).unwrap_or(u32::MAX).to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, 1, high, low), 7400))
}

pub(super) fn index_of(address: SocketAddr) -> Option<usize> {
    match address {
        SocketAddr::V4(v4) => {
            let [a, b, high, low] = v4.ip().octets();
            let index = usize::from(high) * 256 + usize::from(low);
            ((a, b) == (10, 1)).then(|| index.checked_sub(1)).flatten()
        }
        SocketAddr::V6(_) => None,
    }
}

pub(super) fn identity(index: usize, seed: u64) -> NodeId {
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(&seed.to_be_bytes())
        .update(&index.to_be_bytes());
    NodeId::from_bytes(*hasher.finalize().as_bytes())
}

pub(super) fn member(index: usize, node: NodeId, boot: u64) -> MemberId {
    let address = address(index);
    MemberId {
        node,
        boot,
        address,
    }
}

/// The monotonic and wall clocks at simulated time `micros`. Both run fast by `drift` thousandths, and the wall clock
/// is off by `skew` milliseconds.
pub(super) fn clock(micros: u64, drift: i64, skew: i64) -> Now {
    let mono = micros.saturating_mul(1_000_u64.saturating_add_signed(drift)) / 1_000_000;
    let wall = WALL_START
        .saturating_add(skew)
        .saturating_add_unsigned(mono);
    Now {
        mono,
        wall: u64::try_from(wall).unwrap_or(0),
    }
}

pub(super) fn config(index: usize, id: NodeId, boot: u64, seed: u64) -> NodeConfig {
    NodeConfig {
        may_rename: false,
        token: None,
        member: member(index, id, boot),
        name: format!("n{index}"),
        profile: Profile::Lan,
        seed,
        labels: [("zone".to_owned(), zone(index))].into(),
        facts: Facts {
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
            kernel: format!("6.1.{}-sim", kernel_patch(index)),
            ..Facts::default()
        },
        capacity: Resources {
            cpu_millis: 8_000,
            memory: 16 << 30,
            disk: 100 << 30,
        },
        runtimes: vec!["process".to_owned(), "docker".to_owned()],
        dunlin_version: "simulated".to_owned(),
        vips: Default::default(),
    }
}

/// Small subnets make conflicts likely. The further hosts of a large cluster have no container network.
fn packets(index: usize) -> Option<Arc<PacketFacts>> {
    let pools = Vec::from_iter(Cidr::new([172, 26, 0, 0].into(), 20));
    (index < 8).then(|| {
        Arc::new(PacketFacts {
            pools,
            ..PacketFacts::default()
        })
    })
}

fn kernel_patch(index: usize) -> usize {
    7 + index
}

fn zone(index: usize) -> String {
    format!("z{}", index % 3)
}

impl Host {
    pub(super) fn new(index: usize, seed: u64, temper: Temper) -> Self {
        Self {
            knows_pods: false,
            labels: Vec::new(),
            index,
            id: identity(index, seed),
            name: format!("n{index}"),
            twin: None,
            is_absent: false,
            first_start: None,
            condition: Condition::default(),
            engine: None,
            started_at: 0,
            boot: 0,
            disk: Disk::default(),
            runtime: Runtime::new(index, temper),
            skew: 0,
            drift: 0,
            stalled_until: 0,
            timer: None,
            timers: Timers::default(),
        }
    }

    /// This host's monotonic and wall clock at world time `micros`.
    pub(super) fn now(&self, micros: u64) -> Now {
        clock(micros, self.drift, self.skew)
    }

    pub(super) fn set_drift(&mut self, drift: i64) {
        self.drift = drift;
        self.runtime.set_drift(drift);
    }

    /// Starts the daemon from the state on disk.
    pub(super) fn start(&mut self, micros: u64, seed: u64) -> Result<Vec<Effect>, String> {
        self.boot += 1;
        self.started_at = micros;
        self.timer = None;
        let salt = seed ^ (self.boot << 32) ^ self.index as u64;
        let boot = self.disk.next_boot();
        let mut config = config(self.index, self.id, boot, salt);
        config.name.clone_from(&self.name);
        let first = *self.first_start.get_or_insert(self.boot);
        config.token = Some(((self.index as u64) << 32) | first);
        config.facts.packets = packets(self.index);
        config.labels.extend(self.labels.clone());
        if self.knows_pods {
            config
                .facts
                .devices
                .insert(ContainerOptions::FACT.to_owned(), 5);
        }
        let mut recovered = self.disk.recover();
        recovered.note_data(|volume| self.runtime.data(volume).is_some());
        if recovered.forgot {
            let known = std::mem::take(&mut recovered.volumes);
            let found = self.runtime.found().filter(|found| {
                let mut known = known.iter();
                known.all(|held| held.volume != found.volume)
            });
            recovered.volumes = known.iter().cloned().chain(found).collect();
        }
        let (engine, effects) = Engine::new(config, self.seal(), recovered, self.now(micros))
            .map_err(|e| e.to_string())?;
        self.engine = Some(engine);
        self.timers = Timers::default();
        Ok(effects)
    }

    pub(super) fn seal(&self) -> Arc<SharedSecret> {
        Arc::new(SharedSecret::new(self.id, CLUSTER_SECRET))
    }

    pub(super) fn label(&self, key: &str) -> Option<&str> {
        self.labels
            .iter()
            .find(|(known, _)| known == key)
            .map(|(_, value)| value.as_str())
    }

    pub(super) fn zone(&self) -> String {
        self.label("zone")
            .map_or_else(|| zone(self.index), str::to_owned)
    }

    /// The kernel's patch version. Values lie on both sides of the point where the number gains a digit.
    pub(super) fn kernel_patch(&self) -> usize {
        kernel_patch(self.index)
    }

    pub fn is_up(&self) -> bool {
        self.engine.is_some()
    }
}
