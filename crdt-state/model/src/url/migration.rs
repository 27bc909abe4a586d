//! Reads a form of address that releases up to 0.5.0 stored, and that is no URL.

use std::net::Ipv6Addr;

/// Puts brackets around an IPv6 address whose port follows without them, as in `syslog://fd00::1:514`. `rest` is what
/// follows the scheme.
pub(super) fn bracket_ipv6(rest: &str) -> String {
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let start = rest[..end].rfind('@').map_or(0, |at| at + 1);
    match rest[start..end].rsplit_once(':') {
        Some((host, _port)) if host.parse::<Ipv6Addr>().is_ok() => {
            format!("{}[{host}]{}", &rest[..start], &rest[start + host.len()..])
        }
        _ => rest.to_owned(),
    }
}
