//! Single rules. Files, flags and the stored state all have them as the same text.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{CalledPort, ServiceRules};
use crate::{Cidr, Protocol, check_label, template_namespace};

/// The longest rule, in bytes.
const MAX_TEXT: usize = 1_024;

/// A range of ports, of TCP and UDP unless it names one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ports {
    pub first: u16,
    pub last: u16,
    pub protocol: Option<Protocol>,
}

impl Ports {
    /// Also stands for the protocols that have no ports.
    pub const ALL: Self = Self {
        first: 0,
        last: u16::MAX,
        protocol: None,
    };

    pub fn one((protocol, port): CalledPort) -> Self {
        Self {
            first: port,
            last: port,
            protocol: Some(protocol),
        }
    }

    pub fn contain(&self, port: CalledPort) -> bool {
        self.common(Self::one(port)).is_some()
    }

    pub fn common(&self, other: Self) -> Option<Self> {
        let (first, last) = (self.first.max(other.first), self.last.min(other.last));
        let agree = (self.protocol.zip(other.protocol)).is_none_or(|(one, other)| one == other);
        (agree && first <= last).then(|| Self {
            first,
            last,
            protocol: self.protocol.or(other.protocol),
        })
    }
}

impl FromStr for Ports {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (range, protocol) = match text.split_once('/') {
            Some((range, "tcp")) => (range, Some(Protocol::Tcp)),
            Some((range, "udp")) => (range, Some(Protocol::Udp)),
            _ => (text, None),
        };
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => Ok(Self {
                first,
                last,
                protocol,
            }),
            _ => Err(format!(
                "'{text:.40}' is not a port; write one as 443, 53/udp or 8000-8099/tcp"
            )),
        }
    }
}

/// The end of a rule, with its colon.
impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == Self::ALL {
            return Ok(());
        }
        write!(f, ":{}", self.first)?;
        if self.last != self.first {
            write!(f, "-{}", self.last)?;
        }
        self.protocol.map_or(Ok(()), |one| write!(f, "/{one}"))
    }
}

fn split_ports(text: &str) -> Result<(&str, Ports), String> {
    if text.len() > MAX_TEXT {
        return Err(format!("a rule has at most {MAX_TEXT} bytes"));
    }
    let bracketed = text.strip_prefix('[').and_then(|text| text.split_once(']'));
    let parts = match bracketed {
        Some((inner, "")) => return Ok((inner, Ports::ALL)),
        Some((inner, rest)) => rest.strip_prefix(':').map(|ports| (inner, ports)),
        None => text.split_once(':').filter(|(_, rest)| !rest.contains(':')),
    };
    parts.map_or(Ok((text, Ports::ALL)), |(party, ports)| {
        Ok((party, ports.parse()?))
    })
}

/// Services that may call some ports: `web`, `shop/api:8080`, `monitoring/*`, `*/app=web+tier=front`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct CallerRule {
    /// That of the called service when absent; `*` is any.
    pub namespace: Option<String>,
    /// Any service when absent.
    pub name: Option<String>,
    pub labels: BTreeMap<String, String>,
    pub ports: Ports,
}

impl CallerRule {
    /// Whether a rule of a service in the namespace `own` names the caller.
    pub fn selects(&self, own: &str, caller: &ServiceRules) -> bool {
        let (namespace, name) = (caller.service.namespace(), caller.service.name());
        self.reaches_into(own, namespace)
            && self.name.as_ref().is_none_or(|wanted| wanted == name)
            && (self.labels.iter()).all(|(key, value)| caller.labels.get(key) == Some(value))
    }

    /// The name of a project with instances stands for all of them, except in its own rules: sites stay apart.
    pub fn reaches_into(&self, own: &str, namespace: &str) -> bool {
        match self.namespace.as_deref() {
            Some("*") => true,
            Some(named) if named != template_namespace(own) => {
                named == namespace || named == template_namespace(namespace)
            }
            Some(_) | None => own == namespace,
        }
    }

    /// Whether some call could match both rules.
    pub fn overlaps(&self, other: &Self, own: &str) -> bool {
        let [one, two] = [self, other].map(|rule| rule.namespace.as_deref().unwrap_or(own));
        (self.reaches_into(own, two) || other.reaches_into(own, one))
            && (self.name.as_ref().zip(other.name.as_ref())).is_none_or(|(one, two)| one == two)
            && self.ports.common(other.ports).is_some()
    }
}

impl FromStr for CallerRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (party, ports) = split_ports(text.trim())?;
        if party.parse::<Cidr>().is_ok() {
            return Err(format!(
                "'{party}' is an address, and callers are services; 'allow' restricts addresses"
            ));
        }
        let bad = || {
            format!(
                "'{text:.80}' is not a caller; write SERVICE, NAMESPACE/SERVICE, NAMESPACE/* or \
                 NAMESPACE/LABEL=VALUE, and :PORT for one port"
            )
        };
        let (namespace, pick) = match party.split_once('/') {
            Some((namespace, pick)) => (Some(namespace), pick),
            None => (None, party),
        };
        let mut rule = Self {
            namespace: namespace.map(str::to_owned),
            name: None,
            labels: BTreeMap::new(),
            ports,
        };
        if pick.contains('=') {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./".contains(c);
            for pair in pick.split('+') {
                let (key, value) = pair.split_once('=').ok_or_else(bad)?;
                if key.is_empty() || !key.chars().chain(value.chars()).all(is_plain) {
                    return Err(bad());
                }
                rule.labels.insert(key.to_owned(), value.to_owned());
            }
        } else if pick.contains('_') {
            return Err(format!(
                "'{pick:.80}' is not a name in the cluster; write '{:.80}', as `dunlin ls` shows it",
                pick.replace('_', "-")
            ));
        } else if pick != "*" {
            rule.name = Some(pick.to_owned());
        }
        let names = (rule.namespace.iter().filter(|name| *name != "*")).chain(&rule.name);
        let is_valid = names
            .into_iter()
            .all(|one| check_label("name", one).is_ok());
        is_valid.then_some(rule).ok_or_else(bad)
    }
}

impl fmt::Display for CallerRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(namespace) = &self.namespace {
            write!(f, "{namespace}/")?;
        }
        let pairs = self.labels.iter().map(|(k, value)| format!("{k}={value}"));
        match (&self.name, Vec::from_iter(pairs).join("+")) {
            (Some(name), _) => f.write_str(name)?,
            (None, labels) if labels.is_empty() => f.write_str("*")?,
            (None, labels) => f.write_str(&labels)?,
        }
        self.ports.fmt(f)
    }
}

/// A place outside the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Destination {
    Range(Cidr),
    /// A host name, or with `*.` all names below one.
    Name(String),
    /// Every address outside [`Destination::NOT_PUBLIC`] that is not the host's own.
    Public,
}

impl Destination {
    /// Private, shared, loopback, link-local, multicast and reserved ranges.
    pub const NOT_PUBLIC: [&str; 15] = [
        "0.0.0.0/8",
        "10.0.0.0/8",
        "100.64.0.0/10",
        "127.0.0.0/8",
        "169.254.0.0/16",
        "172.16.0.0/12",
        "192.0.0.0/24",
        "192.168.0.0/16",
        "198.18.0.0/15",
        "224.0.0.0/3",
        "::/64",
        "64:ff9b::/32",
        "fc00::/7",
        "fe80::/9",
        "ff00::/8",
    ];

    pub(super) fn not_public() -> impl Iterator<Item = Cidr> {
        Self::NOT_PUBLIC.iter().filter_map(|text| text.parse().ok())
    }

    pub fn covers(&self, name: Option<&str>, address: Option<IpAddr>) -> bool {
        match self {
            Self::Range(range) => address.is_some_and(|address| range.contains(address)),
            Self::Name(pattern) => name.is_some_and(|name| matches_name(pattern, name)),
            Self::Public => address.is_some_and(|ip| !Self::not_public().any(|r| r.contains(ip))),
        }
    }

    /// Whether some call could match both. A name may lead to any address.
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Range(one), Self::Range(two)) => one.overlaps(two),
            (Self::Name(one), Self::Name(two)) => matches_name(one, two) || matches_name(two, one),
            (Self::Range(range), Self::Public) | (Self::Public, Self::Range(range)) => {
                !Self::not_public().any(|r| r.prefix() <= range.prefix() && r.overlaps(range))
            }
            (Self::Name(_), _) | (_, Self::Name(_)) | (Self::Public, Self::Public) => true,
        }
    }
}

/// Whether a name in lower case, without its final dot, is the pattern's or lies below its `*.`.
pub fn matches_name(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(suffix) => name.ends_with(suffix),
        None => pattern == name,
    }
}

/// An outside destination that may be called: `10.0.0.0/8:5432`, `[fd00::/8]:443`, `*.example.com:443`, `public`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EgressRule {
    pub to: Destination,
    pub ports: Ports,
}

impl FromStr for EgressRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bad = || {
            format!(
                "'{text:.80}' is not an outside destination; write an address, a range, a full host name, \
                 *.DOMAIN or public, and :PORT for one port. Services are called by their own 'callers'"
            )
        };
        if text.contains("://") {
            return Err(bad());
        }
        let (party, ports) = split_ports(text.trim())?;
        let name = party.trim_end_matches('.').to_ascii_lowercase();
        let host = name.strip_prefix("*.").unwrap_or(&name);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        let is_label = |label: &str| (1..64).contains(&label.len()) && label.chars().all(is_plain);
        // The last label keeps a mistyped address from passing as a name.
        let top = name.rsplit_once('.').map(|(_, top)| top);
        let is_name = top.is_some_and(|top| top.contains(|c: char| c.is_ascii_alphabetic()))
            && host.len() <= 253
            && host.split('.').all(is_label);
        let to = match party.parse() {
            Ok(range) => Destination::Range(range),
            Err(_) if name == "public" => Destination::Public,
            Err(_) if is_name => Destination::Name(name),
            Err(_) => return Err(bad()),
        };
        Ok(Self { to, ports })
    }
}

impl fmt::Display for EgressRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.to {
            Destination::Range(range) if range.address().is_ipv6() => write!(f, "[{range}]")?,
            Destination::Range(range) if range.prefix() == 32 => range.address().fmt(f)?,
            Destination::Range(range) => range.fmt(f)?,
            Destination::Name(name) => f.write_str(name)?,
            Destination::Public => f.write_str("public")?,
        }
        self.ports.fmt(f)
    }
}

macro_rules! stored_as_text {
    ($($rule:ty),*) => {$(
        impl TryFrom<String> for $rule {
            type Error = String;

            fn try_from(text: String) -> Result<Self, String> {
                text.parse()
            }
        }

        impl From<$rule> for String {
            fn from(rule: $rule) -> Self {
                rule.to_string()
            }
        }
    )*};
}

stored_as_text!(CallerRule, EgressRule);
