//! The user's commands, as calls of operations.

use dunlin_api::routes::Target;
use dunlin_api::{Operation, Snapshot, op};
use dunlin_base::{Answer, Call};
use dunlin_data::operations::undo;
use dunlin_deploy::ProjectParts;
use dunlin_services::projects::{rollback, stored};
use dunlin_services::{Services, rollouts, services, snapshot, teardown, update};
use serde_json::{Value, json};

use crate::cluster::{Cluster, Said, archive, typed};
use crate::file::File;
use crate::stack;
use crate::steps::{Act, Front};

/// Calls an operation. `input` has the fields of its body or its query.
pub(crate) async fn call<O: Operation>(
    cluster: &impl Cluster,
    function: impl AsyncFn(&Services, Call<O>) -> Answer<O::Response>,
    target: &str,
    input: Value,
) -> Said<O::Response> {
    cluster
        .call(
            function,
            self::target::<O>(target),
            typed(input.clone()),
            typed(input),
        )
        .await
}

pub(crate) fn target<O: Operation>(path: &str) -> O::Target {
    let (first, second) = path.split_once('/').unwrap_or((path, ""));
    O::Target::parse([first, second, ""]).expect("the target is valid")
}

/// The operations that `dunlin status` lists as unfinished.
pub(crate) async fn unfinished(cluster: &impl Cluster) -> Vec<String> {
    let status = call::<op::Status>(cluster, services::status, "", json!({})).await;
    status
        .expect("the node answers")
        .operations
        .into_iter()
        .map(|one| one.title)
        .collect()
}

pub(crate) fn notes(answer: impl serde::Serialize) -> String {
    json!(answer)["notes"].to_string()
}

pub(crate) async fn look(cluster: &impl Cluster) -> Snapshot {
    call::<op::Snapshot>(cluster, snapshot::show, "", json!({}))
        .await
        .expect("the first node answers")
}

pub(crate) async fn deploy(
    cluster: &impl Cluster,
    front: Front,
    file: &File,
    accept: &[&str],
) -> Said {
    let (project, texts) = (&file.project, file.texts());
    let history =
        call::<op::ProjectVersions>(cluster, stored::history, &file.key(project), json!({})).await;
    match (front, history) {
        (Front::Command, _) => cluster.deploy(file, accept).await,
        (Front::Stack { prune }, _) => {
            let file = File {
                accept: accept.join(","),
                ..file.clone()
            };
            cluster.deploy_stack(&file, prune).await
        }
        (Front::Panel, Ok(history)) => {
            // Docker's client stores no files, so the user enters them all.
            let edited = if history.versions.is_empty() {
                &texts[..]
            } else {
                &texts[..1]
            };
            let edit = json!({
                "project": project, "basis": history.basis, "files": Value::from_iter(edited.to_vec()),
                "remove_orphans": true, "accept": accept.join(","),
            });
            call::<op::EditProject>(cluster, stored::edit, "", edit)
                .await
                .map(notes)
        }
        (Front::Api | Front::Panel, _) => {
            let query = json!({"project_name": project, "remove_orphans": true, "accept": accept.join(",")});
            cluster.post_project(typed(query), archive(&texts)).await
        }
    }
}

/// Returns the notes of all deploys.
pub(crate) async fn apply_singly(cluster: &impl Cluster, file: &File, first: usize) -> Said {
    let (mut objects, mut notes) = (file.objects(), String::new());
    objects.rotate_left(first);
    // The first rotation applies them all at the same time.
    for together in objects.chunks(if first == 0 { objects.len() } else { 1 }) {
        let applies = together.iter().map(|object| {
            cluster.post_project(
                typed(json!({"project_name": file.project})),
                archive(&[("compose.yaml", object.clone())]),
            )
        });
        for said in futures::future::join_all(applies).await {
            notes += &said?;
        }
    }
    Ok(notes)
}

pub(crate) async fn act(
    cluster: &impl Cluster,
    file: &File,
    name: &str,
    act: Act,
    accept: &[&str],
) -> Said {
    let (key, path) = (
        &file.key(name),
        &format!("/services/{}", file.prefixed(name)),
    );
    let accept = accept.join(",");
    let change = async |change: Value| {
        call::<op::Update>(
            cluster,
            update::update,
            "",
            json!({"services": [key], "change": change, "accept": accept}),
        )
        .await
        .map(notes)
    };
    match act {
        Act::Stop => call::<op::Stop>(cluster, services::stop, key, json!({}))
            .await
            .map(notes),
        Act::Start => call::<op::Start>(cluster, services::start, key, json!({}))
            .await
            .map(notes),
        Act::Scale(replicas) => {
            call::<op::Scale>(cluster, services::scale, key, json!({"replicas": replicas}))
                .await
                .map(notes)
        }
        Act::Restart => change(json!({"restart": {"pull": false}})).await,
        Act::RollBack => call::<op::Steer>(
            cluster,
            rollouts::steer,
            key,
            json!({"step": "rollback", "accept": accept}),
        )
        .await
        .map(notes),
        Act::RollBackToFirst => {
            let list = call::<op::Revisions>(cluster, rollouts::revisions, key, json!({})).await?;
            change(json!({"revision": list.revisions.last().map(|entry| &entry.revision)})).await
        }
        Act::Remove => call::<op::Remove>(cluster, services::remove, key, json!({}))
            .await
            .map(notes),
        Act::Push(content) => {
            cluster.push(&file.project, content).await?;
            cluster.poll(key).await
        }
        Act::Poll => cluster.poll(key).await,
        Act::DockerScale(replicas) => {
            stack::update(cluster, path, "", |spec| {
                spec["Mode"]["Replicated"] = json!({"Replicas": replicas})
            })
            .await
        }
        Act::DockerLabel => {
            stack::update(cluster, path, "", |spec| {
                spec["Labels"]["team"] = json!("blue")
            })
            .await
        }
        Act::DockerRollBack => stack::update(cluster, path, "&rollback=previous", |_| ()).await,
    }
}

pub(crate) async fn down(cluster: &impl Cluster, project: &str) -> Said {
    let (known, list) = (
        look(cluster).await,
        call::<op::Services>(cluster, services::list, "", json!({})).await?,
    );
    let parts = ProjectParts::find(
        project,
        &[project.to_owned()],
        &list.services,
        [&known.secrets, &known.configs],
        &[],
    );
    let request = json!({"services": parts.services, "secrets": parts.secrets, "configs": parts.configs, "remove": true});
    call::<op::Teardown>(cluster, teardown::teardown, "", request)
        .await
        .map(notes)
}

pub(crate) async fn undo(cluster: &impl Cluster, project: &str, accept: &[&str]) -> Said {
    call::<op::Undo>(
        cluster,
        async |node, call| undo::undo(&node.data, call).await,
        "",
        json!({"name": project, "accept": accept.join(",")}),
    )
    .await
    .map(notes)
}

pub(crate) async fn roll_back_project(
    cluster: &impl Cluster,
    file: &File,
    accept: &[&str],
) -> Said {
    call::<op::RollBackProject>(
        cluster,
        rollback::roll_back,
        &file.key(&file.project),
        json!({"accept": accept.join(",")}),
    )
    .await
    .map(notes)
}
