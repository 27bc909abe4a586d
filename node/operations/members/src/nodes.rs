//! Lists, cordons, drains and labels nodes.

use std::collections::BTreeMap;

use dunlin_api::{ChangeResponse, ErrorBody, ErrorCode, NodeList, op};
use dunlin_base::nodes::resolve;
use dunlin_base::{Answer, Call, Failure, views};
use dunlin_core::engine::Engine;
use dunlin_monitor::operations::usage;
use dunlin_state::desired::Command;
use dunlin_state::model::{NodeId, Per, ServiceKey, site_of};

use crate::{Members, paths};

pub async fn list(context: &Members, call: Call<op::Nodes>) -> Answer<NodeList> {
    let query = call.query;
    let mut nodes = context.engine.ask(views::nodes).await?;
    if query.paths {
        paths::measure(context, &mut nodes).await?;
    }
    if query.usage {
        usage::ask(&context.monitor, &mut nodes).await?;
    }
    Ok(NodeList { nodes })
}

pub async fn set_availability(
    context: &Members,
    call: Call<op::Availability>,
) -> Answer<ChangeResponse> {
    let (caller, node, request) = (call.caller, call.target, call.body);
    let node = context
        .engine
        .ask(move |engine| resolve(engine, &node))
        .await??;
    let command = Command::SetAvailability {
        node,
        availability: request.availability,
    };
    context.change(&caller, command).await
}

/// Under another zone, the node would serve from new, empty volumes.
fn check_site(engine: &Engine, node: NodeId, labels: &BTreeMap<String, String>) -> Answer<()> {
    let (desired, all) = (
        engine.desired(),
        engine
            .roster()
            .get(&node)
            .map(|entry| entry.host.labels.clone())
            .unwrap_or_default(),
    );
    let site = site_of(labels).or_else(|| site_of(&all));
    if desired
        .fleet
        .host(node)
        .is_none_or(|host| host.site == site)
    {
        return Ok(());
    }
    let is_of_site = |key: &ServiceKey| {
        desired
            .services
            .get(&key.template())
            .is_some_and(|template| template.spec.policy.per == Some(Per::Site))
    };
    let data = Vec::from_iter(
        engine
            .volumes()
            .into_iter()
            .filter(|copy| copy.node == node && copy.counts),
    );
    let users = desired.instances_on(node).filter(|(key, service)| {
        service.running
            && is_of_site(key)
            && data
                .iter()
                .any(|copy| copy.held.volume.is_used_by(key, &service.spec.volumes))
    });
    let users = Vec::from_iter(users.map(|(key, _)| key.to_string()));
    users.first().map_or(Ok(()), |key| {
        Err(Failure(
            ErrorBody::new(
                ErrorCode::Refused,
                format!("the node has the data of {key}, which no other site would use"),
            )
            .with_hint(format!(
                "move the data to a neighbour, or give it up with `dunlin stop {}`",
                users.join(" ")
            )),
        ))
    })
}

pub async fn set_labels(context: &Members, call: Call<op::Labels>) -> Answer<ChangeResponse> {
    let (caller, node, request) = (call.caller, call.target, call.body);
    let (node, mut labels) = context
        .engine
        .ask(move |engine| {
            let node = resolve(engine, &node)?;
            let intent = engine.desired().nodes.get(&node);
            Ok::<_, Failure>((node, intent.map(|i| i.labels.clone()).unwrap_or_default()))
        })
        .await??;
    let caller = caller.accepting(&request.accept, false);
    let removed = request.remove.clone();
    context
        .engine
        .ask(move |engine| check_removal(engine, node, &removed))
        .await??;
    labels.extend(request.set);
    for key in &request.remove {
        labels.remove(key);
    }
    let wanted = labels.clone();
    context
        .engine
        .ask(move |engine| check_site(engine, node, &wanted))
        .await??;
    let command = Command::SetLabels { node, labels };
    context.change(&caller, command).await
}

/// Refuses to remove a label that the node would keep. Removing another value than the node's own brings that one back.
fn check_removal(engine: &Engine, node: NodeId, keys: &[String]) -> Answer<()> {
    let Some(own) = engine
        .register(node)
        .map(|register| &register.report.labels)
    else {
        return Ok(());
    };
    let present = engine.desired().labels_of(node, own);
    let stays = |key: &&String| own.contains_key(*key) && own.get(*key) == present.get(*key);
    keys.iter().find(stays).map_or(Ok(()), |key| {
        let text = format!("the node has the label '{key}' from its ticket or command line, so it would keep it; nothing was changed");
        let hint = format!("give it another value with {key}=VALUE");
        Err(Failure(ErrorBody::new(ErrorCode::Refused, text).with_hint(hint)))
    })
}
