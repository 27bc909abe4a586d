//! `dunlin ps`

mod choose;

use std::collections::BTreeMap;

use clap::Args;
use dunlin_api::{
    ConvergenceQuery, Exit, Replica, ReplicaList, ReplicaQuery, ServiceQuery, ServiceSummary,
    WaitingService,
};
use dunlin_state::model::{RunId, ServiceKey, Slot, SlotId};

use super::{ls, show};
use crate::context::Context;
use crate::context::kubernetes::Selector;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};
use crate::template::Template;

/// Arguments of `dunlin ps`.
#[derive(Debug, Args)]
pub struct PsArgs {
    /// Only replicas of this service or project
    pub service: Option<String>,
    /// Only replicas on this node
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Only replicas that match this filter: name, status, health, node, service, project, ancestor or id
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<choose::Filter>,
    /// Only replicas with these labels, such as app=web
    #[arg(short = 'l', long, value_name = "LABELS")]
    pub selector: Option<String>,
    /// Format each replica with this Go template, such as '{{.Names}} {{.Status}}', or as 'json'
    #[arg(long, value_name = "TEMPLATE", conflicts_with = "quiet")]
    pub format: Option<Template>,
    /// Print names only
    #[arg(short, long)]
    pub quiet: bool,
    /// Has no effect: all replicas are listed, even those that do not run
    #[arg(short, long, hide = true)]
    pub all: bool,
}

/// Lists the replicas, then the slots that no node runs.
pub async fn run(args: &PsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (service, namespace) = context.scope(args.service.as_deref()).await?;
    let query = ReplicaQuery {
        service,
        namespace,
        node: args.node.clone(),
    };
    let mut list = context.client.replicas(&query).await?;
    if let Some(selector) = &args.selector {
        let selector: Selector = selector.parse().map_err(Failure::usage)?;
        let names = context.selected(&selector).await?;
        let is_selected = |key: &ServiceKey| {
            let job = RunId::of_service(key).map(|(job, _)| job);
            names.contains(&job.unwrap_or_else(|| key.template()).to_string())
        };
        list.replicas
            .retain(|replica| is_selected(&replica.service));
        list.vacant.retain(|slot| is_selected(&slot.service));
        list.asleep.retain(is_selected);
    }
    if !args.filter.is_empty() || args.format.is_some() {
        let services = all(&query, context).await?;
        let of = |replica: &Replica| services.iter().find(|s| s.service == replica.service);
        list.replicas
            .retain(|replica| choose::is_chosen(&args.filter, replica, of(replica)));
        if let Some(template) = &args.format {
            let replicas = list.replicas.iter();
            let objects = replicas.map(|replica| choose::described(replica, of(replica), context));
            let lines = template.lines(&objects.collect::<Vec<_>>());
            for line in lines.map_err(Failure::usage)? {
                context.out.line(line)?;
            }
            return Ok(Exit::Ok);
        }
        // Slots that no node runs have no fields to filter or format.
        list.vacant.clear();
        list.asleep.clear();
    }
    if context.json {
        context.out.json(&list.replicas)?;
    } else if args.quiet {
        let services = all(&query, context).await?;
        let keys: Vec<&ServiceKey> = services.iter().map(|s| &s.service).collect();
        for replica in &list.replicas {
            let key = &replica.service;
            let service = services.iter().find(|s| s.service == *key);
            let name = match service.is_some_and(ls::is_at_home) || context.namespace.is_some() {
                true => show::unique(key, &keys),
                false => context.display(key),
            };
            context.out.line(show::slot_name(&name, replica.slot))?;
        }
    } else {
        let reasons = reasons(&query, &list, context).await;
        let projects = projects(&query, context).await?;
        let table = table(&list, &reasons, &projects, context);
        context.out.table(&table)?;
        for note in &list.notes {
            context.out.note(note)?;
        }
        if list.replicas.is_empty() && context.is_on_leaf().await {
            context.out.note(super::status::ONLY_SITE)?;
        }
    }
    Ok(Exit::Ok)
}

/// Why slots are vacant, by service. Errors are ignored: `explain` shows the reasons too.
async fn reasons(
    query: &ReplicaQuery,
    list: &ReplicaList,
    context: &mut Context,
) -> BTreeMap<ServiceKey, String> {
    if list.vacant.is_empty() {
        return BTreeMap::new();
    }
    let query = ConvergenceQuery {
        namespace: query.namespace.clone(),
        service: query.service.clone(),
    };
    let progress = context.client.convergence(&query).await;
    let progress = progress.unwrap_or_default().into_iter();
    progress
        .filter_map(|p| Some((p.service, p.reason?)))
        .collect()
}

type Projects = BTreeMap<ServiceKey, String>;

async fn all(query: &ReplicaQuery, context: &Context) -> Result<Vec<ServiceSummary>, Failure> {
    let service = query.service.as_ref().map(ServiceKey::namespace);
    let namespace = query.namespace.as_deref().or(service).map(str::to_owned);
    let name = query.service.as_ref().map(|key| key.name().to_owned());
    let query = ServiceQuery { namespace, name };
    Ok(context.client.services(&query).await?)
}

async fn projects(query: &ReplicaQuery, context: &Context) -> Result<Projects, Failure> {
    let services = all(query, context).await?;
    let projects = services
        .iter()
        .map(|s| (s.service.clone(), ls::shown_project(s).to_owned()));
    Ok(projects.collect())
}

fn project(service: &ServiceKey, projects: &Projects) -> Cell {
    // A job's run belongs to the job's project.
    let job = RunId::of_service(service).map(|(job, _)| job);
    let project = projects.get(job.as_ref().unwrap_or(service));
    Cell::from(project.map_or(service.namespace(), String::as_str))
}

fn table(
    list: &ReplicaList,
    reasons: &BTreeMap<ServiceKey, String>,
    projects: &Projects,
    context: &Context,
) -> Table {
    let mut table = Table::new([
        "NAME",
        "PROJECT",
        "NODE",
        "STATUS",
        "AGE",
        "RESTARTS",
        "ENDPOINTS",
        "REVISION",
        "MESSAGE",
    ])
    .prose(&["MESSAGE"])
    .optional(&["REVISION", "ENDPOINTS", "RESTARTS"]);
    let mut rows: Vec<((&ServiceKey, Slot), [Cell; 9])> = Vec::new();
    for replica in &list.replicas {
        let place = (&replica.service, replica.slot);
        rows.push((place, held(replica, projects, context)));
    }
    for slot in &list.vacant {
        let waits = list.waiting.iter().find(|w| w.service == slot.service);
        let reason = reasons.get(&slot.service);
        rows.push((
            (&slot.service, slot.slot),
            vacant(slot, waits, reason, projects, context),
        ));
    }
    for service in &list.asleep {
        rows.push(((service, Slot::Replica(0)), asleep(service, projects)));
    }
    // A stable sort: among several claims to a slot, the node has listed the winning one first.
    rows.sort_by(|a, b| a.0.cmp(&b.0));
    for (_, cells) in rows {
        table.row(cells);
    }
    table
}

/// The row of a service that starts when a client connects.
fn asleep(service: &ServiceKey, projects: &Projects) -> [Cell; 9] {
    let empty = || Cell::from("");
    [
        Cell::from(service.name()),
        project(service, projects),
        empty(),
        Cell::toned("asleep", Tone::Dim),
        empty(),
        empty(),
        empty(),
        empty(),
        Cell::from("no connections; the first one starts a replica"),
    ]
}

fn held(replica: &Replica, projects: &Projects, context: &Context) -> [Cell; 9] {
    let name = show::slot_name(replica.service.name(), replica.slot);
    let since = replica.started_at.unwrap_or(replica.since);
    [
        Cell::from(name),
        project(&replica.service, projects),
        Cell::from(&replica.node_name),
        show::status(replica),
        Cell::from(context.out.age(since)),
        Cell::from(replica.restarts.to_string()),
        Cell::from(show::endpoints(&replica.endpoints)),
        Cell::from(show::short(&replica.revision)),
        Cell::from(message(replica)),
    ]
}

fn vacant(
    slot: &SlotId,
    waits: Option<&WaitingService>,
    reason: Option<&String>,
    projects: &Projects,
    context: &Context,
) -> [Cell; 9] {
    let name = context.display(&slot.service);
    let (status, message) = match waits {
        None => (
            Cell::toned("vacant", Tone::Bad),
            reason
                .cloned()
                .unwrap_or_else(|| format!("see `dunlin explain {name}`")),
        ),
        Some(waits) if waits.in_vain => (Cell::toned("blocked", Tone::Bad), waits.reason.clone()),
        Some(waits) => (Cell::toned("waiting", Tone::Warn), waits.reason.clone()),
    };
    [
        Cell::from(show::slot_name(slot.service.name(), slot.slot)),
        project(&slot.service, projects),
        Cell::from(""),
        status,
        Cell::from(""),
        Cell::from(""),
        Cell::from(""),
        Cell::from(""),
        Cell::from(message),
    ]
}

/// Why the replica is not running, or how it last exited if nothing else is known.
pub(super) fn message(replica: &Replica) -> String {
    match (&replica.message, &replica.last_exit) {
        (Some(message), _) => message.clone(),
        (None, Some(exit)) if !replica.ready => show::exit(exit),
        (None, _) => String::new(),
    }
}
