//! Prunes and removals that spare what services need.
//!
//! An engine's own prune would delete the files of stopped replicas, and its filters cannot exclude both Dunlin's
//! objects and a user's. So the front removes objects one by one, never by force.

use std::collections::BTreeSet;

use dunlin_base::Answer;
use dunlin_base::clock::wall_millis;
use dunlin_base::handle::Unanswered;
use dunlin_swarm::{Filters, Json, conflict, is_managed};
use serde_json::{Value, json};

use crate::engine::{broken, encode, entries, filtered};
use crate::exchange::{Exchange, Reply, ok};
use crate::{Docker, networks, volumes};

/// The version of the API from which named volumes stay unless `all` is set.
const KEEPS_NAMED_VOLUMES: u32 = 42;

pub(crate) async fn prune(exchange: &mut Exchange, kind: &str) -> Answer<Reply> {
    exchange.check_engine().await?;
    let (front, filters, cluster) = (&exchange.front, exchange.filters()?, exchange.look().await?);
    filters.allow(match kind {
        "images" => &["label", "label!", "until", "dangling"],
        "volumes" => &["label", "label!", "all"],
        _ => &["label", "label!", "until"],
    })?;
    let (field, name, unused) = match kind {
        "images" => return images(front, &filters).await,
        "containers" => {
            let stopped = filtered(
                "/containers/json?all=1&size=1&",
                &json!({"status": ["created", "exited"]}),
            );
            (
                "ContainersDeleted",
                "Id",
                entries(front.get(&stopped).await?),
            )
        }
        "networks" => {
            let unused = filtered("/networks?", &json!({"dangling": ["true"]}));
            let unused = entries(front.get(&unused).await?);
            ("NetworksDeleted", "Name", unused)
        }
        _ => {
            let all = filters.flag("all") == Some(true)
                || exchange.version.unwrap_or(front.about().await?.newest) < KEEPS_NAMED_VOLUMES;
            let mut unused = front.get("/system/df?type=volume").await?["Volumes"]
                .items()
                .to_vec();
            unused.retain(|one| {
                one["Driver"] == "local"
                    && one["Options"].is_blank()
                    && !volumes::is_needed(&exchange.front, &cluster, one)
            });
            unused.retain(|one| all || one["Labels"]["com.docker.volume.anonymous"].is_string());
            ("VolumesDeleted", "Name", unused)
        }
    };
    let (mut deleted, mut bytes) = (BTreeSet::new(), 0);
    for entry in unused {
        let path = encode(&format!(
            "/{kind}/{}",
            entry["Id"].as_str().unwrap_or(entry[name].text())
        ));
        let is_free = !is_managed(&entry["Labels"])
            && entry["Scope"] != "swarm"
            && entry["ConfigOnly"] != true;
        if is_free
            && filters.prunes(&entry, cluster.now)?
            && front.call("DELETE", &path, None).await.is_ok()
            && entry["Labels"][networks::GUESTS].is_null()
        {
            deleted.insert(entry[name].text().to_owned());
            bytes += entry["SizeRw"].number() + entry["UsageData"]["Size"].number();
        }
    }
    if kind == "networks" {
        for overlay in cluster.overlays().into_values() {
            if filters.prunes(&overlay.show(), cluster.now)?
                && networks::remove(exchange, &overlay).await.is_ok()
            {
                deleted.insert(overlay.name);
            }
        }
    }
    ok(json!({field: deleted, "SpaceReclaimed": bytes}))
}

/// The ids of the images of services, and of the revisions that they can roll back to.
async fn needed_images(front: &Docker) -> Answer<BTreeSet<String>> {
    let names = dunlin_images::stored::needed(&front.services.engine)
        .await
        .ok_or(Unanswered::Busy)?;
    let stored = front
        .services
        .runtimes
        .stored_images(&names, wall_millis())
        .await
        .map_err(broken)?;
    Ok(stored
        .into_iter()
        .filter(|image| image.needed)
        .map(|image| image.id)
        .collect())
}

fn tags(image: &Value) -> Vec<String> {
    image["RepoTags"]
        .texts()
        .into_iter()
        .filter(|tag| tag != "<none>:<none>")
        .collect()
}

async fn images(front: &Docker, filters: &Filters) -> Answer<Reply> {
    let size =
        async || Answer::Ok(front.get("/system/df?type=image").await?["LayersSize"].number());
    let (before, images) = (size().await?, entries(front.get("/images/json").await?));
    let mut kept = needed_images(front).await?;
    kept.extend(
        entries(front.get("/containers/json?all=1").await?)
            .iter()
            .map(|user| user["ImageID"].text().to_owned()),
    );
    let mut deleted = Vec::new();
    for image in images {
        let (id, tags) = (image["Id"].text().to_owned(), tags(&image));
        if kept.contains(&id)
            || !(tags.is_empty() || filters.flag("dangling") == Some(false))
            || !filters.prunes(&image, wall_millis())?
        {
            continue;
        }
        for name in tags.into_iter().chain([id]) {
            deleted.extend(entries(
                front
                    .call("DELETE", &encode(&format!("/images/{name}")), None)
                    .await
                    .unwrap_or_default(),
            ));
        }
    }
    let after = size().await?;
    ok(json!({"ImagesDeleted": deleted, "SpaceReclaimed": before.saturating_sub(after)}))
}

pub(crate) async fn remove_image(exchange: &mut Exchange, name: &[&str]) -> Answer<Reply> {
    let name = name.join("/");
    if let Some(image) = exchange.local(&format!("/images/{name}/json")).await? {
        let id = image["Id"].text();
        let only_untags = tags(&image).len() > 1
            && !id
                .trim_start_matches("sha256:")
                .starts_with(name.trim_start_matches("sha256:"));
        if !only_untags && needed_images(&exchange.front).await?.contains(id) {
            return Err(conflict(format!(
                "image {name} is in use by a service, or by a revision that it can roll back to"
            ))
            .into());
        }
    }
    exchange.pass().await
}
