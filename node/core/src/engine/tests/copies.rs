//! Random sequences of users' commands and faults, checked by an oracle that knows the rows that were written.

mod commands;
mod older;
mod site;
mod target;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dunlin_state::model::{Failover, Standby};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use self::commands::ACTIONS;
use self::site::{Rows, Site, volumes};
use self::target::Target;
use super::net::node_id;
use crate::cluster::liveness::NodeHealth;

const STEP_MS: u64 = 500;
const COMMANDS: usize = 14;
/// A host is cut off: its replica outlives a removal, a standby copy does, and its backups mislead a recovery.
/// In the last, a node with older data holds the slot without ever getting votes.
const FAILED_ONCE: [u64; 4] = [309, 402, 860, 3156];

struct World {
    rng: ChaCha8Rng,
    site: Site,
    drill: Option<Site>,
    target: Target,
    standby: Standby,
    last_row: u64,
    story: Vec<String>,
    /// The rows that the service must have; `None` if it is to begin empty.
    expected: Option<Rows>,
    /// What rollbacks must bring back, the last first.
    undo: Vec<Rows>,
    /// The last backup of the expected rows.
    newest_backup: Option<String>,
    /// A host that was away when other data was asked for, and cannot know that yet.
    outdated: Option<u8>,
}

impl World {
    fn new(seed: u64) -> Self {
        let failover = if seed.is_multiple_of(4) {
            Failover::Auto
        } else {
            Failover::Ask
        };
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            site: Site::new(3, 1_000),
            drill: None,
            target: Target::default(),
            standby: Standby {
                failover,
                copies: 1 + u32::from(seed.is_multiple_of(3)),
                ..Standby::default()
            },
            last_row: 0,
            story: Vec::new(),
            expected: None,
            undo: Vec::new(),
            newest_backup: None,
            outdated: None,
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.rng.next_u32() as usize % end
    }

    fn row(&mut self) -> u64 {
        self.last_row += 1;
        self.last_row
    }

    fn connected(&mut self) -> u8 {
        let hosts: Vec<u8> = (0..3)
            .filter(|host| Some(*host) != self.site.away)
            .collect();
        hosts[self.below(hosts.len())]
    }

    fn rows(&self, host: u8) -> Option<Rows> {
        let [data, log] = volumes().map(|volume| self.site.disks[&host].data.get(&volume));
        assert_eq!(data, log, "the volumes on n{host} are of different moments");
        data.cloned()
    }

    /// Returns the rows that were expected before.
    fn expect(&mut self, rows: Option<Rows>) -> Option<Rows> {
        (self.outdated, self.newest_backup) = (self.site.away, None);
        std::mem::replace(&mut self.expected, rows)
    }

    fn pass(&mut self, steps: usize) {
        for _ in 0..steps {
            self.site.net.run(STEP_MS / 2);
            let refreshes = self.below(4) == 0;
            self.site.work(refreshes);
            self.site.net.run(STEP_MS / 2);
            for host in self.site.up() {
                let writers = self.site.net.host(host).running.len();
                assert!(writers <= 1, "two services write on n{host}");
                if writers == 1 {
                    self.write(host);
                }
            }
        }
    }

    fn write(&mut self, host: u8) {
        let (found, row) = (self.rows(host), self.row());
        if self.outdated != Some(host) {
            let events = std::mem::take(&mut self.site.net.events);
            let is_failover = self.standby.failover == Failover::Auto
                && self.site.away.is_some()
                && events
                    .iter()
                    .any(|text| text.contains("continues with a copy"));
            if is_failover
                && self
                    .expected
                    .iter()
                    .zip(&found)
                    .any(|(all, part)| all.starts_with(part))
            {
                self.expect(found.clone());
            }
            assert_eq!(
                found, self.expected,
                "n{host} writes to other data than users have asked for"
            );
            self.expected.get_or_insert_default().push(row);
        }
        for volume in volumes() {
            self.site
                .disk(host)
                .data
                .entry(volume)
                .or_default()
                .push(row);
        }
    }

    fn until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        for _ in 0..240 {
            if is_done(self) {
                return;
            }
            self.pass(1);
        }
        let claims = self
            .site
            .net
            .engines()
            .flat_map(|engine| engine.report().claims)
            .map(|claim| claim.message);
        panic!("{what} never happens: {:?}", claims.collect::<Vec<_>>());
    }

    /// Until the connected hosts know who is away, and have the same state.
    fn await_agreement(&mut self) {
        self.until("agreement", |Self { site, .. }| {
            let engines: Vec<_> = (0..3)
                .filter(|host| Some(*host) != site.away)
                .map(|host| site.engine(host))
                .collect();
            engines.iter().all(|engine| {
                let knows = |host| match engine.health(node_id(host)) {
                    NodeHealth::Suspect => false,
                    health => health.holds_claims() != (Some(host) == site.away),
                };
                let is_current = |other: &&crate::engine::Engine| {
                    engine
                        .register(other.me().node)
                        .is_some_and(|known| known.report.has_same_data(&other.report()))
                };
                (0..3).all(knows)
                    && engine.fingerprint() == engines[0].fingerprint()
                    && engines.iter().all(is_current)
            })
        });
    }

    fn run(&mut self, successes: &mut BTreeMap<&str, u32>) {
        self.deploy(0).unwrap();
        self.until("the first write", |world| world.expected.is_some());
        for _ in 0..COMMANDS {
            self.pass(4);
            let ((name, action), on) = (ACTIONS[self.below(ACTIONS.len())], self.connected());
            self.story.push(format!(
                "{name} on n{on} after row {}, data on {:?}",
                self.last_row,
                self.site.home(on)
            ));
            match action(self, on) {
                Ok(is_done) => *successes.entry(name).or_default() += u32::from(is_done),
                Err(refusal) => self.story.push(format!("  {refusal}")),
            }
        }
        if self.site.away.is_some() {
            self.fault(0).unwrap();
        }
        self.pass(1);
        self.deploy(0).unwrap();
        let before = self.expected.clone();
        self.until("a last write", |world| {
            before.is_none() || world.expected != before
        });
    }
}

#[test]
fn a_service_always_has_the_data_that_users_have_asked_for() {
    let seeds = std::env::var("DUNLIN_SEEDS").unwrap_or_else(|_| "0..24".to_owned());
    let (first, end) = seeds
        .split_once("..")
        .expect("DUNLIN_SEEDS is a range, such as 0..100");
    let mut successes = BTreeMap::new();
    let failed = (first.parse().unwrap()..end.parse().unwrap())
        .chain(FAILED_ONCE)
        .filter(|seed| {
            let mut world = World::new(*seed);
            let has_failed = catch_unwind(AssertUnwindSafe(|| world.run(&mut successes))).is_err();
            if has_failed {
                eprintln!(
                    "DUNLIN_SEEDS={seed}..{}\n{}",
                    seed + 1,
                    world.story.join("\n")
                );
            }
            has_failed
        });
    assert_eq!(failed.take(8).collect::<Vec<u64>>(), [0; 0]);
    eprintln!("commands that succeeded: {successes:?}");
}
