//! Simulates a night in which two nodes die, and checks which alerts arrive, how often and when.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dunlin_state::desired::{Command, NewItem};
use dunlin_state::model::{ItemKey, ItemKind, NodeId, Receiver};
use rand::RngExt as _;

use super::network::Weather;
use super::runtime::Temper;
use super::world::{SECOND, Simulation};

const NODES: usize = 5;

/// The number of the write that adds the receiver, the only user action in this scenario.
const WRITE: u64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Night {
    /// Node failures that caused no alert.
    pub missing: usize,
    /// Messages that were delivered again with the same id.
    pub doubled: usize,
    /// Milliseconds from a node's failure to its alert.
    pub latest_ms: u64,
}

impl Night {
    pub fn run(seed: u64) -> Self {
        let mut world = Simulation::new(NODES, seed, Weather::FAIR, Temper::CALM);
        world.start(0, None);
        (1..NODES).for_each(|host| world.start(host, Some(0)));
        world.run_until(10 * SECOND);
        world.propose(0, WRITE, vec![receiver()]);
        world.run_until(40 * SECOND);
        let first = world.rng.random_range(0..NODES);
        let second = (first + world.rng.random_range(1..NODES)) % NODES;
        let mut deaths = BTreeMap::new();
        for host in [first, second] {
            world.power_off(host);
            deaths.insert(world.hosts[host].id, world.now);
            let pause = world.rng.random_range(0..3 * SECOND);
            world.run_until(world.now + pause);
        }
        world.run_until(world.now + 60 * SECOND);
        Self::judge(&world, &deaths)
    }

    fn judge(world: &Simulation, deaths: &BTreeMap<NodeId, u64>) -> Self {
        let mut night = Self {
            missing: deaths.len(),
            doubled: 0,
            latest_ms: 0,
        };
        let (mut ids, mut heard) = (BTreeSet::new(), BTreeSet::new());
        for (at, message) in &world.notified {
            for alert in message.alerts.iter().filter(|alert| !alert.solved) {
                let lost = alert.name.strip_prefix("node-lost/");
                let lost = lost.and_then(|id| id.parse::<NodeId>().ok());
                let Some(died) = lost.and_then(|node| deaths.get(&node)) else {
                    continue;
                };
                if ids.insert(&alert.id) {
                    heard.insert(lost);
                    night.latest_ms = night.latest_ms.max((at - died) / 1_000);
                } else {
                    night.doubled += 1;
                }
            }
        }
        night.missing -= heard.len();
        night
    }
}

pub(crate) fn receiver() -> Command {
    let name = format!("{}phone", Receiver::PREFIX);
    let item = ItemKey::new(Receiver::EVERYTHING, &name).expect("the name of an item");
    Command::PutItem {
        kind: ItemKind::Secret,
        item,
        new: NewItem {
            stored: Bytes::from_static(b"sealed"),
            boxes: BTreeMap::new(),
            labels: None,
            existing: None,
        },
    }
}
