//! `dunlin drain`

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use dunlin_api::client::Client;
use dunlin_api::{
    ConvergenceQuery, Exit, NodeState, Replica, ReplicaQuery, VolumeCopy, VolumeQuery,
};
use dunlin_state::model::{Availability, ServiceKey, Slot, instance_namespace, template_namespace};
use tokio::time::Instant;

use super::{cordon, show, status};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;
use crate::words;

/// The interval of polling the node: replicas move within hundreds of milliseconds.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// After this time without progress, the replicas say what they wait for.
const STUCK: Duration = Duration::from_secs(10);

/// Several times as long as two hosts take to pass their schedules on.
const HANDOVER: Duration = Duration::from_secs(30);

/// Arguments of `dunlin drain`.
#[derive(Debug, Args)]
pub struct DrainArgs {
    /// The node
    pub node: String,
    /// Do not wait until the node has no replicas
    #[arg(short, long)]
    pub detach: bool,
    /// Give up waiting after this time, with exit code 4; 0 waits forever
    #[arg(long, default_value = "10m", value_parser = words::duration, value_name = "DURATION")]
    pub timeout: Duration,
}

/// Drains a node and waits until its services answer on other nodes.
pub async fn run(args: &DrainArgs, context: &mut Context) -> Result<Exit, Failure> {
    let serving = if args.detach {
        BTreeSet::new()
    } else {
        serving(&args.node, &context.client).await
    };
    let exit = cordon::set(&args.node, Availability::Drained, "draining", context).await?;
    if args.detach {
        return Ok(exit);
    }
    let drained = async {
        let started = Instant::now();
        if !serving.is_empty() {
            let names = Vec::from_iter(serving.iter().map(|key| context.display(key)));
            context.out.note(format!(
                "moving {}, with the data of their volumes",
                names.join(", ")
            ))?;
        }
        let exit = empty(args, context.client.clone(), context).await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
        let left = args
            .timeout
            .saturating_sub(started.elapsed())
            .max(LOOK_EVERY);
        let timeout = if args.timeout.is_zero() {
            args.timeout
        } else {
            left
        };
        status::until_up(
            &serving,
            &[&args.node],
            &WaitArgs {
                detach: false,
                timeout: Some(timeout),
            },
            context,
        )
        .await
    };
    tokio::select! {
        exit = drained => exit,
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted),
    }
}

/// The services that are well, and have a replica on the node that can move. The others would never end the wait.
async fn serving(node: &str, client: &Client) -> BTreeSet<ServiceKey> {
    let query = ReplicaQuery {
        node: Some(node.to_owned()),
        ..ReplicaQuery::default()
    };
    // The drain itself reports an unknown node, or a daemon that does not answer.
    let (here, status) = (
        client.replicas(&query).await,
        client.status(&ConvergenceQuery::default()).await,
    );
    let (Ok(here), Ok(status)) = (here, status) else {
        return BTreeSet::new();
    };
    let well = status
        .services
        .iter()
        .filter(|verdict| !verdict.findings.iter().any(status::is_outage));
    let well = BTreeSet::from_iter(well.map(|verdict| &verdict.service));
    let nodes = client.nodes().await.unwrap_or_default();
    let is_repeated = nodes.iter().any(|known| {
        known.name.eq_ignore_ascii_case(node) && known.availability == Availability::Drained
    });
    // The interrupted drain may have moved these.
    let starting = status.services.iter().filter(|verdict| {
        is_repeated
            && verdict.level == dunlin_api::Level::Changing
            && verdict.findings.iter().any(status::is_outage)
    });
    let starting = starting.map(|verdict| verdict.service.clone());
    let moving = here
        .replicas
        .into_iter()
        .filter(|replica| replica.ready && matches!(replica.slot, Slot::Replica(_)));
    moving
        .map(|replica| replica.service)
        .filter(|key| well.contains(key))
        .chain(starting)
        .collect()
}

/// A drain moves only the data that replicas use. Returns whether other data is left.
async fn warn_of_data(node: &str, context: &mut Context) -> Result<bool, Failure> {
    let is_here = |copy: &VolumeCopy| {
        copy.counts
            && copy.used
            && (copy.node_name.eq_ignore_ascii_case(node) || node.starts_with(&copy.node.short()))
    };
    let mut left = context
        .client
        .volumes(&VolumeQuery::default())
        .await
        .unwrap_or_default();
    left.retain(|known| !known.is_scratch() && known.copies.iter().any(is_here));
    for known in &left {
        context.out.note(format!(
            "warning: {node} still has the data of volume {0}, which no replica uses now; a job that needs it waits until `dunlin volume move {0} --node NODE`",
            known.shown()
        ))?;
    }
    Ok(!left.is_empty())
}

/// Of two hosts, the drained one may have the schedules. They would wait for it if it went away before the other has them.
async fn hand_over_schedules(
    node: &str,
    client: &Client,
    context: &mut Context,
) -> Result<(), Failure> {
    let until = Instant::now() + HANDOVER;
    while Instant::now() < until {
        let mut nodes = client.nodes().await.unwrap_or_default().into_iter();
        if !nodes.any(|known| known.is_handing_over) {
            return Ok(());
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(context.out.note(format!(
        "warning: {node} has not passed the schedules on; `dunlin status` says whether a host is missing"
    ))?)
}

/// Fails if only replicas are left that no other host can ever take: those of a site with one device, or of one node.
async fn check_bound(left: &[Replica], client: &Client) -> Result<(), Failure> {
    let Some(first) = left.first().filter(|_| {
        left.iter()
            .all(|replica| replica.service.is_instance() && replica.leaving)
    }) else {
        return Ok(());
    };
    let nodes = client.nodes().await?;
    let may_move = |replica: &Replica| {
        let namespace = replica.service.namespace();
        let mut others = nodes
            .iter()
            .filter(|node| node.id != replica.node && node.state != NodeState::Left);
        others.any(|node| {
            instance_namespace(
                template_namespace(namespace),
                &node.site().to_ascii_lowercase(),
            ) == namespace
        })
    };
    if left.iter().any(may_move) {
        return Ok(());
    }
    let names = BTreeSet::from_iter(left.iter().map(|replica| replica.service.to_string()));
    Err(Failure::Ended(format!(
        "{} is drained, but its site has no other host, so its replicas run on; `dunlin stop {}` stops them",
        first.node_name,
        Vec::from_iter(names).join(" ")
    )))
}

/// What keeps the data of these replicas on their node, with the next step.
async fn obstacles(left: &[Replica], client: &Client) -> Vec<String> {
    let status = client.status(&ConvergenceQuery::default()).await;
    let findings = status.into_iter().flat_map(|status| status.incidents);
    let blocked = findings.filter(|finding| {
        finding.rule() == "drain-blocked"
            && left
                .iter()
                .any(|replica| finding.services.contains(&replica.service))
    });
    blocked
        .map(|finding| {
            format!(
                "warning: {}; {}",
                finding.title,
                finding.next.unwrap_or_default()
            )
        })
        .collect()
}

async fn empty(args: &DrainArgs, client: Client, context: &mut Context) -> Result<Exit, Failure> {
    let started = Instant::now();
    let query = ReplicaQuery {
        node: Some(args.node.clone()),
        ..ReplicaQuery::default()
    };
    let (mut before, mut moved) = (None, started);
    let mut shown = BTreeSet::new();
    loop {
        let mut left = client.replicas(&query).await?.replicas;
        // Finished replicas stay listed only as a record.
        left.retain(|replica| !replica.phase.has_ended());
        if left.is_empty() {
            for address in super::address::hand_over(&client, &args.node).await {
                context.out.note(format!(
                    "{} keeps the address {address}: no other node can take it",
                    args.node
                ))?;
            }
            hand_over_schedules(&args.node, &client, context).await?;
            let state = match warn_of_data(&args.node, context).await? {
                true => "runs nothing",
                false => "is empty",
            };
            if !context.json {
                context.out.line(format!("{} {state}", args.node))?;
            }
            return Ok(Exit::Ok);
        }
        check_bound(&left, &client).await?;
        if before != Some(left.len()) {
            (before, moved) = (Some(left.len()), Instant::now());
            let left = show::replicas(left.len());
            context.out.note(format!("{left} left"))?;
        }
        let is_over = !args.timeout.is_zero() && started.elapsed() >= args.timeout;
        // A replica that cannot move has a message that says why. So has one that only waits for its turn.
        if is_over || moved.elapsed() >= STUCK {
            let blocked = obstacles(&left, &client).await;
            let messages = left.iter().filter_map(|replica| {
                let name = show::slot_name(&context.display(&replica.service), replica.slot);
                Some(format!("{name}: {}", replica.message.as_ref()?))
            });
            for text in Vec::from_iter(messages.chain(blocked)) {
                if shown.insert(text.clone()) {
                    context.out.note(text)?;
                }
            }
        }
        if is_over {
            for replica in &left {
                let name = show::slot_name(&context.display(&replica.service), replica.slot);
                context.out.note(format!("still there: {name}"))?;
            }
            context
                .out
                .note("the drain continues; `dunlin explain SERVICE` says what it waits for")?;
            return Ok(Exit::TimedOut);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
