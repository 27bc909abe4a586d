//! Plugins as admins see them, and the list of permitted images.

use std::collections::BTreeMap;

use dunlin_model::{ImagePolicy, Plugin, ServiceKey};
use serde::{Deserialize, Serialize};

use crate::MonitorLosses;

/// The services that declare themselves plugins, or are enabled as such.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PluginList {
    /// Sorted by service.
    pub plugins: Vec<PluginSummary>,
}

/// A plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PluginSummary {
    /// Its service, whose name is the plugin's.
    pub service: ServiceKey,
    /// The image of its service.
    pub image: String,
    /// What its service declares now.
    pub declared: Plugin,
    /// The declaration that is in force; absent while it is disabled.
    pub approved: Option<Plugin>,
    /// Identifies the whole specification of its service.
    pub fingerprint: String,
    /// The present value of each option.
    pub options: BTreeMap<String, String>,
    /// Why it does not work although it is enabled.
    pub fault: Option<String>,
}

impl PluginSummary {
    /// The declaration that is in force, or would be.
    pub fn plugin(&self) -> &Plugin {
        self.approved.as_ref().unwrap_or(&self.declared)
    }

    /// Whether enabling it would change anything.
    pub fn awaits_approval(&self) -> bool {
        self.approved.as_ref() != Some(&self.declared)
    }

    /// `disabled`, `failing`, `changed` or `enabled`.
    pub fn state(&self) -> &'static str {
        match (&self.approved, &self.fault) {
            (None, _) => "disabled",
            (_, Some(_)) => "failing",
            _ if self.awaits_approval() => "changed",
            _ => "enabled",
        }
    }
}

/// A plugin with the figures of each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PluginDetail {
    /// The plugin.
    pub plugin: PluginSummary,
    /// By the name of the node.
    pub nodes: BTreeMap<String, PluginCalls>,
    /// Nodes that did not answer.
    pub unreached: Vec<String>,
}

/// One node's calls of a plugin, since it was enabled or the daemon started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PluginCalls {
    /// All calls but those for its status.
    pub calls: u64,
    /// Calls without a valid answer.
    pub failed: u64,
    /// Why the last of those failed.
    pub last_failure: Option<String>,
    /// What a monitor has missed.
    pub lost: MonitorLosses,
}

/// Enables a plugin with all that it declares.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct EnablePluginRequest {
    /// The fingerprint that the admin has seen. If the service has changed since, nothing is enabled.
    pub fingerprint: Option<String>,
}

/// Changes options of a plugin. Those that are not named stay.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[serde(deny_unknown_fields)]
pub struct PluginOptionsRequest {
    /// New values.
    pub set: BTreeMap<String, String>,
    /// Options that return to their defaults.
    pub unset: Vec<String>,
}

/// The list of permitted images.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct PermittedImages {
    /// Absent if everything is permitted.
    pub policy: Option<ImagePolicy>,
    /// The services that it keeps from starting, each with the reason.
    pub forbidden: Vec<String>,
}

/// Replaces the list of permitted images.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PermitImagesRequest {
    /// The whole list.
    pub policy: ImagePolicy,
    /// Sets it although it keeps present services from starting again.
    #[serde(default)]
    pub force: bool,
}
