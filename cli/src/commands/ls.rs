//! `dunlin ls`

use clap::Args;
use dunlin_api::{Exit, ServiceQuery, ServiceSummary};
use dunlin_state::model::ServiceKey;

use super::show;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// Arguments of `dunlin ls`.
#[derive(Debug, Args)]
pub struct LsArgs {
    /// Print names only
    #[arg(short, long)]
    pub quiet: bool,
}

/// Lists services by project: those of the given namespace, or else all.
pub async fn run(args: &LsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let query = ServiceQuery::within(context.namespace.clone());
    let services = context.client.services(&query).await?;
    if services.is_empty() && !context.json && !args.quiet && context.is_on_leaf().await {
        context.out.note(super::status::ONLY_SITE)?;
    }
    print(services, args, context)
}

pub(super) fn print(
    mut services: Vec<ServiceSummary>,
    args: &LsArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if context.json {
        context.out.json(&services)?;
        return Ok(Exit::Ok);
    }
    services.sort_by(|a, b| (project(a), &a.service).cmp(&(project(b), &b.service)));
    if args.quiet {
        let keys: Vec<&ServiceKey> = services.iter().map(|s| &s.service).collect();
        for service in &services {
            let key = &service.service;
            let name = match is_at_home(service) || context.namespace.is_some() {
                true => show::unique(key, &keys),
                false => key.to_string(),
            };
            context.out.line(name)?;
        }
        return Ok(Exit::Ok);
    }
    let mut table = Table::new([
        "NAME", "PROJECT", "MODE", "REPLICAS", "RUNS", "PORTS", "REVISION",
    ])
    .prose(&["RUNS", "PORTS"])
    .optional(&["REVISION", "MODE"]);
    for service in &services {
        let replicas = if service.running {
            show::fraction(service.ready, service.wanted, service.autoscale.as_ref())
        } else {
            Cell::toned("stopped", Tone::Dim)
        };
        table.row([
            Cell::from(service.service.name()),
            Cell::from(shown_project(service)),
            Cell::from(show::mode(service.mode, service.job)),
            replicas,
            Cell::from(show::workload(&service.image, &service.command)),
            Cell::from(show::ports(&service.ports)),
            Cell::from(show::short(&service.revision)),
        ]);
    }
    context.out.table(&table)?;
    for service in &services {
        for problem in &service.closed_ports {
            let name = context.display(&service.service);
            context
                .out
                .note(format!("{name}: {problem}: {}", problem.fix()))?;
        }
    }
    Ok(Exit::Ok)
}

/// Whether a service is in the namespace that it gets by default.
pub(super) fn is_at_home(service: &ServiceSummary) -> bool {
    let namespace = service.service.namespace();
    namespace == ServiceKey::DEFAULT_NAMESPACE || own_project(service).is_some()
}

/// The service's project, if the service is in that project's own namespace.
fn own_project(service: &ServiceSummary) -> Option<&str> {
    let project = service.project.as_deref()?;
    let is_own = ServiceKey::namespace_of(project) == service.service.namespace();
    (is_own && !project.is_empty()).then_some(project)
}

/// The releases of charts share the default namespace, whose name says nothing about them.
pub(crate) fn shown_project(service: &ServiceSummary) -> &str {
    let is_default = service.service.namespace() == ServiceKey::DEFAULT_NAMESPACE;
    let own = service
        .project
        .as_deref()
        .filter(|own| is_default && !own.is_empty());
    own.unwrap_or_else(|| project(service))
}

/// The part before the slash in a service's full name: its project, or a namespace shared by several projects.
pub(crate) fn project(service: &ServiceSummary) -> &str {
    own_project(service).unwrap_or(service.service.namespace())
}
