//! What a registry answers about an image.

use std::collections::{BTreeMap, BTreeSet};

/// Phrases with which registries report a rate limit.
const RATE_LIMITS: [&str; 3] = ["toomanyrequests", "too many requests", "rate limit"];

/// What a tag or a digest resolves to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Manifest {
    pub digest: String,
    /// The architectures that can run the image, each with the digests of its own manifests. Either may be unknown,
    /// and is then empty.
    pub archs: BTreeMap<String, BTreeSet<String>>,
}

/// Why a tag could not be resolved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TagError {
    pub reason: String,
    /// Whether the registry denied the access or the image's existence.
    pub is_final: bool,
}

impl TagError {
    pub fn is_rate_limit(&self) -> bool {
        is_rate_limit(&self.reason)
    }

    /// Ignores words with digits, such as ports and request IDs, which differ from poll to poll.
    pub fn is_like(&self, other: &Self) -> bool {
        let is_stable = |word: &&str| !word.contains(|c: char| c.is_ascii_digit());
        let [one, two] = [self, other].map(|error| error.reason.split(' ').filter(is_stable));
        self.is_final == other.is_final && one.eq(two)
    }

    pub fn is_refusal(&self) -> bool {
        self.is_final || self.is_rate_limit()
    }
}

impl<T: Into<String>> From<T> for TagError {
    fn from(reason: T) -> Self {
        Self {
            reason: reason.into(),
            is_final: false,
        }
    }
}

pub fn is_rate_limit(reason: &str) -> bool {
    let reason = reason.to_ascii_lowercase();
    RATE_LIMITS.iter().any(|phrase| reason.contains(phrase))
}
