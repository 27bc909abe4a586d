//! The steps of `dunlin deploy`, which decides on the user's machine and stores secrets before the services.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dunlin_api::op;
use dunlin_compose::{Asked, Packed, PackedFiles, Project, ProjectItem, RegularFile};
use dunlin_deploy::{Facts, OnDisk, Options, Undecided, decide};
use dunlin_images::operations::look_up_all;
use dunlin_services::{items, replace};
use serde_json::json;

use super::Memory;
use crate::cluster::{Said, text_of};
use crate::file::{File, Kind};
use crate::fronts::{call, look, notes};

fn read(file: &File) -> Said<Project> {
    let mut files = PackedFiles::new("/project");
    for (name, text) in file.texts() {
        files.insert(
            Path::new(name),
            Packed::File(RegularFile {
                mode: 0o644,
                uid: 0,
                gid: 0,
                bytes: text.into(),
            }),
        );
    }
    let (paths, asked) = (
        [PathBuf::from("compose.yaml")],
        Asked {
            project: Some(&file.project),
            ..Asked::default()
        },
    );
    let project = match file.kind {
        Kind::Pod => dunlin_kubernetes::load(&files, &paths, &asked, &[]),
        _ => dunlin_compose::load_from(&files, &paths, &asked, &BTreeMap::new()),
    };
    project.map_err(|faults| faults[0].to_string())
}

fn facts(project: &Project) -> Facts {
    let mounts = project.services.iter().flat_map(|one| &one.spec.volumes);
    let paths = mounts.filter(|mount| mount.is_bind()).map(|mount| {
        let found = match Path::new(&mount.source).is_dir() {
            true => OnDisk::Folder,
            false => OnDisk::LargeFile,
        };
        (mount.source.clone(), found)
    });
    Facts {
        is_node: true,
        paths: paths.collect(),
        ..Facts::default()
    }
}

async fn put(cluster: &Memory, secret: &ProjectItem) -> Said {
    let request =
        json!({"value": data_encoding::BASE64.encode(&secret.value), "labels": secret.labels});
    if secret.kind == dunlin_state::model::ItemKind::Config {
        let put = call::<op::PutConfig>(
            cluster,
            items::configs::put,
            &secret.key.to_string(),
            request,
        )
        .await;
        return put.map(notes);
    }
    call::<op::PutSecret>(
        cluster,
        items::secrets::put,
        &secret.key.to_string(),
        request,
    )
    .await
    .map(notes)
}

pub(super) async fn deploy(cluster: &Memory, file: &File, accept: &[&str]) -> Said {
    let (project, snapshot) = (read(file)?, look(cluster).await);
    let mut facts = facts(&project);
    let options = Options {
        is_named: true,
        remove_orphans: true,
        ..Options::default()
    };
    let mut has_items = false;
    let deployment = loop {
        match decide(&project, &options, &facts, &snapshot) {
            Ok(deployment) if deployment.project.items.is_empty() || has_items => {
                break deployment;
            }
            Ok(deployment) => {
                has_items = true;
                for secret in &deployment.project.items {
                    put(cluster, secret).await?;
                }
                facts.sealed.extend(
                    look(cluster)
                        .await
                        .secrets
                        .into_iter()
                        .map(|secret| (secret.name, secret.content)),
                );
            }
            Err(Undecided::Images(lookup)) => {
                let answers = look_up_all(
                    &cluster.services.images,
                    &lookup.namespace,
                    lookup.questions.clone(),
                )
                .await
                .map_err(text_of)?;
                facts.images.extend(
                    lookup
                        .questions
                        .into_iter()
                        .zip(answers.into_iter().map(Some)),
                );
            }
            Err(other) => return Err(format!("{other:?}")),
        }
    };
    let mut request = json!({"deploy": deployment.request, "stops": deployment.stops, "copies": deployment.copies, "orphans": deployment.orphans});
    request["deploy"]["accept"] = json!(accept.join(","));
    let report = call::<op::Replace>(cluster, replace::replace, "", request).await?;
    if let Some(files) = &deployment.files {
        put(cluster, files).await?;
    }
    Ok(notes(report))
}
