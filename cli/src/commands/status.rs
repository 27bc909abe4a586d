//! `dunlin status`, and the verdicts that other commands show.

use crate::progress::WaitArgs;
use crate::progress::verdicts::{details, is_of_requests, query_of, verdicts};
use dunlin_api::ReplicaQuery;
use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use dunlin_api::{
    ClusterStatus, ConvergenceQuery, DeployRequest, Exit, Finding, Level, Replica, ServiceVerdict,
};
use dunlin_state::model::ServiceKey;
use dunlin_state::windows::in_words;
use tokio::time::{Instant, sleep};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Output, Table, Tone};

pub(crate) const ONLY_SITE: &str =
    "This leaf knows only its own site. For the whole cluster, ask a hub.";

/// What fits on a screen.
const MAX_INCIDENTS: usize = 5;
const MAX_SERVICES: usize = 15;

/// A shorter wait needs no explanation.
const QUIET: Duration = Duration::from_secs(5);
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Arguments of `dunlin status`.
#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Only this service
    pub service: Option<String>,
    /// List all incidents and services, not only the worst
    #[arg(short, long)]
    pub all: bool,
    /// Only the instances at this site
    #[arg(long, value_name = "SITE", conflicts_with = "service")]
    pub site: Option<String>,
}

pub async fn run(args: &StatusArgs, context: &mut Context) -> Result<Exit, Failure> {
    let service = match &args.service {
        Some(name) => Some(context.service(name).await?),
        None => None,
    };
    let namespace = context.namespace.clone();
    let mut status = context
        .client
        .status(&ConvergenceQuery { namespace, service })
        .await?;
    let nodes = match args.site {
        Some(_) => context.client.nodes().await?,
        None => Vec::new(),
    };
    let site = args.site.as_deref().map(|site| (site, &nodes[..]));
    super::sites::narrow(&mut status, site, args.all || context.json)?;
    if context.client.node().await.is_ok_and(|node| node.removed) {
        context.out.note(
            "An admin has removed this node from its cluster, so the others no longer answer it, and what follows is out of date. \
             To join again, stop its daemon and move its data directory away.",
        )?;
    }
    // A check with a mistyped name must not stay green.
    if let Some(namespace) = context
        .namespace
        .as_ref()
        .filter(|_| status.services.is_empty())
    {
        return Err(Failure::usage(format!(
            "namespace {namespace} has no services"
        )));
    }
    match context.json {
        true => context.out.json(&status)?,
        false => print(
            &status,
            args.all || args.service.is_some(),
            &mut context.out,
        )?,
    }
    Ok(if status.level.is_wrong() {
        Exit::Failed
    } else {
        Exit::Ok
    })
}

fn print(status: &ClusterStatus, all: bool, out: &mut Output) -> Result<(), Failure> {
    let [incidents, services] =
        [MAX_INCIDENTS, MAX_SERVICES].map(|most| if all { usize::MAX } else { most });
    let headline = match status.incidents.len() {
        0 if !status.risks.is_empty() => format!(
            "No incident, but {} open {}",
            status.risks.len(),
            if status.risks.len() == 1 {
                "risk"
            } else {
                "risks"
            }
        ),
        0 if !status.expected.is_empty() => "No incident".to_owned(),
        0 if status.only_site => "Nothing is wrong at this site".to_owned(),
        0 => "Nothing is wrong".to_owned(),
        1 => "1 incident".to_owned(),
        many => format!("{many} incidents"),
    };
    let exposure = status
        .exposure()
        .map(|text| format!(" {text}"))
        .unwrap_or_default();
    out.line(format!(
        "{headline}. Nodes: {} of {} up. Services: {}.{exposure}",
        status.nodes_up,
        status.nodes,
        status.counts()
    ))?;
    if status.only_site {
        out.line(ONLY_SITE)?;
    }
    if let Some(sites) = status.sites {
        out.line(format!(
            "Sites: {} up, {} roaming, {} not answering.",
            sites.up, sites.roaming, sites.away
        ))?;
    }
    status
        .operations
        .iter()
        .try_for_each(|one| out.line(unfinished(one)))?;
    print_findings(status, incidents, out)?;
    let shown = || status.incidents.iter().take(incidents);
    let rows = status
        .services
        .iter()
        .filter(|verdict| all || !shown().any(|incident| is_lost_with(verdict, incident)));
    let mut table = Table::new(["SERVICE", "VERDICT", "REASON"]).prose(&["REASON"]);
    for verdict in rows.clone().take(services) {
        let tone = match verdict.level {
            Level::Down | Level::Degraded => Tone::Bad,
            Level::Warning | Level::Unknown | Level::Changing => Tone::Warn,
            Level::Ok => Tone::Good,
            Level::Stopped => Tone::Dim,
        };
        table.row([
            Cell::from(verdict.service.to_string()),
            Cell::toned(verdict.level.word(), tone),
            Cell::from(&verdict.summary),
        ]);
    }
    if !table.is_empty() {
        out.line("")?;
        out.table(&table)?;
    }
    if status.incidents.len().max(status.risks.len()) > incidents || rows.count() > services {
        out.line("`dunlin status --all` lists the rest")?;
    }
    Ok(())
}

fn print_findings(status: &ClusterStatus, most: usize, out: &mut Output) -> Result<(), Failure> {
    for finding in status.expected.iter().take(most) {
        let until = in_words(finding.expected_until.unwrap_or_default());
        out.line(format!("Expected until {until}: {}.", finding.title))?;
    }
    for incident in status.incidents.iter().take(most) {
        let projects = projects_lost_with(incident, status);
        let affects = if projects.is_empty() {
            incident.affects.clone()
        } else {
            Vec::new()
        };
        out.line(format!(
            "\n{}",
            Finding {
                affects,
                ..incident.clone()
            }
        ))?;
        projects.iter().try_for_each(|line| out.line(line))?;
        details(incident).try_for_each(|line| out.line(line))?;
    }
    for risk in status.risks.iter().take(most) {
        out.line(format!("\nrisk: {risk}"))?;
        details(risk).try_for_each(|line| out.line(line))?;
    }
    for remark in &status.remarks {
        out.line(format!("\nnote: {remark}"))?;
    }
    Ok(())
}

/// Whether the loss of this incident's node is the worst that has happened to the service.
fn is_lost_with(verdict: &ServiceVerdict, incident: &Finding) -> bool {
    let cause = verdict
        .findings
        .first()
        .and_then(|worst| worst.cause.as_ref());
    incident.rule() == "node-lost" && cause == Some(&incident.name) && verdict.level.is_wrong()
}

/// For each project that a lost node harms, one line in place of its services' rows. The worst comes first.
fn projects_lost_with(incident: &Finding, status: &ClusterStatus) -> Vec<String> {
    let harmed = Vec::from_iter(
        status
            .services
            .iter()
            .filter(|verdict| is_lost_with(verdict, incident)),
    );
    let mut seen = BTreeSet::new();
    let namespaces = harmed
        .iter()
        .map(|verdict| verdict.service.namespace())
        .filter(|namespace| seen.insert(*namespace));
    let line = |namespace: &str| {
        let own = Vec::from_iter(
            harmed
                .iter()
                .filter(|verdict| verdict.service.namespace() == namespace),
        );
        let levels = own
            .chunk_by(|one, other| one.level == other.level)
            .map(|same| {
                let names =
                    Vec::from_iter(same.iter().map(|verdict| verdict.service.name())).join(", ");
                match same[0].level {
                    Level::Warning => format!("{names}: {}", same[0].summary),
                    level => format!(
                        "{names} {} {}",
                        if same.len() == 1 { "is" } else { "are" },
                        level.word()
                    ),
                }
            });
        format!("  {namespace}: {}", Vec::from_iter(levels).join("; "))
    };
    namespaces.map(line).collect()
}

fn unfinished(one: &dunlin_state::model::ListedOperation) -> String {
    let state = if one.is_waiting {
        "waits for"
    } else {
        "under way on"
    };
    format!("Unfinished: {}, {state} {}.", one.title, one.node_name)
}

/// Ends a deploy with the verdicts on its services and their addresses. `waited` is the outcome of the wait, unless
/// the deploy is detached. Ready replicas are no success while all requests to them fail, their data is missing, or
/// browsers refuse the certificate that the file supplies.
pub(super) async fn report(
    request: &DeployRequest,
    waited: Option<Exit>,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let is_ready = waited == Some(Exit::Ok);
    let verdicts = match waited {
        None | Some(Exit::Interrupted) => Vec::new(),
        Some(_) => verdicts(&keys_of(request), is_ready, context).await,
    };
    let (mut fails, mut shown) = (false, BTreeSet::new());
    for verdict in &verdicts {
        // The addresses come with the state of their certificates, which is newer.
        let is_shown = |finding: &&Finding| {
            finding.level.is_wrong() && !finding.rule().starts_with("certificate-")
        };
        fails |= verdict.findings.iter().any(is_of_missing_data);
        // Services that share a volume have the same finding.
        let finding = verdict.findings.iter().find(is_shown);
        let Some(finding) = finding.filter(|finding| shown.insert(&finding.name)) else {
            continue;
        };
        if is_ready {
            context.out.note(finding.to_string())?;
            details(finding).try_for_each(|line| context.out.note(line))?;
        } else {
            // The wait has given the reason and the next step.
            context.out.note(&finding.title)?;
            details(finding)
                .take(finding.last_lines.len())
                .try_for_each(|line| context.out.note(line))?;
        }
        fails |= finding.level == Level::Down && is_of_requests(finding);
    }
    let is_down = |service: &ServiceKey| {
        let own = verdicts
            .iter()
            .filter(|verdict| verdict.service == *service);
        own.flat_map(|verdict| &verdict.findings).any(|finding| {
            finding.level == Level::Down && !finding.rule().starts_with("certificate-")
                || is_of_missing_data(finding)
        })
    };
    fails |= super::http_proxy::report(request, is_ready, is_down, context).await?;
    Ok(match waited {
        Some(Exit::Ok) if fails => Exit::Failed,
        waited => waited.unwrap_or(Exit::Ok),
    })
}

/// Says what a backup of the deployed services would lack, which of them would not start after the loss of a host,
/// which cannot follow their constraints, and whether anybody would hear of their faults.
pub(super) async fn report_data_risks(
    request: &DeployRequest,
    context: &mut Context,
) -> Result<(), Failure> {
    // The deploy has succeeded, even if the node cannot say this.
    let status = context
        .client
        .status(&query_of(&keys_of(request)))
        .await
        .unwrap_or_default();
    let risks_of_data = [
        "one-copy",
        "no-backup",
        "unsaved-data",
        "no-failover",
        "misplaced",
    ];
    let is_own = |risk: &&Finding| {
        let namespace = risk.name.split('/').nth(1);
        let mut services = request.services.iter();
        risk.rule() == "no-receiver"
            || risks_of_data.contains(&risk.rule())
                && services.any(|one| Some(one.service.namespace()) == namespace)
    };
    for risk in status.risks.iter().filter(is_own) {
        context.out.note(format!("risk: {risk}"))?;
        details(risk).try_for_each(|line| context.out.note(line))?;
    }
    Ok(())
}

fn is_of_missing_data(finding: &Finding) -> bool {
    finding.rule() == "data-missing"
}

fn keys_of(request: &DeployRequest) -> Vec<&ServiceKey> {
    request.services.iter().map(|one| &one.service).collect()
}

/// Waits until these services, and those that fail because of them, serve again. Replicas on the nodes that the data has
/// `left` do not count. Prints nothing on standard output.
pub(super) async fn until_up(
    services: &BTreeSet<ServiceKey>,
    left: &[&String],
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    wait_for(services, (left, false), wait, context).await
}

/// Like [`until_up`], in a new cluster that may have too few hosts for all replicas.
pub(super) async fn until_recovered(
    services: &BTreeSet<ServiceKey>,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    wait_for(services, (&[], true), wait, context).await
}

async fn wait_for(
    services: &BTreeSet<ServiceKey>,
    (left, may_lack_hosts): (&[&String], bool),
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let (began, mut awaited, mut shown) = (Instant::now(), services.clone(), BTreeSet::new());

    while !wait.detach && !awaited.is_empty() {
        // Before the status: if the old replica stopped between the two requests, neither answer would show a wait.
        let all = context
            .client
            .replicas(&ReplicaQuery::default())
            .await?
            .replicas;
        let status = context.client.status(&ConvergenceQuery::default()).await?;
        let near = status.services.iter().filter(|verdict| {
            services
                .iter()
                .any(|key| key.namespace() == verdict.service.namespace())
        });
        awaited.extend(
            near.filter(|verdict| {
                verdict
                    .findings
                    .iter()
                    .filter(|finding| is_outage(finding))
                    .filter_map(|finding| finding.cause.as_ref()?.split_once('/'))
                    .any(|(_, cause)| services.iter().any(|key| key.to_string() == cause))
            })
            .map(|verdict| verdict.service.clone()),
        );
        let lingers = |key: &ServiceKey| {
            let mut ready = all
                .iter()
                .filter(|replica| replica.service == *key && replica.ready)
                .peekable();
            services.contains(key)
                && ready.peek().is_some()
                && ready.all(|replica| left.contains(&&replica.node_name))
        };
        let open = status.services.iter().filter(|verdict| {
            awaited.contains(&verdict.service)
                && verdict.level != Level::Stopped
                && (verdict.findings.iter().any(is_outage) || lingers(&verdict.service))
        });
        let (short, open): (Vec<_>, Vec<_>) = open.partition(|verdict| {
            may_lack_hosts && began.elapsed() > QUIET && lacks_only_hosts(verdict, &all)
        });
        for service in shown.extract_if(.., |key| open.iter().all(|one| one.service != *key)) {
            context.out.note(format!("{service} is up"))?;
        }
        if open.is_empty() {
            let outages = short.iter().flat_map(|verdict| &verdict.findings);
            for outage in outages.filter(|finding| is_outage(finding)) {
                context.out.note(format!("warning: {outage}"))?;
            }
            break;
        }
        let is_over = !wait.timeout().is_zero() && began.elapsed() > wait.timeout();
        for verdict in open.iter().filter(|_| is_over || began.elapsed() > QUIET) {
            if shown.insert(verdict.service.clone()) || is_over {
                let why = why_not_up(verdict);
                context
                    .out
                    .note(format!("{} is not up yet: {why}", verdict.service))?;
            }
        }
        if is_over {
            return Ok(Exit::TimedOut);
        }
        sleep(ASK_EVERY).await;
    }
    Ok(Exit::Ok)
}

/// The summary may name a lesser matter, such as a missing standby copy.
fn why_not_up(verdict: &ServiceVerdict) -> &str {
    match verdict.findings.iter().find(|finding| is_outage(finding)) {
        Some(outage) => outage.summary(),
        None => "its only ready replicas are on a node that it has left",
    }
}

/// Whether all replicas that have a node are ready.
fn lacks_only_hosts(verdict: &ServiceVerdict, all: &[Replica]) -> bool {
    let own = all.iter().filter(|one| one.service == verdict.service);
    let mut outages = verdict.findings.iter().filter(|finding| is_outage(finding));
    own.clone().next().is_some()
        && own.clone().all(|replica| replica.ready)
        && outages.all(|outage| outage.rule() == "service-unready")
}

pub(super) fn is_outage(finding: &Finding) -> bool {
    ["service-unready", "crash-loop", "requests-failing"].contains(&finding.rule())
}
