//! `docs/benchmarks.md` and its plots, made from the samples.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use super::comparisons::{ALL, Kind};
use super::plot;
use super::results::{Comparison, OWN, Results, Series, distinct};
use crate::lab::LabError;

const HEAD: &str = "\
# Benchmarks

Dunlin beside other programs on one machine, in alternating repetitions. `scripts/bench` makes this page from [the samples](benchmarks/results.json).

```sh
scripts/bench            # everything; root on Debian, where it installs the others
scripts/bench --quick    # few samples, under 5 minutes once it is built; the page is target/quick/benchmarks.md
scripts/bench --only deploy
```

Cells have the median (smallest–largest). All hosts of a lab share one machine, without added delay or loss: what needs processors would be faster on
hosts of their own. *Waiting* is the share of time in which some thread waited for a processor.
";

/// The sections with figures that `scripts/bench` does not measure.
const BY_HAND: &str = include_str!("by_hand.md");

/// The table at the top of the page: selected rows of comparisons, each with its label there.
const HEADLINES: [(Kind, &str, &str, &str); 10] = [
    (
        Kind::Deploy,
        "from the command to the last container",
        "30",
        "30 containers started",
    ),
    (
        Kind::Update,
        "one container is replaced",
        "no answer for",
        "a service is away in an update",
    ),
    (
        Kind::Loss,
        "from the loss to six containers elsewhere",
        "killed",
        "host killed: six containers run elsewhere",
    ),
    (
        Kind::Detection,
        "killed: known to all others",
        "12",
        "12 hosts: a death is known to all",
    ),
    (
        Kind::Spread,
        "from the answer until all have it",
        "12",
        "12 hosts: a write is known to all",
    ),
    (
        Kind::Idle,
        "resident memory",
        "3 / 10",
        "resident memory, 10 services",
    ),
    (Kind::Names, "answers a second", "4 sockets", "DNS answers"),
    (
        Kind::Proxy,
        "a second",
        "requests, on one node",
        "proxied requests, one node",
    ),
    (
        Kind::Proxy,
        "a second",
        "requests, between two nodes",
        "the same between two nodes, encrypted",
    ),
    (
        Kind::Http,
        "processor time of each",
        "HTTP/1.1",
        "processor time of an HTTP request",
    ),
];

/// A longer table shows only some of its rows; the plot has them all.
const MAX_ROWS: usize = 4;

/// The page and the plots, by their names below `docs/`.
pub fn files(results: &Results) -> Result<BTreeMap<String, String>, LabError> {
    let mut files = BTreeMap::new();
    let mut page = HEAD.to_owned();
    headlines(&mut page, results);
    for kind in ALL {
        section(
            &mut page,
            &mut files,
            kind,
            results.comparisons.get(kind.name()),
        )?;
    }
    page.push_str(BY_HAND);
    files.insert("benchmarks.md".to_owned(), page);
    Ok(files)
}

pub fn write(results: &Results, docs: &Path) -> Result<(), LabError> {
    for (name, text) in files(results)? {
        fs::write(docs.join(name), text).map_err(|e| LabError::new("write the page", e))?;
    }
    Ok(())
}

fn headlines(page: &mut String, results: &Results) {
    page.push_str("\n| median | dunlin | others |\n|---|---|---|\n");
    for (kind, what, at, name) in HEADLINES {
        let taken = results.comparisons.get(kind.name());
        let series = taken.map(|taken| taken.table(what)).unwrap_or_default();
        let (own, others): (Vec<&Series>, Vec<&Series>) = series
            .into_iter()
            .filter(|s| s.at == at)
            .partition(|s| s.subject == OWN);
        let Some(own) = own.first() else {
            continue;
        };
        let others: Vec<String> = others
            .iter()
            .map(|s| format!("{} {}", s.subject, number(s.median())))
            .collect();
        // Writing to a string does not fail.
        let _infallible = writeln!(
            page,
            "| {name} | **{}** {} | {} |",
            number(own.median()),
            own.unit,
            others.join(", ")
        );
    }
}

fn section(
    page: &mut String,
    files: &mut BTreeMap<String, String>,
    kind: Kind,
    taken: Option<&Comparison>,
) -> Result<(), LabError> {
    let mut text = format!("\n## {}\n{}\n", kind.title(), kind.story());
    let Some(taken) = taken else {
        text.push_str("\nNot measured yet.\n");
        page.push_str(&text);
        return Ok(());
    };
    for (number, what) in taken.whats().into_iter().enumerate() {
        let series = taken.table(what);
        table(&mut text, &series, kind.axis());
        let name = format!("benchmarks/{}-{}.svg", kind.name(), number + 1);
        // Writing to a string does not fail.
        let _infallible = writeln!(text, "\n![plot]({name})");
        files.insert(name, plot::draw(&series, kind.axis())?);
    }
    about(&mut text, kind, taken);
    page.push_str(&text);
    Ok(())
}

fn table(text: &mut String, series: &[&Series], axis: &str) {
    let subjects = distinct(series.iter().map(|s| s.subject.as_str()));
    let Some(first) = series.first() else {
        return;
    };
    // Writing to a string does not fail.
    let _infallible = writeln!(
        text,
        "\n{}, in {}:\n\n| {axis} | {} |\n|---|{}",
        first.what,
        first.unit,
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
    let measured = match its.imported {
        // The duration and load of importing the samples say nothing about the run.
        true => {
            let samples = samples(&taken.series);
            format!(
                "From an earlier `scripts/soak`, {samples}, read {date} at commit {commit}; {versions}."
            )
        }
        false => format!(
            "`--only {}`, {}, {date}, commit {commit}{few}, {} s; {versions}; load {:.1} to {:.1}, waiting {:.0} %.",
            kind.name(),
            samples(&taken.series),
            its.seconds,
            its.load[0],
            its.load[1],
            its.waiting,
        ),
    };
    let _infallible = writeln!(text, "\n{measured}");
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
        table(&mut text, &taken.table("deploy"), "replicas");
        let wanted = "\ndeploy, in s:\n\n| replicas | dunlin | swarm |\n|---|---|---|\n\
                      | 1 | 1.00 | 4.00 |\n| 6 | – | **6.00** (5.00–7.00) |\n";
        assert_eq!(text, wanted);
    }

    #[test]
    fn samples_of_an_earlier_run_have_no_load() {
        let mut taken = Comparison::default();
        taken.circumstances.imported = true;
        let mut text = String::new();
        about(&mut text, Kind::Soak, &taken);
        assert!(text.contains("From an earlier `scripts/soak`"), "{text}");
        assert!(!text.contains("load"), "{text}");
    }
}
