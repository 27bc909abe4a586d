//! Runs labs: real daemons in network namespaces, with faults. Needs root and iproute2.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use dunlin_tests::lab::scenarios::{Pace, Scenario};
use dunlin_tests::lab::{Figures, Lab, LabError, Workloads};

/// Inject faults into real daemons and measure the effects.
#[derive(Debug, Parser)]
#[command(name = "lab")]
struct Args {
    /// The scenarios to run, in one lab.
    #[arg(required_unless_present = "list")]
    scenarios: Vec<String>,
    /// Print the names of all scenarios.
    #[arg(long)]
    list: bool,
    /// Hosts in the lab.
    #[arg(long, default_value_t = 3)]
    hosts: usize,
    /// Repetitions where a scenario has any.
    #[arg(long, default_value_t = 2)]
    times: usize,
    /// How often `docker-stack` repeats a project's whole lifecycle, and `certificates` kills the node that orders.
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// The program of the former release, for `upgrade`.
    #[arg(long)]
    former: Option<PathBuf>,
    /// Duration of `torture` in seconds; no round starts after that.
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// The seed for `torture`; by default a random one, which is printed.
    #[arg(long)]
    seed: Option<u64>,
    /// The daemon to test.
    #[arg(long, default_value = "target/release/dunlin")]
    binary: PathBuf,
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.list {
        println!("{}", Scenario::ALL.map(Scenario::name).join("\n"));
        return ExitCode::SUCCESS;
    }
    let mut scenarios = Vec::new();
    for name in &args.scenarios {
        let Some(scenario) = Scenario::named(name) else {
            eprintln!("error: there is no scenario '{name}'; see --list");
            return ExitCode::from(2);
        };
        scenarios.push(scenario);
    }
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: {error}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run(&args, &scenarios)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &Args, scenarios: &[Scenario]) -> Result<(), LabError> {
    let binary = args
        .binary
        .canonicalize()
        .map_err(|e| LabError::new("find the daemon", e))?;
    let mut figures = Figures::default();
    for workloads in [Workloads::Processes, Workloads::Containers, Workloads::Both] {
        let list: Vec<Scenario> = scenarios
            .iter()
            .copied()
            .filter(|s| s.workloads() == workloads)
            .collect();
        match workloads.impossible() {
            _ if list.is_empty() => {}
            None => put_through(args, &binary, workloads, &list, &mut figures).await?,
            Some(reason) => println!("skipped: labs with containers: {reason}"),
        }
    }
    print!("{figures}");
    Ok(())
}

async fn put_through(
    args: &Args,
    binary: &Path,
    workloads: Workloads,
    scenarios: &[Scenario],
    figures: &mut Figures,
) -> Result<(), LabError> {
    let pace = Pace {
        times: args.times,
        rounds: args.rounds,
        former: args.former.clone(),
        seconds: args.seconds,
        // Small enough to be typed again.
        seed: args
            .seed
            .unwrap_or_else(|| u64::from(rand::random::<u32>())),
    };
    let mut lab = Lab::start(binary, args.hosts, workloads).await?;
    for scenario in scenarios {
        println!("lab: {}", scenario.name());
        if let Err(error) = scenario.run(&mut lab, &pace, figures).await {
            lab.print_logs();
            return Err(LabError::broken(format!("{}: {error}", scenario.name())));
        }
    }
    Ok(())
}
