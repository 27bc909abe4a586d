//! The list of projects, a project's page, and its actions.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::Path;
use axum::response::{IntoResponse, Response};
use dunlin_api::{
    ConvergenceQuery, ErrorBody, ErrorCode, LogQuery, LogRecord, Operation as _, ProjectKey,
    ProjectSummary, ServiceQuery, ServiceSummary, SyncRequest, TeardownRequest, op,
};
use dunlin_deploy::{PROJECT_LABEL, ProjectParts};
use dunlin_panel::{Fields, Notice, Project, Projects, project_path};
use dunlin_state::model::{ItemKey, ServiceKey};
use futures::future::join_all;

use super::actions::unknown;
use super::ask::{Api, item};
use super::reader::{Answer, Posted, Reader, back, bad, html};

/// The page shows the last lines of this many services, the worst first.
const LOGGED_SERVICES: usize = 8;
const LINES: usize = 25;

pub(super) async fn list(reader: Reader) -> Answer<impl IntoResponse> {
    let api = &reader.api;
    let all = tokio::try_join!(
        api.ask::<op::Projects>(&()),
        api.ask::<op::Status>(&()),
        api.ask::<op::Repositories>(&())
    );
    let (projects, status, from_git) = reader.or_trouble(all)?;
    Ok(html(
        Projects {
            projects: projects.projects,
            status,
            repositories: from_git.repositories,
        }
        .page(&reader.frame),
    ))
}

pub(super) async fn show(
    reader: Reader,
    Path(path): Path<(String, String)>,
) -> Answer<impl IntoResponse> {
    let project = reader.target(&path)?;
    let mut screen = reader.or_trouble(gather(&reader.api, project).await)?;
    let each = Vec::from_iter(
        screen
            .verdicts
            .iter()
            .take(LOGGED_SERVICES)
            .map(|verdict| last_lines(&reader, &verdict.service)),
    );
    screen.logs = join_all(each).await.concat();
    screen.logs.sort_by_key(|(_, record)| written_at(record));
    Ok(html(screen.page(&reader.frame)))
}

fn written_at(record: &LogRecord) -> u64 {
    if let LogRecord::Line { at, .. } = record {
        *at
    } else {
        0
    }
}

async fn last_lines(reader: &Reader, service: &ServiceKey) -> Vec<(String, LogRecord)> {
    let path = op::Logs::path(
        service,
        &LogQuery {
            tail: Some(LINES as u32),
            previous: true,
            ..LogQuery::default()
        },
    );
    // The state of a rollout must not wait for the logs of a lost node.
    let mut patience = reader.patience(Duration::from_secs(1));
    patience.wait = patience.wait.min(Duration::from_millis(500));
    let mut lines: Vec<LogRecord> = reader.api.lines_kept(&path, &path, patience).await;
    lines.sort_by_key(written_at);
    lines
        .drain(lines.len().saturating_sub(LINES)..)
        .map(|line| (service.name().to_owned(), line))
        .collect()
}

async fn services(api: &Api, project: &ProjectKey) -> Result<Vec<ServiceSummary>, ErrorBody> {
    let mut services = api
        .query::<op::Services>(&(), &ServiceQuery::within(Some(project.namespace.clone())))
        .await?
        .services;
    services.retain(|service| service.project.as_ref() == Some(&project.name));
    Ok(services)
}

async fn gather(api: &Api, project: ProjectKey) -> Result<Project, ErrorBody> {
    let services = services(api, &project).await?;
    let mut previews = api.ask::<op::Repositories>(&()).await?.repositories;
    let repository = previews.iter().find(|one| one.project == project).cloned();
    previews.retain(|one| one.preview_of.as_ref() == Some(&project));
    if services.is_empty() {
        let summary = api
            .ask::<op::Projects>(&())
            .await?
            .projects
            .into_iter()
            .find(|one| one.project == project);
        let summary = summary.ok_or_else(|| {
            ErrorBody::new(
                ErrorCode::NoSuchService,
                format!("there is no project '{project}'"),
            )
        })?;
        return Ok(Project {
            summary,
            previews,
            repository,
            ..Project::default()
        });
    }
    let own = Vec::from_iter(services.iter().map(|service| service.service.clone()));
    let within = ConvergenceQuery {
        namespace: Some(project.namespace.clone()),
        service: None,
    };
    let (history, mut status, progress, routes, mut volumes) = tokio::try_join!(
        api.ask::<op::ProjectVersions>(&project),
        api.query::<op::Status>(&(), &within),
        api.query::<op::Convergence>(&(), &within),
        api.ask::<op::Routing>(&()),
        api.ask::<op::Volumes>(&()),
    )?;
    status
        .services
        .retain(|verdict| own.contains(&verdict.service));
    volumes.volumes.retain(|volume| {
        volume
            .used_by
            .iter()
            .any(|user| own.contains(user) || own.contains(&user.template()))
    });
    let mut screen = Project {
        summary: ProjectSummary {
            project,
            services: own,
            removed_at: None,
        },
        history,
        services,
        verdicts: status.services,
        progress: progress.services,
        routes: routes.http_proxy.unwrap_or_default().hosts,
        volumes: volumes.volumes,
        previews,
        repository,
        ..Project::default()
    };
    inspect(api, &mut screen).await?;
    Ok(screen)
}

/// Adds backup schedules and external secrets.
async fn inspect(api: &Api, screen: &mut Project) -> Result<(), ErrorBody> {
    let secrets = api.ask::<op::Secrets>(&()).await?;
    let mut external = BTreeSet::new();
    let is_defined = |key: &ItemKey| {
        secrets
            .items
            .iter()
            .any(|secret| secret.name == *key && secret.labels.contains_key(PROJECT_LABEL))
    };
    for service in screen.summary.services.iter().take(100) {
        let Ok(detail) = api.ask::<op::Inspect>(service).await else {
            continue;
        };
        external.extend(
            detail
                .spec
                .secrets
                .iter()
                .filter_map(|mount| mount.item(service.namespace()).ok())
                .filter(|key| !is_defined(key)),
        );
        screen.has_manifests |= detail.spec.is_of_kubernetes();
        let policies = &detail.spec.policy.backups;
        screen
            .schedules
            .extend(screen.volumes.iter().filter_map(|one| {
                Some((one.volume.clone(), policies.get(one.volume.name())?.clone()))
            }));
    }
    screen.external_secrets = external.iter().map(ToString::to_string).collect();
    Ok(())
}

pub(super) async fn act(
    Path(path): Path<(String, String)>,
    Posted(reader, fields): Posted,
) -> Answer<Response> {
    let project = reader.target(&path)?;
    if matches!(fields.get("do"), "rollback" | "undo") {
        return super::rollback::project(&reader, &project, &fields).await;
    }
    let (notes, path) = (
        reader.or_trouble(perform(&reader.api, &project, &fields).await)?,
        project_path(&project),
    );
    Ok(match notes.is_empty() {
        true => back(&path).into_response(),
        false => html(Notice::page(&reader.frame, &notes, &path)).into_response(),
    })
}

/// Returns what the project's page would not show.
async fn perform(
    api: &Api,
    project: &ProjectKey,
    fields: &Fields,
) -> Result<Vec<String>, ErrorBody> {
    match fields.get("do") {
        "remove" => return remove(api, project, fields.has("volumes")).await,
        "stop" => {
            let services = services(api, project)
                .await?
                .into_iter()
                .map(|service| service.service)
                .collect();
            let request = TeardownRequest {
                services,
                ..TeardownRequest::default()
            };
            return tear_down(api, &request).await;
        }
        "start" => {
            for service in services(api, project).await? {
                api.ask::<op::Start>(&service.service).await?;
            }
        }
        "secret" if !fields.has("value") => return Err(bad("the secret's new value is empty")),
        "secret" => {
            let key: ItemKey = fields.get("subject").parse().map_err(bad)?;
            api.submit::<op::PutSecret>(&key, &item(fields.raw("value"), None))
                .await?;
            return Ok(vec![format!(
                "{key} has the new value. Restart the services that read it only when they start"
            )]);
        }
        "cancel" => cancel(api, project, fields.get("subject")).await?,
        act @ ("sync" | "approve" | "alone") => {
            api.submit::<op::SyncRepository>(
                project,
                &SyncRequest {
                    alone: act == "alone",
                    approve: fields.get("subject").parse().ok(),
                },
            )
            .await?;
        }
        other => return Err(unknown(other)),
    }
    Ok(Vec::new())
}

/// Returns notes on what is left.
async fn tear_down(api: &Api, request: &TeardownRequest) -> Result<Vec<String>, ErrorBody> {
    let report = api.submit::<op::Teardown>(&(), request).await?;
    let away = report.away.into_iter().map(|stop| stop.note);
    Ok(away.chain(report.notes).collect())
}

async fn remove(
    api: &Api,
    project: &ProjectKey,
    with_data: bool,
) -> Result<Vec<String>, ErrorBody> {
    let (services, secrets, configs, volumes) = tokio::try_join!(
        services(api, project),
        api.ask::<op::Secrets>(&()),
        api.ask::<op::Configs>(&()),
        api.ask::<op::Volumes>(&())
    )?;
    let list = volumes;
    let volumes = if with_data {
        list.volumes.clone()
    } else {
        Vec::new()
    };
    let ProjectParts {
        services,
        secrets,
        configs,
        volumes,
        kept,
    } = ProjectParts::find(
        &project.name,
        std::slice::from_ref(&project.namespace),
        &services,
        [&secrets.items, &configs.items],
        &volumes,
    );
    let request = TeardownRequest {
        services,
        secrets,
        configs,
        volumes,
        remove: true,
        ..TeardownRequest::default()
    };
    let mut notes = tear_down(api, &request).await?;
    if with_data {
        notes.extend(list.left_alone(&request.services));
    }
    notes.extend(
        kept.iter()
            .map(|(volume, reason)| format!("{volume} is kept, since {reason}")),
    );
    Ok(notes)
}

async fn cancel(api: &Api, project: &ProjectKey, run: &str) -> Result<(), ErrorBody> {
    let run = run.parse().map_err(bad)?;
    api.submit::<op::CancelDeploy>(project, &dunlin_api::CancelRequest { run })
        .await
        .map(drop)
}
