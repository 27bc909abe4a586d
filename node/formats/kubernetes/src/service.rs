//! Services, which become named endpoints of the workloads that they select.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{NamedEndpoint, NamedPort, Protocol, PublishMode, ServiceKey};

use crate::field::Field;
use crate::objects::{Object, of_kind};
use crate::pod;
use crate::workload::Workload;

const MAX_PORTS: usize = 128;

pub(crate) fn read_all(objects: &[Object<'_>], workloads: &mut [Workload<'_>]) {
    let mut services = Vec::from_iter(of_kind(objects, "Service"));
    services.sort_by_key(|object| object.name);
    let mut taken = BTreeSet::new();
    services
        .into_iter()
        .for_each(|object| read(object, workloads, &mut taken));
}

fn read(
    object: &Object<'_>,
    workloads: &mut [Workload<'_>],
    taken: &mut BTreeSet<(u16, Protocol)>,
) {
    let spec = object.spec();
    if spec.get("type").str() == "ExternalName" {
        return read_external(object, workloads);
    }
    let (selector, ports) = (spec.get("selector").labels(), spec.get("ports").list());
    if selector.is_empty() || ports.len() > MAX_PORTS {
        return spec.refuse(
            format!(
                "{} needs a selector, and at most {MAX_PORTS} ports",
                object.root.path
            ),
            &object.skip_hint(),
        );
    }
    let kind = spec
        .get("type")
        .choice(["ClusterIP", "NodePort", "LoadBalancer"]);
    let endpoint = endpoint(object, kind);
    let ports = ports.iter().filter_map(|field| {
        Some((
            port(field, object.name, kind, taken)?,
            field.get("targetPort"),
        ))
    });
    let ports = Vec::from_iter(ports);
    let members = Vec::from_iter(
        workloads
            .iter_mut()
            .filter_map(|workload| Some((selects(&selector, workload)?, workload))),
    );

    if members.is_empty() {
        return spec.get("selector").warn(format!(
            "{} selects no lasting pod of these manifests, and is left out",
            object.root.path
        ));
    }
    for (_, target) in ports.iter().filter(|(port, target)| {
        port.target == 0
            && members
                .iter()
                .all(|(_, one)| !one.named_ports.contains_key(target.str()))
    }) {
        target.warn(format!(
            "no pod of {} has a port '{:.64}'",
            object.root.path,
            target.str()
        ));
    }
    for (slot, workload) in members {
        let mut part = NamedEndpoint {
            slot,
            ..endpoint.clone()
        };
        map_ports(&ports, workload, &mut part);
        workload
            .service
            .spec
            .traffic
            .endpoints
            .insert(object.name.to_owned(), part);
    }
}

/// The Service has no member, so all workloads of its project carry the name.
fn read_external(object: &Object<'_>, workloads: &mut [Workload<'_>]) {
    let spec = object.spec();
    let host = spec
        .get("externalName")
        .required()
        .parsed("a host name", |text| {
            let host = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
            host.parse::<std::net::IpAddr>().is_err().then_some(host)
        });
    // As in Kubernetes, the ports only inform the reader.
    for port in spec.get("ports").list() {
        for key in ["name", "port", "targetPort", "protocol"] {
            port.get(key);
        }
    }
    if workloads.is_empty() {
        spec.warn(format!(
            "{} has no effect until its project has a workload",
            object.root.path
        ));
    }
    for workload in workloads {
        let names = &mut workload.service.spec.traffic.external_names;
        names.extend(host.clone().map(|host| (object.name.to_owned(), host)));
    }
}

fn endpoint(object: &Object<'_>, kind: &str) -> NamedEndpoint {
    let spec = object.spec();
    if let Err(bad) = ServiceKey::new(ServiceKey::DEFAULT_NAMESPACE, object.name) {
        object.root.at("metadata.name").refuse(bad, "");
    }
    if !matches!(spec.get("clusterIP").str(), "" | "None") {
        spec.get("clusterIP").refuse(
            "a Service cannot choose its address",
            "remove this field, and let clients use the name",
        );
    }
    if spec
        .get("internalTrafficPolicy")
        .choice(["Cluster", "Local"])
        == "Local"
    {
        spec.get("internalTrafficPolicy")
            .warn("Local has no effect: clients may reach a pod on another node");
    }
    for (key, value) in object.root.at("metadata.annotations").pairs() {
        let text = format!("{key} {}", value.str()).to_ascii_lowercase();
        let protects = [
            "internal",
            "private",
            "source-range",
            "ssl",
            "tls",
            "cert",
            "firewall",
            "security",
        ]
        .iter()
        .any(|word| text.contains(word));
        if kind == "LoadBalancer" && protects && !value.is_empty() && !key.starts_with("kubectl.") {
            value.refuse(
                format!("{key:.80} is not supported, and the port would be open without it"),
                "make the Service a ClusterIP, or remove the annotation",
            );
        }
    }
    NamedEndpoint {
        headless: spec.get("clusterIP").str() == "None",
        unready: spec.get("publishNotReadyAddresses").is_true(),
        sticky: spec.get("sessionAffinity").choice(["None", "ClientIP"]) == "ClientIP",
        ..NamedEndpoint::default()
    }
}

/// A port whose target has a name gets the target 0.
fn port(
    field: &Field<'_>,
    service: &str,
    kind: &str,
    taken: &mut BTreeSet<(u16, Protocol)>,
) -> Option<NamedPort> {
    let (number, target, of_node) = (
        field.get("port").required().port()?,
        field.get("targetPort"),
        field.get("nodePort"),
    );
    let target = match target.str() {
        "" | "0" => number,
        text if text.bytes().all(|byte| byte.is_ascii_digit()) => target.port()?,
        _ => 0,
    };
    let mut port = NamedPort {
        name: field.get("name").str().to_owned(),
        port: number,
        target,
        protocol: pod::protocol(field),
        ..NamedPort::default()
    };
    if kind != "ClusterIP" {
        port.movable = of_node.is_empty();
        let mut wishes = (kind == "LoadBalancer")
            .then_some(number)
            .into_iter()
            .chain(port.node_ports(service));
        port.published = if port.movable {
            wishes.find(|wish| !taken.contains(&(*wish, port.protocol)))
        } else {
            of_node.port()
        };
        taken.extend(port.published.map(|number| (number, port.protocol)));
    }
    Some(port)
}

/// `Some(None)` for all replicas, or the one slot that the selector names.
fn selects(selector: &BTreeMap<String, String>, workload: &Workload<'_>) -> Option<Option<u32>> {
    let (service, mut slot) = (&workload.service, None);
    for (key, value) in selector {
        let index = match (key.as_str(), workload.kind) {
            ("statefulset.kubernetes.io/pod-name", "StatefulSet") => {
                value.strip_prefix(service.key.name())?.strip_prefix('-')?
            }
            ("apps.kubernetes.io/pod-index", "StatefulSet") => value,
            _ if service.spec.labels.get(key) == Some(value) => continue,
            _ => return None,
        };
        slot = Some(index.parse().ok()?);
    }
    service.spec.job.is_none().then_some(slot)
}

/// Gives a member the ports that it has targets for.
fn map_ports(
    ports: &[(NamedPort, Field<'_>)],
    workload: &mut Workload<'_>,
    part: &mut NamedEndpoint,
) {
    for (port, field) in ports {
        let Some(target) = Some(port.target)
            .filter(|target| *target > 0)
            .or_else(|| workload.named_ports.get(field.str()).copied())
        else {
            continue;
        };
        let (own, published) = (
            workload.service.spec.declare(target, port.protocol),
            port.published,
        );
        match published {
            None => {}
            Some(_) if own.publish_mode == PublishMode::Host => field.refuse(
                format!("port {target} is a port of the host already"),
                "make the Service a ClusterIP",
            ),
            Some(port) => own.publish(port),
        }
        // Clients of a headless Service connect to the pods themselves.
        let number = if part.headless { target } else { port.port };
        part.ports.push(NamedPort {
            port: number,
            target,
            ..port.clone()
        });
    }
}
