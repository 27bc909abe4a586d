//! Overlay networks beside the engine's own.
//!
//! A plain container that joins an overlay gets a bridge of the same name on this node, and this node's DNS server,
//! which answers it as a member. It reaches services at their virtual addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_api::ErrorCode;
use dunlin_base::{Answer, Failure};
use dunlin_state::model::{ItemKind, Networks};
use dunlin_swarm::{Cluster, Json, Overlay, Overlays, conflict, find_overlay, invalid, is_managed};
use serde_json::{Value, json};

use crate::engine::{entries, filtered, optional};
use crate::exchange::{Exchange, Reply, empty, not_found, ok, reply};
use crate::{Docker, objects};

/// The label of such a bridge, with the overlay's full name.
pub(crate) const GUESTS: &str = "dunlin.overlay";

/// Whether an engine's network is shown as it is. The overlays of a swarm that the engine is still in are not.
fn is_plain(network: &Value, overlays: &Overlays) -> bool {
    let labels = &network["Labels"];
    network["Scope"] != "swarm"
        && !is_managed(labels)
        && !overlays.contains_key(labels[GUESTS].text())
}

/// The overlay that a name means, unless the engine has a network of its own by that name.
async fn resolve<'a>(
    exchange: &Exchange,
    overlays: &'a Overlays,
    name: &str,
) -> Answer<(Option<&'a Overlay>, Option<Value>)> {
    let scope = exchange.text("scope");
    let overlay =
        optional(find_overlay(overlays, name))?.filter(|_| ["", "swarm"].contains(&scope));
    if scope == "swarm" {
        return Ok((overlay, None));
    }
    let local = exchange.local(&format!("/networks/{name}")).await?;
    let is_hidden = |overlay: &&Overlay| {
        local.as_ref().is_some_and(|local| {
            is_plain(local, overlays) && (local["Name"] == name || overlay.name != name)
        })
    };
    Ok((overlay.filter(|overlay| !is_hidden(overlay)), local))
}

pub(crate) async fn answer(exchange: &mut Exchange, method: &str, rest: &[&str]) -> Answer<Reply> {
    let cluster = exchange.look().await?;
    let overlays = cluster.overlays();
    let (name, verb) = match (method, rest) {
        ("POST", ["create"]) => return create(exchange).await,
        (_, [name, verb @ ..]) => (*name, verb),
        (_, []) => {
            let (own, mut list) = (
                cluster.list_overlays(&exchange.filters()?)?,
                entries(exchange.local_part().await?),
            );
            list.retain(|network| is_plain(network, &overlays));
            return ok([list, own].concat());
        }
    };
    let (overlay, local) = resolve(exchange, &overlays, name).await?;
    match (method, verb, overlay, local) {
        ("GET", [], Some(overlay), _) => {
            let mut shown = overlay.show();
            if let Some(mut bridge) = bridge_of(exchange, overlay).await? {
                shown["Containers"] = bridge["Containers"].take();
            }
            ok(shown)
        }
        ("DELETE", [], Some(overlay), _) => remove(exchange, overlay).await.map(|()| empty(204)),
        // `docker stack rm` has just removed the services with which the network went.
        ("DELETE", [], None, None) if Overlay::is_implied(name) => Ok(empty(204)),
        (.., None, None) => Err(not_found(format!("network {name} not found"))),
        (.., None, Some(local)) if local["Scope"] == "swarm" => {
            Err(not_found(format!("network {name} not found")))
        }
        ("POST" | "DELETE", _, None, Some(local)) if is_managed(&local["Labels"]) => {
            Err(conflict(format!("network {name} is a bridge of Dunlin's replicas")).into())
        }
        ("POST", [verb], overlay, _) => connect(exchange, &cluster, overlay, verb).await,
        _ => exchange.pass().await,
    }
}

async fn create(exchange: &mut Exchange) -> Answer<Reply> {
    let sent = exchange.json().await?;
    let field = |wanted: &str| {
        sent.pairs()
            .into_iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(wanted))
            .unwrap_or_default()
            .1
    };
    let name = field("Name");
    let taken = || conflict(format!("network with name {name} already exists")).into();
    if field("Driver") != "overlay" && field("Scope") != "swarm" {
        return match exchange
            .look()
            .await?
            .overlays()
            .values()
            .any(|overlay| overlay.name == name && overlay.record.is_some())
        {
            true => Err(taken()),
            false => exchange.pass().await,
        };
    }
    let local = exchange
        .local(&format!("/networks/{name}"))
        .await?
        .unwrap_or_default();
    if local["Name"] == name && local["Scope"] == "local" && local["Labels"][GUESTS].is_null() {
        return Err(taken());
    }
    let _turn = exchange.front.writing.lock().await;
    let (key, request) = exchange.look().await?.create_overlay(&sent)?;
    objects::put(exchange, ItemKind::Config, key, request).await?;
    let overlays = exchange.look().await?.overlays();
    Ok(reply(
        201,
        &json!({"Id": find_overlay(&overlays, &name)?.id, "Warning": ""}),
    ))
}

async fn bridge_of(exchange: &Exchange, overlay: &Overlay) -> Answer<Option<Value>> {
    let found = exchange
        .local(&format!("/networks/{}", overlay.name))
        .await?;
    Ok(found.filter(|bridge| bridge["Labels"][GUESTS] == overlay.full))
}

pub(crate) async fn remove(exchange: &Exchange, overlay: &Overlay) -> Answer<()> {
    let command = overlay.remove()?;
    if let Some(bridge) = bridge_of(exchange, overlay).await? {
        exchange
            .front
            .call(
                "DELETE",
                &format!("/networks/{}", bridge["Id"].text()),
                None,
            )
            .await?;
        note_guests(&exchange.front).await;
    }
    exchange
        .front
        .services
        .change(&exchange.access.caller, command)
        .await
        .map(drop)
}

async fn connect(
    exchange: &mut Exchange,
    cluster: &Cluster,
    overlay: Option<&Overlay>,
    verb: &str,
) -> Answer<Reply> {
    exchange.check_engine().await?;
    let sent = exchange.json().await?;
    let name = sent["Container"].text();
    let found = exchange
        .local(&format!("/containers/{name}/json"))
        .await
        .ok()
        .flatten();
    let is_replica = || {
        cluster
            .replica(&Vec::from_iter(cluster.services()), name)
            .is_ok()
    };
    if found
        .as_ref()
        .map_or_else(is_replica, |found| is_managed(&found["Config"]["Labels"]))
    {
        return Err(conflict(format!("container {name} is a task: `docker service update` changes the networks of its service")).into());
    }
    if let Some(overlay) = overlay {
        if let Some(found) = found.filter(|_| verb == "connect") {
            open_bridge(exchange, overlay, &sent["EndpointConfig"]).await?;
            if found["HostConfig"]["Dns"][0].as_str()
                != resolver(&exchange.front).map(|(address, _)| address)
            {
                return Err(conflict(format!("container {name} could not resolve the names of services; create it with --network {}", overlay.name)).into());
            }
        }
        exchange.path = format!("/networks/{}/{verb}", overlay.name);
    }
    let reply = exchange.pass().await?;
    note_guests(&exchange.front).await;
    Ok(reply)
}

/// The address and the suffix of this node's DNS server.
fn resolver(front: &Docker) -> Option<(&str, &str)> {
    let dns = front.services.info.dns.as_ref()?;
    Some((dns.for_replicas.as_deref()?, &dns.suffix))
}

async fn open_bridge(exchange: &Exchange, overlay: &Overlay, endpoint: &Value) -> Answer<()> {
    let (front, name) = (&exchange.front, &overlay.name);
    if !overlay.is_attachable() {
        return Err(Failure::new(
            ErrorCode::Forbidden,
            format!("network {name} not manually attachable"),
        ));
    }
    let obstacles = [
        (overlay.options.internal, "it is Internal"),
        (
            !endpoint["IPAMConfig"].is_blank(),
            "IPAMConfig cannot name its address there",
        ),
        (
            resolver(front).is_none(),
            "containers do not reach this node's DNS server",
        ),
    ];
    if let Some((_, why)) = obstacles.iter().find(|(applies, _)| *applies) {
        return Err(invalid(format!(
            "a plain container cannot join network {name}: {why}"
        ))
        .into());
    }
    let turn = front.bridging.lock().await;
    if bridge_of(exchange, overlay).await?.is_none() {
        let bridge = json!({"Name": name, "Driver": "bridge", "CheckDuplicate": true, "Labels": {GUESTS: overlay.full}});
        front
            .call("POST", "/networks/create", Some(&bridge))
            .await?;
    }
    drop(turn);
    note_guests(front).await;
    Ok(())
}

/// Edits the request that creates a plain container.
pub(crate) async fn join(exchange: &Exchange, cluster: &Cluster, sent: &mut Value) -> Answer<()> {
    const ENDS: &str = "/NetworkingConfig/EndpointsConfig";
    let mut names: BTreeSet<String> = sent
        .pointer(ENDS)
        .map(Json::pairs)
        .unwrap_or_default()
        .into_keys()
        .collect();
    names.extend(
        sent.pointer("/HostConfig/NetworkMode")
            .map(|mode| mode.text().to_owned()),
    );
    names.retain(|name| {
        !["", "default", "bridge", "host", "none"].contains(&name.as_str()) && !name.contains(':')
    });
    let overlays = if names.is_empty() {
        Overlays::new()
    } else {
        cluster.overlays()
    };
    let mut joined = Vec::new();
    for name in &names {
        let (Some(overlay), _) = resolve(exchange, &overlays, name).await? else {
            continue;
        };
        let end = sent
            .pointer_mut(ENDS)
            .and_then(Value::as_object_mut)
            .and_then(|ends| ends.remove(name));
        let mut end = end.unwrap_or_default();
        open_bridge(exchange, overlay, &end).await?;
        end.set(&["NetworkID"], "");
        sent.set(&["NetworkingConfig", "EndpointsConfig", &overlay.name], end);
        if let Some(mode) = sent
            .pointer_mut("/HostConfig/NetworkMode")
            .filter(|mode| **mode == *name)
        {
            *mode = overlay.name.as_str().into();
        }
        joined.extend(overlay.full.split('/').next());
    }
    // A container's DNS server cannot change, and Compose connects all networks but the first afterwards.
    let may_join = overlays
        .values()
        .any(|overlay| overlay.record.is_some() && overlay.is_attachable());
    let may_join = may_join && sent.pointer("/HostConfig/Dns").is_none_or(Json::is_blank);
    if let Some((address, suffix)) =
        resolver(&exchange.front).filter(|_| may_join || !joined.is_empty())
    {
        let domains = joined
            .iter()
            .filter(|owner| **owner != "*")
            .map(|namespace| format!("{namespace}.{suffix}"));
        for (field, mut first) in [
            ("Dns", vec![address.to_owned()]),
            ("DnsSearch", domains.collect()),
        ] {
            first.extend(sent["HostConfig"][field].texts());
            sent.set(&["HostConfig", field], first);
        }
    }
    Ok(())
}

/// Compose replaces a container that is not in the network of the expected id.
pub(crate) fn show_overlays(cluster: &Cluster, containers: &mut [Value]) {
    let overlays = std::cell::LazyCell::new(|| cluster.overlays());
    let plain = containers
        .iter_mut()
        .filter(|entry| !is_managed(&entry["Labels"]));
    for (name, end) in plain
        .filter_map(|entry| {
            entry
                .pointer_mut("/NetworkSettings/Networks")?
                .as_object_mut()
        })
        .flatten()
    {
        if let Some(overlay) = overlays
            .get(&format!("*/{name}"))
            .filter(|overlay| overlay.record.is_some())
        {
            end.set(&["NetworkID"], overlay.id.as_str());
        }
    }
}

/// Tells the DNS server which addresses are in which overlays.
pub(crate) async fn note_guests(front: &Docker) {
    let _turn = front.bridging.lock().await;
    let Ok(bridges) = front
        .get(&filtered("/networks?", &json!({"label": [GUESTS]})))
        .await
    else {
        return;
    };
    let overlays: BTreeMap<&str, &str> = bridges
        .items()
        .iter()
        .map(|bridge| (bridge["Name"].text(), bridge["Labels"][GUESTS].text()))
        .collect();
    let mut guests = Vec::new();
    if !overlays.is_empty() {
        let members = filtered(
            "/containers/json?",
            &json!({"network": Vec::from_iter(overlays.keys())}),
        );
        // A container with several networks may ask from any of its addresses.
        for member in entries(front.get(&members).await.unwrap_or_default()) {
            let ends = member["NetworkSettings"]["Networks"]
                .as_object()
                .into_iter()
                .flatten();
            let networks: Arc<Networks> = Arc::new(
                ends.clone()
                    .filter_map(|(name, _)| Some((*overlays.get(name.as_str())?).to_owned()))
                    .collect(),
            );
            guests.extend(ends.filter_map(|(_, end)| {
                Some((end["IPAddress"].text().parse().ok()?, Arc::clone(&networks)))
            }));
        }
    }
    for bridge in bridges.items() {
        let networks = Arc::new([bridge["Labels"][GUESTS].text().to_owned()].into());
        guests.extend(
            bridge["IPAM"]["Config"][0]["Subnet"]
                .text()
                .parse()
                .ok()
                .zip(Some(networks)),
        );
    }
    front.services.runtimes.set_guests(guests).await;
}
