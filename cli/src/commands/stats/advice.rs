//! `dunlin stats --advise`

use std::collections::BTreeMap;

use dunlin_api::{Exit, ServiceQuery, StatsQuery, StatsRecord};
use dunlin_state::model::{
    ReservationBounds, Resources, RunId, ServiceKey, ServiceSpec, advised_reservation,
};
use serde::Serialize;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, cores, size};

const WEEK_MS: u64 = 7 * 86_400_000;

#[derive(Serialize)]
struct Advice {
    service: ServiceKey,
    reserved: Resources,
    used: Resources,
    advised: Resources,
    /// Set if each replica's reservation follows its use, so that `reserved` is only where it begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    bounds: Option<ReservationBounds>,
}

impl Advice {
    fn new(service: ServiceKey, spec: &ServiceSpec, used: Resources) -> Self {
        let mut advised = advised_reservation(used.cpu_millis, used.memory);
        for (amount, limit) in [
            (&mut advised.cpu_millis, spec.limit.cpu_millis),
            (&mut advised.memory, spec.limit.memory),
        ] {
            if limit > 0 {
                *amount = limit.min(*amount);
            }
        }
        Self {
            service,
            reserved: spec.reservation,
            used,
            advised,
            bounds: spec.policy.reservations,
        }
    }

    fn row(&self, name: String) -> [String; 6] {
        let Self {
            reserved,
            used,
            advised,
            ..
        } = self;
        let ReservationBounds { min, max } = self.bounds.unwrap_or_default();
        let range = |show: fn(u64) -> String, fixed, min, max| match max {
            0 => show(fixed),
            _ => format!("{} to {}", show(min), show(max)),
        };
        let advice = format!(
            "reservations: {{cpus: {}, memory: {}M}}",
            cores(advised.cpu_millis),
            advised.memory >> 20
        );
        [
            name,
            range(cores, reserved.cpu_millis, min.cpu_millis, max.cpu_millis),
            cores(used.cpu_millis),
            range(size, reserved.memory, min.memory, max.memory),
            size(used.memory),
            advice,
        ]
    }
}

pub(super) async fn run(query: StatsQuery, context: &mut Context) -> Result<Exit, Failure> {
    let since = query
        .since
        .or(Some(context.out.now().saturating_sub(WEEK_MS)));
    let mut records = context
        .client
        .stats(&StatsQuery {
            since,
            follow: false,
            ..query
        })
        .await?;
    let (mut busiest, mut exit) = (BTreeMap::<ServiceKey, Resources>::new(), Exit::Ok);
    while let Some(record) = records.next().await? {
        if let StatsRecord::Past {
            slot,
            cpu_millis,
            trend,
            memory_peak,
            ..
        } = record
        {
            let job = RunId::of_service(&slot.service).map(|(job, _)| job);
            let most = busiest.entry(job.unwrap_or(slot.service)).or_default();
            // A short lack of CPU slows a replica, and one of memory kills it.
            most.cpu_millis = trend
                .into_iter()
                .fold(most.cpu_millis.max(cpu_millis), u64::max);
            most.memory = most.memory.max(memory_peak);
        } else if let StatsRecord::Unreachable {
            node_name, reason, ..
        } = record
        {
            context.out.note(format!(
                "dunlin: what {node_name} has used is missing: {reason}"
            ))?;
            exit = Exit::Unreachable;
        }
    }
    let mut all = Vec::new();
    for listed in context.client.services(&ServiceQuery::default()).await? {
        let Some((service, used)) = busiest.remove_entry(&listed.service) else {
            continue;
        };
        let spec = context.client.inspect(&service).await?.spec;
        all.push(Advice::new(service, &spec, used));
    }
    print(&all, context)?;
    Ok(exit)
}

fn print(all: &[Advice], context: &mut Context) -> std::io::Result<()> {
    if context.json {
        return context.out.json(all);
    }
    if all.is_empty() {
        return context
            .out
            .note("nothing is measured yet: a replica must run for two minutes");
    }
    let mut table = Table::new([
        "SERVICE",
        "CPU RESERVED",
        "CPU USED",
        "MEMORY RESERVED",
        "MEMORY USED",
        "ADVICE",
    ]);
    for advice in all {
        table.row(advice.row(context.display(&advice.service)).map(Cell::from));
    }
    context.out.table(&table)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resources(cpu_millis: u64, mib: u64) -> Resources {
        Resources {
            cpu_millis,
            memory: mib << 20,
            disk: 0,
        }
    }

    fn advice(spec: &ServiceSpec) -> Advice {
        Advice::new("web".parse().unwrap(), spec, resources(500, 100))
    }

    #[test]
    fn advice_is_a_fifth_above_use_and_within_the_limits() {
        let mut spec = ServiceSpec::default();
        assert_eq!(advice(&spec).advised, resources(600, 128));
        spec.limit = resources(550, 110);
        assert_eq!(
            advice(&spec).row(String::new())[5],
            "reservations: {cpus: 0.55, memory: 110M}"
        );
    }

    #[test]
    fn a_reservation_that_follows_use_shows_its_bounds() {
        let mut spec = ServiceSpec {
            reservation: resources(250, 64),
            ..ServiceSpec::default()
        };
        spec.policy.reservations = Some(ReservationBounds {
            min: resources(250, 0),
            max: resources(1_750, 0),
        });
        let [_, cpu, _, memory, ..] = advice(&spec).row(String::new());
        assert_eq!((cpu.as_str(), memory), ("0.25 to 1.75", size(64 << 20)));
    }
}
