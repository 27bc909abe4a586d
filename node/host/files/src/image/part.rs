//! Configurations, manifests and nested indexes. Their digests name them, so they cannot be written anew. Instead, one
//! that an engine could read differently counts as unreadable: engines ignore the case of keys, and merge duplicates.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The keys that decide which layers an image has.
const KEYS: [&str; 6] = [
    "rootfs",
    "diff_ids",
    "config",
    "manifests",
    "digest",
    "data",
];

/// `{}` in base 64, which attestations embed as their configuration.
const EMPTY: &str = "e30=";

/// What a part refers to, by digest.
#[derive(Debug)]
pub(super) struct Part {
    pub(super) layers: Option<Vec<String>>,
    pub(super) config: Option<String>,
    pub(super) manifests: Vec<String>,
}

impl Part {
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let Written {
            rootfs,
            config,
            manifests,
            ..
        } = serde_json::from_slice(bytes).ok()?;
        let manifests = manifests.unwrap_or_default();
        let mut embedded = manifests.iter().chain(&config).flat_map(|to| &to.data);
        if embedded.any(|data| data != EMPTY) {
            return None;
        }
        Some(Self {
            layers: rootfs.map(|rootfs| rootfs.diff_ids.unwrap_or_default()),
            config: config.and_then(|to| to.digest),
            manifests: manifests
                .into_iter()
                .map(|to| to.digest)
                .collect::<Option<_>>()?,
        })
    }
}

#[derive(Deserialize)]
struct Written {
    rootfs: Option<RootFs>,
    config: Option<Reference>,
    manifests: Option<Vec<Reference>>,
    #[serde(flatten)]
    _rest: Rest,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
    #[serde(flatten)]
    _rest: Rest,
}

#[derive(Deserialize)]
struct Reference {
    digest: Option<String>,
    /// Content that an engine takes in place of an entry of the archive.
    data: Option<String>,
    #[serde(flatten)]
    _rest: Rest,
}

/// The other keys of an object, none of which may pass for one of [`KEYS`].
#[derive(Deserialize)]
#[serde(try_from = "BTreeMap<String, IgnoredAny>")]
struct Rest;

impl TryFrom<BTreeMap<String, IgnoredAny>> for Rest {
    type Error = &'static str;

    fn try_from(rest: BTreeMap<String, IgnoredAny>) -> Result<Self, Self::Error> {
        let passes = |key: &String| {
            !key.is_ascii() || KEYS.iter().any(|known| key.eq_ignore_ascii_case(known))
        };
        match rest.keys().any(passes) {
            true => Err("a key is ambiguous"),
            false => Ok(Self),
        }
    }
}
