//! `x-dunlin.autoscale`: how the number of replicas follows the load.

use std::collections::BTreeMap;

use dunlin_state::desired::MAX_REPLICAS;
use dunlin_state::model::{Aim, Autoscale, LimitBounds, Metric, ReservationBounds, ServiceSpec};

use super::read::View;
use super::report::Report;
use super::support::{AUTOSCALE, BOUNDED, BOUNDED_LIMITS, BOUNDS, TARGETS};
use crate::units::{bytes, cpu_millis, duration_ms};

/// Upper limit on the target number of connections or requests per replica.
const MAX_CONNECTIONS: u64 = 1_000_000;

/// Reads `x-dunlin.autoscale`. Returns `None` when a required key is missing.
pub(super) fn autoscale(
    report: &mut Report,
    view: &View<'_>,
    (bounds, limit_bounds): (
        &mut Option<ReservationBounds>,
        &mut Option<Box<LimitBounds>>,
    ),
) -> Option<Autoscale> {
    let mut autoscale = Autoscale {
        min: 1,
        ..Autoscale::default()
    };
    let (mut max, mut targets) = (None, false);
    let mut counts_replicas = false;
    for (key, field) in report.section(view, &AUTOSCALE) {
        counts_replicas |= !matches!(key, "reservations" | "limits");
        match key {
            "reservations" => *bounds = Some(reservations(report, &field)),
            "limits" => *limit_bounds = Some(Box::new(limits(report, &field))),
            "min" => {
                if let Some(min) = report.number(&field, 0, MAX_REPLICAS) {
                    autoscale.min = min;
                }
            }
            "max" => max = Some(report.number(&field, 1, MAX_REPLICAS)),
            "targets" => {
                targets = true;
                autoscale.targets = read_targets(report, &field);
            }
            "up_window" => autoscale.up_window_ms = window(report, &field).unwrap_or_default(),
            "down_window" => autoscale.down_window_ms = window(report, &field),
            "zero_after" => autoscale.zero_after_ms = window(report, &field),
            "forecast" => autoscale.season_ms = report.parsed(&field, season),
            _ => report.unhandled(&field),
        }
    }
    if !view.is_map() || ((bounds.is_some() || limit_bounds.is_some()) && !counts_replicas) {
        return None;
    }
    let Some(max) = max else {
        let hint = "write 'max:', the most replicas that there may be";
        report.fault_hint(view, "autoscale has no maximum", hint);
        return None;
    };
    autoscale.max = max?;
    if !targets {
        let hint = "write 'targets:' with the load per replica, such as \
                    'connections: 100' or 'cpu: 70%'";
        report.fault_hint(view, "autoscale has no target", hint);
        return None;
    }
    // Faults in the targets have already been reported.
    (!autoscale.targets.is_empty()).then_some(autoscale)
}

fn reservations(report: &mut Report, view: &View<'_>) -> ReservationBounds {
    let (mut bounds, mut any) = (ReservationBounds::default(), false);
    for (key, field) in report.section(view, &BOUNDED) {
        any = true;
        match key {
            "cpus" => {
                (bounds.min.cpu_millis, bounds.max.cpu_millis) = range(report, &field, cpu_millis)
            }
            "memory" => (bounds.min.memory, bounds.max.memory) = range(report, &field, bytes),
            _ => report.unhandled(&field),
        }
    }
    if !any {
        report.fault_hint(
            view,
            "it names no resource",
            "write 'memory: {min: 64m, max: 1g}'",
        );
    }
    bounds
}

fn limits(report: &mut Report, view: &View<'_>) -> LimitBounds {
    let (mut bounds, mut any) = (LimitBounds::default(), false);
    for (key, field) in report.section(view, &BOUNDED_LIMITS) {
        any |= key != "down_window";
        match key {
            "cpus" => {
                (bounds.min.cpu_millis, bounds.max.cpu_millis) = range(report, &field, cpu_millis)
            }
            "memory" => (bounds.min.memory, bounds.max.memory) = range(report, &field, bytes),
            "down_window" => bounds.down_window_ms = window(report, &field),
            _ => report.unhandled(&field),
        }
    }
    if !any {
        report.fault_hint(
            view,
            "it names no resource",
            "write 'memory: {min: 64m, max: 1g}'",
        );
    }
    bounds
}

fn range(
    report: &mut Report,
    view: &View<'_>,
    amount: fn(&str) -> Result<u64, String>,
) -> (u64, u64) {
    let (mut min, mut max) = (None, Some(0));
    for (key, field) in report.section(view, &BOUNDS) {
        match key {
            "min" => min = report.parsed(&field, amount),
            "max" => max = report.parsed(&field, amount),
            _ => report.unhandled(&field),
        }
    }
    if max == Some(0) {
        report.fault_hint(
            view,
            "it has no maximum",
            "write 'max:', the most that a replica may get",
        );
    }
    (min.unwrap_or(0), max.unwrap_or(0))
}

fn read_targets(report: &mut Report, view: &View<'_>) -> BTreeMap<Metric, Aim> {
    let mut targets = BTreeMap::new();
    let mut any = false;
    for (key, field) in report.section(view, &TARGETS) {
        any = true;
        let (metric, aim) = match key {
            "cpu" => (Metric::Cpu, report.parsed(&field, cpu)),
            "memory" => (Metric::Memory, report.parsed(&field, memory)),
            "connections" => (Metric::Connections, connections(report, &field, 1)),
            // In thousandths per second.
            "new_connections" => (Metric::NewConnections, connections(report, &field, 1_000)),
            "requests" => (Metric::Requests, connections(report, &field, 1_000)),
            _ => {
                report.unhandled(&field);
                continue;
            }
        };
        targets.extend(aim.map(|aim| (metric, aim)));
    }
    if view.is_map() && !any {
        let hint = "name at least one of cpu, memory, connections, new_connections and requests";
        report.fault_hint(view, "autoscale has no target", hint);
    }
    targets
}

fn connections(report: &mut Report, view: &View<'_>, parts: u64) -> Option<Aim> {
    let number = report.number(view, 1, MAX_CONNECTIONS)?;
    Some(Aim::Each(number * parts))
}

fn cpu(text: &str) -> Result<Aim, String> {
    share(text).unwrap_or_else(|| cpu_millis(text).map(Aim::Each))
}

fn memory(text: &str) -> Result<Aim, String> {
    share(text).unwrap_or_else(|| bytes(text).map(Aim::Each))
}

/// Parses a percentage of the reservation; `None` without a percent sign.
fn share(text: &str) -> Option<Result<Aim, String>> {
    let number = text.strip_suffix('%')?.trim_end();
    let percent = number.parse::<u32>().ok().filter(|percent| *percent > 0);
    let percent = percent.map(Aim::Percent);
    Some(percent.ok_or_else(|| format!("'{text}' is not a share, such as '70%'")))
}

fn window(report: &mut Report, view: &View<'_>) -> Option<u64> {
    report.parsed(view, |text| {
        let ms = duration_ms(text)?;
        if ms > Autoscale::MAX_WINDOW_MS {
            return Err(format!("'{text}' is longer than a day"));
        }
        Ok(ms)
    })
}

fn season(text: &str) -> Result<u64, String> {
    let ms = duration_ms(text)?;
    if !(Autoscale::MIN_SEASON_MS..=Autoscale::MAX_SEASON_MS).contains(&ms) {
        return Err(format!(
            "'{text}' is not a season of 160s to 1w, after which the load repeats itself; write \
             for example '1d'"
        ));
    }
    Ok(ms)
}

/// A replica without a reservation starts at the lower bound.
pub(super) fn reserve_minimum(spec: &mut ServiceSpec) {
    let min = spec.policy.reservations.unwrap_or_default().min;
    for (reserved, min) in [
        (&mut spec.reservation.cpu_millis, min.cpu_millis),
        (&mut spec.reservation.memory, min.memory),
    ] {
        if *reserved == 0 {
            *reserved = min;
        }
    }
}

/// A replica whose limits follow its use starts at the upper bound.
pub(super) fn limit_to_maximum(spec: &mut ServiceSpec) {
    let max = spec
        .limit_bounds
        .as_deref()
        .copied()
        .unwrap_or_default()
        .max;
    for (limit, max) in [
        (&mut spec.limit.cpu_millis, max.cpu_millis),
        (&mut spec.limit.memory, max.memory),
    ] {
        if *limit == 0 {
            *limit = max;
        }
    }
}
