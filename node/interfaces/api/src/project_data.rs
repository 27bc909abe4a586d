//! Copies of a project's data into another project.

use dunlin_model::{ServiceKey, VolumeId};
use serde::{Deserialize, Serialize};

use crate::DeployedService;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct DataCopyOrder {
    /// The project whose data is copied, as `NAME` or `NAMESPACE/NAME`.
    pub from: String,
    /// Only say what the copy would do.
    pub dry_run: bool,
    /// Whether existing data may be replaced.
    pub force: bool,
    /// The `basis` of a dry run. The copy is refused if it would now replace other volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basis: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[serde(default)]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
pub struct DataImportOrder {
    /// Whether existing data may be replaced.
    pub force: bool,
}

/// What a copy or an import of a project's data does.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DataCopyReport {
    /// The volumes that get new data.
    pub volumes: Vec<CopiedVolume>,
    /// A sentence about each place of either project that takes no part.
    pub left_out: Vec<String>,
    /// The passwords of the receiving project that the copied data may not accept.
    pub passwords: Vec<OtherPassword>,
    /// The services that are stopped while their data is replaced, and then started.
    pub services: Vec<DeployedService>,
    /// Identifies these volumes.
    pub basis: String,
}

/// A volume that gets the data of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CopiedVolume {
    /// The volume whose data is copied.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub from: VolumeId,
    /// The volume that gets the data.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub to: VolumeId,
    /// The name of the node that gets the data.
    pub node_name: String,
    /// Whether the volume had data, which is kept for a day.
    pub replaces: bool,
}

/// A password of a service with copied data, whose value is not known to be the same in the source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct OtherPassword {
    /// The service.
    pub service: ServiceKey,
    /// The variable or secret.
    pub name: String,
    /// Whether the values were compared. An archive has no passwords to compare.
    pub is_compared: bool,
}
