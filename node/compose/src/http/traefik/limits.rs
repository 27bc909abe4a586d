//! What of a router's labels may keep people out.
//!
//! A router that is private in a way that has no meaning here must not become public: it is left out.

use super::{Options, list};

/// Options of a router that are read, or that change nothing for its clients.
const KNOWN: [&str; 7] = [
    "rule",
    "rulesyntax",
    "priority",
    "service",
    "middlewares",
    "entrypoints",
    "tls",
];

/// Parts of names that people give to entry points for everybody, the longest first. All others may be ports that the
/// internet does not reach.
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

/// Go's words for yes and no.
pub(super) fn flag(word: &str) -> Option<bool> {
    match word.trim() {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Whether a router has options that are not understood.
///
/// # Errors
/// The first one.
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

/// Whether everybody may ask at the ports of a router, as far as their names show.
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

fn is_public(entry: &str) -> bool {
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

    // docs/security.md: private sites made public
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
