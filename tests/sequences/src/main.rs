//! Draws sequences of commands through all fronts, and checks what a user expects after each of them.
//!
//! A seed fixes the commands. The operations run on real tasks and files, so their timing varies.

mod blocking;
mod cluster;
mod daemons;
mod file;
mod fronts;
mod interruption;
mod memory;
mod neighbour;
mod releases;
mod rules;
mod stack;
mod steps;
mod user;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Parser;
use dunlin_services::projects::planner;

use crate::cluster::Cluster;
use crate::rules::{Verdict, Violation};

#[derive(Parser)]
struct Args {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The number of sequences
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// The steps of each sequence
    #[arg(long, default_value_t = 8)]
    steps: usize,
    /// End each sequence with this interrupted operation, instead of a drawn one
    #[arg(long, value_enum)]
    ending: Option<user::Ending>,
    /// Draw only sequences of releases, which a fifth of the seeds are otherwise
    #[arg(long, conflicts_with = "ending")]
    releases: bool,
    /// Dunlin's program; by default the one beside this program
    #[arg(long, default_value_t = beside_this_program())]
    binary: String,
    /// Sequences at a time; operations spend much of their time waiting
    #[arg(long, default_value_t = 6)]
    jobs: usize,
    /// Write the story of each failure into this folder
    #[arg(long)]
    stories: Option<std::path::PathBuf>,
    #[command(flatten)]
    lab: Option<daemons::Lab>,
}

impl Args {
    fn is_of_releases(&self, seed: u64) -> bool {
        self.releases || (self.ending.is_none() && releases::has_seed(seed))
    }
}

fn beside_this_program() -> String {
    let this = std::env::current_exe().expect("the program has a path");
    this.with_file_name("dunlin").display().to_string()
}

fn main() -> ExitCode {
    // The operations read projects in a child process of the running program.
    if std::env::args().nth(1).as_deref() == Some(planner::SUBCOMMAND) {
        return planner::main();
    }
    let mut args = Args::parse();
    // Commands run in other folders.
    let binary = std::path::absolute(&args.binary).expect("the path is not empty");
    args.binary = binary.display().to_string();
    if let Some(lab) = &mut args.lab {
        lab.binary.clone_from(&args.binary);
    }
    let next = AtomicU64::new(args.seed);
    // The other sequences drain the nodes, and cut them off.
    let needs_whole_lab = args.lab.is_some() && !args.releases;
    let jobs = if needs_whole_lab { 1 } else { args.jobs };
    let mut found: Vec<_> = std::thread::scope(|scope| {
        let spawn = |_| {
            std::thread::Builder::new()
                .stack_size(32 << 20)
                .spawn_scoped(scope, || work(&args, &next))
                .expect("a thread starts")
        };
        let workers: Vec<_> = (0..jobs).map(spawn).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().expect("no sequence panics"))
            .collect()
    });
    found.sort_by_key(|(seed, _, story)| (story.len(), *seed));
    let mut kinds: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for failure @ (_, violation, _) in &found {
        kinds
            .entry((violation.rule, &violation.step))
            .or_default()
            .push(failure);
    }
    for ((rule, step), all) in kinds {
        let (seed, violation, story) = all[0];
        let flag = if args.releases { " --releases" } else { "" };
        println!(
            "\n\"{rule}\" fails {} times at {step}. The shortest is --seed {seed}{flag}:",
            all.len()
        );
        story
            .iter()
            .chain([&violation.seen])
            .for_each(|line| println!("  {line}"));
    }
    println!("{} of {} sequences fail", found.len(), args.count);
    ExitCode::from(u8::from(!found.is_empty()))
}

fn work(args: &Args, next: &AtomicU64) -> Vec<(u64, Violation, Vec<String>)> {
    let idle = blocking::runtime();
    let unused = idle.block_on(async { Rc::new(memory::Unused::new(0)) });
    let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
    let failed = seeds
        .take_while(|seed| *seed < args.seed + args.count)
        .filter_map(|seed| {
            let mut story = Vec::new();
            let folder = tempfile::tempdir_in("/dev/shm")
                .or_else(|_| tempfile::tempdir())
                .expect("a folder is made");
            // The tasks of a cluster end with its runtime.
            let result = blocking::runtime().block_on(async {
                match &args.lab {
                    Some(lab) => run(lab, args, seed, &mut story).await,
                    None => {
                        let unused = Rc::clone(&unused);
                        // A rollback orders deploys, removals and restores by their dates.
                        let real_dates = args.is_of_releases(seed);
                        let cluster =
                            memory::Memory::start(seed, folder.path(), unused, real_dates).await;
                        run(&cluster, args, seed, &mut story).await
                    }
                }
            });
            if result.is_ok() && (args.count == 1 || args.lab.is_some()) {
                println!("{}", story.join("\n"));
            }
            let violation = result.err()?;
            // A long run may be ended before its summary.
            let Violation { rule, step, .. } = &violation;
            eprintln!("seed {seed}: \"{rule}\" fails at {step}");
            // A repetition has another timing.
            if let Some(folder) = &args.stories {
                let lines = [story.join("\n"), violation.seen.clone()].join("\n");
                let written = std::fs::write(folder.join(format!("{seed}.txt")), lines);
                written.expect("the folder of stories exists");
            }
            Some((seed, violation, story))
        });
    failed.collect()
}

async fn run(cluster: &impl Cluster, args: &Args, seed: u64, story: &mut Vec<String>) -> Verdict {
    if args.is_of_releases(seed) {
        releases::run(cluster, &args.binary, seed, args.steps, story).await
    } else {
        user::run(cluster, seed, (args.steps, args.ending), story).await
    }
}
