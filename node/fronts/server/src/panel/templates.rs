//! Installs a template, as a new project from the editor would be.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::IntoResponse;
use dunlin_api::{ErrorBody, ErrorCode, ProjectEdit, ProjectKey, Template, op};
use dunlin_panel::{Fields, Templates};
use dunlin_services::git::catalogue::filled_in;

use super::reader::{Answer, Posted, Reader, bad, html};

pub(super) async fn list(reader: Reader) -> Answer<impl IntoResponse> {
    let catalogue = reader.or_trouble(reader.api.ask::<op::Templates>(&()).await)?;
    Ok(html(Templates::list(&reader.frame, &catalogue)))
}

async fn find(reader: &Reader, name: &str) -> Answer<Template> {
    let all = reader
        .or_trouble(reader.api.ask::<op::Templates>(&()).await)?
        .templates;
    reader.or_trouble(
        all.into_iter()
            .find(|one| one.name == name)
            .ok_or_else(|| ErrorBody::new(ErrorCode::NoSuchItem, "there is no such template")),
    )
}

pub(super) async fn show(reader: Reader, Path(name): Path<String>) -> Answer<impl IntoResponse> {
    Ok(html(Templates::form(
        &reader.frame,
        &find(&reader, &name).await?,
        &Fields::default(),
        &None,
    )))
}

pub(super) async fn install(
    Path(name): Path<String>,
    Posted(reader, fields): Posted,
) -> Answer<impl IntoResponse> {
    let template = find(&reader, &name).await?;
    let installed = async {
        let project = ProjectKey::new(fields.get("space"), fields.get("name")).map_err(bad)?;
        let (files, generated) =
            filled_in(&template, &BTreeMap::from_iter(fields.below("variable:")))
                .map_err(|failure| failure.0)?;
        let volumes = reader.api.ask::<op::Volumes>(&()).await?.volumes;
        let left = volumes.iter().find(|one| {
            one.volume.namespace() == project.namespace
                && one.used_by.is_empty()
                && one.volume.name().starts_with(&format!("{}_", project.name))
        });
        if let Some((left, (variable, _))) = left.zip(generated.first()) {
            return Err(bad(format!(
                "the volume {} has data of an earlier project, which a new {variable} would not open; fill in the earlier value, choose another name, or remove the volume",
                left.volume
            )));
        }
        let edit = ProjectEdit {
            project: Some(project.name.clone()),
            namespace: Some(project.namespace.clone()),
            ..files
        };
        let notes = reader
            .api
            .submit::<op::EditProject>(&(), &edit)
            .await?
            .notes;
        Ok(Templates::installed(
            &reader.frame,
            &project,
            &generated,
            &notes,
        ))
    };
    Ok(html(installed.await.unwrap_or_else(|error| {
        Templates::form(&reader.frame, &template, &fields, &Some(Err(error)))
    })))
}
