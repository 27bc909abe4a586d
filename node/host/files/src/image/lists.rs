//! The two lists of images in an archive. Each is parsed into these types and written anew, so an engine gets no field
//! that Dunlin has not read, however its own parser treats spellings and duplicates.

use serde::{Deserialize, Serialize};

/// An element of `manifest.json`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Listed {
    pub(super) config: String,
    pub(super) layers: Option<Vec<String>>,
}

/// `index.json`, without the annotations in which it names tags.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Index {
    schema_version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    media_type: Option<String>,
    pub(super) manifests: Option<Vec<Indexed>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Indexed {
    media_type: String,
    pub(super) digest: String,
    size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    platform: Option<Platform>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Platform {
    architecture: String,
    os: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    variant: Option<String>,
}
