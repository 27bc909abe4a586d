//! Parses tags as versions and finds the newest one that a range allows.
//!
//! A suffix after the version, as in `1.4.2-alpine`, names a variant of the image. A service keeps its variant.

use semver::{Version, VersionReq};

use super::ImageRef;

/// Longest range, and longest tag in a registry, in characters.
const MAX: usize = 128;

/// A range of versions, such as `~1.4`, `^2`, `1.x` or `>=1.2, <3`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TagRange(VersionReq);

/// A tag that is a version.
#[derive(Debug, PartialEq)]
struct Tagged<'a> {
    version: Version,
    /// Number of components: `1.4.0` is more exact than `1.4`, which may later point to another image.
    numbers: usize,
    variant: &'a str,
}

impl<'a> Tagged<'a> {
    fn read(tag: &'a str) -> Option<Self> {
        let (version, variant) = tag.split_once('-').unwrap_or((tag, ""));
        let version = version.strip_prefix('v').unwrap_or(version);
        let mut numbers = [0; 3];
        let mut count = 0;
        for number in version.split('.') {
            let is_number = !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit());
            *numbers.get_mut(count)? = number.parse().ok().filter(|_| is_number)?;
            count += 1;
        }
        let [major, minor, patch] = numbers;
        Some(Self {
            version: Version::new(major, minor, patch),
            numbers: count,
            variant,
        })
    }

    fn rank(&self) -> (&Version, usize) {
        (&self.version, self.numbers)
    }
}

impl TagRange {
    /// # Errors
    /// If `text` is not a range; the message gives examples.
    pub fn new(text: &str) -> Result<Self, String> {
        let range = match text.len() <= MAX && !text.trim().is_empty() {
            true => text
                .parse()
                .map_err(|error: semver::Error| error.to_string()),
            false => Err(format!("it needs 1 to {MAX} characters")),
        };
        range.map(Self).map_err(|error| {
            format!("'{text}' is not a range of versions, such as '~1.4', '^2', '1.x' or '>=1.2, <3': {error}")
        })
    }

    /// Whether a service with this image can follow a range: the tag must be a version, `latest` or absent.
    pub fn fits(image: &str) -> bool {
        let tag = ImageRef::new(image).tag;
        tag.is_none_or(|tag| tag == "latest" || Tagged::read(tag).is_some())
    }

    /// Whether a tag is a version, so that a registry may have later ones.
    pub fn is_version(tag: &str) -> bool {
        Tagged::read(tag).is_some()
    }

    /// The newest patch, minor and major release after `current` that are written like it, in this order.
    pub fn successors<'t>(current: &str, tags: impl IntoIterator<Item = &'t str>) -> Vec<&'t str> {
        let Some(current) = Tagged::read(current) else {
            return Vec::new();
        };
        let Version { major, minor, .. } = current.version;
        let mut newest = [None, None, None];
        let tags = tags.into_iter().filter(|tag| tag.len() <= MAX);
        for (other, tag) in tags.filter_map(|tag| Some((Tagged::read(tag)?, tag))) {
            let is_alike = (other.variant, other.numbers) == (current.variant, current.numbers);
            // Dates and build numbers often stand beside versions.
            let is_near = other.version.major / 100 <= major;
            if is_alike && is_near && other.version > current.version {
                let step = match other.version.major == major {
                    true => usize::from(other.version.minor != minor),
                    false => 2,
                };
                newest[step] = newest[step].take().max(Some((other.version, tag)));
            }
        }
        newest.into_iter().flatten().map(|(_, tag)| tag).collect()
    }

    /// The newest of `tags` that the range allows for a service with the tag `current`. Never older than `current`.
    pub fn newest<'t>(
        &self,
        current: Option<&str>,
        tags: impl IntoIterator<Item = &'t str>,
    ) -> Option<&'t str> {
        let current = current.and_then(Tagged::read);
        let variant = current.as_ref().map_or("", |current| current.variant);
        let tags = tags.into_iter().filter(|tag| tag.len() <= MAX);
        let tags = tags.filter_map(|tag| Some((Tagged::read(tag)?, tag)));
        let allowed = tags.filter(|(tagged, _)| {
            let is_older = current.as_ref().is_some_and(|c| tagged.version < c.version);
            tagged.variant == variant && self.0.matches(&tagged.version) && !is_older
        });
        let newest = allowed.max_by(|(one, a), (other, b)| (one.rank(), a).cmp(&(other.rank(), b)));
        newest.map(|(_, tag)| tag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAGS: [&str; 14] = [
        "latest",
        "1",
        "1.4",
        "1.4.0",
        "1.4.9",
        "1.4.10",
        "v1.4.11",
        "1.5.0",
        "1.4.12-alpine",
        "1.4.13-rc.1",
        "1.4.14.1",
        "1.4.x",
        "20240807",
        "1.4.99999999999999999999",
    ];

    #[test]
    fn the_newest_tag_of_a_range_is_of_the_same_variant_and_never_older() {
        let newest = |range: &str, current| TagRange::new(range).unwrap().newest(current, TAGS);
        for (range, current, expected) in [
            ("~1.4", Some("1.4.2"), Some("v1.4.11")),
            ("~1.4", Some("latest"), Some("v1.4.11")),
            ("~1.4", None, Some("v1.4.11")),
            ("^1", Some("1.4"), Some("1.5.0")),
            ("1.x", Some("1"), Some("1.5.0")),
            (">=1.2, <1.4.10", Some("1.2"), Some("1.4.9")),
            ("=1.4.0", None, Some("1.4.0")),
            ("~1.4", Some("1.4.1-alpine"), Some("1.4.12-alpine")),
            ("~1.4", Some("1.5.0"), None),
            ("~1.4", Some("1.4.12"), None),
            ("~2", Some("1.4.2"), None),
        ] {
            assert_eq!(newest(range, current), expected, "{range} from {current:?}");
        }
    }

    #[test]
    fn what_is_no_range_is_refused_and_so_is_a_tag_without_a_version() {
        for bad in [
            "",
            " ",
            "newest",
            "~",
            "1.4.2.1",
            "~1.4 || ~2",
            "a1.4",
            &"1".repeat(200),
        ] {
            let error = TagRange::new(bad).unwrap_err();
            assert!(error.contains("not a range of versions"), "{error}");
        }
        for (image, fits) in [
            ("web", true),
            ("host:5000/web:latest", true),
            ("web:v1.4", true),
            ("web:16.4-bookworm", true),
            ("web:stable", false),
            ("web:alpine", false),
        ] {
            assert_eq!(TagRange::fits(image), fits, "{image}");
        }
    }

    #[test]
    fn a_fixed_tag_has_successors_of_its_own_form() {
        for (current, expected) in [
            ("1.4.2", "v1.4.11 1.5.0"),
            ("0.9.0", "1.5.0"),
            ("1.3", "1.4"),
            ("1.4.1-alpine", "1.4.12-alpine"),
            ("1", ""),
            ("1.5.0", ""),
            ("latest", ""),
        ] {
            assert_eq!(TagRange::successors(current, TAGS).join(" "), expected);
        }
    }
}
