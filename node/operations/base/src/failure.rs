//! Converts internal errors to API errors.

use dunlin_api::{Cause, ErrorBody, ErrorCode};
use dunlin_core::data::VolumeError;
use dunlin_state::desired::Rejection;
use dunlin_state::model::{BadName, ServiceKey};

use crate::handle::Unanswered;

#[derive(Debug)]
pub struct Failure(pub ErrorBody);

pub type Answer<T> = Result<T, Failure>;

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self(ErrorBody::new(code, message))
    }

    pub fn no_such_service(service: &ServiceKey) -> Self {
        Self(
            ErrorBody::new(
                ErrorCode::NoSuchService,
                format!("no service is named '{service}'"),
            )
            .with_hint("`dunlin ls` lists the services of all namespaces"),
        )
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
                return Self(
                    ErrorBody::new(ErrorCode::Conflict, message)
                        .with_hint("try again")
                        .because(Cause::Outdated),
                );
            }
            Unanswered::Rejected(Rejection::Escapes { .. }) => {
                return Self(
                    ErrorBody::new(ErrorCode::Forbidden, message).because(Cause::HostAccess),
                );
            }
            Unanswered::Forbidden(body) | Unanswered::NotAdmitted(body) => return Self(body),
            Unanswered::Closing => ErrorCode::Unavailable,
            Unanswered::Busy => ErrorCode::Busy,
            Unanswered::Slow => ErrorCode::NotDurable,
            Unanswered::Rejected(rejection) => rejection_code(&rejection),
        };
        Self::new(code, message)
    }
}

impl From<ErrorBody> for Failure {
    fn from(body: ErrorBody) -> Self {
        Self(body)
    }
}

impl From<BadName> for Failure {
    fn from(error: BadName) -> Self {
        Self::new(ErrorCode::BadRequest, error.to_string())
    }
}

impl From<VolumeError> for Failure {
    fn from(error: VolumeError) -> Self {
        let code = match error {
            VolumeError::CopyAway(..) => ErrorCode::PeerUnreachable,
            VolumeError::LineUnknown(_) => ErrorCode::Busy,
            VolumeError::NoData(_)
            | VolumeError::NoDataOn(..)
            | VolumeError::NoSuchCopy(..)
            | VolumeError::NoTarget(_) => ErrorCode::NoSuchItem,
            VolumeError::SameNode(..)
            | VolumeError::Diverged(..)
            | VolumeError::MixedSet(..)
            | VolumeError::LiveCompanion(..)
            | VolumeError::NotLocal(_)
            | VolumeError::Changed(_)
            | VolumeError::PrimaryAlive(..)
            | VolumeError::PrimarySuspect(..)
            | VolumeError::NoStandby(..)
            | VolumeError::MissingCopy(..)
            | VolumeError::ExistingData(..)
            | VolumeError::UnreachableData(..)
            | VolumeError::ExistingBackup(..) => ErrorCode::Conflict,
            _ => ErrorCode::Refused,
        };
        let mut failure = Self::new(code, error.to_string());
        failure.0.hint = error.hint();
        failure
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
        | Rejection::TooManyRuns { .. }
        | Rejection::NoRoom { .. }
        | Rejection::NoRoomForRuns { .. }
        | Rejection::BadRun { .. }
        | Rejection::BadQueue { .. } => ErrorCode::Refused,
        Rejection::PortTaken { .. } | Rejection::ItemExists { .. } => ErrorCode::Conflict,
        Rejection::OverQuota { .. } | Rejection::VotersInUse(_) => ErrorCode::Refused,
        Rejection::OverShare { .. } => ErrorCode::Refused,
        Rejection::BadNamespace(_) | Rejection::BadWindow { .. } => ErrorCode::BadRequest,
        Rejection::ItemInUse { .. }
        | Rejection::TooManyItems { .. }
        | Rejection::NoRoomForItem { .. } => ErrorCode::Refused,
        Rejection::TooManyServices { .. }
        | Rejection::GlobalHasNoScale(_)
        | Rejection::BadGroup { .. }
        | Rejection::PerSite { .. }
        | Rejection::UnknownTemplate { .. }
        | Rejection::OnLeaf
        | Rejection::LeafAsAdmin
        | Rejection::Rules(_)
        | Rejection::BadShare(_) => ErrorCode::Refused,
        Rejection::RolloutIsOver(_) | Rejection::NothingBefore(_) => ErrorCode::Refused,
        Rejection::NotAllowed { .. }
        | Rejection::Escapes { .. }
        | Rejection::PrivilegedImage(_)
        | Rejection::Forbidden(_)
        | Rejection::Certificate(_)
        | Rejection::GrantorRemoved => ErrorCode::Forbidden,
        Rejection::Sealed(_) | Rejection::NotJoined => ErrorCode::Unavailable,
        Rejection::BadTrust(_) => ErrorCode::BadRequest,
        Rejection::TooManyReplicas { .. }
        | Rejection::InvalidSpec { .. }
        | Rejection::BadJobName { .. }
        | Rejection::DependencyCycle(_)
        | Rejection::AffinityCycle(_)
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
