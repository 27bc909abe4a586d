//! Selects the upstream resolvers for names outside the cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use hickory_proto::rr::Name;

const PORT: u16 = 53;

/// Most search domains, as in Kubernetes, and the most bytes that leave room for any first label.
const MAX_DOMAINS: usize = 32;
const MAX_DOMAIN: usize = 190;

/// The stub of systemd-resolved, and the file that lists its upstreams.
pub(super) const STUB: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 53)), PORT);
const BEHIND_STUB: &str = "/run/systemd/resolve/resolv.conf";

/// Written by `dunlin dns install` for a systemd-resolved that cannot delegate a domain, and then asks this server for
/// other names too.
const INSTALLED: &str = "/etc/systemd/resolved.conf.d/dunlin.conf";

/// Most upstreams in use, as in the C library. With more, a failure would take longer than clients wait.
const MAX_UPSTREAMS: usize = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upstreams {
    /// Tried in this order.
    Fixed(Vec<SocketAddr>),
    /// The host's own resolvers, from the first of these files that lists a resolver other than this server. Changes to
    /// the files are picked up.
    Files(Vec<PathBuf>),
}

impl Upstreams {
    /// The system's resolv.conf, then the backup of it that `dunlin dns install` makes.
    pub fn of_host() -> Self {
        let files = ["/etc/resolv.conf", "/etc/resolv.conf.before-dunlin"];
        Self::Files(files.map(PathBuf::from).to_vec())
    }

    /// The host's search domains, in wire form without the root label. Fixed upstreams may not know them.
    pub(super) fn search_domains(&self) -> Vec<Box<[u8]>> {
        let Self::Files(files) = self else {
            return Vec::new();
        };
        let text = files
            .first()
            .and_then(|file| std::fs::read_to_string(file).ok());
        search_domains(&text.unwrap_or_default())
    }

    /// Resolver addresses, without duplicates and without this server's own.
    pub(super) fn read(&self, own: &[SocketAddr]) -> Vec<SocketAddr> {
        match self {
            Self::Fixed(list) => others(list.clone(), own),
            Self::Files(files) => files
                .iter()
                .filter_map(|file| std::fs::read_to_string(file).ok())
                .map(|text| others(name_servers(&text), own))
                .find(|list| !list.is_empty())
                .unwrap_or_default(),
        }
    }
}

/// The settings of systemd-resolved that matter when its stub is the upstream.
#[derive(Debug, Default)]
pub(super) struct Stub {
    /// Whether it is known to send queries for other names to this server.
    pub(super) asks_back: bool,
    pub(super) upstreams: Vec<SocketAddr>,
}

impl Stub {
    pub(super) fn read(own: &[SocketAddr]) -> Self {
        let listed = name_servers(&std::fs::read_to_string(BEHIND_STUB).unwrap_or_default());
        Self {
            asks_back: Path::new(INSTALLED).exists() || listed.iter().any(|one| is_own(*one, own)),
            upstreams: others(listed, own),
        }
    }
}

fn others(list: Vec<SocketAddr>, own: &[SocketAddr]) -> Vec<SocketAddr> {
    let mut others: Vec<SocketAddr> = Vec::new();
    for address in list {
        if !is_own(address, own) && !others.contains(&address) {
            others.push(address);
        }
    }
    others.truncate(MAX_UPSTREAMS);
    others
}

fn is_own(address: SocketAddr, own: &[SocketAddr]) -> bool {
    own.iter().any(|server| {
        let everywhere =
            server.ip().is_unspecified() && crate::server::is_of_this_host(address.ip());
        server.port() == address.port()
            && (everywhere || server.ip().to_canonical() == address.ip().to_canonical())
    })
}

/// The `nameserver` lines of a resolv.conf. Skips scoped addresses, because their scope is an interface name.
fn name_servers(text: &str) -> Vec<SocketAddr> {
    text.lines()
        .filter_map(|line| {
            let mut words = line.split_ascii_whitespace();
            let ip: IpAddr = match words.next() {
                Some("nameserver") => words.next()?.parse().ok()?,
                _other => return None,
            };
            Some(SocketAddr::new(ip, PORT))
        })
        .collect()
}

/// The last `search` or `domain` line counts, as in the C library.
fn search_domains(text: &str) -> Vec<Box<[u8]>> {
    let mut lines = text.lines().rev().map(str::split_ascii_whitespace);
    let line =
        lines.find_map(|mut words| matches!(words.next()?, "search" | "domain").then_some(words));
    let names = line.into_iter().flatten().filter_map(|word| {
        let name = Name::from_ascii(word).ok()?.to_lowercase();
        let labels = name
            .iter()
            .flat_map(|label| [&[label.len() as u8], label].concat());
        let wire: Box<[u8]> = labels.collect();
        (1..=MAX_DOMAIN).contains(&wire.len()).then_some(wire)
    });
    names.take(MAX_DOMAINS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_last_line_of_search_domains() {
        let read =
            search_domains("domain old\nsearch Corp.example. . lan\n# search no\nnameserver ::1\n");
        assert_eq!(
            read,
            [&b"\x04corp\x07example"[..], b"\x03lan"].map(Box::from)
        );
        assert!(search_domains("search .\n").is_empty());
    }

    #[test]
    fn reads_resolv_conf_and_leaves_itself_out() {
        let text = "# nameserver 1.1.1.1\nsearch a b\nnameserver 127.0.0.53\n nameserver\t10.0.0.2 \n\
                    nameserver fe80::1%eth0\nnameserver ::1\nnameserver x\nnameserver 10.0.0.2\n";
        let list = name_servers(text);
        assert_eq!(list.len(), 4);
        let file = std::env::temp_dir().join(format!("dunlin-resolv-{}", std::process::id()));
        std::fs::write(&file, text).unwrap();
        let host = Upstreams::Files(vec![PathBuf::from("/no such file"), file.clone()]);
        let own = [
            "127.0.0.53:53".parse().unwrap(),
            "10.0.0.2:5300".parse().unwrap(),
        ];
        let expected: Vec<SocketAddr> =
            vec!["10.0.0.2:53".parse().unwrap(), "[::1]:53".parse().unwrap()];
        assert_eq!(host.read(&own), expected);
        let everywhere = ["0.0.0.0:53".parse().unwrap()];
        assert_eq!(host.read(&everywhere), ["10.0.0.2:53".parse().unwrap()]);
        std::fs::remove_file(file).unwrap();
        assert_eq!(host.read(&own), []);
    }
}
