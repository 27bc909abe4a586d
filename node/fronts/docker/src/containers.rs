//! Plain containers, and the choice between them and replicas.

use dunlin_base::Answer;
use dunlin_swarm::{Cluster, Json, conflict, is_managed};
use serde_json::Value;

use crate::engine::{entries, optional};
use crate::exchange::{Exchange, Reply, not_found, ok};
use crate::{networks, replicas, volumes};

pub(crate) async fn list(exchange: &mut Exchange) -> Answer<Reply> {
    let (filters, mut local) = (exchange.filters()?, entries(exchange.local_part().await?));
    let cluster = exchange.look().await?;
    networks::show_overlays(&cluster, &mut local);
    let limit = exchange
        .text("limit")
        .parse::<usize>()
        .ok()
        .filter(|limit| *limit > 0);
    let mut list = cluster.list_containers(
        local,
        exchange.only(),
        exchange.flag("all") || limit.is_some(),
        &filters,
    );
    list.truncate(limit.unwrap_or(usize::MAX));
    ok(list)
}

pub(crate) async fn create(exchange: &mut Exchange) -> Answer<Reply> {
    exchange.check_engine().await?;
    let (sent, cluster) = (exchange.json().await?, exchange.look().await?);
    let mut edited = sent.clone();
    name_replicas(&cluster, &mut edited)?;
    volumes::mount(exchange, &cluster, &mut edited).await?;
    networks::join(exchange, &cluster, &mut edited).await?;
    if edited != sent {
        exchange.replace_body(edited.to_string());
    }
    exchange.pass().await
}

/// `--volumes-from` and `--network container:` may have Swarm's name of a replica, which the engine does not know.
fn name_replicas(cluster: &Cluster, sent: &mut Value) -> Answer<()> {
    for (field, value) in sent
        .get_mut("HostConfig")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
    {
        let (values, part) = match (field.as_str(), value) {
            ("VolumesFrom", Value::Array(all)) => (&mut all[..], 0),
            ("NetworkMode" | "PidMode" | "IpcMode", value) => (std::slice::from_mut(value), 1),
            _ => continue,
        };
        for value in values {
            let Some(name) = value
                .text()
                .split(':')
                .nth(part)
                .filter(|name| name.len() >= replicas::SHORT_DIGITS)
            else {
                continue;
            };
            let services = Vec::from_iter(cluster.services());
            let Ok(task) = cluster.replica(&services, name) else {
                continue;
            };
            if let Some(node) = task.node.filter(|node| *node != cluster.me) {
                return Err(conflict(format!(
                    "{field}: {name} is on node {}; run the container there",
                    cluster.node_name(node)
                ))
                .into());
            }
            *value = value
                .text()
                .replace(name, task.container().unwrap_or(name))
                .into();
        }
    }
    Ok(())
}

pub(crate) async fn one(exchange: &mut Exchange, name: &str, rest: &[&str]) -> Answer<Reply> {
    let cluster = exchange.look().await?;
    let is_replica = |name: &str| {
        optional(cluster.replica(&Vec::from_iter(cluster.services()), name))
            .map(|task| task.is_some())
    };
    // A short name, such as `db`, means a plain container rather than the beginning of an id.
    if name.len() >= replicas::SHORT_DIGITS && is_replica(name)? {
        return replicas::answer(exchange, name, rest).await;
    }
    let Some(found) = exchange.local(&format!("/containers/{name}/json")).await? else {
        return match is_replica(name)? {
            true => replicas::answer(exchange, name, rest).await,
            false => Err(not_found(format!("No such container: {name}"))),
        };
    };
    if is_managed(&found["Config"]["Labels"]) {
        if is_replica(found["Id"].text())? {
            return replicas::answer(exchange, found["Id"].text(), rest).await;
        }
        if !exchange.request.method().is_safe() {
            return Err(conflict(format!(
                "container {name} keeps the files of a replica; Dunlin removes it with its service"
            ))
            .into());
        }
    }
    let reply = exchange.pass().await?;
    if matches!(rest, ["start" | "restart"])
        && found["NetworkSettings"]["Networks"].pairs().len() > 1
    {
        networks::note_guests(&exchange.front).await;
    }
    Ok(reply)
}
