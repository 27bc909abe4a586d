//! Applies random faults and edits to a cluster. When they end, the cluster must converge to exactly the desired state.

use dunlin_state::model::{Availability, Mode, NodeId, Resources};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::test_cluster::{TestCluster, key, node_id, process_spec};

const NODES: usize = 6;

/// Seeds that found bugs: claims from before a node's restart were trusted (13); a replica of the new revision yielded
/// its slot to one of the old revision that was just being updated (244).
const FAILED_ONCE: [u64; 2] = [13, 244];

struct Chaos {
    cluster: TestCluster,
    rng: ChaCha8Rng,
    story: Vec<String>,
    version: u64,
}

impl Chaos {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn any_node(&mut self) -> NodeId {
        node_id(usize::try_from(self.below(NODES as u64)).unwrap())
    }

    fn deploy(&mut self, name: &str) {
        self.version += 1;
        let mut spec = process_spec();
        spec.environment
            .insert("V".to_owned(), self.version.to_string());
        // All services together always fit on half of the nodes.
        spec.reservation = Resources {
            cpu_millis: 100 + 100 * self.below(3),
            ..Resources::ZERO
        };
        spec.update.parallelism = u32::try_from(1 + self.below(3)).unwrap();
        let replicas = u32::try_from(1 + self.below(8)).unwrap();
        self.cluster.deploy(name, spec, replicas);
    }

    fn strike(&mut self) {
        let node = self.any_node();
        let alive = self.cluster.nodes[&node].controller.is_some();
        let story = match self.below(10) {
            0 if alive => {
                self.cluster.kill(node);
                format!("kill {}", name(node))
            }
            1 if alive => {
                self.cluster.kill_daemon(node);
                format!("kill the daemon of {}", name(node))
            }
            0..=2 if !alive => {
                self.cluster.boot(node);
                format!("boot {}", name(node))
            }
            3 => {
                let other = self.any_node();
                self.cluster.heal();
                self.cluster.split(&[node, other]);
                format!("split off {} and {}", name(node), name(other))
            }
            4 => {
                self.cluster.heal();
                "heal".to_owned()
            }
            5 => {
                let kinds = [
                    Availability::Active,
                    Availability::Cordoned,
                    Availability::Drained,
                ];
                let kind = kinds[usize::try_from(self.below(3)).unwrap()];
                self.cluster
                    .edit(|d| d.nodes.entry(node).or_default().availability = kind);
                format!("{kind:?} {}", name(node))
            }
            6 | 7 => {
                self.deploy("web");
                "deploy web".to_owned()
            }
            _ => {
                self.deploy("api");
                "deploy api".to_owned()
            }
        };
        self.story.push(format!("{} {story}", self.cluster.now));
        let pause = 1 + self.below(3_000);
        self.cluster.run(pause);
    }

    fn settle(&mut self) {
        self.cluster.heal();
        for index in 0..NODES {
            if self.cluster.nodes[&node_id(index)].controller.is_none() {
                self.cluster.boot(node_id(index));
            }
        }
        self.cluster.edit(|d| d.nodes.clear());
        self.cluster.run(30_000);
    }
}

#[test]
fn random_faults_end_in_exactly_what_is_wanted() {
    for seed in FAILED_ONCE.into_iter().chain(300..350) {
        let mut chaos = Chaos {
            cluster: TestCluster::new(NODES),
            rng: ChaCha8Rng::seed_from_u64(seed),
            story: Vec::new(),
            version: 0,
        };
        chaos.deploy("web");
        chaos.deploy("api");
        let mut everywhere = process_spec();
        everywhere.mode = Mode::Global;
        chaos.cluster.deploy("agent", everywhere, 1);
        chaos.cluster.run(500);
        for _ in 0..25 {
            chaos.strike();
        }
        chaos.settle();
        let cluster = &chaos.cluster;
        let agents = cluster
            .claims()
            .filter(|(_, c)| c.ready && c.slot.service == key("agent"));
        assert_eq!(agents.count(), NODES, "seed {seed}: {:#?}", chaos.story);
        let exact = cluster.is_exact("web") && cluster.is_exact("api");
        let claims: Vec<String> = cluster
            .claims()
            .filter(|(_, c)| c.slot.service != key("agent"))
            .map(|(n, c)| {
                let (phase, epoch) = (c.phase, c.epoch);
                let short = name(n);
                format!(
                    "{short} {} {phase:?} {epoch} ready {} leaving {}",
                    c.slot, c.ready, c.leaving
                )
            })
            .collect();
        assert!(exact, "seed {seed}: {:#?} {claims:#?}", chaos.story);
        let wanted = cluster.served().len();
        assert_eq!(
            cluster.running().len(),
            wanted,
            "seed {seed}: {:#?}",
            chaos.story
        );
        let wrong = &cluster.wrong_stops;
        assert!(
            wrong.is_empty(),
            "seed {seed}: {wrong:#?} {:#?}",
            chaos.story
        );
    }
}

fn name(node: NodeId) -> String {
    format!("n{}", node.as_bytes()[7])
}
