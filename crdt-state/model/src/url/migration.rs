//! Reads IPv6 hosts in forms that releases up to 0.5.0 stored, and that a URL cannot have: without brackets, as in
//! `syslog://fd00::1:514`, and with an interface, as in `smtp://[fe80::1%eth0]`.

use std::net::Ipv6Addr;

pub(super) struct Standardized {
    pub(super) rest: String,
    /// The host as it was written, if it names an interface.
    pub(super) scoped_host: Option<String>,
}

/// `rest` is what follows the scheme.
pub(super) fn standardize(rest: &str) -> Standardized {
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let start = rest[..end].rfind('@').map_or(0, |at| at + 1);
    let written = match rest[start..end].rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => host,
        _ => &rest[start..end],
    };
    let host = written.trim_matches(['[', ']']);
    let address = host.split('%').next().unwrap_or_default();
    if address.parse::<Ipv6Addr>().is_err() {
        return Standardized {
            rest: rest.to_owned(),
            scoped_host: None,
        };
    }
    let before = &rest[..start];
    let after = &rest[start + written.len()..];
    Standardized {
        rest: format!("{before}[{address}]{after}"),
        scoped_host: (address != host).then(|| host.to_owned()),
    }
}
