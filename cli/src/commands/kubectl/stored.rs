//! Lists and deletes the objects that exist only among the stored ones of their projects.

use std::collections::BTreeSet;

use dunlin_api::{Exit, ProjectKey, SnapshotQuery};
use dunlin_kubernetes::Given;
use serde::Serialize;

use crate::commands::deploy::objects;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};
use crate::progress::WaitArgs;

#[derive(Serialize)]
pub(super) struct Object {
    pub(super) namespace: String,
    pub(super) name: String,
    project: String,
    manifest: String,
}

/// The objects of a kind, and the projects whose objects the user or the node cannot read.
pub(super) async fn find(
    kind: &str,
    context: &Context,
) -> Result<(Vec<Object>, Vec<ProjectKey>), Failure> {
    let snapshot = context.client.snapshot(&SnapshotQuery::default()).await?;
    let services = snapshot
        .services
        .iter()
        .filter(|known| known.spec.is_of_kubernetes());
    let mut projects = BTreeSet::from_iter(
        services.filter_map(|known| ProjectKey::of(&known.service, known.project())),
    );
    projects.extend(snapshot.secrets.iter().filter_map(objects::project_of));
    projects.retain(|project| {
        context
            .namespace
            .iter()
            .all(|own| *own == project.namespace)
    });
    let (mut found, mut unreadable) = (Vec::new(), Vec::new());
    for project in projects {
        let given = Given::nothing(&project.name, &project.namespace);
        let Some(stored) = objects::stored(&given, context).await? else {
            unreadable.push(project);
            continue;
        };
        found.extend(
            stored
                .of_kind(kind)
                .into_iter()
                .map(|(name, manifest)| Object {
                    namespace: project.namespace.clone(),
                    name,
                    project: project.name.clone(),
                    manifest,
                }),
        );
    }
    Ok((found, unreadable))
}

/// All objects of a kind, or else those of these names, each of which must exist.
async fn named(kind: &str, names: &[String], context: &Context) -> Result<Vec<Object>, Failure> {
    let (mut found, unreadable) = find(kind, context).await?;
    found.retain(|object| names.is_empty() || names.contains(&object.name));
    let missing = names
        .iter()
        .find(|name| found.iter().all(|object| object.name != **name));
    if let Some(project) = unreadable
        .first()
        .filter(|_| names.is_empty() || missing.is_some())
    {
        return Err(Failure::Refused {
            message: format!("the stored objects of {project} cannot be read here"),
            hint: Some("that takes a role which may deploy there and read variables".to_owned()),
        });
    }
    match (missing, &context.namespace) {
        (None, _) => Ok(found),
        (Some(name), None) => Err(Failure::usage(format!(
            "there is no stored {kind} '{name}'"
        ))),
        (Some(name), Some(namespace)) => Err(Failure::usage(format!(
            "the namespace '{namespace}' has no stored {kind} '{name}'"
        ))),
    }
}

pub(super) async fn get(
    kind: &str,
    names: &[String],
    context: &mut Context,
) -> Result<Exit, Failure> {
    let found = named(kind, names, context).await?;
    if context.json {
        context.out.json(&found)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["NAMESPACE", "NAME", "PROJECT"]);
    for object in found {
        table.row([object.namespace, object.name, object.project].map(Cell::from));
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

pub(super) async fn describe(
    kind: &str,
    names: &[String],
    context: &mut Context,
) -> Result<Exit, Failure> {
    for object in named(kind, names, context).await? {
        object
            .manifest
            .lines()
            .try_for_each(|line| context.out.line(line))?;
    }
    Ok(Exit::Ok)
}

pub(super) async fn delete(
    kind: &str,
    names: &[String],
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if names.is_empty() {
        return Err(Failure::usage(format!("name the {kind} to delete")));
    }
    let mut exit = Exit::Ok;
    for object in named(kind, names, context).await? {
        let given = Given::named(&object.project, &object.namespace, kind, &object.name);
        let ended = Box::pin(objects::delete(&given, wait, context)).await?;
        exit = ended.filter(|ended| *ended != Exit::Ok).unwrap_or(exit);
        if !context.json {
            context
                .out
                .line(format!("removed {kind} {}", object.name))?;
        }
    }
    Ok(exit)
}
