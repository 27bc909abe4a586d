//! `ports` and `expose`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use dunlin_state::model::{MAX_PORTS, PortSpec, Protocol, Publication, PublishMode};

use super::fault::Position;
use super::read::View;
use super::report::Report;
use super::support::PORT;

const PROTOCOLS: &[(&str, Protocol)] = &[("tcp", Protocol::Tcp), ("udp", Protocol::Udp)];

/// A protocol that container engines support but the cluster's proxies do not.
const SCTP: &str = "sctp";

const MODES: &[(&str, PublishMode)] = &[
    ("ingress", PublishMode::Ingress),
    ("host", PublishMode::Host),
];

#[derive(Debug, Clone)]
pub(super) struct PlacedPort {
    pub(super) spec: PortSpec,
    pub(super) at: Position,
    pub(super) path: String,
    app_protocol: Option<String>,
}

pub(super) fn ports(
    report: &mut Report,
    published: Option<&View<'_>>,
    exposed: Option<&View<'_>>,
) -> Vec<PlacedPort> {
    let mut ports: Vec<PlacedPort> = Vec::new();
    for item in forwarded(report, published, "ports") {
        let specs = if item.is_map() {
            long(report, &item).into_iter().collect()
        } else {
            let read = report.parsed_given(&item, short);
            let (specs, range) = read.unwrap_or_default();
            if let Some(range) = range {
                first_of(report, &item, &range);
            }
            specs
        };
        for spec in specs {
            add(report, &mut ports, &item, spec);
        }
    }
    for item in forwarded(report, exposed, "expose") {
        for spec in report.parsed(&item, exposed_ports).unwrap_or_default() {
            let same =
                |p: &PlacedPort| (p.spec.target, p.spec.protocol) == (spec.target, spec.protocol);
            if !ports.iter().any(same) {
                add(report, &mut ports, &item, spec);
            }
        }
    }
    ports
}

pub(super) fn app_protocols(ports: &[PlacedPort]) -> BTreeMap<u16, String> {
    let tcp = ports.iter().filter(|p| p.spec.protocol == Protocol::Tcp);
    tcp.filter_map(|port| Some((port.spec.target, port.app_protocol.clone()?)))
        .collect()
}

fn app_protocol(item: &View<'_>) -> Option<String> {
    let fields = item.pairs();
    let (_, field) = fields.iter().find(|(key, _)| *key == "app_protocol")?;
    field.as_text().map(str::to_owned)
}

/// Returns the ports that can be forwarded, and reports the others.
fn forwarded<'n>(report: &mut Report, list: Option<&View<'n>>, key: &str) -> Vec<View<'n>> {
    let items = list.map(|view| report.list(view)).unwrap_or_default();
    let is_sctp = |item: &View<'_>| {
        let fields = item.pairs();
        let named = fields.iter().find(|(key, _)| *key == "protocol");
        let named = named.and_then(|(_, field)| field.as_text());
        let written = item.as_text().and_then(|text| text.split_once('/'));
        let protocol = named.or(written.map(|(_, protocol)| protocol));
        protocol.is_some_and(|protocol| protocol.eq_ignore_ascii_case(SCTP))
    };
    let mut kept = Vec::new();
    for item in items {
        if is_sctp(&item) {
            let text = format!("{key} is not honoured for SCTP: only TCP and UDP are forwarded");
            report.warn(item.at(), &item.path, text);
        } else {
            kept.push(item);
        }
    }
    kept
}

fn add(report: &mut Report, ports: &mut Vec<PlacedPort>, item: &View<'_>, spec: PortSpec) {
    let inside = |p: &PortSpec| (p.target, p.protocol);
    // Within a service the cluster distinguishes published ports by number.
    let taken = |p: &&PlacedPort| {
        let mut places = p.spec.publications();
        let is_same = |port| Some(port) == spec.published && p.spec.protocol == spec.protocol;
        inside(&p.spec) != inside(&spec) && places.any(|place| is_same(place.port))
    };
    if let Some(first) = ports.iter().find(taken) {
        let text = format!("port {} is published twice", spec.published.unwrap_or(0));
        let related = (first.at, "it is published first");
        report.error_related(item.at(), &item.path, text, related);
        return;
    }
    if let Some(known) = ports.iter_mut().find(|p| inside(&p.spec) == inside(&spec)) {
        known.app_protocol = app_protocol(item).or(known.app_protocol.take());
        if known.spec.published.is_none() && spec.published.is_some() {
            known.spec = spec;
            known.at = item.at();
            known.path.clone_from(&item.path);
            return;
        }
        // The port is already listed, but may be published on another address or port.
        for place in spec.publications() {
            if !known.spec.publications().any(|other| other == place) {
                known.spec.also.push(place);
            }
        }
        return;
    }
    if ports.len() < MAX_PORTS {
        ports.push(PlacedPort {
            spec,
            at: item.at(),
            path: item.path.clone(),
            app_protocol: app_protocol(item),
        });
    } else {
        // Reported for each item. The report drops duplicate faults.
        let text = format!("a service has at most {MAX_PORTS} ports");
        let hint = "publish fewer, or give it the ports of its host with 'network_mode: host'";
        report.fault_hint(item, text, hint);
    }
}

/// The port that two services both publish, if they cannot both listen on it on one host.
pub(super) fn collide(a: &PortSpec, b: &PortSpec) -> Option<u16> {
    let clash = |one: &Publication, other: &Publication| {
        let address = match (&one.host_ip, &other.host_ip) {
            (Some(a), Some(b)) => a == b,
            (None, _) | (_, None) => true,
        };
        one.port == other.port && address
    };
    let mut places = a.publications().filter(|_| a.protocol == b.protocol);
    let found = places.find(|one| b.publications().any(|other| clash(one, &other)));
    found.map(|place| place.port)
}

fn long(report: &mut Report, view: &View<'_>) -> Option<PortSpec> {
    let mut spec = PortSpec::default();
    let mut target = None;
    let mut targeted = false;
    for (key, field) in report.section(view, &PORT) {
        match key {
            "target" => {
                targeted = true;
                target = report.parsed(&field, port);
            }
            "published" => {
                let ports = report.parsed_given(&field, range);
                spec.published = ports.as_ref().map(|ports| *ports.start());
                if let Some(ports) = ports.filter(|ports| ports.clone().count() > 1) {
                    first_of(report, &field, &ports);
                }
            }
            "host_ip" => spec.host_ip = report.parsed_given(&field, host_ip),
            "protocol" => spec.protocol = report.parsed(&field, protocol).unwrap_or_default(),
            "mode" => spec.publish_mode = report.choice(&field, MODES).unwrap_or_default(),
            // It is no part of the specification; see `app_protocols`.
            "app_protocol" => {}
            _ => report.unhandled(&field),
        }
    }
    if !targeted {
        report.error(view.node.at, &view.path, "this port has no target");
    }
    spec.target = target?;
    Some(spec)
}

/// Warns that the first port of a range is used. Docker picks any free port from a range that maps to one container
/// port. In Dunlin every node listens on the port, so all nodes must agree on it.
fn first_of(report: &mut Report, view: &View<'_>, range: &RangeInclusive<u16>) {
    let (first, last) = (range.start(), range.end());
    let text =
        format!("ports is not honoured in full: of {first}-{last} only port {first} is published");
    report.warn(view.at(), &view.path, text);
}

/// Parses `[[IP:][HOST[-HOST]]:]CONTAINER[-CONTAINER][/PROTOCOL]`, and a range to pick a port from.
#[allow(clippy::type_complexity)]
fn short(text: &str) -> Result<(Vec<PortSpec>, Option<RangeInclusive<u16>>), String> {
    let (rest, protocol) = split_protocol(text)?;
    let (outside, inside) = match rest.rsplit_once(':') {
        Some((outside, inside)) => (Some(outside), inside),
        None => (None, rest),
    };
    let targets = range(inside)?;
    let (address, published) = match outside {
        None => (None, None),
        Some(outside) => match outside.rsplit_once(':') {
            None => (None, Some(outside)),
            // The address may be empty, for example when it comes from a variable.
            Some(("", published)) => (None, Some(published)),
            Some((address, published)) => (Some(host_ip(address)?), Some(published)),
        },
    };
    let (mut published, mut taken) = match published.filter(|p| !p.is_empty()) {
        None => (None, None),
        Some(published) => (Some(range(published)?), None),
    };
    if let Some(ports) = published.clone() {
        let (hosts, containers) = (ports.clone().count(), targets.clone().count());
        if containers == 1 && hosts > 1 {
            published = Some(*ports.start()..=*ports.start());
            taken = Some(ports);
        } else if hosts != containers {
            return Err(format!(
                "'{text}' gives {hosts} host ports for {containers} container ports; give as many of \
                 both"
            ));
        }
    }
    let spec = |(index, target): (usize, u16)| PortSpec {
        target,
        published: published.clone().and_then(|mut p| p.nth(index)),
        host_ip: address.clone(),
        protocol,
        ..PortSpec::default()
    };
    Ok((targets.enumerate().map(spec).collect(), taken))
}

fn exposed_ports(text: &str) -> Result<Vec<PortSpec>, String> {
    let (rest, protocol) = split_protocol(text)?;
    let spec = |target| PortSpec {
        target,
        protocol,
        ..PortSpec::default()
    };
    Ok(range(rest)?.map(spec).collect())
}

fn split_protocol(text: &str) -> Result<(&str, Protocol), String> {
    let Some((rest, name)) = text.split_once('/') else {
        return Ok((text, Protocol::Tcp));
    };
    Ok((rest, protocol(name)?))
}

fn protocol(name: &str) -> Result<Protocol, String> {
    let known = |(word, _): &&(&str, Protocol)| word.eq_ignore_ascii_case(name);
    match PROTOCOLS.iter().find(known) {
        Some((_, protocol)) => Ok(*protocol),
        None => Err(format!("unknown protocol '{name}'; use 'tcp' or 'udp'")),
    }
}

fn range(text: &str) -> Result<RangeInclusive<u16>, String> {
    let Some((first, last)) = text.split_once('-') else {
        let only = port(text)?;
        return Ok(only..=only);
    };
    let (first, last) = (port(first)?, port(last)?);
    if first > last {
        return Err(format!("the range {text} runs backwards"));
    }
    Ok(first..=last)
}

fn port(text: &str) -> Result<u16, String> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    match text.parse() {
        Ok(port) if digits && port != 0 => Ok(port),
        Ok(_) | Err(_) => Err(format!("'{text}' is not a port; ports are 1 to 65535")),
    }
}

fn host_ip(text: &str) -> Result<String, String> {
    let bare = text
        .strip_prefix('[')
        .and_then(|t| t.strip_suffix(']'))
        .unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_string()),
        Err(_) => Err(format!("'{text}' is not an IP address")),
    }
}
