//! Image references and registry logins.
//!
//! A reference gives an image's location, and may include its digest: `host:5000/team/site:1@sha256:…`. A deploy pins a
//! tag to its digest, so that all nodes run the same bytes even if the tag moves later.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::constraint::{Constraint, ConstraintOp};
use super::item::{BadItemName, ItemKey};
use super::spec::ServiceSpec;

mod content;
mod times;

pub use times::ImageTimes;
mod policy;
mod range;
mod unchecked;

pub use policy::ImagePolicy;
pub use range::TagRange;
pub use unchecked::UncheckedTag;

pub const DEFAULT_REGISTRY: &str = "docker.io";

/// Aliases of the default registry, in references and in Docker's configuration files.
const DEFAULT_REGISTRY_ALIASES: [&str; 3] =
    ["index.docker.io", "registry-1.docker.io", "hub.docker.com"];

/// Adds the digest to the specification's image, after the tag, and records the image's architectures.
pub fn pin(spec: &mut ServiceSpec, digest: &str, archs: &[String]) {
    spec.image = ImageRef::pinned(&spec.image, digest);
    spec.placement.for_image = ImageRef::runs_on(archs);
    let travels = ImageRef::travels();
    let constraints = &mut spec.placement.constraints;
    constraints.retain(|constraint| *constraint != travels);
    if ImageRef::new(&spec.image).local_id().is_some() {
        constraints.push(travels);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageRef<'a> {
    /// Registry and path, as written.
    pub name: &'a str,
    pub tag: Option<&'a str>,
    /// The digest, such as `sha256:…`, if the reference has one.
    pub digest: Option<&'a str>,
}

impl<'a> ImageRef<'a> {
    /// Splits a reference without validation; the engine validates it.
    pub fn new(image: &'a str) -> Self {
        let (tagged, digest) = match image.split_once('@') {
            Some((tagged, digest)) => (tagged, Some(digest)),
            None => (image, None),
        };
        let (name, tag) = match tagged.rsplit_once(':') {
            // If a slash follows the colon, the colon starts a port, not a tag.
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
            Some(_) | None => (tagged, None),
        };
        Self { name, tag, digest }
    }

    /// The image's registry; `docker.io` when none is named.
    pub fn registry(&self) -> String {
        let first = self.name.split_once('/').map(|(first, _)| first);
        let host = first.filter(|first| first.contains(['.', ':']) || *first == "localhost");
        host.map_or_else(|| DEFAULT_REGISTRY.to_owned(), registry)
    }

    /// The canonical repository name, with the registry and Docker Hub's implied `library/`. It is equal for all
    /// references to the same repository.
    pub fn repository(&self) -> String {
        let registry = self.registry();
        let path = match self.name.split_once('/') {
            Some((first, path)) if first.contains(['.', ':']) || first == "localhost" => path,
            Some(_) | None => self.name,
        };
        match registry == DEFAULT_REGISTRY && !path.contains('/') {
            true => format!("{registry}/library/{path}"),
            false => format!("{registry}/{path}"),
        }
    }

    /// The reference as shown to users: without the digest if it has a tag.
    pub fn shown(image: &str) -> &str {
        match image.split_once('@') {
            Some((tagged, _)) if ImageRef::new(tagged).tag.is_some() => tagged,
            Some(_) | None => image,
        }
    }

    /// The reference pinned to `digest`. A missing tag becomes `latest`.
    pub fn pinned(image: &str, digest: &str) -> String {
        let parts = ImageRef::new(image);
        let tag = parts.tag.unwrap_or("latest");
        format!("{}:{tag}@{digest}", parts.name)
    }

    /// Prefix of the id of an image that was built or loaded on a node. The id takes the place of a registry's digest.
    pub const LOCAL: &'static str = "id+";

    /// The id of an image that is in no registry: its [content hash](Self::content), or its engine's id.
    pub fn local_id(&self) -> Option<&'a str> {
        self.digest?.strip_prefix(Self::LOCAL)
    }

    /// The label of a config that records an image pushed to the cluster. Its value identifies the image's content.
    pub const PUSHED: &'static str = "dunlin.image";

    /// The config that resolves a tag that was pushed to the cluster. It applies to one namespace, or to
    /// [all](RegistryLogin::EVERYWHERE).
    ///
    /// # Errors
    /// When the namespace is invalid.
    pub fn pushed_key(namespace: &str, image: &str) -> Result<ItemKey, BadItemName> {
        let parts = ImageRef::new(image);
        let tag = parts.tag.unwrap_or("latest");
        let hash = blake3::hash(format!("{}:{tag}", parts.repository()).as_bytes());
        ItemKey::new(namespace, &format!("image.{}", &hash.to_hex()[..32]))
    }

    /// The label of a push whose author had no access to hosts.
    pub const PUSHED_CONFINED: &'static str = "dunlin.confined";

    /// The label of an image that only this namespace may run.
    pub const OWNER: &'static str = "io.dunlin.built-for";

    /// Whether a config's name has the form of [`Self::pushed_key`].
    pub fn is_pushed_key(config: &ItemKey) -> bool {
        let hash = config.name().strip_prefix("image.");
        hash.is_some_and(|hash| hash.len() == 32 && hash.bytes().all(|b| b.is_ascii_hexdigit()))
    }

    /// The constraint for an image that supports only these architectures; `None` if they are unknown.
    pub fn runs_on(archs: &[String]) -> Option<Constraint> {
        let archs = archs.join(", ");
        (!archs.is_empty()).then(|| Constraint::new("node.platform.arch", ConstraintOp::In, archs))
    }

    /// Compares repository and tag, and ignores digests.
    pub fn is_same_tag(one: &str, other: &str) -> bool {
        let of = |image| {
            let parts = ImageRef::new(image);
            (parts.repository(), parts.tag.unwrap_or("latest").to_owned())
        };
        of(one) == of(other)
    }
}

/// Normalizes a registry name from user input or Docker's configuration: `https://index.docker.io/v1/` becomes
/// `docker.io`.
pub fn registry(text: &str) -> String {
    let text = text.trim();
    let text = text
        .strip_prefix("https://")
        .or_else(|| text.strip_prefix("http://"))
        .unwrap_or(text);
    let host = text.split('/').next().unwrap_or_default();
    let host = host.to_ascii_lowercase();
    match host.as_str() {
        "" => DEFAULT_REGISTRY.to_owned(),
        known if DEFAULT_REGISTRY_ALIASES.contains(&known) => DEFAULT_REGISTRY.to_owned(),
        _ => host,
    }
}

/// Credentials for a registry. They are stored as a secret and never displayed.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RegistryLogin {
    /// The user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username: String,
    /// The password, or a token that stands for it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub password: String,
    /// A token that the registry issued in place of user and password.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub identity_token: String,
}

impl fmt::Debug for RegistryLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryLogin(..)")
    }
}

impl RegistryLogin {
    /// The namespace of the logins that apply to all namespaces. No service can mount a secret of another namespace, so
    /// only users with write access to this one can read them.
    pub const EVERYWHERE: &'static str = "dunlin-registries";

    /// The label that marks a secret as a login; its value is the registry.
    pub const LABEL: &'static str = "dunlin.registry";

    /// Prefix before the registry in the secret's name.
    const PREFIX: &'static str = "login.";

    /// The secret that holds a namespace's login for a registry.
    ///
    /// # Errors
    /// When the namespace is invalid.
    pub fn key(namespace: &str, registry: &str) -> Result<ItemKey, BadItemName> {
        // Secret names cannot contain a colon, and host names cannot contain an underscore.
        let plain = format!("{}{}", Self::PREFIX, registry.replace(':', "_"));
        ItemKey::new(namespace, &plain).or_else(|_too_long| {
            let hash = blake3::hash(registry.as_bytes()).to_hex();
            ItemKey::new(namespace, &format!("{}{}", Self::PREFIX, &hash[..32]))
        })
    }

    /// The secrets that may hold a login for an image of a service in this namespace: the namespace's own, then the
    /// cluster-wide one. The first that exists is used.
    pub fn keys_for(image: &str, namespace: &str) -> impl Iterator<Item = ItemKey> {
        let registry = (!image.is_empty()).then(|| ImageRef::new(image).registry());
        let of = |namespace: &str| {
            let registry = registry.as_deref()?;
            Self::key(namespace, registry).ok()
        };
        let template =
            Some(crate::template_namespace(namespace)).filter(|template| *template != namespace);
        [of(namespace), template.and_then(of), of(Self::EVERYWHERE)]
            .into_iter()
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_is_taken_apart_as_docker_does_it() {
        let table = [
            ("nginx", "docker.io/library/nginx", None, None),
            ("nginx:1", "docker.io/library/nginx", Some("1"), None),
            (
                "docker.io/library/nginx",
                "docker.io/library/nginx",
                None,
                None,
            ),
            ("index.docker.io/a/b:2", "docker.io/a/b", Some("2"), None),
            ("team/site", "docker.io/team/site", None, None),
            ("localhost/site", "localhost/site", None, None),
            ("host:5000/site", "host:5000/site", None, None),
            (
                "host:5000/a/b:c@sha256:0",
                "host:5000/a/b",
                Some("c"),
                Some("sha256:0"),
            ),
            (
                "ghcr.io/a/b@sha256:0",
                "ghcr.io/a/b",
                None,
                Some("sha256:0"),
            ),
        ];
        for (image, repository, tag, digest) in table {
            let parts = ImageRef::new(image);
            let found = (parts.repository(), parts.tag, parts.digest);
            assert_eq!(found, (repository.to_owned(), tag, digest), "{image}");
        }
    }

    #[test]
    fn a_pinned_reference_is_shown_by_its_tag() {
        let pinned = ImageRef::pinned("host:5000/site", "sha256:0");
        assert_eq!(pinned, "host:5000/site:latest@sha256:0");
        assert_eq!(ImageRef::shown(&pinned), "host:5000/site:latest");
        assert_eq!(ImageRef::pinned("a:1@sha256:0", "sha256:1"), "a:1@sha256:1");
        let local = ImageRef::pinned("a:1", "id+sha256:0");
        assert_eq!(ImageRef::new(&local).local_id(), Some("sha256:0"));
        assert_eq!(ImageRef::new(&pinned).local_id(), None);
        for whole in ["a@sha256:0", "a:1", "a", "host:5000/a"] {
            assert_eq!(ImageRef::shown(whole), whole);
        }
        assert!(ImageRef::is_same_tag(
            "nginx",
            "docker.io/library/nginx:latest@sha256:0"
        ));
        assert!(!ImageRef::is_same_tag("nginx:1", "nginx"));
    }

    #[test]
    fn a_pushed_tag_is_one_however_it_is_written() {
        let key = |image| ImageRef::pushed_key("shop", image).unwrap();
        assert_eq!(key("web"), key("docker.io/library/web:latest"));
        assert_ne!(key("web"), key("web:1"));
        assert!(ImageRef::pushed_key("No Name", "web").is_err());
    }

    #[test]
    fn a_registry_has_one_name_however_it_is_written() {
        for text in [
            "",
            "docker.io",
            "https://index.docker.io/v1/",
            "registry-1.docker.io",
        ] {
            assert_eq!(registry(text), "docker.io", "{text}");
        }
        assert_eq!(registry("https://GHCR.io"), "ghcr.io");
        assert_eq!(registry("http://host:5000/v2/"), "host:5000");
    }

    #[test]
    fn an_image_names_the_logins_that_may_open_its_registry() {
        let names = |image: &str| -> Vec<String> {
            let keys = RegistryLogin::keys_for(image, "shop");
            keys.map(|key| key.to_string()).collect()
        };
        assert_eq!(
            names("host:5000/a:1"),
            ["shop/login.host_5000", "dunlin-registries/login.host_5000"]
        );
        assert_eq!(names("nginx")[0], "shop/login.docker.io");
        assert!(names("").is_empty(), "a process has no image");
        // A name that is too long for a secret is hashed, and so is an address in brackets.
        let long = format!("{}.example.com", "a".repeat(60));
        let hashed = RegistryLogin::key("shop", &long).unwrap();
        assert_eq!(hashed.name().len(), "login.".len() + 32);
        assert_ne!(RegistryLogin::key("shop", "[::1]:5000").unwrap(), hashed);
        let login = RegistryLogin {
            password: "marked".to_owned(),
            ..RegistryLogin::default()
        };
        assert!(!format!("{login:?}").contains("marked"));
    }
}
