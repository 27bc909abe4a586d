//! Undoes the last operation on a project, service or volume.

use dunlin_model::{ServiceKey, VolumeId};
use serde::{Deserialize, Serialize};

use crate::DeployedService;

/// Undoes the last operation on whatever has this name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RollbackRequest {
    /// A project, a service, or a volume with its namespace.
    pub name: String,
    /// The only namespace in which an unqualified name is looked up.
    pub namespace: Option<String>,
    /// The namespace of the project in the user's folder. It decides among objects of the same name.
    pub here: Option<String>,
    /// The only service that the name may stand for, if the client has read another spelling.
    pub service: Option<ServiceKey>,
    /// What the name stands for; by default a service comes before a project, and that before a volume.
    pub subject: Option<RollbackSubject>,
    /// For a service: the revision to return to.
    pub revision: Option<String>,
    /// For a volume: the copy's id in its history.
    pub copy: Option<String>,
    /// Only say what would return.
    pub dry_run: bool,
    /// The basis of a dry run. If the rollback would do something else by now, nothing changes.
    pub basis: Option<String>,
    /// Allows replacing the data of volumes. The rollback of a deploy then restores the backup from before it.
    pub data: bool,
    /// Keep the present passwords. To return to the earlier ones, accept `changed-password`.
    pub keep_passwords: bool,
    /// The risks that the caller accepts, separated by commas.
    pub accept: String,
}

impl RollbackRequest {
    /// The parameter of a refusal's choice that allows replacing data.
    pub const DATA: &str = "data";
    /// The parameter of a refusal's choice that keeps the passwords.
    pub const KEEP_PASSWORDS: &str = "keep_passwords";
}

/// What a name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RollbackSubject {
    Project,
    /// The last deploy of a project, whatever has followed it.
    Deploy,
    Service,
    Volume,
}

/// The kind of operation that a rollback undoes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum UndoneOperation {
    /// The deploy of a project's files.
    Deploy,
    /// A change of single services.
    Update,
    Removal,
    /// A restore, an import or a copy of data.
    Restore,
    /// The last operation has been rolled back automatically.
    #[default]
    Nothing,
}

/// What a rollback does, or has done.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RollbackReport {
    /// The kind of operation.
    pub operation: UndoneOperation,
    /// The full name of the project, service or volume.
    pub subject: String,
    /// What returns, as one sentence for each object.
    pub returns: Vec<String>,
    /// The volumes whose present data is replaced only with `data`.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub replaces: Vec<VolumeId>,
    /// The passwords that would change, if the request has not said whether they stay.
    pub passwords: Vec<String>,
    /// Identifies what the rollback does.
    pub basis: String,
    /// The services that have changed. The revision is empty for one that has come back or started again.
    pub services: Vec<DeployedService>,
    /// The secrets and configs that have come back, each with its kind.
    pub items: Vec<String>,
    /// The volumes that have their earlier data again.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<String>))]
    pub volumes: Vec<VolumeId>,
    /// Notes for the user.
    pub notes: Vec<String>,
}

impl RollbackReport {
    /// The sentence that introduces `returns`.
    pub fn headline(&self) -> String {
        let subject = &self.subject;
        match self.operation {
            UndoneOperation::Deploy => format!("Undoing the deploy of {subject}:"),
            UndoneOperation::Update => format!("Undoing the update of {subject}:"),
            UndoneOperation::Removal => format!("Undoing the removal of {subject}:"),
            UndoneOperation::Restore => format!("Undoing the restore of {subject}:"),
            UndoneOperation::Nothing => format!("{subject} is rolled back already."),
        }
    }
}
