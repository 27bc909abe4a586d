//! A pod: its containers, and the settings that they share.

use dunlin_compose::{Part, ProjectService, Written};
use dunlin_state::model::{
    CompanionRole, ContainerOptions, NetworkMode, Pod, Protocol, PublishMode, ServiceSpec,
};

use crate::container;
use crate::field::Field;
use crate::objects::Object;
use crate::workload::Workload;

/// Limit for the lists of a pod whose entries are compared with each other.
const MAX_LIST: usize = 128;

pub(crate) fn read<'a>(workload: &mut Workload<'a>, objects: &[Object<'a>]) -> Option<()> {
    let (pod, annotations) = (
        workload.template.get("spec"),
        workload.template.at("metadata.annotations"),
    );
    let (init, mut others) = (
        pod.get("initContainers").list(),
        pod.get("containers").list(),
    );
    check_size(&pod, &init, &others)?;
    let usual = annotations
        .get("kubectl.kubernetes.io/default-container")
        .str();
    let main = others.remove(
        others
            .iter()
            .position(|one| one.get("name").str() == usual)
            .unwrap_or(0),
    );
    let (mut spec, mut options) = container::read(&main, workload, objects);
    spec.drain_ms = main.at("lifecycle.preStop.sleep.seconds").millis();
    read_ports(&main, &mut spec, workload);
    let roles = init
        .iter()
        .map(|one| (one, role_of_init(one)))
        .chain(others.iter().map(|one| (one, CompanionRole::Sidecar)));
    for (field, role) in roles {
        let (mut own, options) = container::read(field, workload, objects);
        options.put_into(&mut own);
        for port in std::mem::take(&mut own.ports) {
            spec.declare(port.target, port.protocol);
        }
        read_ports(field, &mut spec, workload);
        let of = workload.service.key.clone();
        let key = of.of_companion(own.container_name());
        let written = Written {
            name: key.name().to_owned(),
            has_image: true,
            part: Some(Part { of, role }),
            ..Written::default()
        };
        workload.parts.push(ProjectService {
            key,
            spec: own,
            replicas: None,
            build: None,
            written,
        });
    }
    read_network(workload, &mut spec, &mut options);
    options.put_into(&mut spec);
    spec.labels = workload.template.at("metadata.labels").labels();
    spec.stop_grace_ms = Some(
        pod.get("terminationGracePeriodSeconds")
            .millis()
            .unwrap_or(30_000)
            .min(3_600_000),
    );
    spec.policy.apart = true;
    spec.pod_mut("").shares_processes = pod.get("shareProcessNamespace").is_true();
    if pod.get("hostUsers").flag() == Some(false) {
        pod.get("hostUsers").refuse(
            "a pod cannot have a user namespace of its own",
            "set userns-remap in the container engine, and remove this field",
        );
    }
    read_annotations(&annotations, &mut spec);
    workload.service.spec = spec;
    Some(())
}

fn role_of_init(container: &Field<'_>) -> CompanionRole {
    let Some(policy) = container.get("restartPolicy").given() else {
        return CompanionRole::Init;
    };
    policy.choice(["Always"]);

    CompanionRole::EarlySidecar
}

pub(crate) fn protocol(port: &Field<'_>) -> Protocol {
    if port.get("protocol").choice(["TCP", "UDP"]) == "TCP" {
        Protocol::Tcp
    } else {
        Protocol::Udp
    }
}

fn read_ports(container: &Field<'_>, spec: &mut ServiceSpec, workload: &mut Workload<'_>) {
    let is_on_host = workload.template.at("spec.hostNetwork").is_true();
    for field in container.get("ports").list() {
        let Some(number) = field.get("containerPort").required().port() else {
            continue;
        };
        workload
            .named_ports
            .entry(field.get("name").str().to_owned())
            .or_insert(number);
        let (port, of_host) = (
            spec.declare(number, protocol(&field)),
            field.get("hostPort"),
        );
        if is_on_host || !of_host.is_empty() {
            port.published = if is_on_host {
                Some(number)
            } else {
                of_host.port()
            };
            port.publish_mode = PublishMode::Host;
            port.host_ip = field.get("hostIP").text();
        }
    }
}

fn read_network(workload: &Workload<'_>, spec: &mut ServiceSpec, options: &mut ContainerOptions) {
    let pod = workload.template.get("spec");
    let domain = workload
        .root
        .at("spec.serviceName")
        .or(pod.get("subdomain"))
        .text();
    if pod.get("hostNetwork").is_true() {
        options.network_mode = Some(NetworkMode::Host);
    } else {
        let named = (workload.kind != "StatefulSet").then(|| pod.get("hostname").text());
        spec.hostname = Some(named.flatten().unwrap_or_else(|| workload.pod_name()));
        options.domainname = domain.map(|domain| {
            format!(
                "{domain}.{}.svc.cluster.local",
                workload.service.key.namespace()
            )
        });
    }
    for alias in pod.get("hostAliases").list() {
        let address = alias.get("ip").required().str();
        options.extra_hosts.extend(
            alias
                .get("hostnames")
                .texts()
                .iter()
                .map(|name| format!("{name}={address:.64}")),
        );
    }
    if pod
        .get("dnsPolicy")
        .choice(["ClusterFirst", "ClusterFirstWithHostNet", "Default", "None"])
        == "None"
    {
        pod.get("dnsPolicy")
            .warn("the cluster's DNS server is asked before those of dnsConfig");
    }
    options.dns = pod.at("dnsConfig.nameservers").texts();
    options.dns_search = pod.at("dnsConfig.searches").texts();
    // `POD.SERVICE.NAMESPACE` must get the search domains.
    options.dns_opt.push("ndots:3".to_owned());
    for option in pod.at("dnsConfig.options").list() {
        options.dns_opt.push(
            Vec::from_iter(
                ["name", "value"]
                    .iter()
                    .filter_map(|key| option.get(key).text()),
            )
            .join(":"),
        );
    }
    for pair in pod.at("securityContext.sysctls").list() {
        options.sysctls.insert(
            pair.get("name").str().to_owned(),
            pair.get("value").str().to_owned(),
        );
    }
}

fn read_annotations(annotations: &Field<'_>, spec: &mut ServiceSpec) {
    for (key, value) in annotations.labels() {
        spec.follow(&format!("{key}={value}"));
    }
    for (key, value) in annotations.pairs() {
        if key.contains(".security.")
            && key.contains("kubernetes.io/")
            && !matches!(value.str(), "runtime/default" | "docker/default")
        {
            value.refuse(
                "this security profile is not supported",
                "write it in securityContext",
            );
        } else if key.ends_with("inject") && matches!(value.str(), "true" | "enabled") {
            value.warn(format!(
                "{key:.80} has no effect: nothing adds containers to a pod"
            ));
        }
    }
}

fn check_size<'a>(pod: &Field<'a>, init: &[Field<'a>], others: &[Field<'a>]) -> Option<()> {
    if others.is_empty() || init.len() + others.len() > Pod::MAX_COMPANIONS + 1 {
        pod.get("containers").refuse(
            format!(
                "{} needs 1 to {} containers",
                pod.path,
                Pod::MAX_COMPANIONS + 1
            ),
            "",
        );
        return None;
    }
    let lists = others
        .iter()
        .chain(init)
        .flat_map(|one| [one.get("ports"), one.get("volumeMounts")]);
    if let Some(long) = lists
        .chain([pod.get("volumes")])
        .find(|list| list.list().len() > MAX_LIST)
    {
        long.refuse(format!("this list has more than {MAX_LIST} entries"), "");
        return None;
    }
    Some(())
}
