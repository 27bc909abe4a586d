//! The buttons that roll back. One that would do something else than it has announced, or needs consent, asks first.

use axum::response::{IntoResponse as _, Response};
use dunlin_api::{
    ErrorBody, ErrorCode, ProjectKey, RollbackRequest, RollbackSubject, UndoneOperation, op,
};
use dunlin_panel::{Fields, Notice, RollbackQuestion, project_path, volume_path};
use dunlin_state::model::{RiskKind, ServiceKey, VolumeId};

use super::reader::{Answer, Reader, back, html};

pub(super) async fn project(
    reader: &Reader,
    project: &ProjectKey,
    fields: &Fields,
) -> Answer<Response> {
    if let Some(shown) = fields.given("subject") {
        let history = reader.api.ask::<op::ProjectVersions>(project).await;
        if reader.or_trouble(history)?.basis != shown {
            let text =
                "the project was deployed or rolled back in the meantime; nothing was changed";
            return Err(reader.trouble(ErrorBody::new(ErrorCode::Conflict, text)));
        }
    }
    let request = RollbackRequest {
        name: project.name.clone(),
        namespace: Some(project.namespace.clone()),
        subject: Some(RollbackSubject::Project),
        ..answers(fields)
    };
    let announced: &[_] = match fields.get("do") {
        "undo" => &[UndoneOperation::Removal],
        _ => &[UndoneOperation::Deploy, UndoneOperation::Update],
    };
    perform(reader, request, announced, fields, &project_path(project)).await
}

pub(super) async fn service(
    reader: &Reader,
    key: &ServiceKey,
    fields: &Fields,
) -> Answer<Response> {
    let request = RollbackRequest {
        name: key.to_string(),
        subject: Some(RollbackSubject::Service),
        revision: (fields.get("do") == "back").then(|| fields.get("revision").to_owned()),
        ..answers(fields)
    };
    let page = format!("/services/{}/{}", key.namespace(), key.name());
    perform(reader, request, &[UndoneOperation::Update], fields, &page).await
}

pub(super) async fn volume(reader: &Reader, id: &VolumeId, fields: &Fields) -> Answer<Response> {
    let request = RollbackRequest {
        name: id.to_string(),
        subject: Some(RollbackSubject::Volume),
        copy: fields.given("subject"),
        ..answers(fields)
    };
    let announced = [UndoneOperation::Removal, UndoneOperation::Restore];
    perform(reader, request, &announced, fields, &volume_path(id)).await
}

fn answers(fields: &Fields) -> RollbackRequest {
    let mut accept = fields.get("accept").to_owned();
    // The refusal of shared data has a choice of its own.
    if fields.has("yes") {
        accept += &format!(",{}", RiskKind::SharedData.name());
    }
    RollbackRequest {
        basis: fields.given("basis"),
        data: fields.has(RollbackRequest::DATA),
        keep_passwords: fields.has(RollbackRequest::KEEP_PASSWORDS),
        accept,
        ..RollbackRequest::default()
    }
}

async fn perform(
    reader: &Reader,
    mut request: RollbackRequest,
    announced: &[UndoneOperation],
    fields: &Fields,
    page: &str,
) -> Answer<Response> {
    let dry_run = RollbackRequest {
        dry_run: true,
        ..request.clone()
    };
    let plan = reader.or_trouble(reader.api.submit::<op::RollBack>(&(), &dry_run).await)?;
    let notice = |notes: &[String]| html(Notice::page(&reader.frame, notes, page)).into_response();
    let ask = |refusal: Option<&ErrorBody>| {
        let question = RollbackQuestion {
            plan: &plan,
            refusal,
            fields,
            back: page,
        };
        html(question.page(&reader.frame)).into_response()
    };
    if plan.operation == UndoneOperation::Nothing {
        return Ok(notice(&[plan.headline()]));
    }
    if request.basis.is_none() && !announced.contains(&plan.operation) && plan.replaces.is_empty() {
        return Ok(ask(None));
    }
    request.basis.get_or_insert_with(|| plan.basis.clone());
    let mut notes = match reader.api.submit::<op::RollBack>(&(), &request).await {
        Err(refusal) if !refusal.choices.is_empty() => return Ok(ask(Some(&refusal))),
        done => reader.or_trouble(done)?.notes,
    };
    // The page itself shows what has come back.
    let is_of_project = request.subject == Some(RollbackSubject::Project);
    if !is_of_project || plan.operation == UndoneOperation::Removal {
        notes.clone_from(&plan.notes);
    }
    if notes.is_empty() {
        return Ok(back(page).into_response());
    }
    Ok(notice(&notes))
}
