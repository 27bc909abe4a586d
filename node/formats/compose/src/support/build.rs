//! `build` of a service.

use super::{Section, skip, yes};

pub const BUILD: Section = Section {
    path: "services.<name>.build",
    keys: &[
        yes("context", ""),
        yes("dockerfile", ""),
        yes("dockerfile_inline", ""),
        yes("target", ""),
        yes("args", ""),
        yes("labels", ""),
        yes("network", ""),
        yes("cache_from", ""),
        yes("cache_to", ""),
        yes("entitlements", ""),
        yes("no_cache_filter", ""),
        yes(
            "platforms",
            "the platform of the build machine if it is listed, else the first",
        ),
        yes("provenance", ""),
        yes("sbom", ""),
        yes("secrets", ""),
        yes("ssh", ""),
        yes("tags", ""),
        yes("ulimits", ""),
        yes("extra_hosts", ""),
        yes("additional_contexts", ""),
        yes("shm_size", ""),
        yes("no_cache", ""),
        yes("pull", ""),
        skip("isolation", ""),
        skip("privileged", ""),
    ],
};
