//! `networks`, of services and at the top level.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use dunlin_state::model::{Cidr, DEFAULT_NETWORK, Ipv6Options, Network, NetworkOptions};

use super::Scope;
use super::read::View;
use super::report::Report;
use super::suggest::closest;
use super::support::{IPAM, IPAM_CONFIG, SERVICE_NETWORK, TOP_NETWORK};

/// Maximum number of networks per service, as in the cluster's own validation.
const MAX_NETWORKS: usize = 128;

/// Drivers that only mean that the services in the network can reach each other.
const PLAIN_DRIVERS: &[&str] = &["bridge", "overlay", "default"];

/// The MTU option of Docker's drivers. Their other options configure a host's bridge.
pub(super) const MTU: &str = "com.docker.network.driver.mtu";

/// Declared networks by their keys in the file.
pub(super) type Declared = BTreeMap<String, Declaration>;

#[derive(Debug, Clone)]
pub(super) struct Declaration {
    pub(super) network: Network,
    options: NetworkOptions,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Membership {
    pub network: Network,
    pub aliases: Vec<String>,
    pub options: NetworkOptions,
}

/// The networks of a service by their keys in the file.
pub(super) type Joined = BTreeMap<String, Membership>;

pub(super) fn declared(report: &mut Report, view: &View<'_>) -> Declared {
    let mut declared = Declared::new();
    for (key, network) in report.mapping(view) {
        if key.starts_with("x-") {
            continue;
        }
        let mut options = NetworkOptions::default();
        let (name, external) = settings(report, &network, &mut options);
        if external {
            options = NetworkOptions::default();
        }
        match Network::new(name.as_deref().unwrap_or(key), external) {
            Ok(network) => {
                let declaration = Declaration { network, options };
                declared.insert(key.to_owned(), declaration);
            }
            Err(bad) => report.error(network.key_at, &network.path, bad.to_string()),
        }
    }
    declared
}

/// Reads a network declaration. Returns its explicit name, if any, and whether the network is external.
fn settings(
    report: &mut Report,
    view: &View<'_>,
    options: &mut NetworkOptions,
) -> (Option<String>, bool) {
    let (mut name, mut external, mut has_ipv6) = (None, false, false);
    if view.is_null() {
        return (name, external);
    }
    for (field, value) in report.section(view, &TOP_NETWORK) {
        match field {
            "name" => name = report.given(&value).map(str::to_owned),
            "external" => {
                external = report.external(&value);
                name = name.or_else(|| report.external_name(&value));
            }
            "driver" => {
                let driver = report.given(&value);
                if driver.is_some_and(|driver| !PLAIN_DRIVERS.contains(&driver)) {
                    let text = "driver is not honoured yet and was ignored: a network here only \
                                decides which services reach each other";
                    report.warn_key(&value, text);
                }
            }
            "internal" => options.internal = report.flag(&value).unwrap_or(false),
            "ipam" => ipam(report, &value, options),
            "enable_ipv6" => has_ipv6 = report.flag(&value).unwrap_or(false),
            "driver_opts" => options.mtu = mtu(report, &value),
            _ => report.unhandled(&value),
        }
    }
    // As in Docker, an IPv6 subnet alone does not give containers an IPv6 address.
    options.ipv6 = match has_ipv6 {
        true => Some(options.ipv6.take().unwrap_or_default()),
        false => None,
    };
    (name, external)
}

fn mtu(report: &mut Report, view: &View<'_>) -> Option<u32> {
    let mut mtu = None;
    for (key, value, at) in report.assignments(view) {
        if key == MTU {
            mtu = value.and_then(|text| text.parse().ok());
            if mtu.is_none() {
                report.fault(&at, "it is not a number of bytes, such as 1450");
            }
        } else {
            let text = format!("driver_opts is not honoured for '{key}', which was ignored");
            report.warn_key(&at, text);
        }
    }
    mtu
}

/// The addresses of a network on each host.
fn ipam(report: &mut Report, view: &View<'_>, options: &mut NetworkOptions) {
    if view.is_null() {
        return;
    }
    for (key, field) in report.section(view, &IPAM) {
        match key {
            "config" if field.is_null() => {}
            "config" => {
                for item in report.list(&field) {
                    subnet(report, &item, options);
                }
            }
            _ => report.unhandled(&field),
        }
    }
}

fn subnet(report: &mut Report, view: &View<'_>, options: &mut NetworkOptions) {
    let (mut subnet, mut ip_range, mut gateway) = (None, None, None);
    for (key, field) in report.section(view, &IPAM_CONFIG) {
        match key {
            "subnet" => subnet = report.parsed_given(&field, cidr),
            "ip_range" => ip_range = report.parsed_given(&field, cidr),
            "gateway" => gateway = report.parsed_given(&field, address::<IpAddr>),
            _ => report.unhandled(&field),
        }
    }
    let Some(found) = subnet else {
        if ip_range.is_some() || gateway.is_some() {
            report.fault(view, "an address needs the subnet that it is in");
        }
        return;
    };
    let known = options.ipv6.as_ref().and_then(|v6| v6.subnet);
    let is_second = match found.address() {
        IpAddr::V4(_) => options.subnet.is_some(),
        IpAddr::V6(_) => known.is_some(),
    };
    if is_second {
        let text = format!(
            "ipam is not honoured for {found}: a network has one subnet of its kind on each host"
        );
        report.warn_key(view, text);
        return;
    }
    match (found.address(), gateway) {
        (IpAddr::V4(_), Some(IpAddr::V6(_))) | (IpAddr::V6(_), Some(IpAddr::V4(_))) => {
            report.fault(view, format!("the gateway is not in the subnet {found}"));
        }
        (IpAddr::V4(_), gateway) => {
            options.subnet = subnet;
            options.ip_range = ip_range;
            options.gateway = gateway.and_then(|ip| match ip {
                IpAddr::V4(ip) => Some(ip),
                IpAddr::V6(_) => None,
            });
        }
        (IpAddr::V6(_), gateway) => {
            let gateway = gateway.and_then(|ip| match ip {
                IpAddr::V6(ip) => Some(ip),
                IpAddr::V4(_) => None,
            });
            options.ipv6 = Some(Ipv6Options {
                subnet,
                ip_range,
                gateway,
            });
        }
    }
}

fn cidr(text: &str) -> Result<Cidr, String> {
    text.parse()
        .map_err(|bad: dunlin_state::model::BadCidr| bad.to_string())
}

fn address<A: FromStr>(text: &str) -> Result<A, String> {
    text.parse().map_err(|_bad| {
        format!("'{text}' is not an address of this kind, such as 172.20.0.2 or fd00::2")
    })
}

/// Reads the networks of a service and its aliases in them: a list, or a mapping with settings for each network.
pub(super) fn joined(report: &mut Report, scope: &Scope<'_>, view: &View<'_>) -> Joined {
    let mut networks = Joined::new();
    let mut join = |report: &mut Report, view: &View<'_>, name: &str, own: Own| {
        if networks.len() == MAX_NETWORKS {
            let text = format!("a service has at most {MAX_NETWORKS} networks");
            report.fault(view, text);
        } else if let Some(found) = find(report, scope, view, name) {
            let joined = own.in_network(report, view, found);
            networks.insert(name.to_owned(), joined);
        }
    };
    if view.is_map() {
        for (name, settings) in report.mapping(view) {
            let own = Own::read(report, &settings);
            join(report, &settings, name, own);
        }
    } else {
        for item in report.list(view) {
            if let Some(name) = report.line(&item) {
                join(report, &item, name, Own::default());
            }
        }
    }
    networks
}

/// A service's settings in one network.
#[derive(Default)]
struct Own {
    aliases: Vec<String>,
    ipv4: Option<Ipv4Addr>,
    ipv6: Option<Ipv6Addr>,
}

impl Own {
    fn read(report: &mut Report, settings: &View<'_>) -> Self {
        let mut own = Self::default();
        if settings.is_null() {
            return own;
        }
        for (key, field) in report.section(settings, &SERVICE_NETWORK) {
            match key {
                "aliases" => own.aliases = report.texts(&field),
                "ipv4_address" => own.ipv4 = report.parsed_given(&field, address),
                "ipv6_address" => own.ipv6 = report.parsed_given(&field, address),
                "use_service_name_alias" => {
                    if report.flag(&field) == Some(false) {
                        let text = "a service answers to its name in all of its networks";
                        let hint = "remove the key, and rename the service if another one in the network has its name";
                        report.fault_hint(&field, text, hint);
                    }
                }
                _ => report.unhandled(&field),
            }
        }
        own
    }

    fn in_network(self, report: &mut Report, view: &View<'_>, found: Declaration) -> Membership {
        let mut options = found.options;
        let v6 = options.ipv6.as_ref().and_then(|v6| v6.subnet);
        let own = [
            (self.ipv4.map(IpAddr::V4), options.subnet),
            (self.ipv6.map(IpAddr::V6), v6),
        ];
        let own = own.into_iter();
        for (address, subnet) in own.filter_map(|(address, subnet)| Some((address?, subnet))) {
            match subnet {
                _ if found.network.is_external() => {
                    let key = if address.is_ipv4() {
                        "ipv4_address"
                    } else {
                        "ipv6_address"
                    };
                    let text = format!(
                        "{key} is not honoured in an external network, whose addresses each host gives out"
                    );
                    report.warn_key(view, text);
                }
                Some(subnet) if subnet.contains(address) => match address {
                    IpAddr::V4(ip) => options.ipv4_address = Some(ip),
                    IpAddr::V6(ip) => options.ipv6_address = Some(ip),
                },
                Some(subnet) => {
                    let text = format!("{address} is not in the network's subnet {subnet}");
                    report.fault(view, text);
                }
                None if address.is_ipv6() => {
                    let text = "ipv6_address was ignored: the network needs 'enable_ipv6: true' and a subnet of \
                                IPv6 in 'ipam'";
                    report.warn_key(view, text);
                }
                None => {
                    let hint =
                        "add 'ipam: {config: [{subnet: …}]}' to the network at the top level";
                    report.fault_hint(view, "an address needs the subnet that it is in", hint);
                }
            }
        }
        Membership {
            network: found.network,
            aliases: self.aliases,
            options,
        }
    }
}

/// The networks of a service that names none: `default`, as the file declares it.
pub(super) fn usual(scope: &Scope<'_>) -> Joined {
    let declared = scope.networks.get(DEFAULT_NETWORK);
    let is_special = |found: &&Declaration| {
        let network = &found.network;
        network.is_external()
            || network.name() != DEFAULT_NETWORK
            || found.options != NetworkOptions::default()
    };
    let membership = declared.filter(is_special).map(|found| Membership {
        network: found.network.clone(),
        aliases: Vec::new(),
        options: found.options.clone(),
    });
    membership
        .map(|membership| (DEFAULT_NETWORK.to_owned(), membership))
        .into_iter()
        .collect()
}

/// A service's network options, keyed by the network names in its specification.
pub(super) fn options(joined: &Joined) -> BTreeMap<String, NetworkOptions> {
    let special = joined
        .values()
        .filter(|one| one.options != NetworkOptions::default());
    special
        .map(|one| (one.network.to_string(), one.options.clone()))
        .collect()
}

fn find(
    report: &mut Report,
    scope: &Scope<'_>,
    view: &View<'_>,
    name: &str,
) -> Option<Declaration> {
    if let Some(network) = scope.networks.get(name) {
        return Some(network.clone());
    }
    if name == DEFAULT_NETWORK {
        return Some(Declaration {
            network: Network::new(name, false).ok()?,
            options: NetworkOptions::default(),
        });
    }
    let text = format!("the network '{name}' is not declared");
    let hint = match closest(name, scope.networks.keys().map(String::as_str)) {
        Some(near) => format!("did you mean '{near}'?"),
        None => format!("add '{name}:' under 'networks:' at the top level of the file"),
    };
    report.fault_hint(view, text, hint);
    None
}
