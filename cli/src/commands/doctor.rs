//! `dunlin doctor`

mod bridges;
mod engine_rules;
mod filter;
mod firewall;
mod firewalld;
mod managers;
mod nft;
mod probe;

use clap::Args;
use dunlin_api::client::{Client, ClientError, Host};
use dunlin_api::{Check, CheckStatus, Exit, RouteQuery};

use crate::context::{Context, is_root};
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// Arguments of `dunlin doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Add the firewall rules that are missing on this host, and list them
    #[arg(long)]
    pub fix: bool,
}

/// Checks the node; an unreachable daemon is a finding too. Fails if any check fails.
pub async fn run(args: &DoctorArgs, context: &mut Context) -> Result<Exit, Failure> {
    let host = context.client.host().to_string();
    if args.fix {
        mend(context).await?;
    }
    let (checks, exit) = match context.client.doctor().await {
        Ok(report) => {
            let mut checks = vec![reached(host, &report.name)];
            checks.extend(report.checks);
            // The other checks have already reported any error here.
            let found = firewall(&context.client).await.ok().flatten();
            checks.extend(
                found
                    .map(|found| found.check())
                    .or_else(|| unread(&context.client)),
            );
            let failed = checks.iter().any(|c| c.status == CheckStatus::Fail);
            (checks, if failed { Exit::Failed } else { Exit::Ok })
        }
        Err(error) if error.exit() == Exit::Unreachable => {
            (vec![unreached(&error)], Exit::Unreachable)
        }
        Err(error) => return Err(error.into()),
    };
    if context.json {
        context.out.json(&checks)?;
    } else {
        context.out.table(&table(&checks))?;
    }
    Ok(exit)
}

/// Finds the traffic to the daemon that this host's firewall blocks, if that can be determined.
async fn firewall(client: &Client) -> Result<Option<firewall::Findings>, ClientError> {
    match client.host() {
        Host::Unix(_) => {
            let status = client.node().await?;
            let routes = client.routes(&RouteQuery::default()).await?;
            let private = client.private_networks().await.unwrap_or_default();
            let nodes = client.nodes().await.unwrap_or_default();
            Ok(firewall::look(&status, &routes, &private, &nodes))
        }
        // The daemon, and so the firewall, is on another host.
        Host::Tcp(_) | Host::Https(_) | Host::Ssh { .. } => Ok(None),
    }
}

/// The row of the firewall for a user who may not read it.
fn unread(client: &Client) -> Option<Check> {
    (matches!(client.host(), Host::Unix(_)) && !is_root()).then(|| Check {
        name: "firewall".to_owned(),
        status: CheckStatus::Warn,
        detail: "was not checked: only root can read it".to_owned(),
        fix: Some("run `dunlin doctor` as root".to_owned()),
    })
}

async fn mend(context: &mut Context) -> Result<(), Failure> {
    if mend_once(context).await? {
        mend_once(context).await?;
    }
    Ok(())
}

/// Returns whether it has removed a rule, after which containers may be blocked.
async fn mend_once(context: &mut Context) -> Result<bool, Failure> {
    let Some(found) = firewall(&context.client).await? else {
        return Err(Failure::Refused {
            message: "the firewall of this host cannot be read".to_owned(),
            hint: Some("run this as root, on the daemon's own host".to_owned()),
        });
    };
    for step in found.steps() {
        step.take().map_err(|source| Failure::System {
            message: "cannot change the firewall".to_owned(),
            source,
        })?;
        context.out.note(format!("done: {step}"))?;
    }
    if found.are_lost_at_boot() {
        context.out.note(
            "these rules last until the next boot: have the tool that writes your rules add them too",
        )?;
    }
    for (traffic, passes) in found.prove() {
        if !passes {
            let text = format!("a test packet shows that another rule still keeps {traffic}");
            return Err(Failure::Ended(text));
        }
        context.out.note(format!(
            "a test packet shows that the firewall no longer keeps {traffic}"
        ))?;
    }
    Ok(found.closes())
}

fn reached(host: String, name: &str) -> Check {
    Check {
        name: "daemon".to_owned(),
        status: CheckStatus::Ok,
        detail: format!("{name} answers on {host}"),
        fix: None,
    }
}

fn unreached(error: &ClientError) -> Check {
    Check {
        name: "daemon".to_owned(),
        status: CheckStatus::Fail,
        detail: error.to_string(),
        fix: error.hint(),
    }
}

fn table(checks: &[Check]) -> Table {
    let mut table =
        Table::new(["CHECK", "STATUS", "FOUND", "WHAT TO DO"]).prose(&["FOUND", "WHAT TO DO"]);
    for check in checks {
        let (word, tone) = match check.status {
            CheckStatus::Ok => ("ok", Tone::Good),
            CheckStatus::Warn => ("warn", Tone::Warn),
            CheckStatus::Fail => ("FAIL", Tone::Bad),
        };
        table.row([
            Cell::from(&check.name),
            Cell::toned(word, tone),
            Cell::from(&check.detail),
            Cell::from(check.fix.as_deref().unwrap_or_default()),
        ]);
    }
    table
}
