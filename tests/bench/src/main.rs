//! Compares Dunlin with other programs and writes docs/reference/benchmarks.md. `scripts/bench` starts it.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use dunlin_bench::comparisons::{ALL, Kind};
use dunlin_bench::results::{Comparison, Results};
use dunlin_bench::{Bench, page};
use dunlin_tests::lab::LabError;

/// Compare Dunlin with other programs.
#[derive(Debug, Parser)]
#[command(name = "bench")]
struct Args {
    /// Take few samples and write a separate page: `quick/benchmarks.md` beside the folder of `--built`
    #[arg(long)]
    quick: bool,
    /// Only these: deploy, update, edit, loss, jobs, backup, standby, across, detection, spread, idle, soak, start,
    /// names, proxy, http, simulator; the others stay on the page as they are
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Measure nothing; regenerate the page and the plots from the existing samples
    #[arg(long)]
    page: bool,
    /// For `soak`: the samples of an earlier `tests/bench/scripts/soak`, instead of running it
    #[arg(long, value_name = "CSV")]
    soak: Option<PathBuf>,
    /// The folder of the page, its plots and the samples; the project's `docs/reference` by default
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// The folder of the built programs
    #[arg(long, default_value = "target/dist")]
    built: PathBuf,
    /// The folder of the project
    #[arg(long, default_value = ".")]
    root: PathBuf,
}

fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let done = runtime
        .map_err(|e| LabError::new("start", e))
        .and_then(|runtime| runtime.block_on(run(&args)));
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &Args) -> Result<(), LabError> {
    let kinds = chosen(args)?;
    let docs = args.out.clone().unwrap_or_else(|| match args.quick {
        // A quick run must not overwrite the samples of a full run.
        true => args.built.with_file_name("quick"),
        false => args.root.join("docs/reference"),
    });
    let plots = docs.join("benchmarks");
    fs::create_dir_all(&plots).map_err(|e| LabError::new("make a folder for the page", e))?;
    let samples = plots.join("results.json");
    let mut results = Results::load(&samples)?;
    println!(
        "bench: the page is {}",
        docs.join("benchmarks.md").display()
    );
    if args.page {
        return page::write(&results, &docs);
    }
    let find = |path: PathBuf| {
        path.canonicalize()
            .map_err(|e| LabError::new("find what was built", e))
    };
    let bench = Bench {
        binary: find(args.built.join("dunlin"))?,
        built: find(args.built.clone())?,
        root: find(args.root.clone())?,
        soak: args.soak.clone(),
        quick: args.quick,
    };
    let mut failed = Vec::new();
    for kind in kinds {
        println!("bench: {}", kind.name());
        match kind.run(&bench).await {
            Ok(taken) => {
                print(&taken);
                results.comparisons.insert(kind.name().to_owned(), taken);
                // Saves after each comparison, so that the results survive a later crash.
                results.save(&samples)?;
                page::write(&results, &docs)?;
            }
            // One failure does not stop the other comparisons.
            Err(error) => {
                eprintln!("error: {}: {error}", kind.name());
                failed.push(kind.name());
            }
        }
    }
    match failed.is_empty() {
        true => Ok(()),
        false => Err(LabError::broken(format!(
            "not measured, and on the page as before: {}",
            failed.join(", ")
        ))),
    }
}

fn chosen(args: &Args) -> Result<Vec<Kind>, LabError> {
    let mut kinds = Vec::new();
    for name in &args.only {
        let kind = Kind::named(name);
        kinds.push(kind.ok_or_else(|| {
            LabError::broken(format!("there is no comparison '{name}'; see --help"))
        })?);
    }
    if kinds.is_empty() {
        // The soak test has no quick version.
        kinds.extend(
            ALL.into_iter()
                .filter(|kind| !args.quick || *kind != Kind::Soak),
        );
    }
    // The soak test runs last, because it takes longer than all others.
    kinds.sort_by_key(|kind| *kind == Kind::Soak);
    Ok(kinds)
}

fn print(taken: &Comparison) {
    for series in &taken.series {
        let (low, high) = series.range();
        println!(
            "  {:<48} {:<20} {:>14}  n={:<3} {:.3} ({low:.3} to {high:.3}) {}",
            series.what,
            series.subject,
            series.at,
            series.samples.len(),
            series.median(),
            series.unit
        );
    }
    taken
        .skipped
        .iter()
        .for_each(|who| println!("  skipped: {who}"));
}
