//! Converts internal errors to API errors.

use axum::Json;
use axum::extract::FromRequestParts;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_state::desired::Rejection;
use dunlin_state::model::{BadName, ServiceKey};
use serde::de::DeserializeOwned;

use crate::daemon::handle::Unanswered;

#[derive(Debug)]
pub(crate) struct Failure(pub(crate) ErrorBody);

pub(crate) type Answer<T> = Result<Json<T>, Failure>;

impl Failure {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self(ErrorBody::new(code, message))
    }

    pub(crate) fn no_such_service(service: &ServiceKey) -> Self {
        Self(
            ErrorBody::new(
                ErrorCode::NoSuchService,
                format!("no service is named '{service}'"),
            )
            .with_hint("`dunlin ls` lists the services of all namespaces"),
        )
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.0.code.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        (status, Json(self.0)).into_response()
    }
}

impl From<Unanswered> for Failure {
    fn from(error: Unanswered) -> Self {
        let message = error.to_string();
        let code = match error {
            Unanswered::NotAllowed(refusal) => {
                let body = ErrorBody::new(ErrorCode::Forbidden, message);
                return Self(body.with_hint(refusal.hint));
            }
            Unanswered::Outdated(_) => {
                return Self(ErrorBody::new(ErrorCode::Conflict, message).with_hint("try again"));
            }
            Unanswered::Closing => ErrorCode::Unavailable,
            Unanswered::Busy => ErrorCode::Busy,
            Unanswered::Slow => ErrorCode::NotDurable,
            Unanswered::Rejected(rejection) => rejection_code(&rejection),
        };
        Self::new(code, message)
    }
}

impl From<BadName> for Failure {
    fn from(error: BadName) -> Self {
        Self::new(ErrorCode::BadRequest, error.to_string())
    }
}

impl From<QueryRejection> for Failure {
    fn from(rejection: QueryRejection) -> Self {
        Self::new(ErrorCode::BadRequest, rejection.body_text())
    }
}

impl From<PathRejection> for Failure {
    fn from(rejection: PathRejection) -> Self {
        Self::new(ErrorCode::BadRequest, rejection.body_text())
    }
}

fn rejection_code(rejection: &Rejection) -> ErrorCode {
    match rejection {
        Rejection::NoSuchService { .. } => ErrorCode::NoSuchService,
        Rejection::NoSuchItem { .. } => ErrorCode::NoSuchItem,
        Rejection::NoSuchRun { .. } => ErrorCode::NoSuchSlot,
        Rejection::FollowsLoad { .. }
        | Rejection::JobHasNoScale(_)
        | Rejection::NoJob(_)
        | Rejection::JobStopped(_)
        | Rejection::TooManyRuns { .. } => ErrorCode::Refused,
        Rejection::PortTaken { .. } | Rejection::ItemExists { .. } => ErrorCode::Conflict,
        Rejection::OverQuota { .. } | Rejection::VotersInUse(_) => ErrorCode::Refused,
        Rejection::BadNamespace(_) | Rejection::BadWindow { .. } => ErrorCode::BadRequest,
        Rejection::ItemInUse { .. } | Rejection::TooManyItems { .. } => ErrorCode::Refused,
        Rejection::TooManyServices { .. } | Rejection::GlobalHasNoScale(_) => ErrorCode::Refused,
        Rejection::RolloutIsOver(_) | Rejection::NothingBefore(_) => ErrorCode::Refused,
        Rejection::NotAllowed { .. }
        | Rejection::Escapes { .. }
        | Rejection::PrivilegedImage(_)
        | Rejection::Certificate(_)
        | Rejection::GrantorRemoved => ErrorCode::Forbidden,
        Rejection::NotJoined => ErrorCode::Unavailable,
        Rejection::BadTrust(_) => ErrorCode::BadRequest,
        Rejection::TooManyReplicas { .. }
        | Rejection::InvalidSpec { .. }
        | Rejection::BadJobName { .. }
        | Rejection::DependencyCycle(_)
        | Rejection::InvalidItemLabels { .. }
        | Rejection::InvalidLabels { .. } => ErrorCode::Invalid,
        Rejection::ValueTooLarge { .. }
        | Rejection::ItemTooLarge { .. }
        | Rejection::ChangeTooLarge { .. }
        | Rejection::TooManyCommands { .. } => ErrorCode::TooLarge,
        // Kinds of rejection that are added later also land here; their text says what to do.
        Rejection::Internal(_) | _ => ErrorCode::NotDurable,
    }
}

/// A query string extractor that reports errors in the API's error format.
pub(crate) struct Query<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Query<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Failure> {
        Ok(Self(axum::extract::Query::try_from_uri(&parts.uri)?.0))
    }
}

pub(super) async fn no_such_route(uri: Uri) -> Failure {
    let path: String = uri.path().chars().take(200).collect();
    Failure::new(ErrorCode::NoSuchRoute, format!("there is no route {path}"))
}

pub(super) async fn no_such_method(method: Method, uri: Uri) -> Failure {
    let path: String = uri.path().chars().take(200).collect();
    Failure::new(
        ErrorCode::NoSuchRoute,
        format!("{path} does not take {method}"),
    )
}
