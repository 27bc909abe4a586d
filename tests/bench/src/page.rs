//! `docs/reference/benchmarks.md`, a page for each comparison, and the plots, made from the samples.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use super::comparisons::{ALL, Kind};
use super::results::{Comparison, Results, Series, distinct};
use super::{captions, plot, summary};
use dunlin_tests::lab::LabError;

const HEAD: &str = "\
# Benchmarks

Dunlin and other programs take turns on a virtual machine with two cores. All hosts of a lab share that machine, with no
added delay or loss; nothing was measured over real links. *Level* means within 10 %. Each row links to its method.
";

const FOOT: &str = "\
Between hosts, *encrypted* is Dunlin's default, and *plain* is a [private network](../guides/private-networks.md). The
machine's speed varies between runs, so compare figures only within a row.

More figures: [a fleet](benchmarks/fleet.md), [busy daemons](benchmarks/soak.md), [start and size](benchmarks/start.md), [simulated clusters](benchmarks/simulator.md),
and [single measurements](benchmarks/single.md) of calls, volumes, sites and autoscaling.

```sh
scripts/bench                # measures everything and writes these pages; needs root on Debian
scripts/bench --only deploy  # one comparison
scripts/bench --quick        # few samples, written to target/quick/benchmarks.md
```
";

const LEGEND: &str = "\
Cells show the **median** (minimum–maximum) of [the samples](results.json). [All benchmarks](../benchmarks.md).";

/// A longer table shows only some of its rows; the plot has them all.
const MAX_ROWS: usize = 4;

/// The pages and the plots, by their names below `docs/reference/`.
pub fn files(results: &Results) -> Result<BTreeMap<String, String>, LabError> {
    let mut files = BTreeMap::new();
    for kind in ALL {
        let page = details(&mut files, kind, results.comparisons.get(kind.name()))?;
        files.insert(format!("benchmarks/{}.md", kind.name()), page);
    }
    let page = format!("{HEAD}\n{}\n{FOOT}", summary::table(results));
    files.insert("benchmarks.md".to_owned(), page);
    Ok(files)
}

pub fn write(results: &Results, docs: &Path) -> Result<(), LabError> {
    for (name, text) in files(results)? {
        fs::write(docs.join(name), text).map_err(|e| LabError::new("write the page", e))?;
    }
    Ok(())
}

/// Returns the page of one comparison, and adds its plots to `files`.
fn details(
    files: &mut BTreeMap<String, String>,
    kind: Kind,
    taken: Option<&Comparison>,
) -> Result<String, LabError> {
    let mut text = format!("# {}\n\n{}\n\n{LEGEND}\n", kind.title(), kind.method());
    let Some(taken) = taken else {
        return Ok(text + "\nNot measured yet.\n");
    };
    for (number, what) in taken.whats().into_iter().enumerate() {
        let series = taken.table(what);
        let (caption, axis) = captions::of(kind, what);
        table(&mut text, &series, caption, axis);
        let name = format!("{}-{}.svg", kind.name(), number + 1);
        // Writing to a string does not fail.
        let _infallible = writeln!(text, "\n![{caption}]({name})");
        files.insert(
            format!("benchmarks/{name}"),
            plot::draw(&series, caption, axis)?,
        );
    }
    about(&mut text, kind, taken);
    Ok(text)
}

/// A unit of the samples as pages show it.
pub(super) fn unit(stored: &str) -> &str {
    match stored {
        "1/s" => "per second",
        "us" => "µs",
        other => other,
    }
}

fn table(text: &mut String, series: &[&Series], caption: &str, axis: &str) {
    let subjects = distinct(series.iter().map(|s| s.subject.as_str()));
    let Some(first) = series.first() else {
        return;
    };
    // Writing to a string does not fail.
    let _infallible = writeln!(
        text,
        "\n## {caption} ({})\n\n| {axis} | {} |\n|---|{}",
        unit(&first.unit),
        subjects.join(" | "),
        "---|".repeat(subjects.len()),
    );
    let points = distinct(series.iter().map(|s| s.at.as_str()));
    let step = points.len().div_ceil(MAX_ROWS).max(1);
    let last = points.len().saturating_sub(1);
    for (number, at) in points.into_iter().enumerate() {
        if number % step != 0 && number != last {
            continue;
        }
        let find = |subject: &str| series.iter().find(|s| s.at == at && s.subject == subject);
        let mut row = format!("| {at} |");
        for subject in &subjects {
            row.push_str(&find(subject).map_or_else(|| " – |".to_owned(), |s| cell(s)));
        }
        text.push_str(&row);
        text.push('\n');
    }
}

/// How many samples the cells of a comparison have.
fn samples(series: &[Series]) -> String {
    let counts = series.iter().map(|s| s.samples.len());
    let least = counts.clone().min().unwrap_or(0);
    let most = counts.max().unwrap_or(0);
    match (least, most) {
        (1, 1) => "one sample".to_owned(),
        _ if least == most => format!("{most} samples"),
        _ => format!("{least} to {most} samples"),
    }
}

fn cell(series: &Series) -> String {
    let median = number(series.median());
    if series.samples.len() == 1 {
        return format!(" {median} |");
    }
    let (low, high) = series.range();
    format!(" **{median}** ({}–{}) |", number(low), number(high))
}

fn about(text: &mut String, kind: Kind, taken: &Comparison) {
    let its = &taken.circumstances;
    let versions: Vec<String> = taken
        .versions
        .iter()
        .map(|(name, version)| format!("{name} {version}"))
        .collect();
    let versions = versions.join(", ");
    let few = if its.quick { " (a quick run)" } else { "" };
    // The page shows only the day; the samples have the minute.
    let date = its.date.split(' ').next().unwrap_or_default();
    let commit = &its.commit;
    let processors = its.processors.as_ref();
    let processors = processors.map_or_else(String::new, |all| format!(" on {all}"));
    let measured = match its.imported {
        // The duration and load of importing the samples say nothing about the run.
        true => {
            let samples = samples(&taken.series);
            format!(
                "From an earlier `tests/bench/scripts/soak`, {samples}, read {date} at commit {commit}; {versions}.\n\
                 Other programs may have shared the machine during that run."
            )
        }
        false => format!(
            "`scripts/bench --only {}`: {}, {date}, commit {commit}{few}, {} s{processors}.\n\
             Versions: {versions}.\n\
             The load average went from {:.1} to {:.1}. Some thread, measured ones included, waited for a processor {:.0} % of the time.",
            kind.name(),
            samples(&taken.series),
            its.seconds,
            its.load[0],
            its.load[1],
            its.waiting,
        ),
    };
    let _infallible = writeln!(text, "\n## The run\n\n{measured}");
    for who in &taken.skipped {
        let _infallible = writeln!(text, "\nSkipped: {who}.");
    }
}

/// Formats a number with about three significant digits.
pub(super) fn number(value: f64) -> String {
    let size = value.abs();
    match () {
        () if size >= 1_000.0 => grouped(value.round() as i64),
        () if size >= 100.0 || value == 0.0 => format!("{value:.0}"),
        () if size >= 10.0 => format!("{value:.1}"),
        () if size >= 0.1 => format!("{value:.2}"),
        () => format!("{value:.3}"),
    }
}

fn grouped(value: i64) -> String {
    let digits = value.unsigned_abs().to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    if value < 0 { format!("-{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::OWN;

    #[test]
    fn numbers_have_three_digits() {
        let shown: Vec<String> = [0.0, 0.012_3, 0.456, 12.34, 123.4, 1_234.5, 1_234_567.0]
            .into_iter()
            .map(number)
            .collect();
        assert_eq!(
            shown,
            ["0", "0.012", "0.46", "12.3", "123", "1,235", "1,234,567"]
        );
    }

    #[test]
    fn a_table_has_a_column_for_each_subject() {
        let mut taken = Comparison::default();
        taken.add("deploy", "s", OWN, 1, 1.0);
        taken.add("deploy", "s", "swarm", 1, 4.0);
        taken.add("deploy", "s", "swarm", 6, 5.0);
        taken.add("deploy", "s", "swarm", 6, 7.0);
        let mut text = String::new();
        table(&mut text, &taken.table("deploy"), "Deploy", "replicas");
        let wanted = "\n## Deploy (s)\n\n| replicas | dunlin | swarm |\n|---|---|---|\n\
                      | 1 | 1.00 | 4.00 |\n| 6 | – | **6.00** (5.00–7.00) |\n";
        assert_eq!(text, wanted);
    }

    #[test]
    fn samples_of_an_earlier_run_have_no_load() {
        let mut taken = Comparison::default();
        taken.circumstances.imported = true;
        let mut text = String::new();
        about(&mut text, Kind::Soak, &taken);
        assert!(
            text.contains("From an earlier `tests/bench/scripts/soak`"),
            "{text}"
        );
        assert!(!text.contains("load"), "{text}");
    }
}
