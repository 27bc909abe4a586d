//! Bundles, and the sums by which a fleet is read.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use dunlin_model::route::ZONE_LABEL;
use dunlin_model::{LEAF_LABEL, roams};
use serde::{Deserialize, Serialize};

use crate::{Node, NodeState};

/// What a bundle is made of.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct BundleOrder {
    /// The site, which is the label `zone` of its leaves.
    pub site: String,
    /// Whether the images are left out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_images: bool,
}

/// The sites that are at the same point of an update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SiteGroup {
    /// `updated`, `updating`, `waiting`, `busy`, `held`, `blocked`, `stopped`, `failed`, `went back` or `away`.
    pub stage: String,
    /// The revisions of their replicas, when they last reported.
    pub revisions: BTreeSet<String>,
    /// Their names, in order.
    pub sites: Vec<String>,
}

impl Node {
    /// Empty for a node without the label `zone`.
    pub fn site(&self) -> &str {
        self.labels.get(ZONE_LABEL).map_or("", String::as_str)
    }

    pub fn is_leaf(&self) -> bool {
        self.labels.contains_key(LEAF_LABEL)
    }

    /// Whether it is a leaf, or expected to be away often.
    pub fn is_device(&self) -> bool {
        self.is_leaf() || roams(|name| self.labels.get(name))
    }

    pub fn is_up(&self) -> bool {
        self.state == NodeState::Alive
    }
}

/// A condition on nodes, written as `KEY=VALUE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeFilter {
    Site(String),
    Version(String),
    Up(bool),
    Label(String, Option<String>),
}

impl FromStr for NodeFilter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(match text.split_once('=') {
            Some(("site", site)) => Self::Site(site.to_owned()),
            Some(("version", version)) => Self::Version(version.to_owned()),
            Some(("state", state @ ("alive" | "down"))) => Self::Up(state == "alive"),
            Some(("label", label)) => match label.split_once('=') {
                Some((key, value)) => Self::Label(key.to_owned(), Some(value.to_owned())),
                None => Self::Label(label.to_owned(), None),
            },
            _ => return Err("a filter is site=NAME, version=VERSION, state=alive, state=down or label=KEY[=VALUE]".to_owned()),
        })
    }
}

impl NodeFilter {
    pub fn admits(&self, node: &Node) -> bool {
        match self {
            Self::Site(site) => node.site().eq_ignore_ascii_case(site),
            Self::Version(version) => node.version == *version,
            Self::Up(is_up) => node.is_up() == *is_up,
            Self::Label(key, value) => node
                .labels
                .get(key)
                .is_some_and(|own| value.as_ref().is_none_or(|value| value == own)),
        }
    }
}

/// The nodes of one site, or of one version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct NodeGroup {
    pub name: String,
    pub nodes: u32,
    pub up: u32,
    /// On the nodes that are up.
    pub replicas: u32,
    pub sites: BTreeSet<String>,
    pub versions: BTreeSet<String>,
    /// The last contact with any of them, if none is up.
    pub last_seen: Option<u64>,
}

impl NodeGroup {
    /// Groups that miss nodes come first.
    pub fn of(nodes: &[Node], name_of: impl Fn(&Node) -> &str) -> Vec<Self> {
        let mut groups: BTreeMap<String, Self> = BTreeMap::new();
        for node in nodes.iter().filter(|node| node.state != NodeState::Left) {
            let group = groups
                .entry(name_of(node).to_ascii_lowercase())
                .or_insert_with_key(|name| Self {
                    name: name.clone(),
                    ..Self::default()
                });
            group.nodes += 1;
            group.up += u32::from(node.is_up());
            group.replicas += if node.is_up() { node.replicas } else { 0 };
            group
                .sites
                .extend((!node.site().is_empty()).then(|| node.site().to_owned()));
            group.versions.insert(node.version.clone());
            group.last_seen = group
                .last_seen
                .max(node.last_seen)
                .filter(|_| group.up == 0);
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_key(|group| (group.up > 0, group.up == group.nodes));
        groups
    }
}
