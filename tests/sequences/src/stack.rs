//! The requests that Docker's client makes for its commands. Sequences on real daemons deploy with the client itself.

use serde_json::{Value, json};

use crate::cluster::{Cluster, Connection, Said, http, items, text};
use crate::file::File;
use crate::fronts::look;
use crate::rules::Seen;

/// Follows the refusal of one request among several, and precedes what that request has changed.
pub(crate) const CHANGED: &str = "; the refused request has changed: ";
const STACK: &str = "com.docker.stack.namespace";

async fn send(cluster: &impl Cluster, method: &str, path: &str, body: &Value) -> Said<Value> {
    http(cluster.docker().await, method, path, body.to_string()).await
}

async fn get(cluster: &impl Cluster, path: &str) -> Said<Value> {
    http(cluster.docker().await, "GET", path, "").await
}

async fn parts(cluster: &impl Cluster, kind: &str, stack: &str) -> Said<Vec<Value>> {
    let filters =
        dunlin_api::routes::escape(&json!({"label": [format!("{STACK}={stack}")]}).to_string());
    Ok(items(&get(cluster, &format!("/{kind}?filters={filters}")).await?).to_vec())
}

fn path_of(kind: &str, part: &Value) -> String {
    format!("/{kind}/{}", text(part.get("ID").unwrap_or(&part["Id"])))
}

/// Edits the specification of the object at `path`. `query` follows the version.
pub(crate) async fn update(
    cluster: &impl Cluster,
    path: &str,
    query: &str,
    edit: impl FnOnce(&mut Value),
) -> Said {
    let mut known = get(cluster, path).await?;
    edit(&mut known["Spec"]);
    let path = format!("{path}/update?version={}{query}", known["Version"]["Index"]);
    Ok(send(cluster, "POST", &path, &known["Spec"]).await?["Warnings"].to_string())
}

async fn put(cluster: &impl Cluster, kind: &str, spec: Value) -> Said {
    let path = format!("/{kind}/{}", text(&spec["Name"]));
    match get(cluster, &path).await {
        Ok(_) => update(cluster, &path, "", |known| *known = spec).await,
        Err(_) => Ok(
            send(cluster, "POST", &format!("/{kind}/create"), &spec).await?["Warnings"].to_string(),
        ),
    }
}

pub(crate) async fn remove(cluster: &impl Cluster, stack: &str) -> Said {
    let mut all = Vec::new();
    for kind in ["services", "secrets", "configs", "networks"] {
        all.extend(
            parts(cluster, kind, stack)
                .await?
                .into_iter()
                .map(|part| (kind, part)),
        );
    }
    // Like the client, on one connection: that makes them one removal.
    let mut connection = Connection::open(cluster.docker().await).await?;
    for (kind, part) in all {
        connection.send("DELETE", &path_of(kind, &part), "").await?;
    }
    Ok(String::new())
}

pub(crate) async fn deploy(cluster: &impl Cluster, file: &File, prune: bool) -> Said {
    let (compose, labels) = (file.compose(), json!({STACK: file.project}));
    let services = compose["services"].as_object().into_iter().flatten();
    let specs: Vec<_> = services
        .map(|(name, service)| specification(file, name, service))
        .collect();
    for known in parts(cluster, "services", &file.project).await? {
        if prune
            && specs
                .iter()
                .all(|spec| spec["Name"] != known["Spec"]["Name"])
        {
            http(
                cluster.docker().await,
                "DELETE",
                &path_of("services", &known),
                "",
            )
            .await?;
        }
    }
    let network = file.prefixed("default");
    if parts(cluster, "networks", &file.project)
        .await?
        .iter()
        .all(|known| known["Name"] != network)
    {
        send(
            cluster,
            "POST",
            "/networks/create",
            &json!({"Name": network, "Driver": "overlay", "Labels": labels}),
        )
        .await?;
    }
    if file.has_secret {
        let value = data_encoding::BASE64.encode(file.texts()[1].1.as_bytes());
        put(
            cluster,
            "secrets",
            json!({"Name": file.prefixed("password"), "Labels": labels, "Data": value}),
        )
        .await?;
    }
    let mut said = String::new();
    for spec in specs {
        let before = Seen::of_services(look(cluster).await);
        match put(cluster, "services", spec).await {
            Ok(warnings) => said += &warnings,
            Err(error) => {
                let changes = before.differences(&Seen::of_services(look(cluster).await));
                return Err(format!("{error}{CHANGED}{}", changes.join("\n")));
            }
        }
    }
    Ok(said)
}

fn specification(file: &File, name: &str, service: &Value) -> Value {
    let (deploy, own) = (&service["deploy"], json!({STACK: file.project}));
    let mut labels = deploy["labels"].clone();
    labels[STACK] = json!(file.project);
    labels["com.docker.stack.image"] = service["image"].clone();
    let mounts = items(&service["volumes"])
        .iter()
        .filter_map(|mount| text(mount).split_once(':'));
    let mounts: Value = mounts.map(|(source, target)| {
        let (target, is_read_only) = (target.trim_end_matches(":ro"), target.ends_with(":ro"));
        json!({"Type": "volume", "Source": file.prefixed(source), "Target": target, "ReadOnly": is_read_only, "VolumeOptions": {"Labels": own}})
    }).collect();
    let secrets: Value = items(&service["secrets"]).iter().map(|secret| {
        json!({"SecretName": file.prefixed(text(secret)), "File": {"Name": secret, "UID": "0", "GID": "0", "Mode": 0o444}})
    }).collect();
    let mode = match deploy["mode"] == "global" {
        true => json!({"Global": {}}),
        false => json!({"Replicated": {"Replicas": deploy["replicas"]}}),
    };
    json!({
        "Name": file.prefixed(name), "Labels": labels, "Mode": mode, "EndpointSpec": {},
        "UpdateConfig": deploy.get("update_config").map(|config| json!({"Parallelism": 1, "Order": config["order"]})),
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": service["image"], "Labels": own, "Args": service["command"], "StopGracePeriod": 0,
                "Env": [format!("VERSION={}", file.version)], "Mounts": mounts, "Secrets": secrets,
            },
            "Placement": {"MaxReplicas": deploy["placement"]["max_replicas_per_node"]},
            "Networks": [{"Target": file.prefixed("default"), "Aliases": [name]}],
        },
    })
}
