//! Nodes, secrets and configs.

use dunlin_api::{ItemRequest, Right};
use dunlin_base::{Answer, Call};
use dunlin_services::items::{configs, secrets};
use dunlin_state::model::{ItemKey, ItemKind};
use dunlin_swarm::{Json, ListedItem, invalid};
use serde_json::json;

use crate::exchange::{Exchange, Reply, empty, not_found, ok, reply};

pub(crate) async fn nodes(exchange: &mut Exchange, method: &str, rest: &[&str]) -> Answer<Reply> {
    let (sent, front) = (exchange.json().await?, &exchange.front);
    let _turn = if method == "GET" {
        None
    } else {
        Some(front.writing.lock().await)
    };
    let cluster = exchange.look().await?;
    match (method, rest) {
        ("GET", []) => ok(cluster.list_nodes(&exchange.filters()?)?),
        ("GET", [name]) => ok(cluster.show_node(cluster.node(name)?)),
        ("POST", [name, "update"]) => {
            let commands = cluster.update_node(name, exchange.text("version"), &sent)?;
            front
                .services
                .engine
                .propose(&exchange.access.caller, commands)
                .await?;
            Ok(empty(200))
        }
        ("DELETE", [name]) => Err(invalid(format!(
            "`dunlin node rm {}` removes the node and revokes its key",
            cluster.node(name)?.register.report.name
        ))
        .into()),
        _ => Err(not_found("page not found".to_owned())),
    }
}

pub(crate) async fn items(
    exchange: &mut Exchange,
    kind: ItemKind,
    method: &str,
    rest: &[&str],
) -> Answer<Reply> {
    let (sent, front, caller) = (
        exchange.json().await?,
        &exchange.front,
        &exchange.access.caller,
    );
    caller.check(
        if method == "GET" {
            Right::Read
        } else {
            Right::Write
        },
        None,
    )?;
    let _turn = if method == "GET" {
        None
    } else {
        Some(front.writing.lock().await)
    };
    let cluster = exchange.look().await?;
    match (method, rest) {
        ("GET", []) => ok(cluster.list_items(kind, &exchange.filters()?)?),
        ("GET", [name]) => ok(cluster.item(kind, name)?.show()),
        ("POST", ["create"]) => {
            let (key, request) = cluster.create_item(kind, &sent)?;
            put(exchange, kind, key.clone(), request).await?;
            let id = exchange
                .look()
                .await?
                .items(kind)
                .find(|item| *item.key == key)
                .map(|item| item.id);
            Ok(reply(201, &json!({"ID": id})))
        }
        ("POST", [name, "update"]) => {
            let item = cluster.item(kind, name)?;
            update(
                exchange,
                &item,
                item.update(exchange.text("version"), &sent)?,
            )
            .await?;
            Ok(empty(200))
        }
        ("DELETE", [name]) => {
            front
                .services
                .change(caller, cluster.remove_item(kind, name)?)
                .await?;
            Ok(empty(204))
        }
        _ => Err(not_found("page not found".to_owned())),
    }
}

pub(crate) async fn put(
    exchange: &Exchange,
    kind: ItemKind,
    key: ItemKey,
    request: ItemRequest,
) -> Answer<()> {
    let (services, caller, query) = (
        &exchange.front.services,
        exchange.access.caller.clone(),
        dunlin_api::Empty {},
    );
    match kind {
        ItemKind::Secret => secrets::put(services, Call::new(caller, key, query, request)?).await?,
        ItemKind::Config => configs::put(services, Call::new(caller, key, query, request)?).await?,
    };
    Ok(())
}

/// `docker stack deploy` sends the content again each time.
async fn update(exchange: &Exchange, item: &ListedItem<'_>, request: ItemRequest) -> Answer<()> {
    let (services, kind, key) = (&exchange.front.services, item.kind, item.key.clone());
    let is_same = match kind {
        _ if request.value.is_empty() => true,
        ItemKind::Config => item.show()["Spec"]["Data"].text() == request.value,
        // A node without the secret's key cannot compare.
        ItemKind::Secret
            if !services
                .engine
                .ask(move |engine| engine.opens(&key))
                .await? =>
        {
            return put(exchange, kind, item.key.clone(), request).await;
        }
        ItemKind::Secret => {
            let call = Call::new(
                exchange.access.caller.clone(),
                item.key.clone(),
                dunlin_api::Empty {},
                request.clone(),
            )?;
            !dunlin_services::items::plan_secret(services, call)
                .await?
                .changed
        }
    };
    if !is_same {
        return Err(invalid(format!("Data: only updates to Labels are allowed; use another name, or `dunlin {kind} update {}`", item.key)).into());
    }
    services
        .change(&exchange.access.caller, item.relabel(request))
        .await
        .map(drop)
}
