//! The cluster's volumes beside the engine's own. A name that the cluster has means the cluster's data.

use std::collections::BTreeSet;

use dunlin_api::Volume;
use dunlin_base::Answer;
use dunlin_state::model::{NodeId, VolumeId, is_volume_name};
use dunlin_storage::VolumeRoot;
use dunlin_swarm::{Cluster, Found, Json, Volumes, conflict, is_managed};
use serde_json::{Value, json};

use crate::Docker;
use crate::engine::optional;
use crate::exchange::{Exchange, Reply, not_found, ok, reply};

async fn all(exchange: &Exchange) -> Answer<Vec<Volume>> {
    Ok(exchange
        .front
        .services
        .engine
        .ask(dunlin_data::operations::volumes::all)
        .await?)
}

pub(crate) async fn answer(exchange: &mut Exchange, method: &str, rest: &[&str]) -> Answer<Reply> {
    let (cluster, all) = (exchange.look().await?, all(exchange).await?);
    let (volumes, root) = (
        Volumes::new(&cluster, &all),
        VolumeRoot::below(&exchange.front.services.info.data_dir),
    );
    let path = |volume: &VolumeId| root.path(volume).display().to_string();
    match (method, rest) {
        ("GET", []) => {
            let filters = exchange.filters()?;
            let (mut list, local) = (volumes.list(&filters, path)?, exchange.local_part().await?);
            let is_needed = |name| {
                filters.flag("dangling") == Some(true)
                    && cluster.knows_volume(name)
            };
            let is_shown = |name| matches!(volumes.find(name), Ok(None)) && !is_needed(name);
            list.extend(
                local["Volumes"]
                    .items()
                    .iter()
                    .filter(|one| !is_managed(&one["Labels"]) && is_shown(one["Name"].text()))
                    .cloned(),
            );
            ok(json!({"Volumes": list, "Warnings": local["Warnings"]}))
        }
        ("POST", ["create"]) => {
            exchange.check_engine().await?;
            let sent = exchange.json().await?;
            let name = sent["Name"].text();
            match volumes.find(name)? {
                Some(volume) => Ok(reply(201, &volumes.show(name, volume, path))),
                None => {
                    volumes.local(name)?;
                    exchange.pass().await
                }
            }
        }
        (_, [name]) => match (method, volumes.find(name)?) {
            ("GET", Some(volume)) => ok(volumes.show(name, volume, path)),
            (_, Some(volume)) => Err(conflict(format!(
                "volume {name} holds data of the cluster; `dunlin volume rm {}` removes it",
                volume.volume
            ))
            .into()),
            ("GET", None) if !exchange.has_engine().await => {
                Err(not_found(format!("get {name}: no such volume")))
            }
            ("GET", None) => exchange.pass().await,
            (_, None) => match exchange.local(&format!("/volumes/{name}")).await? {
                Some(found) if is_needed(&exchange.front, &cluster, &found) => {
                    Err(conflict(format!("volume {name} may hold data of a service; remove it through the engine's own socket")).into())
                }
                _ => exchange.pass().await,
            },
        },
        _ => exchange.pass().await,
    }
}

/// Whether an engine's volume has data of a service, even one without replicas.
pub(crate) fn is_needed(front: &Docker, cluster: &Cluster, volume: &Value) -> bool {
    let (name, root) = (
        volume["Name"].text(),
        VolumeRoot::below(&front.services.info.data_dir),
    );
    // A rollback can return to a volume that was taken over, after a removal or a restore.
    is_managed(&volume["Labels"])
        || cluster.knows_volume(name)
        || root.adoption_record(name).exists()
}

/// Edits the request that creates a plain container. The engine would make an empty volume for a name that it lacks.
pub(crate) async fn mount(exchange: &Exchange, cluster: &Cluster, sent: &mut Value) -> Answer<()> {
    /// Go matches names without regard to case.
    fn field<'a>(value: &'a mut Value, wanted: &str) -> Option<&'a mut Value> {
        value
            .as_object_mut()?
            .iter_mut()
            .find_map(|(name, value)| name.eq_ignore_ascii_case(wanted).then_some(value))
    }
    let mut sources: Vec<&mut Value> = Vec::new();
    for (name, list) in field(sent, "HostConfig")
        .and_then(Value::as_object_mut)
        .into_iter()
        .flatten()
    {
        let list = list.as_array_mut().into_iter().flatten();
        match name.to_ascii_lowercase().as_str() {
            "binds" => sources.extend(list),
            "mounts" => sources.extend(
                list.filter(|mount| mount["Type"] != "image")
                    .filter_map(|mount| field(mount, "Source")),
            ),
            _ => {}
        }
    }
    if sources.is_empty() {
        return Ok(());
    }
    let all = all(exchange).await?;
    let volumes = Volumes::new(cluster, &all);
    for source in sources {
        let name = source.text().split(':').next().unwrap_or_default();
        if !name.starts_with('/')
            && let Some(volume) = volumes.local(name)?
        {
            let is_adopted = VolumeRoot::below(&exchange.front.services.info.data_dir)
                .in_engine(&volume)
                .is_some();
            if !is_adopted
                && (cluster.user_of_engine_volume(name).is_some()
                    || is_here(&exchange.front, name).await?)
            {
                let home = volume.namespace();
                return Err(conflict(format!("both Docker and the cluster have a volume {name}; mount the cluster's as {home}.{name}, or Docker's through the engine's own socket")).into());
            }
            let own = exchange
                .front
                .services
                .runtimes
                .engine_volume(&volume)
                .await
                .map_err(conflict)?;
            *source = source.text().replacen(name, &own, 1).into();
        }
    }
    Ok(())
}

async fn is_here(front: &Docker, name: &str) -> Answer<bool> {
    Ok(is_volume_name(name)
        && optional(front.get(&format!("/volumes/{name}")).await)?
            .is_some_and(|found| found["Name"] == name))
}

/// Finds the nodes whose engines have these volumes: Swarm leaves a stack's data wherever its tasks ran.
pub(crate) async fn find(front: &Docker, names: &BTreeSet<String>) -> Answer<Found> {
    let answers = dunlin_data::adoption::find(&front.services, names.clone()).await?;
    let mut found = Found::default();
    for name in names {
        let copies: Vec<_> = answers
            .iter()
            .filter_map(|(node, answer)| Some((*node, answer.as_ref()?.volumes.get(name)?)))
            .collect();
        if copies.iter().all(|(_, copy)| copy.is_folder) {
            found.adoptable.insert(name.clone());
        }
        let mut holders: Vec<NodeId> = copies.iter().map(|(node, _)| *node).collect();
        holders.sort();
        found.engine_volumes.insert(name.clone(), holders);
    }
    Ok(found)
}
