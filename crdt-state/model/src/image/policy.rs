//! The list of permitted images.

use serde::{Deserialize, Serialize};

use super::ImageRef;
use crate::{RuntimeKind, ServiceSpec};

/// What services may run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
#[serde(deny_unknown_fields)]
pub struct ImagePolicy {
    /// Repositories such as `nginx`, all below a path such as `ghcr.io/acme/*`, or one image as `NAME@DIGEST`.
    pub permitted: Vec<String>,
    /// Whether images that were built or pushed to the cluster count by their name, which their author chooses.
    pub local: bool,
    /// Whether services may run as processes of the host.
    pub processes: bool,
}

impl ImagePolicy {
    const MAX_BYTES: usize = 32 * 1024;

    /// # Errors
    /// When an entry could not mean what it seems to.
    pub fn check(&self) -> Result<(), String> {
        if self
            .permitted
            .iter()
            .map(|entry| entry.len() + 3)
            .sum::<usize>()
            > Self::MAX_BYTES
        {
            return Err(format!(
                "the list takes more than {} bytes; permit whole paths with '/*'",
                Self::MAX_BYTES
            ));
        }
        for entry in &self.permitted {
            let ImageRef { name, tag, digest } = ImageRef::new(entry);
            let is_plain = |text: &str| {
                !text.is_empty()
                    && text.bytes().all(|b| {
                        b.is_ascii_lowercase() || b.is_ascii_digit() || b"._-:[]".contains(&b)
                    })
            };
            if !name
                .strip_suffix("/*")
                .unwrap_or(name)
                .split('/')
                .chain(digest)
                .all(is_plain)
            {
                return Err(format!(
                    "'{entry:.200}' is none of REPOSITORY, PATH/* and REPOSITORY@DIGEST, in lower case"
                ));
            }
            if tag.is_some() && digest.is_none() {
                return Err(format!(
                    "'{entry:.200}' has a tag, which any image can be given: write '{name:.200}' or add a digest; for a registry with a port, add '/*'"
                ));
            }
        }
        Ok(())
    }

    /// Why the specification may not run.
    pub fn refusal(&self, spec: &ServiceSpec) -> Option<String> {
        spec.containers().find_map(|spec| {
            let (image, shown) = (ImageRef::new(&spec.image), ImageRef::shown(&spec.image));
            if spec.image.is_empty() || spec.runtime == RuntimeKind::Process {
                (!self.processes).then(|| "processes of the host are not permitted".to_owned())
            } else if !self.lists(image) {
                Some(format!("the image {shown} is not permitted"))
            } else {
                (image.local_id().is_some() && !self.local).then(|| {
                    format!("the image {shown} comes from no registry, which is not permitted")
                })
            }
        })
    }

    /// One line for each thing that is permitted.
    pub fn in_words(&self) -> impl Iterator<Item = &str> {
        let more = [
            self.local
                .then_some("built or pushed images with these names"),
            self.processes.then_some("processes of the host"),
        ];
        self.permitted
            .iter()
            .map(String::as_str)
            .chain(more.into_iter().flatten())
    }

    fn lists(&self, image: ImageRef<'_>) -> bool {
        let repository = image.repository();
        // A URL with such a segment would lead out of the permitted path.
        if repository
            .split('/')
            .any(|segment| segment.starts_with('.') || segment.contains(['%', '\\']))
        {
            return false;
        }
        self.permitted
            .iter()
            .map(|entry| ImageRef::new(entry))
            .any(|entry| {
                let named = match entry.name.split_once('/') {
                    // Without this, Docker Hub's `library/` would be implied.
                    Some((host, "*")) if host.contains('.') => format!("{}/*", entry.registry()),
                    _ => entry.repository(),
                };
                named
                    .strip_suffix('*')
                    .map_or(named == repository, |path| repository.starts_with(path))
                    && (entry.digest.is_none() || entry.digest == image.digest)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(entry: &str) -> ImagePolicy {
        ImagePolicy {
            permitted: vec![entry.to_owned()],
            ..ImagePolicy::default()
        }
    }

    #[test]
    fn an_entry_permits_only_what_it_names() {
        for (entry, image, is_permitted) in [
            ("nginx", "docker.io/library/nginx:1@sha256:aa", true),
            ("nginx", "nginx-extra", false),
            ("nginx", "example.org/nginx", false),
            ("nginx", "nginx:1@id+aa", false),
            ("nginx", "", false),
            ("docker.io/*", "acme/web", true),
            ("acme/*", "acme/web", true),
            ("example.org:5000/*", "example.org:5000/web:1", true),
            ("example.org/*", "example.org.test/web", false),
            ("example.org/acme/*", "example.org/acme/a/b", true),
            ("example.org/acme/*", "example.org/acme2/web", false),
            ("example.org/acme/*", "example.org/acme/../other/web", false),
            ("nginx@sha256:aa", "nginx:1@sha256:aa", true),
            ("nginx@sha256:aa", "nginx:1", false),
        ] {
            let spec = ServiceSpec {
                image: image.to_owned(),
                ..ServiceSpec::default()
            };
            assert_eq!(policy(entry).check(), Ok(()));
            assert_eq!(
                policy(entry).refusal(&spec).is_none(),
                is_permitted,
                "{entry}: {image}"
            );
        }
    }

    #[test]
    fn entries_that_would_mislead_are_refused() {
        for entry in [
            "",
            "*",
            "nginx:1",
            "acme*",
            "*.example.org/web",
            "example.org/",
            "https://example.org/*",
        ] {
            assert!(policy(entry).check().is_err(), "{entry}");
        }
    }
}
