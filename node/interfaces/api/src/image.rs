//! Images and registries.

use std::fmt;

use dunlin_model::RegistryLogin;
use serde::{Deserialize, Serialize};

/// Resolves image tags to digests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImagesRequest {
    /// The images, up to 500.
    pub images: Vec<ImageQuestion>,
}

/// One image of an [`ImagesRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImageQuestion {
    /// The image reference.
    pub image: String,
    /// Where to look up the tag.
    #[serde(default)]
    pub look: ImageLook,
    /// The digest (the part after `@`) that the service already has. It is returned as long as the tag refers to that
    /// content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known: Option<String>,
    /// The name of a service of the namespace that runs this tag. The answer then describes its possible updates.
    /// With the look `node`, it has the service's own digest unless the node's image is newer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updates_of: Option<String>,
}

/// Where to resolve a tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum ImageLook {
    /// Only on the answering node.
    Node,
    /// In the registry, if the node does not have the image.
    #[default]
    NodeFirst,
    /// In the registry. If that gives no result, only an image that was built or loaded on the node counts.
    RegistryFirst,
    /// In the registry, and the node pulls the image and gives it the tag.
    Pull,
}

impl ImageLook {
    /// Where a newer image than this digest may be. No registry knows one that was built on a node.
    pub fn for_updates(digest: Option<&str>) -> Self {
        match digest.is_some_and(|digest| digest.starts_with(dunlin_model::ImageRef::LOCAL)) {
            true => Self::Node,
            false => Self::RegistryFirst,
        }
    }
}

/// The response to an [`ImagesRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImageList {
    /// The results, in request order.
    pub images: Vec<ImageContent>,
}

/// The content that an image tag resolves to.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ImageContent {
    /// The image reference from the request.
    pub image: String,
    /// The digest, as it follows the `@` of a reference; absent if the tag could not be resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Whether the image is in no registry because it was built or loaded on the answering node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// Whether the registry reported the image as missing and no node has it either.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub absent: bool,
    /// Whether the registry did not answer in time, so that it may have the image.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    /// The image's architectures, such as `arm64`, if they are known and the nodes differ in architecture.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub archs: Vec<String>,
    /// The paths that the image declares as volumes, if the tag is new to its project and the cluster has several nodes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
    /// With `updates_of`: the newest tag in the service's range or, without a range, the newest patch, minor and major
    /// version.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub versions: Vec<String>,
    /// With `updates_of`: why no automatic update takes the tag's image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skipped: Option<String>,
    /// With `updates_of` and the look `node`: for how long the service has had its image, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deployed_for_ms: Option<u64>,
    /// Why the tag could not be resolved, or the versions could not be listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Asks how many layers of an image a node has, so that only the missing layers are sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LayersRequest {
    /// The digests of the uncompressed layers, base layer first.
    pub layers: Vec<String>,
}

/// The response to a [`LayersRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LayersFound {
    /// Number of layers present, starting from the base layer. An archive of the image may omit them.
    pub there: usize,
}

/// The images on the disks of all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoredImageList {
    /// Ordered by node name.
    pub nodes: Vec<StoredImages>,
}

/// The images on the disk of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoredImages {
    /// The node.
    pub node: String,
    /// The node's images or, after pruning, the removed images.
    pub images: Vec<StoredImage>,
    /// Why the node did not respond.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// An image on the disk of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoredImage {
    /// The image's id in the container engine.
    pub id: String,
    /// The image's tags, or else the references by which it was pulled.
    pub names: Vec<String>,
    /// Size in bytes, including layers shared with other images.
    pub size: u64,
    /// Whether Dunlin pulled or loaded the image. Other images are never removed.
    pub brought: bool,
    /// Whether a service, even a stopped one, or one of its last three versions needs the image.
    pub needed: bool,
    /// When the image became unused, in milliseconds since the Unix epoch, if Dunlin may remove it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unneeded: Option<u64>,
}

/// Removes unused images that Dunlin pulled or loaded, on all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PruneImages {
    /// Keep images that were needed within this many milliseconds.
    pub keep_ms: u64,
}

/// Checks a login against a registry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LoginCheck {
    /// The registry, as named in image references.
    pub registry: String,
    /// The login.
    pub login: RegistryLogin,
}

/// A registry whose logins expire.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct RegistryHelper {
    /// Its host, with any port.
    pub registry: String,
    /// The end of the name of a program `docker-credential-…` on the nodes.
    pub helper: String,
}

impl fmt::Debug for LoginCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LoginCheck({})", self.registry)
    }
}

/// The response to a [`LoginCheck`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LoginVerdict {
    /// Whether the registry accepts the login; absent if the registry could not be queried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opens: Option<bool>,
    /// Why the login was rejected or could not be checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}
