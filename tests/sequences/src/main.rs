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

use crate::rules::Violation;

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
    /// Sequences at a time; operations spend much of their time waiting
    #[arg(long, default_value_t = 6)]
    jobs: usize,
    #[command(flatten)]
    lab: Option<daemons::Lab>,
}

fn main() -> ExitCode {
    // The operations read projects in a child process of the running program.
    if std::env::args().nth(1).as_deref() == Some(planner::SUBCOMMAND) {
        return planner::main();
    }
    let args = Args::parse();
    let next = AtomicU64::new(args.seed);
    let jobs = if args.lab.is_some() { 1 } else { args.jobs };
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
        println!(
            "\n\"{rule}\" fails {} times at {step}. The shortest is --seed {seed}:",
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
                    Some(lab) => user::run(lab, seed, (args.steps, args.ending), &mut story).await,
                    None => {
                        user::run(
                            &memory::Memory::start(seed, folder.path(), Rc::clone(&unused)).await,
                            seed,
                            (args.steps, args.ending),
                            &mut story,
                        )
                        .await
                    }
                }
            });
            if result.is_ok() && (args.count == 1 || args.lab.is_some()) {
                println!("{}", story.join("\n"));
            }
            Some((seed, result.err()?, story))
        });
    failed.collect()
}
