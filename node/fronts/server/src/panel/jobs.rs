//! The pages of jobs, and their actions.

use axum::extract::{Path, Query};
use axum::response::IntoResponse;
use dunlin_api::{ErrorBody, ErrorCode, GraphQuery, JobQuery, SubmitRequest, op, routes};
use dunlin_compose::read_variables;
use dunlin_panel::{Fields, Job, Jobs};
use dunlin_state::model::ServiceKey;

use super::actions::unknown;
use super::ask::Api;
use super::reader::{Answer, Posted, Reader, back, bad, html};

pub(super) async fn list(reader: Reader) -> Answer<impl IntoResponse> {
    let jobs = reader
        .or_trouble(reader.api.ask::<op::Jobs>(&()).await)?
        .jobs;
    Ok(html(Jobs(jobs).page(&reader.frame)))
}

pub(super) async fn show(
    reader: Reader,
    Path(path): Path<(String, String)>,
    Query(query): Query<GraphQuery>,
) -> Answer<impl IntoResponse> {
    let key: ServiceKey = reader.target(&path)?;
    let job = reader
        .or_trouble(reader.api.query::<op::Jobs>(&(), &JobQuery::of(&key)).await)?
        .jobs
        .pop();
    let job = job.ok_or_else(|| {
        reader.trouble(ErrorBody::new(
            ErrorCode::NoSuchService,
            format!("there is no job '{key}'"),
        ))
    })?;
    let graph = reader
        .api
        .query::<op::Graph>(&key, &query)
        .await
        .unwrap_or_default();
    Ok(html(Job { job, graph }.page(&reader.frame)))
}

pub(super) async fn act(
    Path(path): Path<(String, String)>,
    Posted(reader, fields): Posted,
) -> Answer<impl IntoResponse> {
    let key: ServiceKey = reader.target(&path)?;
    reader.or_trouble(perform(&reader.api, &key, &fields).await)?;
    Ok(back(&routes::fill("/jobs/{}/{}", &key)))
}

async fn perform(api: &Api, key: &ServiceKey, fields: &Fields) -> Result<(), ErrorBody> {
    match fields.get("do") {
        "run" => {
            let parameters = read_variables(fields.raw("variables")).map_err(bad)?;
            let request = SubmitRequest {
                parameters,
                dependencies: fields.has("dependencies"),
                ..SubmitRequest::default()
            };
            api.submit::<op::SubmitRuns>(key, &request).await.map(drop)
        }
        "retry" => api
            .query::<op::RetryRun>(
                key,
                &GraphQuery {
                    run: fields.given("subject"),
                },
            )
            .await
            .map(drop),
        "cancel" => api
            .ask::<op::CancelRun>(&(key.clone(), fields.get("subject").parse().map_err(bad)?))
            .await
            .map(drop),
        other => Err(unknown(other)),
    }
}
