//! Formats cluster state for the table cells that several commands share.

use dunlin_api::{AutoscaleStatus, Node, NodeState, Replica};
use dunlin_state::model::{
    Availability, CompanionRole, Endpoint, ExitReport, Health, ImageRef, Mode, Phase, PortRange,
    PortSpec, Protocol, RuntimeKind, ServiceKey, ServiceSpec, Slot,
};
use dunlin_state::windows::in_words;

use crate::output::{Cell, Tone};

/// The bounds of an autoscaled service, and the reason for its current number of replicas.
pub(super) fn autoscale(status: &AutoscaleStatus) -> String {
    let bounds = format!("{}..{} replicas", status.min, status.max);
    let reason = status
        .reason
        .as_deref()
        .unwrap_or("no node has decided yet");
    // The text comes from another node's register and may contain anything.
    let reason = reason.replace(char::is_control, " ");
    let by = status.decided_by.as_deref();
    let by = by.map(|node| format!(" (decided by {node})"));
    format!("{bounds}: {reason}{}", by.unwrap_or_default())
}

pub(super) fn replicas(count: usize) -> String {
    match count {
        1 => "1 replica".to_owned(),
        _ => format!("{count} replicas"),
    }
}

pub(super) fn phase(phase: Phase) -> &'static str {
    match phase {
        Phase::Claimed => "claimed",
        Phase::Preparing => "preparing",
        Phase::Starting => "starting",
        Phase::Running => "running",
        Phase::BackOff => "back-off",
        Phase::CrashLoop => "crash loop",
        Phase::Completed => "completed",
        Phase::Failed => "failed",
        Phase::Stopping => "stopping",
    }
}

pub(super) fn status(replica: &Replica) -> Cell {
    // A node's last report of its replicas is stale once the node is gone.
    if let NodeState::Down | NodeState::Left = replica.node_state {
        let text = format!("lost (node {})", node_state(replica.node_state));
        return Cell::toned(text, Tone::Bad);
    }
    let mut text = match (replica.phase, replica.ready, replica.health) {
        (Phase::Running, true, Some(Health::Unhealthy)) => "ready, unhealthy",
        (Phase::Running, true, Some(Health::Healthy)) => "ready, healthy",
        (Phase::Running, true, Some(Health::Starting) | None) => "ready",
        (Phase::Running, false, Some(Health::Unhealthy)) => "running, unhealthy",
        (Phase::Running, false, Some(Health::Starting)) => "running, health: starting",
        (Phase::Running, false, Some(Health::Healthy) | None) => "running, not ready",
        (other, _, _) => phase(other),
    }
    .to_owned();
    let mut tone = match replica.health {
        Some(Health::Unhealthy) if replica.phase == Phase::Running => Tone::Warn,
        Some(_) | None => phase_tone(replica.phase, replica.ready),
    };
    if replica.leaving {
        text.push_str(", leaving");
        tone = Tone::Warn;
    }
    if replica.superseded {
        text.push_str(", superseded");
        tone = Tone::Dim;
    }
    match replica.node_state {
        NodeState::Alive | NodeState::Down | NodeState::Left => {}
        NodeState::Suspect => {
            text.push_str(&format!(" (node {})", node_state(replica.node_state)));
            tone = Tone::Bad;
        }
    }
    Cell::toned(text, tone)
}

pub(super) fn phase_tone(phase: Phase, ready: bool) -> Tone {
    match phase {
        Phase::Running if ready => Tone::Good,
        Phase::Claimed | Phase::Preparing | Phase::Starting | Phase::Running | Phase::Stopping => {
            Tone::Warn
        }
        Phase::BackOff | Phase::CrashLoop | Phase::Failed => Tone::Bad,
        Phase::Completed => Tone::Dim,
    }
}

/// `ready/wanted`, green when all are ready.
pub(super) fn fraction(ready: u32, wanted: u32, autoscale: Option<&AutoscaleStatus>) -> Cell {
    let tone = match ready {
        _ if ready >= wanted => Tone::Good,
        0 => Tone::Bad,
        _ => Tone::Warn,
    };
    let bounds = autoscale.map(|a| format!(" (auto {}..{})", a.min, a.max));
    Cell::toned(
        format!("{ready}/{wanted}{}", bounds.unwrap_or_default()),
        tone,
    )
}

pub(super) fn node_state(state: NodeState) -> &'static str {
    match state {
        NodeState::Alive => "alive",
        NodeState::Suspect => "suspect",
        NodeState::Down => "down",
        NodeState::Left => "left",
    }
}

pub(super) fn node_state_cell(state: NodeState) -> Cell {
    let tone = match state {
        NodeState::Alive => Tone::Good,
        NodeState::Suspect => Tone::Warn,
        NodeState::Down => Tone::Bad,
        NodeState::Left => Tone::Dim,
    };
    Cell::toned(node_state(state), tone)
}

/// Whether a node takes replicas; during maintenance, when the window ends.
pub(super) fn node_availability(node: &Node) -> Cell {
    match node.maintenance.until {
        Some(until) => {
            let text = format!("maintenance until {}", in_words(until));
            Cell::toned(text, Tone::Warn)
        }
        None => availability(node.availability),
    }
}

fn availability(availability: Availability) -> Cell {
    match availability {
        Availability::Active => Cell::from("active"),
        Availability::Cordoned => Cell::toned("cordoned", Tone::Warn),
        Availability::Drained => Cell::toned("drained", Tone::Warn),
    }
}

pub(super) fn mode(mode: Mode, job: bool) -> &'static str {
    match (mode, job) {
        (Mode::Replicated, false) => "replicated",
        (Mode::Global, false) => "global",
        (Mode::Replicated, true) => "replicated-job",
        (Mode::Global, true) => "global-job",
    }
}

pub(super) fn runtime(kind: RuntimeKind) -> &'static str {
    match kind {
        RuntimeKind::Auto => "auto",
        RuntimeKind::Process => "process",
        RuntimeKind::Docker => "docker",
    }
}

pub(super) fn protocol(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    }
}

/// Ports as Docker writes them: `8080->80/tcp, 53/udp, 9000-9009/tcp`.
pub(super) fn ports(ports: &[PortSpec]) -> String {
    let ranges = PortRange::fold(ports);
    let each = ranges.iter().flat_map(|PortRange { first: port, more }| {
        let inside = format!("{}/{}", span(port.target, *more), protocol(port.protocol));
        let places = port.publications().map(|place| match &place.host_ip {
            Some(ip) => format!("{ip}:{}->{inside}", span(place.port, *more)),
            None => format!("{}->{inside}", span(place.port, *more)),
        });
        let mut places: Vec<String> = places.collect();
        if places.is_empty() {
            places.push(inside);
        }
        places
    });
    each.collect::<Vec<_>>().join(", ")
}

/// A port, or a range of ports.
fn span(first: u16, more: u16) -> String {
    match more {
        0 => first.to_string(),
        more => format!("{first}-{}", first.saturating_add(more)),
    }
}

/// A replica's addresses: `10.0.0.2:31234` for each port, with the port's name if there are several.
pub(super) fn endpoints(endpoints: &[Endpoint]) -> String {
    if let [one] = endpoints {
        return match one.protocol {
            Protocol::Tcp => one.address.to_string(),
            Protocol::Udp => format!("{}/udp", one.address),
        };
    }
    let joined = Endpoint::joined(endpoints);
    let each = joined.iter().map(|end| {
        let port = end.address.port();
        let last = match end.more {
            0 => String::new(),
            more => format!("-{}", port.saturating_add(more)),
        };
        let (ports, protocol) = (span(end.target, end.more), protocol(end.protocol));
        format!("{ports}/{protocol}={}{last}", end.address)
    });
    each.collect::<Vec<_>>().join(" ")
}

/// A service's image, or the command line of a host process.
pub(super) fn workload(image: &str, command: &[String]) -> String {
    if image.is_empty() {
        command.join(" ")
    } else {
        ImageRef::shown(image).to_owned()
    }
}

pub(super) fn exit(exit: &ExitReport) -> String {
    let memory = if exit.oom {
        ", out of memory (OOM)"
    } else {
        ""
    };
    format!("exit code {}{memory}", exit.code)
}

/// The beginning of a hash: enough to distinguish revisions.
pub(super) fn short(hash: &str) -> &str {
    hash.get(..12).unwrap_or(hash)
}

/// The shortest name that identifies this service among `all`: the plain name if no other service has it.
pub(crate) fn unique(key: &ServiceKey, all: &[&ServiceKey]) -> String {
    let mut others = all.iter().filter(|other| **other != key);
    match others.any(|other| other.name() == key.name()) {
        true => key.to_string(),
        false => key.name().to_owned(),
    }
}

/// A slot after its service's name: `web.0`.
pub(super) fn slot_name(service: &str, slot: Slot) -> String {
    format!("{service}.{slot}")
}

/// The containers of a pod that has several.
pub(crate) fn containers(spec: &ServiceSpec) -> String {
    let others = spec.companions().iter().map(|one| {
        let role = if one.role == CompanionRole::Init {
            "init"
        } else {
            "sidecar"
        };
        format!(
            "{} ({role}, {})",
            one.spec.container_name(),
            ImageRef::shown(&one.spec.image)
        )
    });
    let main = spec
        .companions()
        .first()
        .map(|_| format!("{} (main)", spec.container_name()));
    Vec::from_iter(main.into_iter().chain(others)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_that_follow_each_other_are_shown_as_docker_shows_them() {
        let port = |n: u16, published| PortSpec {
            target: n,
            published,
            ..PortSpec::default()
        };
        let mut all: Vec<PortSpec> = (100..=300).map(|n| port(n, Some(n + 1_000))).collect();
        all.push(port(53, None));
        assert_eq!(ports(&all), "1100-1300->100-300/tcp, 53/tcp");
        let ends: Vec<Endpoint> = (100..=102)
            .map(|n| Endpoint {
                target: n,
                protocol: Protocol::Udp,
                address: ([10, 0, 0, 2], n).into(),
                more: 0,
            })
            .collect();
        assert_eq!(endpoints(&ends), "100-102/udp=10.0.0.2:100-102");
    }
}
