//! The scenarios, and the course of a run from the first start to the final check.

mod broken;
mod fleet;
mod leaves;
mod people;
mod scale;
mod sites;
mod trouble;

use rand::RngExt as _;

use super::check;
use super::faults::Fault;
use super::load;
use super::network::Weather;
use super::report::Outcome;
use super::runtime::Temper;
use super::test_cluster;
use super::workload::{Op, Variety};
use super::world::{SECOND, Simulation};
use people::plan_people;
use trouble::plan_trouble;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// No faults: users deploy and scale.
    Calm,
    /// Daemons crash, hosts lose power, most come back.
    Crash,
    /// The network splits, also one-way; users make changes on all sides.
    Partition,
    /// A fifth of the packets is lost and a third of the nodes stalls. Nothing may move.
    Lossy,
    /// Disks are full; in the end the whole cluster loses power.
    Disk,
    /// Slow pulls, failing starts, lost responses, crashing workloads.
    Runtime,
    /// Wall clocks are wrong and jump.
    Clock,
    /// Nodes are drained and come back while users deploy.
    Drain,
    /// Hardly anything fits, and nodes are drained.
    Full,
    /// Workloads stop responding for a while, or die.
    Health,
    /// Like `Health`, with sidecars and init containers. Daemons crash too.
    Pods,
    /// An unreliable plugin places the services, half of them from a queue. Nodes crash and the network splits.
    Scheduled,
    /// Services are updated repeatedly, sometimes to specifications that cannot run. In half of the runs, nodes die and
    /// the network splits meanwhile.
    Rollout,
    /// A member sends false information; no replica may move because of it.
    Liar,
    /// Services wait for each other, while nodes die and the network splits.
    Depend,
    /// Jobs and schedules; in half of the runs nodes die and the network splits meanwhile.
    Jobs,
    /// Services of different priorities request more than the cluster has. In half of the runs, nodes die meanwhile.
    Ranks,
    /// Nodes join a busy cluster, and replicas move to them. In half of the runs, nodes die meanwhile; the other runs
    /// last long enough for rebalancing to finish.
    Rebalance,
    /// Services run under a quota that changes. In half of the runs the changes are sequential; in the others the
    /// network splits and nodes die.
    Quota,
    /// Strict singletons must never run twice, while nodes die, freeze and are cut off, and clocks jump.
    Strict,
    /// Writers of shared storage and schedules have no key, and must not run twice all the same. The cluster has two
    /// hosts at first, and may grow while hosts die and the network splits.
    Sole,
    /// Like `Strict`, with standby copies of the data on other nodes. Worst-case faults strike during a failover.
    Standby,
    /// Like `Standby`, but the host that takes over dies between the promotions of a replica's two volumes.
    Interrupted,
    /// A host with data is lost, and a user promotes its copies. Then a host is drained while daemons crash.
    Evacuation,
    /// Slots stay with their data while nodes die, the network splits, and finally all nodes lose power.
    Volumes,
    /// Nodes with data lose their state files and come back.
    Forget,
    /// Services autoscale, down to zero replicas. In half of the runs, nodes die and the network splits meanwhile.
    Autoscale,
    /// All kinds of faults at once.
    Churn,
    /// Several projects with volumes are deployed at a time. Each project's data must end up on one node.
    Projects,
    /// Hosts are 5 to 300 ms apart, and 2 % of the packets are lost. Nothing may move until a far host loses power.
    Far,
    /// A far site is cut off and loses power meanwhile. Its replicas must run again before the link is back.
    Site,
    /// Three fixed nodes, and devices that come and go for weeks while services and daemons are updated.
    Fleet,
    /// Hubs, and sites of leaves with an instance each.
    Leaves,
    /// Disks fail, hang, fill up, are reverted or cloned; engines die and hosts go deaf. Each fault lasts.
    Broken,
    /// One large deploy on many nodes, to measure speed.
    Scale,
    /// Like `Scale`, on more nodes, with only the placement state machines.
    Placement,
    /// Three tenants queue 200 runs for each node, while nodes are lost. With the same state machines as `Placement`.
    Tenants,
}

impl Scenario {
    /// The scenarios that run without `--scenario`.
    pub const ALL: [Self; 29] = [
        Self::Calm,
        Self::Crash,
        Self::Partition,
        Self::Lossy,
        Self::Disk,
        Self::Runtime,
        Self::Clock,
        Self::Drain,
        Self::Full,
        Self::Health,
        Self::Rollout,
        Self::Liar,
        Self::Depend,
        Self::Jobs,
        Self::Ranks,
        Self::Strict,
        Self::Volumes,
        Self::Churn,
        Self::Autoscale,
        Self::Rebalance,
        Self::Quota,
        Self::Forget,
        Self::Projects,
        Self::Standby,
        Self::Far,
        Self::Site,
        Self::Evacuation,
        Self::Pods,
        Self::Sole,
    ];

    /// The scenarios that run only when they are named.
    pub const ON_REQUEST: [Self; 8] = [
        Self::Fleet,
        Self::Leaves,
        Self::Scale,
        Self::Placement,
        Self::Tenants,
        Self::Scheduled,
        Self::Interrupted,
        Self::Broken,
    ];

    /// Its name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Calm => "calm",
            Self::Crash => "crash",
            Self::Partition => "partition",
            Self::Lossy => "lossy",
            Self::Disk => "disk",
            Self::Runtime => "runtime",
            Self::Clock => "clock",
            Self::Drain => "drain",
            Self::Full => "full",
            Self::Health => "health",
            Self::Pods => "pods",
            Self::Scheduled => "scheduled",
            Self::Rollout => "rollout",
            Self::Liar => "liar",
            Self::Depend => "depend",
            Self::Jobs => "jobs",
            Self::Ranks => "ranks",
            Self::Rebalance => "rebalance",
            Self::Quota => "quota",
            Self::Projects => "projects",
            Self::Strict => "strict",
            Self::Sole => "sole",
            Self::Standby => "standby",
            Self::Interrupted => "interrupted",
            Self::Evacuation => "evacuation",
            Self::Volumes => "volumes",
            Self::Forget => "forget",
            Self::Autoscale => "autoscale",
            Self::Churn => "churn",
            Self::Far => "far",
            Self::Site => "site",
            Self::Fleet => "fleet",
            Self::Leaves => "leaves",
            Self::Broken => "broken",
            Self::Scale => "scale",
            Self::Placement => "placement",
            Self::Tenants => "tenants",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .chain(Self::ON_REQUEST)
            .find(|s| s.name() == name)
    }

    fn weather(self) -> Weather {
        match self {
            Self::Lossy => Weather::FOUL,
            Self::Far | Self::Site => Weather {
                loss: 0.02,
                ..Weather::FAIR
            },
            Self::Churn => Weather {
                loss: 0.05,
                duplicated: 0.02,
                ..Weather::FOUL
            },
            Self::Calm
            | Self::Crash
            | Self::Partition
            | Self::Disk
            | Self::Runtime
            | Self::Clock
            | Self::Drain
            | Self::Full
            | Self::Pods
            | Self::Scheduled
            | Self::Health
            | Self::Rollout
            | Self::Depend
            | Self::Jobs
            | Self::Ranks
            | Self::Rebalance
            | Self::Quota
            | Self::Projects
            | Self::Strict
            | Self::Sole
            | Self::Standby
            | Self::Interrupted
            | Self::Evacuation
            | Self::Volumes
            | Self::Forget
            | Self::Autoscale
            | Self::Liar
            | Self::Scale
            | Self::Placement
            | Self::Fleet
            | Self::Leaves
            | Self::Broken
            | Self::Tenants => Weather::FAIR,
        }
    }

    fn temper(self) -> Temper {
        match self {
            Self::Runtime | Self::Churn => Temper::MOODY,
            Self::Calm
            | Self::Crash
            | Self::Partition
            | Self::Lossy
            | Self::Disk
            | Self::Clock
            | Self::Drain
            | Self::Full
            | Self::Pods
            | Self::Scheduled
            | Self::Health
            | Self::Rollout
            | Self::Depend
            | Self::Jobs
            | Self::Ranks
            | Self::Rebalance
            | Self::Quota
            | Self::Projects
            | Self::Strict
            | Self::Sole
            | Self::Standby
            | Self::Interrupted
            | Self::Evacuation
            | Self::Volumes
            | Self::Forget
            | Self::Autoscale
            | Self::Liar
            | Self::Scale
            | Self::Far
            | Self::Site
            | Self::Placement
            | Self::Fleet
            | Self::Leaves
            | Self::Broken
            | Self::Tenants => Temper::CALM,
        }
    }

    fn variety(self) -> Variety {
        match self {
            Self::Calm
            | Self::Lossy
            | Self::Liar
            | Self::Far
            | Self::Site
            | Self::Scale
            | Self::Placement
            | Self::Fleet
            | Self::Leaves
            | Self::Broken
            | Self::Tenants => Variety::Plain,
            Self::Crash
            | Self::Partition
            | Self::Clock
            | Self::Disk
            | Self::Drain
            | Self::Churn => Variety::Mixed,
            Self::Full => Variety::Large,
            Self::Runtime => Variety::Missing,
            Self::Health => Variety::Checked,
            Self::Pods => Variety::Pods,
            Self::Scheduled => Variety::Scheduled,
            Self::Rollout => Variety::Rolling,
            Self::Depend => Variety::Chained,
            Self::Jobs => Variety::Jobs,
            Self::Ranks => Variety::Ranked,
            // The half of the runs in which nothing dies overrides this; see `choose_half`.
            Self::Rebalance => Variety::Mixed,
            Self::Quota => Variety::Bounded,
            Self::Projects => Variety::Projects,
            Self::Strict => Variety::Strict,
            Self::Sole => Variety::Sole,
            Self::Standby | Self::Interrupted | Self::Evacuation => Variety::Standby,
            Self::Volumes | Self::Forget => Variety::Volumes,
            Self::Autoscale => Variety::Following,
        }
    }

    /// Sets the checks that apply only in this scenario.
    fn set_rules(self, world: &mut Simulation) {
        let watch = &mut world.watch;
        watch.nothing_may_move = matches!(self, Self::Lossy | Self::Liar | Self::Far);
        watch.no_gaps = matches!(
            self,
            Self::Calm
                | Self::Clock
                | Self::Drain
                | Self::Full
                | Self::Liar
                | Self::Scale
                | Self::Placement
        );
        watch.fair = watch.no_gaps
            || matches!(
                self,
                Self::Crash | Self::Disk | Self::Runtime | Self::Health
            );
        watch.spreads = self == Self::Calm;
        // After a total power loss, no node remembers the claims of the nodes that stay down. A node that has lost its
        // own claims has given them up.
        watch.epochs_are_kept = !matches!(self, Self::Disk | Self::Volumes | Self::Forget);
        watch.worst_case = self == Self::Standby;
        world.standby.interrupts = self == Self::Interrupted;
        for host in &mut world.hosts {
            host.knows_pods = self == Self::Pods;
        }
        world.standby.is_scheduled = self == Self::Evacuation;
        world.ops.crash_on_accept = self == Self::Disk;
        self.choose_half(world);
    }

    /// Picks one of two variants at random, for the scenarios that have them.
    fn choose_half(self, world: &mut Simulation) {
        world.ops.variety = self.variety();
        let halved = matches!(
            self,
            Self::Rollout
                | Self::Jobs
                | Self::Ranks
                | Self::Autoscale
                | Self::Rebalance
                | Self::Quota
        );
        world.watch.gentle = halved && world.rng.random_bool(0.5);
        if self == Self::Rebalance && world.watch.gentle {
            world.ops.variety = Variety::Plain;
            world.watch.no_gaps = true;
        }
        if self == Self::Strict && world.rng.random_bool(0.5) {
            world.ops.variety = Variety::Once;
        }
        if self == Self::Sole && world.rng.random_bool(0.5) {
            for late in world.hosts.iter_mut().skip(2) {
                late.is_absent = true;
            }
        }
    }
}

/// Time by which all daemons have started and joined.
const FORMED: u64 = 3 * SECOND;
/// No fault occurs before this time.
pub(super) const QUIET_UNTIL: u64 = FORMED + 5 * SECOND;
const TROUBLE_ENDS: u64 = 60 * SECOND;
/// Long enough for several takeovers in a row, each of which waits for the lost node's votes to expire.
const TAKEOVERS_END: u64 = 150 * SECOND;
/// For runs with automatic rebalancing, which moves a replica only after a cool-down: several times the duration of one
/// move.
const SLOWLY_ENDS: u64 = 1_500 * SECOND;
/// Time for the cluster to settle after the faults. Crash-loop backoff can last minutes, and the affected replicas need
/// their next attempt.
const REST: u64 = 90 * SECOND;
/// Time to settle if updates with never-ready replicas must be rolled back, which takes two minutes to detect.
const REST_OF_ROLLOUTS: u64 = REST + 130 * SECOND;
/// Replicas of each service in [`Scenario::Scale`].
const REPLICAS: u32 = 10;
/// Services per deployed file in [`Scenario::Scale`].
const STACK: usize = 20;
/// The scale scenario encodes one in this many messages.
const ENCODE_EVERY: u64 = 64;
/// Microseconds between observations of the nodes' views. This is the resolution of the measurements.
pub(super) const OBSERVE_EVERY: u64 = 20_000;

/// Maximum clock drift in [`Scenario::Standby`], in thousandths. Votes stay valid even if one clock runs a tenth faster
/// than another.
const MAX_DRIFT: i64 = 40;

/// Microseconds between updates of standby copies.
const COPY_EVERY: u64 = 5 * SECOND;

/// Runs a scenario from a seed. `hours` extends the fault phase of the scenarios that have no natural end.
pub fn run(
    scenario: Scenario,
    nodes: usize,
    services: usize,
    seed: u64,
    hours: Option<f64>,
) -> Outcome {
    match scenario {
        Scenario::Fleet => return fleet::run(nodes, seed),
        Scenario::Leaves => return leaves::run(nodes, seed),
        Scenario::Broken => return broken::run(nodes, seed),
        Scenario::Scale => return scale::run(nodes, services, seed),
        Scenario::Tenants => return test_cluster::tenants::run(nodes, seed),
        Scenario::Placement => return test_cluster::run(nodes, services, REPLICAS, STACK, seed),
        _ => {}
    }
    let nodes = match seed % 3 {
        0 if scenario == Scenario::Sole => nodes.min(2),
        1 if scenario == Scenario::Sole => nodes.min(3),
        _ => nodes,
    };
    let mut world = Simulation::new(nodes, seed, scenario.weather(), scenario.temper());
    scenario.set_rules(&mut world);
    if scenario == Scenario::Standby {
        for host in 0..nodes {
            let drift = world.rng.random_range(-MAX_DRIFT..=MAX_DRIFT);
            world.hosts[host].set_drift(drift);
        }
    }
    let has_sites = matches!(scenario, Scenario::Far | Scenario::Site);
    if has_sites {
        sites::spread(&mut world, scenario);
    }
    form(&mut world);
    let stretched = hours.filter(|_| has_sites || scenario == Scenario::Lossy);
    let usual = match scenario {
        Scenario::Rebalance if world.watch.gentle => SLOWLY_ENDS,
        Scenario::Standby | Scenario::Interrupted | Scenario::Evacuation => TAKEOVERS_END,
        _ => TROUBLE_ENDS,
    };
    let ends = stretched.map_or(usual, |h| FORMED + (h * 3_600.0 * SECOND as f64) as u64);
    plan_people(&mut world, scenario, services);
    plan_trouble(&mut world, scenario, ends);
    if scenario == Scenario::Autoscale {
        load::plan(
            &mut world,
            services,
            FORMED + 4 * SECOND,
            TROUBLE_ENDS - 10 * SECOND,
        );
    }
    let mut at = FORMED;
    while at < ends && world.outcome.violations.is_empty() {
        world.run_until(at);
        look(&mut world, at);
        at += if has_sites && at > TROUBLE_ENDS {
            SECOND
        } else {
            OBSERVE_EVERY
        };
    }
    world.run_until(ends);
    match scenario {
        Scenario::Far => sites::lose_far_host(&mut world),
        Scenario::Site => sites::check_cut_off_site(&mut world),
        _ => {}
    }
    world.ops.crash_on_accept = false;
    world.standby.interrupts = false;
    mend(&mut world);
    rest(&mut world);
    undrain(&mut world);
    rest(&mut world);
    settle(&mut world, scenario);
    world.finish()
}

/// Runs the scenario's final checks after the cluster has settled.
fn settle(world: &mut Simulation, scenario: Scenario) {
    if scenario == Scenario::Autoscale {
        load::stay(world);
        rest(world);
        lose_one(world);
    }
    if scenario == Scenario::Projects {
        check::projects(world);
    }
    if scenario == Scenario::Evacuation {
        check::all_slots_answer(world);
    }
}

/// Runs the periodic tasks that all scenarios share.
fn look(world: &mut Simulation, at: u64) {
    check::observe(world);
    if at.is_multiple_of(load::EVERY) {
        load::measure(world);
    }
    if at.is_multiple_of(SECOND) {
        world.tick();
    }
    if at.is_multiple_of(COPY_EVERY) {
        world.keep_copies();
    }
}

fn form(world: &mut Simulation) {
    for host in 0..world.hosts.len() {
        if world.hosts[host].is_absent {
            continue;
        }
        let through = (host > 0).then(|| world.rng.random_range(0..host));
        world.start(host, through);
        let pause = world.rng.random_range(1_000..20_000);
        let now = world.now;
        world.run_until(now + pause);
    }
    let formed = FORMED.max(world.now);
    world.run_until(formed);
}

/// Ends all faults and starts the stopped daemons.
fn mend(world: &mut Simulation) {
    world.network.heal();
    world.network.set_weather(Weather::FAIR);
    for host in 0..world.hosts.len() {
        world.hosts[host].disk.full = false;
        world.hosts[host].runtime.set_temper(Temper::CALM);
        world.hosts[host].runtime.cure();
        if !world.hosts[host].is_up() {
            world.start(host, None);
        }
    }
}

/// Permanently powers off a host, possibly the one that made the autoscaling decisions, and changes the load of all
/// services.
fn lose_one(world: &mut Simulation) {
    if world.watch.gentle || !world.outcome.violations.is_empty() {
        return;
    }
    let (now, host) = (world.now, world.rng.random_range(0..world.hosts.len()));
    world.plan(now, Fault::PowerOff(host));
    load::turn(world);
    rest(world);
}

fn undrain(world: &mut Simulation) {
    for host in 0..world.hosts.len() {
        let now = world.now;
        world.plan_op(
            now,
            Op::Drain {
                host,
                drained: false,
            },
        );
    }
}

fn rest(world: &mut Simulation) {
    let rolling = world.ops.variety == Variety::Rolling;
    let time = if rolling { REST_OF_ROLLOUTS } else { REST };
    let deadline = world.now + time;
    rest_until(world, deadline);
}

/// Waits until the cluster has settled. Problems that remain at the deadline are violations.
fn rest_until(world: &mut Simulation, deadline: u64) {
    loop {
        let until = world.now + SECOND;
        while world.ops.variety == Variety::Standby && world.now + OBSERVE_EVERY < until {
            let soon = world.now + OBSERVE_EVERY;
            world.run_until(soon);
            check::single_writers(world);
        }
        world.run_until(until);
        load::measure(world);
        world.tick();
        let wrong = check::at_rest(world);
        if wrong.is_empty() || world.outcome.violations.len() > 10 {
            return;
        }
        if world.now >= deadline {
            wrong.into_iter().for_each(|w| world.violation(w));
            return;
        }
    }
}
