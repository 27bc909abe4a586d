//! `dunlin stats --advise`

use std::collections::BTreeMap;

use dunlin_api::{Exit, ServiceQuery, StatsQuery, StatsRecord};
use dunlin_state::model::{Resources, RunId, ServiceKey, advised_reservation};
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
        let mut advised = advised_reservation(used.cpu_millis, used.memory);
        for (amount, limit) in [
            (&mut advised.cpu_millis, spec.limit.cpu_millis),
            (&mut advised.memory, spec.limit.memory),
        ] {
            if limit > 0 {
                *amount = limit.min(*amount);
            }
        }
        all.push(Advice {
            service,
            reserved: spec.reservation,
            used,
            advised,
        });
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
    for Advice {
        service,
        reserved,
        used,
        advised,
    } in all
    {
        let advice = format!(
            "reservations: {{cpus: {}, memory: {}M}}",
            cores(advised.cpu_millis),
            advised.memory >> 20
        );
        table.row(
            [
                context.display(service),
                cores(reserved.cpu_millis),
                cores(used.cpu_millis),
                size(reserved.memory),
                size(used.memory),
                advice,
            ]
            .map(Cell::from),
        );
    }
    context.out.table(&table)
}
