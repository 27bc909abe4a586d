//! The forms and logs of git repositories.

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use dunlin_api::{
    ErrorBody, ErrorCode, GitLogQuery, NewWebhook, ProjectKey, RepositoryRequest, Right, op,
};
use dunlin_panel::{Fields, GitSettings, Notice, Outcome, project_path};

use super::actions::unknown;
use super::reader::{Answer, Posted, Reader, back, bad, html, number};

pub(super) async fn new(reader: Reader) -> Answer<impl IntoResponse> {
    reader.needs(Right::Write, "")?;
    Ok(html(
        GitSettings {
            repository: None,
            fields: Fields::default(),
            outcome: None,
        }
        .page(&reader.frame),
    ))
}

pub(super) async fn add(Posted(reader, fields): Posted) -> Response {
    let saved = async {
        save(
            &reader,
            &ProjectKey::new(fields.get("space"), fields.get("name")).map_err(bad)?,
            &fields,
            false,
        )
        .await
    }
    .await;
    saved.unwrap_or_else(|error| {
        html(
            GitSettings {
                repository: None,
                fields,
                outcome: Some(Err(error)),
            }
            .page(&reader.frame),
        )
        .into_response()
    })
}

async fn save(
    reader: &Reader,
    project: &ProjectKey,
    fields: &Fields,
    exists: bool,
) -> Result<Response, ErrorBody> {
    let [url, branch, path] =
        ["url", "branch", "path"].map(|name| Some(fields.get(name).to_owned()));
    let request = RepositoryRequest {
        existing: Some(exists),
        url,
        branch,
        path,
        every_ms: number(fields, "every", "the seconds between polls", 86_400)?
            .map(|seconds| seconds * 1_000),
        host_access: Some(fields.has("host_access")),
        token: fields.given("access_token"),
        private_key: None,
        http: Some(fields.get("http").to_owned()),
        files: Default::default(),
        preview_variables: fields.given("preview_variables"),
        previews: reader
            .frame
            .person
            .may_manage()
            .then_some(dunlin_state::model::Previews {
                branches: fields.get("previews").to_owned(),
                domain: fields.get("preview_domain").to_owned(),
                max: number(fields, "max_previews", "the most previews", 20)?
                    .map_or(5, |max| max as u32),
            }),
        variables: fields.raw("variables").to_owned(),
        unset: fields
            .below("unset:")
            .map(|(name, _)| name.to_owned())
            .collect(),
    };
    reader
        .api
        .submit::<op::SetRepository>(project, &request)
        .await?;
    Ok(back(&project_path(project)).into_response())
}

pub(super) async fn show(reader: Reader, Path(path): Path<(String, String)>) -> Answer<Response> {
    let project = reader.target(&path)?;
    page(&reader, &project, Fields::default(), None).await
}

async fn page(
    reader: &Reader,
    project: &ProjectKey,
    mut fields: Fields,
    outcome: Outcome,
) -> Answer<Response> {
    reader.needs(Right::WriteIn, &project.namespace)?;
    let all = reader
        .or_trouble(reader.api.ask::<op::Repositories>(&()).await)?
        .repositories;
    let absent = || {
        reader.trouble(ErrorBody::new(
            ErrorCode::NoSuchItem,
            format!("project '{project}' is not deployed from git"),
        ))
    };
    let known = all
        .into_iter()
        .find(|one| one.project == *project)
        .ok_or_else(absent)?;
    if fields.get("do") != "save" {
        for (name, value) in [
            ("url", &known.url),
            ("branch", &known.branch),
            ("path", &known.path),
            ("http", &known.http),
            ("previews", &known.previews.branches),
            ("preview_domain", &known.previews.domain),
            (
                "max_previews",
                &Some(known.previews.max)
                    .filter(|max| *max > 0)
                    .unwrap_or(5)
                    .to_string(),
            ),
            ("every", &(known.every_ms / 1_000).to_string()),
        ] {
            fields.set(name, value);
        }
        fields.set("host_access", if known.host_access { "on" } else { "" });
    }
    Ok(html(
        GitSettings {
            repository: Some(known),
            fields,
            outcome,
        }
        .page(&reader.frame),
    )
    .into_response())
}

pub(super) fn webhook_notice(webhook: NewWebhook) -> Notice {
    Notice::new("Enter both where the webhook is called from. The secret is shown only now.")
        .with("Address", webhook.url)
        .with("Secret", webhook.secret)
}

pub(super) async fn act(
    Path(path): Path<(String, String)>,
    Posted(reader, fields): Posted,
) -> Answer<Response> {
    let project = reader.target(&path)?;
    let outcome = match fields.get("do") {
        "save" => match save(&reader, &project, &fields, true).await {
            Ok(response) => return Ok(response),
            Err(error) => Err(error),
        },
        "webhook" => reader
            .api
            .ask::<op::RepositoryWebhook>(&project)
            .await
            .map(webhook_notice),
        "disconnect" => {
            reader.or_trouble(reader.api.ask::<op::RemoveRepository>(&project).await)?;
            return Ok(back("/projects").into_response());
        }
        other => Err(unknown(other)),
    };
    page(&reader, &project, fields, Some(outcome)).await
}

pub(super) async fn log(
    reader: Reader,
    Path((namespace, name, run)): Path<(String, String, u64)>,
) -> Answer<impl IntoResponse> {
    let project: ProjectKey = reader.target(&(namespace, name))?;
    let log = reader
        .api
        .query::<op::RepositoryLog>(
            &project,
            &GitLogQuery {
                run: Some(run),
                from: 0,
            },
        )
        .await;
    Ok(html(GitSettings::log_page(
        &reader.frame,
        &project,
        &reader.or_trouble(log)?,
    )))
}

pub(super) async fn cancel(
    Path((namespace, name, run)): Path<(String, String, u64)>,
    Posted(reader, _): Posted,
) -> Answer<impl IntoResponse> {
    let project: ProjectKey = reader.target(&(namespace, name))?;
    reader.or_trouble(
        reader
            .api
            .submit::<op::CancelDeploy>(&project, &dunlin_api::CancelRequest { run })
            .await,
    )?;
    Ok(back(&project_path(&project)))
}
