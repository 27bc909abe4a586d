//! Rolls back through a daemon of release 0.5.0, which has one request for each kind of rollback. An upgrade must not
//! take the way back away.

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{
    DeployReport, DeployedService, ErrorBody, ErrorCode, ProjectKey, RollbackQuery, RollbackReport,
    RollbackRequest, RollbackSubject, RolloutRequest, RolloutStep, ServiceChange, UndoRequest,
    UndoneOperation, UpdateRequest,
};
use dunlin_state::model::ServiceKey;

use crate::commands::operation::patient;

/// Such a daemon would ignore the newer flags.
pub(super) fn can_stand_in(refusal: &ErrorBody, request: &RollbackRequest) -> bool {
    refusal.code == ErrorCode::NoSuchRoute
        && !(request.dry_run || request.data || request.keep_passwords)
}

pub(super) async fn roll_back(
    request: &RollbackRequest,
    client: &Client,
) -> Result<RollbackReport, ClientError> {
    let client = &patient(client);
    let accept = request.accept.clone();
    if request.subject == Some(RollbackSubject::Deploy) {
        let project = ProjectKey {
            namespace: request.namespace.clone().unwrap_or_default(),
            name: request.name.clone(),
        };
        let query = RollbackQuery {
            basis: None,
            accept,
        };
        let done = client.roll_back_project(&project, &query).await?;
        return Ok(report(UndoneOperation::Deploy, done));
    }
    if let Some(key) = &request.service {
        match service(key, request, client).await {
            Err(ClientError::Answered(body))
                if matches!(body.code, ErrorCode::NoSuchService | ErrorCode::Forbidden) => {}
            done => return Ok(report(UndoneOperation::Update, done?)),
        }
    }
    let undo = UndoRequest {
        name: request.name.clone(),
        namespace: request.namespace.clone(),
        copy: request.copy.clone(),
        accept,
    };
    let undone = client.undo(&undo).await?;
    let started = |service| DeployedService {
        service,
        revision: String::new(),
    };
    Ok(RollbackReport {
        operation: UndoneOperation::Removal,
        services: undone.services.into_iter().map(started).collect(),
        items: undone.items,
        volumes: undone.volumes,
        notes: undone.notes,
        ..RollbackReport::default()
    })
}

async fn service(
    key: &ServiceKey,
    request: &RollbackRequest,
    client: &Client,
) -> Result<DeployReport, ClientError> {
    let accept = request.accept.clone();
    if let Some(revision) = &request.revision {
        let update = UpdateRequest {
            services: vec![key.clone()],
            change: ServiceChange::Revision(revision.clone()),
            share_data: false,
            accept,
        };
        return client.update(&update).await;
    }
    let step = RolloutRequest {
        step: RolloutStep::Rollback,
        to: String::new(),
        accept,
        aborts: false,
    };
    let done = client.steer_as(key, &step).await?;
    let service = DeployedService {
        service: key.clone(),
        revision: client.rollout(key).await?.revision,
    };
    Ok(DeployReport {
        changed: done.changed,
        services: vec![service],
        notes: done.notes,
    })
}

fn report(operation: UndoneOperation, done: DeployReport) -> RollbackReport {
    RollbackReport {
        operation,
        services: done.services,
        notes: done.notes,
        ..RollbackReport::default()
    }
}
