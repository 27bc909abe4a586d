//! The verdicts with which a wait ends.

use std::time::Duration;

use dunlin_api::{ConvergenceQuery, Exit, Finding, Level, ServiceVerdict};
use dunlin_state::model::ServiceKey;
use tokio::time::{Instant, sleep};

use super::ASK_EVERY_SLOWLY;
use crate::context::Context;
use crate::failure::Failure;

/// How long a command waits for the verdict on a service whose requests failed before it.
const RECHECK: Duration = Duration::from_secs(15);

/// Ends the wait of another command than a deploy. Ready replicas are no success while all requests to them fail.
pub(super) async fn check_requests(
    keys: &[&ServiceKey],
    context: &mut Context,
) -> Result<Exit, Failure> {
    let (verdicts, mut exit) = (verdicts(keys, true, context).await, Exit::Ok);
    let findings = verdicts.iter().flat_map(|verdict| &verdict.findings);
    for finding in findings.filter(|finding| is_of_requests(finding)) {
        context.out.note(finding.to_string())?;
        details(finding).try_for_each(|line| context.out.note(line))?;
        if finding.level == Level::Down {
            exit = Exit::Failed;
        }
    }
    Ok(exit)
}

pub(crate) fn is_of_requests(finding: &Finding) -> bool {
    finding.rule() == "requests-failing"
}

/// Is empty if the node cannot say.
pub(crate) async fn verdicts(
    keys: &[&ServiceKey],
    is_ready: bool,
    context: &Context,
) -> Vec<ServiceVerdict> {
    let (query, until) = (query_of(keys), Instant::now() + RECHECK);
    loop {
        let mut verdicts = context
            .client
            .status(&query)
            .await
            .unwrap_or_default()
            .services;
        verdicts.retain(|verdict| keys.contains(&&verdict.service));
        let may_recover = is_ready
            && verdicts
                .iter()
                .flat_map(|verdict| &verdict.findings)
                .any(is_of_requests);
        if !may_recover || Instant::now() >= until {
            return verdicts;
        }
        sleep(ASK_EVERY_SLOWLY).await;
    }
}

pub(crate) fn query_of(keys: &[&ServiceKey]) -> ConvergenceQuery {
    let namespaces = || keys.iter().map(|key| key.namespace());
    let only = namespaces()
        .next()
        .filter(|first| namespaces().all(|other| other == *first));
    ConvergenceQuery {
        namespace: only.map(str::to_owned),
        service: None,
    }
}

/// The program's last lines and the next step, indented.
pub(crate) fn details(finding: &Finding) -> impl Iterator<Item = String> {
    let lines = finding.last_lines.iter().map(|line| format!("  | {line}"));
    lines.chain(
        finding
            .advice()
            .into_iter()
            .map(|(label, next)| format!("  {label}: {next}")),
    )
}
