//! Runs the simulator over many seeds and prints a line for each scenario. On a violation it prints the trace and the
//! command that replays it, and exits with status 1.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use dunlin_sim::{Outcome, Scenario, Summary, run};
use mimalloc::MiMalloc;

/// A thousand nodes make millions of small allocations, which take a tenth of the run time with the C library's
/// allocator. The daemon keeps that allocator because it returns memory to the system.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Simulate clusters with faults and check the invariants.
#[derive(Debug, Parser)]
#[command(name = "sim")]
struct Args {
    /// Nodes in each cluster.
    #[arg(long, default_value_t = 9)]
    nodes: usize,
    /// Services to deploy.
    #[arg(long, default_value_t = 6)]
    services: usize,
    /// Total number of seeds, divided among the scenarios.
    #[arg(long, default_value_t = 90)]
    seeds: u64,
    /// The first of those seeds.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Only this scenario: calm, crash, partition, lossy, disk, runtime, clock, drain, full, health,
    /// rollout, liar, depend, jobs, ranks, strict, standby, projects, churn, volumes, autoscale, rebalance, quota, forget,
    /// far, site, evacuation, pods, scale, placement, tenants, scheduled, interrupted, broken.
    #[arg(long)]
    scenario: Option<String>,
    /// Print the scenarios that run only when they are named.
    #[arg(long)]
    list: bool,
    /// Simulated hours of faults in each run of 'lossy', 'far' and 'site', instead of a minute.
    #[arg(long)]
    hours: Option<f64>,
    /// Parallel runs; one per core by default. The results do not depend on it.
    #[arg(long)]
    threads: Option<usize>,
    /// Print the trace of each run.
    #[arg(long)]
    trace: bool,
    /// Print the control-plane traffic of each run, by kind of message.
    #[arg(long)]
    traffic: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        println!("{}", Scenario::ON_REQUEST.map(Scenario::name).join("\n"));
        return ExitCode::SUCCESS;
    }
    let scenarios = match args
        .scenario
        .as_deref()
        .map(|name| (name, Scenario::named(name)))
    {
        None => Scenario::ALL.to_vec(),
        Some((_, Some(scenario))) => vec![scenario],
        Some((name, None)) => {
            eprintln!("error: there is no scenario '{name}'; see --help");
            return ExitCode::from(2);
        }
    };
    if args.nodes == 0 || args.services == 0 {
        eprintln!("error: a cluster has at least one node and one service");
        return ExitCode::from(2);
    }
    println!("{}", Summary::header());
    let mut violations = 0;
    for (turn, scenario) in scenarios.iter().enumerate() {
        let seeds = seeds(&args, turn as u64, scenarios.len() as u64);
        let mut summary = Summary::new(scenario.name());
        for (seed, (outcome, wall)) in run_all(&args, *scenario, &seeds) {
            summary.add(&outcome, wall);
            if args.trace {
                println!(
                    "    seed {seed}: {} moved for evenness, {} driven out, {} refused, {} parts of jobs done",
                    outcome.rebalanced, outcome.preempted, outcome.refused, outcome.succeeded
                );
            }
            if !outcome.shares.is_empty() {
                println!(
                    "    seed {seed}: {} runs done, shares of the solver's: {:.3?}",
                    outcome.succeeded, outcome.shares
                );
            }
            if args.traffic {
                print_traffic(&outcome);
            }
            if !outcome.violations.is_empty() || args.trace {
                print_outcome(&args, *scenario, seed, &outcome);
            }
        }
        println!("{summary}");
        violations += summary.violations;
    }
    if violations > 0 {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}

/// Runs one scenario with all seeds in parallel. The results are ordered by seed.
fn run_all(args: &Args, scenario: Scenario, seeds: &[u64]) -> BTreeMap<u64, (Outcome, Duration)> {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let threads = args.threads.unwrap_or(cores).clamp(1, seeds.len().max(1));
    let next = AtomicUsize::new(0);
    let done = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some(seed) = seeds.get(next.fetch_add(1, Ordering::Relaxed)).copied() {
                    let start = Instant::now();
                    let outcome = run(scenario, args.nodes, args.services, seed, args.hours);
                    let result = (outcome, start.elapsed());
                    if let Ok(mut done) = done.lock() {
                        done.insert(seed, result);
                    }
                }
            });
        }
    });
    done.into_inner().unwrap_or_default()
}

/// This scenario's share of the seeds: every n-th, so that no two scenarios use the same.
fn seeds(args: &Args, turn: u64, scenarios: u64) -> Vec<u64> {
    match args.seed {
        Some(seed) => vec![seed],
        None => (args.first..args.first.saturating_add(args.seeds))
            .filter(|seed| seed % scenarios == turn)
            .collect(),
    }
}

fn print_traffic(outcome: &Outcome) {
    for (kind, (messages, bytes)) in &outcome.control {
        println!("    {kind:<10} {messages:>9} messages {bytes:>12} bytes");
    }
}

fn print_outcome(args: &Args, scenario: Scenario, seed: u64, outcome: &Outcome) {
    println!(
        "--- {} seed {seed} digest {}",
        scenario.name(),
        outcome.digest
    );
    outcome.trace.iter().for_each(|line| println!("    {line}"));
    outcome.violations.iter().for_each(|v| println!("  ! {v}"));
    println!(
        "  replay: cargo run --release -p dunlin-sim -- --nodes {} --services {} --scenario {} --seed {seed} --trace",
        args.nodes,
        args.services,
        scenario.name()
    );
}
