//! Detects router labels that may restrict access.
//!
//! A router that is private in an unsupported way must not become public, so it is left out.

use super::{Options, list};

/// Router options that are supported, or that have no effect on clients.
const KNOWN: [&str; 7] = [
    "rule",
    "rulesyntax",
    "priority",
    "service",
    "middlewares",
    "entrypoints",
    "tls",
];

/// Common parts of the names of public entry points, longest first. Any other entry point may be a port that is not
/// reachable from the internet.
const PUBLIC: [&str; 18] = [
    "entrypoint",
    "external",
    "internet",
    "secured",
    "default",
    "public",
    "secure",
    "https",
    "http",
    "web",
    "www",
    "443",
    "ssl",
    "tls",
    "80",
    "3",
    "-",
    "_",
];

/// Parses a boolean as Go does.
pub(super) fn flag(word: &str) -> Option<bool> {
    match word.trim() {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Checks that all options of a router are understood.
///
/// # Errors
/// Names the first option that is not.
pub(super) fn check(router: &Options) -> Result<(), String> {
    let kind = |key: &str| key.split(['.', '[']).next().unwrap_or_default().to_owned();
    let mut unknown = router.keys().filter(|key| {
        let kind = kind(key);
        !KNOWN.contains(&kind.as_str()) && kind != "observability"
    });
    if let Some(option) = unknown.next() {
        return Err(format!(
            "its option '{option}' is not supported, and may restrict access"
        ));
    }
    let tls = router.get("tls.options").map_or("", String::as_str);
    if !matches!(tls.split('@').next(), Some("" | "default")) {
        return Err(format!(
            "its TLS options '{tls}' may ask for certificates of clients, which is not supported"
        ));
    }
    Ok(())
}

/// Checks that the entry points of a router are public, judging by their names.
///
/// # Errors
/// If none of them is known to be public.
pub(super) fn check_ports(router: &Options) -> Result<(), String> {
    let entries = list(router, "entrypoints");
    if !entries.is_empty() && !entries.iter().any(|name| is_public(name)) {
        let shown = entries.join(", ");
        return Err(format!(
            "its entry point '{shown}' may be private; write `x-dunlin.http`, with `allow` for the networks that may connect"
        ));
    }
    Ok(())
}

/// Whether an entry point of Traefik is public, judging by its name.
pub fn is_public(entry: &str) -> bool {
    let name = entry.to_ascii_lowercase();
    let mut numbers = name.split(|letter: char| !letter.is_ascii_digit());
    if !numbers.all(|number| matches!(number, "" | "80" | "443" | "3")) {
        return false;
    }
    let mut rest = name.as_str();
    while !rest.is_empty() {
        let Some(next) = PUBLIC.iter().find_map(|part| rest.strip_prefix(part)) else {
            return false;
        };
        rest = next;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    // docs/operate/security.md: private sites made public
    #[test]
    fn entry_points_are_private_unless_their_names_are_known() {
        for name in [
            "web",
            "websecure",
            "webSecure",
            "web-secure",
            "http",
            "https",
            "https443",
            "public_https",
            "http3",
        ] {
            assert!(is_public(name), "{name}");
        }
        for name in [
            "internal",
            "lan",
            "websecure-internal",
            "metrics",
            "traefik",
            "vpn-https",
            "8080",
        ] {
            assert!(!is_public(name), "{name}");
        }
    }
}
