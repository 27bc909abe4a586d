//! Shows past resource usage: the heaviest users, and disks that are filling up.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dunlin_api::StatsRecord;
use dunlin_state::model::ServiceKey;
use dunlin_state::model::human::Span;

use super::percent;
use crate::commands::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, size};

const HOUR_MS: u64 = 3_600_000;

/// Disks that will be full within this time are pointed out.
const SOON_MS: u64 = 7 * 24 * HOUR_MS;

pub(super) fn print(records: &[StatsRecord], context: &mut Context) -> Result<(), Failure> {
    let tables = [
        replicas(records, context),
        services(records, context),
        hosts(records),
    ];
    for (index, table) in tables.iter().enumerate() {
        if index > 0 {
            context.out.line("")?;
        }
        context.out.table(table)?;
    }
    context.out.flush()?;
    for record in records {
        match record {
            StatsRecord::Host {
                node_name,
                disk_full_in: Some(full),
                ..
            } if *full < SOON_MS => {
                let when = span(*full);
                let text = format!("dunlin: the disk of {node_name} will be full in about {when}");
                context.out.note(text)?;
            }
            StatsRecord::Unreachable {
                node_name, reason, ..
            } => {
                let text = format!("dunlin: what {node_name} has used is missing: {reason}");
                context.out.note(text)?;
            }
            StatsRecord::Past { .. }
            | StatsRecord::Host { .. }
            | StatsRecord::Replica { .. }
            | StatsRecord::Requests { .. }
            | StatsRecord::Unknown { .. }
            | StatsRecord::End => {}
        }
    }
    Ok(())
}

/// The table of replicas, heaviest users first.
fn replicas(records: &[StatsRecord], context: &Context) -> Table {
    let mut rows = Vec::new();
    for record in records {
        if let StatsRecord::Past {
            slot,
            node_name,
            cpu_millis,
            cpu_peak,
            memory,
            memory_peak,
            received,
            sent,
            trend,
            disk,
            disk_before,
            ..
        } = record
        {
            let name = context.display(&slot.service);
            let row = [
                Cell::from(show::slot_name(&name, slot.slot)),
                Cell::from(node_name.as_str()),
                Cell::from(percent(*cpu_millis)),
                Cell::from(percent(*cpu_peak)),
                Cell::from(curve(trend)),
                Cell::from(size(*memory)),
                Cell::from(size(*memory_peak)),
                Cell::from(format!("{} / {}", size(*received), size(*sent))),
                volumes(*disk_before, *disk),
            ];
            rows.push(((*cpu_millis, *memory), row));
        }
    }
    rows.sort_by_key(|(used, _)| Reverse(*used));
    let mut table = Table::new([
        "NAME",
        "NODE",
        "CPU",
        "PEAK",
        "TREND",
        "MEMORY",
        "MOST",
        "NET IN/OUT",
        "VOLUMES",
    ]);
    rows.into_iter().for_each(|(_, row)| table.row(row));
    table
}

/// The table of nodes, busiest first.
fn hosts(records: &[StatsRecord]) -> Table {
    let mut rows = Vec::new();
    for record in records {
        if let StatsRecord::Host {
            node_name,
            cpu_millis,
            cpu_peak,
            memory,
            memory_peak,
            trend,
            disk,
            disk_used,
            disk_full_in,
            ..
        } = record
        {
            let row = [
                Cell::from(node_name.as_str()),
                Cell::from(percent(*cpu_millis)),
                Cell::from(percent(*cpu_peak)),
                Cell::from(curve(trend)),
                Cell::from(size(*memory)),
                Cell::from(size(*memory_peak)),
                Cell::from(format!("{}/{}", size(*disk_used), size(*disk))),
                match disk_full_in {
                    Some(full) if *full < SOON_MS => Cell::toned(span(*full), Tone::Bad),
                    Some(full) => Cell::from(span(*full)),
                    None => Cell::toned("-", Tone::Dim),
                },
            ];
            rows.push((*cpu_millis, row));
        }
    }
    rows.sort_by_key(|(cpu, _)| Reverse(*cpu));
    let mut table = Table::new([
        "NODE", "CPU", "PEAK", "TREND", "MEMORY", "MOST", "DISK", "FULL IN",
    ]);
    rows.into_iter().for_each(|(_, row)| table.row(row));
    table
}

/// The total usage of a service's replicas.
#[derive(Default)]
struct Service {
    cpu_millis: u64,
    memory: u64,
    network: u64,
    requests: u64,
    disk: u64,
    disk_before: u64,
}

/// The table of services, summed over all nodes, heaviest users first.
fn services(records: &[StatsRecord], context: &Context) -> Table {
    let mut sums: BTreeMap<&ServiceKey, Service> = BTreeMap::new();
    for record in records {
        match record {
            StatsRecord::Past {
                slot,
                cpu_millis,
                memory,
                received,
                sent,
                disk,
                disk_before,
                ..
            } => {
                let sum = sums.entry(&slot.service).or_default();
                sum.cpu_millis += cpu_millis;
                sum.memory += memory;
                sum.network += received + sent;
                sum.disk += disk;
                sum.disk_before += disk_before;
            }
            StatsRecord::Requests { service, count, .. } => {
                sums.entry(service).or_default().requests += count;
            }
            StatsRecord::Replica { .. }
            | StatsRecord::Host { .. }
            | StatsRecord::Unknown { .. }
            | StatsRecord::Unreachable { .. }
            | StatsRecord::End => {}
        }
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, sum)| Reverse((sum.cpu_millis, sum.memory, sum.requests)));
    let mut table = Table::new(["SERVICE", "CPU", "MEMORY", "NET", "REQUESTS", "VOLUMES"]);
    for (service, sum) in sums {
        table.row([
            Cell::from(context.display(service)),
            Cell::from(percent(sum.cpu_millis)),
            Cell::from(size(sum.memory)),
            Cell::from(size(sum.network)),
            Cell::from(sum.requests.to_string()),
            volumes(sum.disk_before, sum.disk),
        ]);
    }
    table
}

/// The size of volumes, and by how much they have grown.
fn volumes(before: u64, now: u64) -> Cell {
    match (now, now.saturating_sub(before)) {
        (0, _) => Cell::toned("-", Tone::Dim),
        (_, 0) => Cell::from(size(now)),
        (_, grown) => Cell::from(format!("{} (+{})", size(now), size(grown))),
    }
}

/// Draws values as a sparkline, scaled from zero to the largest.
fn curve(values: &[u64]) -> String {
    const STEPS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let most = values.iter().max().copied().unwrap_or(0).max(1);
    let step = |value: &u64| value * (STEPS.len() as u64 - 1) / most;
    let steps = values.iter().map(step);
    steps.map(|step| STEPS[step as usize]).collect()
}

fn span(ms: u64) -> String {
    Span::precise(ms).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_shows_how_use_has_changed() {
        assert_eq!(curve(&[0, 50, 100, 100]), "▁▄██");
        assert_eq!(curve(&[0, 0]), "▁▁");
        assert_eq!(curve(&[]), "");
        assert_eq!(
            (span(3 * HOUR_MS), span(72 * HOUR_MS)),
            ("3 h".into(), "3 days".into())
        );
    }
}
