//! Validates specifications. The same checks run on a command before it is written and on every register that a peer
//! wrote, so that no decision ever sees an invalid specification.

mod autoscale;
mod container;
mod files;
mod health;
mod identity;
pub(super) mod job;
mod placement;
mod plugin;
mod pod;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use thiserror::Error;

use crate::model::{
    BadHttpRoute, Constraint, HttpRoute, MAX_HTTP_ROUTES, MAX_PORT_ENTRIES, MAX_PORTS, Policy,
    PortSpec, Protocol, Publication, Resources, RuntimeKind, ServiceKey, ServiceSpec, Standby,
    TrafficPolicy, is_volume_name,
};
use crate::timetable::BadSchedule;

/// Maximum number of replicas of one service. A higher number is probably a typo: the design size is 10,000 replicas in
/// the whole cluster.
pub const MAX_REPLICAS: u32 = 10_000;

/// Maximum number of replicas in one run of a job: one register records which of them are done.
pub const MAX_COMPLETIONS: u32 = 1_000;

/// Size limit in bytes for one stored register. Gossip carries it twice in one message (value and history).
pub const MAX_REGISTER_BYTES: usize = 64 * 1024;

/// Limit in bytes for all environment variables of a service. It is three quarters of a register, so that the error
/// names the environment and not the register.
pub const MAX_ENVIRONMENT_BYTES: usize = 48 * 1024;

/// Maximum number of entries in each list of a specification (ports, volumes, constraints, anti-affinity, labels):
/// placement walks them for every candidate node.
pub(super) const MAX_LIST: usize = 128;

/// Length limit for a short text: image, host name, user, paths. Twice Docker's limit for an image reference.
pub(super) const MAX_TEXT: usize = 1024;

/// Longest time allowed in a health check: one day.
const MAX_HEALTH_MS: u64 = 86_400_000;

/// Longest stop grace in milliseconds, one hour: a drain waits for it.
pub(super) const MAX_STOP_GRACE_MS: u64 = 3_600_000;

/// Longest time allowed in a traffic policy: one day.
pub(super) const MAX_TRAFFIC_MS: u64 = 24 * 3_600_000;

/// An error in a specification, with advice for fixing it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum SpecFault {
    /// Neither image nor command.
    #[error("it has neither an image nor a command, so there is nothing to run; give one of them")]
    NothingToRun,
    #[error("runtime 'docker' needs an image; name one or choose runtime 'process'")]
    DockerNeedsImage,
    /// Process without a command.
    #[error("runtime 'process' needs a command; give one or choose runtime 'docker'")]
    ProcessNeedsCommand,
    #[error(
        "{what} contains a forbidden character (white space in a name, a control or NUL character); remove it"
    )]
    BadText { what: String },
    #[error("{what} is too long: {len}, at most {max} are allowed")]
    TooLong {
        what: String,
        len: usize,
        max: usize,
    },
    #[error(
        "the environment takes {len} bytes, at most {max} are allowed; put large values into a file or volume"
    )]
    EnvironmentTooLarge { len: usize, max: usize },
    #[error("'{0}' cannot name an environment variable: it is empty or contains '=' or NUL")]
    BadVariable(String),
    #[error("it has {len} ports, at most {max} are allowed for {what}; name fewer")]
    TooManyPorts {
        what: &'static str,
        len: usize,
        max: usize,
    },
    #[error("port 0 cannot be listened on or published; use 1 to 65535")]
    PortZero,
    #[error("port {port}/{protocol} is listed twice; list each target port once")]
    DuplicateTarget { port: u16, protocol: Protocol },
    #[error("port {port}/{protocol} is published twice by this service; give each its own port")]
    DuplicatePublished { port: u16, protocol: Protocol },
    #[error("'{0}' is not an IP address to publish a port on")]
    BadHostIp(String),
    #[error(
        "the limit of {what} ({limit}) is below its reservation ({reservation}); raise the limit or lower the reservation"
    )]
    LimitBelowReservation {
        /// `cpu`, `memory` or `disk`.
        what: &'static str,
        limit: u64,
        reservation: u64,
    },
    #[error(
        "'{0}' is not a constraint key; use {keys}, node.labels.<key> or node.devices.<name>",
        keys = Constraint::FACT_KEYS.join(", ")
    )]
    BadConstraintKey(String),
    /// A malformed constraint, which no node can meet.
    #[error("invalid constraint: {fault}; {fix}")]
    BadConstraint { fault: String, fix: String },
    #[error("a preference cannot have the weight {0}; use -100 to 100, and not 0")]
    BadPreference(i32),
    #[error("{0} cannot have the weight {1}; use at most 100, and for a spread at least 1")]
    BadWeight(&'static str, u32),
    #[error("the priority {0} is out of range; use -{max} to {max}", max = Policy::MAX_PRIORITY)]
    BadPriority(i32),
    #[error("the interval for checking image tags must be 30 s to 7 days")]
    BadFollow,
    #[error("the window for updates is invalid: {0}")]
    BadWindow(String),
    #[error("{0}")]
    BadTagRange(String),
    #[error("a strict singleton cannot have {0} voters; name 1, 3, 5 or 7 different nodes")]
    BadVoters(usize),
    /// The isolation timeout is too long.
    #[error("an isolated node cannot wait {0} ms; at most a week ({max} ms) is allowed, or 'keep'", max = Policy::MAX_ISOLATED_MS)]
    BadIsolation(u64),
    #[error("the longest pause must be 1 s to 10 min")]
    BadPause,
    #[error(
        "a volume has at most {} standby copies, which are brought up to date every 5 s to 7 days",
        Standby::MAX_COPIES
    )]
    BadStandby,
    #[error(
        "'failover: auto' needs the votes of at least {} nodes, so that two never write to a volume: that many must answer now, or be named in 'x-dunlin.singleton'; otherwise say 'failover: ask'",
        Standby::LEAST_VOTERS
    )]
    FewVoters,
    #[error("split sends {0} of a hundred connections to the other service; use 0 to 100")]
    BadPercent(u8),
    #[error("{what} is longer than {max} ms; connections are not kept for that long")]
    TooSlow { what: &'static str, max: u64 },
    #[error("{0} must be at least 1")]
    Zero(&'static str),
    #[error(
        "volume '{source_name}' -> '{target}': the source must be an absolute path, or a name of up to 128 letters, digits, '_', '-' and '.'; the target must be an absolute path, and each target may be used once"
    )]
    BadVolume { source_name: String, target: String },
    #[error(
        "the secret or config '{source_name}' cannot appear at '{target}': the target is a file name or an absolute path without '..', each once, and the mode at most 0777"
    )]
    BadFile { source_name: String, target: String },
    /// A health check with an empty command.
    #[error("the health check has an empty command; give one, or disable the check")]
    EmptyHealthCheck,
    #[error("a time in the health check is longer than a day; use a shorter one")]
    HealthTooLong,
    #[error(
        "the HTTP request of the health check cannot be sent: the path starts with '/', and path, host and headers hold plain ASCII"
    )]
    BadHttpTest,
    #[error("'{0}' is not the name of a signal, such as SIGTERM")]
    BadSignal(String),
    #[error("the schedule of the job: {0}")]
    BadSchedule(#[from] BadSchedule),
    #[error("a job {0}")]
    BadJob(&'static str),
    #[error("autoscale {0}")]
    BadAutoscale(String),
    #[error("identity {0}")]
    BadIdentity(String),
    #[error("{0}")]
    BadPod(String),
    #[error("{0}")]
    BadPlugin(String),
    #[error(
        "container options do not apply to a host process; say 'runtime: docker', or remove them"
    )]
    OptionsNeedEngine,
    #[error("its container options, its pod or its many ports need the constraint '{0}'; add it")]
    OptionsNeedConstraint(String),
    #[error("{0}")]
    BadNetworkAddress(String),
    #[error(
        "'{0}' cannot be an alias of a service: use up to 253 of a-z, A-Z, 0-9, '_', '-' and '.', with 1 to 63 between dots"
    )]
    BadFurtherName(String),
    #[error("a route for host '{host}': {fault}")]
    BadHttpRoute { host: String, fault: BadHttpRoute },
    #[error(
        "the host '{host}' belongs to '{holder}', which is in another namespace; choose another name, or remove it there first"
    )]
    HostTaken { host: String, holder: ServiceKey },
    #[error(
        "a stop grace or drain time of {0} ms is too long; at most one hour (3600000 ms) is allowed"
    )]
    StopGraceTooLong(u64),
}

/// Checks a whole specification, including its image.
///
/// # Errors
/// The first fault found, in the order of the specification's fields.
pub fn check_spec(spec: &ServiceSpec) -> Result<(), SpecFault> {
    check_program(spec)?;
    check_environment(spec)?;
    check_list("labels", spec.labels.len())?;
    check_number_of_ports(spec)?;
    check_ports(&spec.ports)?;
    check_limits(spec.reservation, spec.limit)?;
    placement::check_placement(&spec.placement)?;
    placement::check_policy(&spec.policy, spec.job.is_some())?;
    let mut policies = spec.rollback.iter().chain([&spec.update]);
    if policies.any(|policy| policy.parallelism == 0) {
        return Err(SpecFault::Zero("update parallelism"));
    }
    health::check_health(spec)?;
    check_volumes(spec)?;
    files::check_files(spec)?;
    identity::check_identity(spec)?;
    check_list("networks", spec.networks.len())?;
    check_traffic(&spec.traffic)?;
    job::check_job(spec)?;
    autoscale::check_autoscale(spec)?;
    container::check_container(spec)?;
    pod::check_pod(spec)?;
    plugin::check_plugin(spec)?;
    check_list("dependencies", spec.depends_on.len())?;
    check_stop(spec)
}

fn check_traffic(traffic: &TrafficPolicy) -> Result<(), SpecFault> {
    check_list("allow", traffic.allow.len())?;
    check_list("deny", traffic.deny.len())?;
    check_list("further names", traffic.names.len())?;
    check_list("links", traffic.links.len())?;
    check_routes(&traffic.http)?;
    pod::check_endpoints(traffic)?;
    check_list("external names", traffic.external_names.len())?;
    let external = traffic.external_names.iter();
    let external = external.flat_map(|(name, host)| [name, host]);
    let mut names = traffic
        .names
        .iter()
        .chain(traffic.links.keys())
        .chain(external);
    if let Some(bad) = names.find(|name| !is_further_name(name)) {
        return Err(SpecFault::BadFurtherName(bad.chars().take(80).collect()));
    }
    if traffic.max_connections == Some(0) {
        return Err(SpecFault::Zero("max-connections"));
    }
    if traffic
        .rate_limit
        .is_some_and(|r| r.per_second == 0 || r.burst == 0)
    {
        return Err(SpecFault::Zero("rate-limit"));
    }
    if let Some(percent) = traffic
        .split
        .as_ref()
        .map(|s| s.percent)
        .filter(|p| *p > 100)
    {
        return Err(SpecFault::BadPercent(percent));
    }
    for (what, time) in [
        ("connect-timeout", traffic.connect_timeout_ms),
        ("idle-timeout", traffic.idle_timeout_ms),
        ("drain", traffic.drain_ms),
    ] {
        if time.is_some_and(|t| t > MAX_TRAFFIC_MS) {
            return Err(SpecFault::TooSlow {
                what,
                max: MAX_TRAFFIC_MS,
            });
        }
    }
    for (what, time) in [
        ("connect-timeout", traffic.connect_timeout_ms),
        ("idle-timeout", traffic.idle_timeout_ms),
    ] {
        if time == Some(0) {
            return Err(SpecFault::Zero(what));
        }
    }
    Ok(())
}

fn bad_route(route: &HttpRoute, fault: BadHttpRoute) -> SpecFault {
    SpecFault::BadHttpRoute {
        host: route.host.chars().take(80).collect(),
        fault,
    }
}

/// Checks the rules that apply only to new deploys, not to stored routes.
pub(super) fn check_new_routes(routes: &[HttpRoute]) -> Result<(), SpecFault> {
    let mut routes = routes.iter();
    routes.try_for_each(|route| route.check_new().map_err(|fault| bad_route(route, fault)))
}

fn check_routes(routes: &[HttpRoute]) -> Result<(), SpecFault> {
    if let Some(last) = routes.get(MAX_HTTP_ROUTES) {
        let what = "routes of a service";
        let max = MAX_HTTP_ROUTES;
        return Err(bad_route(last, BadHttpRoute::TooMuch { what, max }));
    }
    let mut checked = routes.iter().map(|route| (route, route.check()));
    checked.try_for_each(|(route, checked)| checked.map_err(|fault| bad_route(route, fault)))
}

/// Whether resolvers can query this alias. They accept more than valid host names, such as underscores.
fn is_further_name(name: &str) -> bool {
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-');
    let mut labels = name.split('.');
    name.len() <= 253
        && labels.all(|label| (1..=63).contains(&label.len()) && label.bytes().all(inner))
}

fn check_program(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let no_command = spec.command.is_empty() && spec.entrypoint.is_empty();
    match spec.runtime {
        RuntimeKind::Auto if spec.image.is_empty() && no_command => {
            return Err(SpecFault::NothingToRun);
        }
        RuntimeKind::Docker if spec.image.is_empty() => return Err(SpecFault::DockerNeedsImage),
        RuntimeKind::Process if no_command => return Err(SpecFault::ProcessNeedsCommand),
        RuntimeKind::Auto | RuntimeKind::Docker | RuntimeKind::Process => {}
    }
    check_image(&spec.image)?;
    for argument in spec.entrypoint.iter().chain(&spec.command) {
        check_no_nul("a command argument", argument)?;
    }
    let texts = [
        ("the working directory", &spec.working_dir),
        ("the user", &spec.user),
        ("the host name", &spec.hostname),
        ("the edition", &spec.edition),
    ];
    for (what, text) in texts {
        check_text(what, text.as_deref().unwrap_or_default())?;
    }
    Ok(())
}

/// Checks an image reference; the empty one means that there is none.
pub(super) fn check_image(image: &str) -> Result<(), SpecFault> {
    check_text("the image", image)?;
    if image.chars().any(char::is_whitespace) {
        return Err(SpecFault::BadText {
            what: "the image".to_owned(),
        });
    }
    Ok(())
}

fn check_text(what: &str, text: &str) -> Result<(), SpecFault> {
    if text.len() > MAX_TEXT {
        return Err(SpecFault::TooLong {
            what: what.to_owned(),
            len: text.len(),
            max: MAX_TEXT,
        });
    }
    if text.chars().any(char::is_control) {
        return Err(SpecFault::BadText {
            what: what.to_owned(),
        });
    }
    Ok(())
}

/// Arguments may span lines, but the operating system ends them at NUL.
fn check_no_nul(what: &str, text: &str) -> Result<(), SpecFault> {
    if text.contains('\0') {
        return Err(SpecFault::BadText {
            what: what.to_owned(),
        });
    }
    Ok(())
}

fn check_list(what: &str, len: usize) -> Result<(), SpecFault> {
    if len > MAX_LIST {
        return Err(SpecFault::TooLong {
            what: format!("the list of {what}"),
            len,
            max: MAX_LIST,
        });
    }
    Ok(())
}

fn check_environment(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let mut total = 0_usize;
    for (name, value) in &spec.environment {
        if name.is_empty() || name.contains(['=', '\0']) {
            return Err(SpecFault::BadVariable(name.chars().take(80).collect()));
        }
        check_no_nul(&format!("the environment variable {name}"), value)?;
        total = total.saturating_add(name.len() + value.len());
    }
    if total > MAX_ENVIRONMENT_BYTES {
        return Err(SpecFault::EnvironmentTooLarge {
            len: total,
            max: MAX_ENVIRONMENT_BYTES,
        });
    }
    Ok(())
}

fn check_number_of_ports(spec: &ServiceSpec) -> Result<(), SpecFault> {
    let most = |what, len, max| match len > max {
        true => Err(SpecFault::TooManyPorts { what, len, max }),
        false => Ok(()),
    };
    most("a service", spec.ports.len(), MAX_PORTS)?;
    // A node reports each host port.
    let of_host = spec.host_ports().take(MAX_PORTS + 1).count();
    most("the mode 'host'", of_host, MAX_PORT_ENTRIES)?;
    if !spec.has_many_ports() {
        return Ok(());
    }
    if spec.runtime != RuntimeKind::Docker {
        return most("a process", spec.ports.len(), MAX_PORT_ENTRIES);
    }
    match spec.lacks_for_ports() {
        Some(needed) => Err(SpecFault::OptionsNeedConstraint(needed.to_string())),
        None => Ok(()),
    }
}

fn check_ports(ports: &[PortSpec]) -> Result<(), SpecFault> {
    let mut targets = BTreeSet::new();
    let mut published = BTreeMap::new();
    for spec in ports {
        let protocol = spec.protocol;
        if spec.target == 0 || spec.published == Some(0) {
            return Err(SpecFault::PortZero);
        }
        if !targets.insert((spec.target, protocol)) {
            let port = spec.target;
            return Err(SpecFault::DuplicateTarget { port, protocol });
        }
        check_list("places where a port is published", spec.also.len())?;
        let mut places = BTreeSet::new();
        for Publication { port, host_ip } in spec.publications() {
            if port == 0 {
                return Err(SpecFault::PortZero);
            }
            // The address does not matter: within a service, published ports differ by number.
            let owner = *published.entry((port, protocol)).or_insert(spec.target);
            if owner != spec.target || !places.insert((port, host_ip.clone())) {
                return Err(SpecFault::DuplicatePublished { port, protocol });
            }
            if let Some(ip) = host_ip
                && ip.parse::<IpAddr>().is_err()
            {
                return Err(SpecFault::BadHostIp(ip.chars().take(80).collect()));
            }
        }
    }
    Ok(())
}

fn check_limits(reservation: Resources, limit: Resources) -> Result<(), SpecFault> {
    let pairs = [
        ("cpu", limit.cpu_millis, reservation.cpu_millis),
        ("memory", limit.memory, reservation.memory),
        ("disk", limit.disk, reservation.disk),
    ];
    for (what, limit, reservation) in pairs {
        if limit != 0 && limit < reservation {
            return Err(SpecFault::LimitBelowReservation {
                what,
                limit,
                reservation,
            });
        }
    }
    Ok(())
}

fn check_volumes(spec: &ServiceSpec) -> Result<(), SpecFault> {
    check_list("volumes", spec.volumes.len())?;
    let mut targets = BTreeSet::new();
    for volume in &spec.volumes {
        check_text("the source of a volume", &volume.source)?;
        check_text("the target of a volume", &volume.target)?;
        let (_, name) = ServiceKey::place_of(ServiceKey::DEFAULT_NAMESPACE, &volume.source);
        let named = volume.kind().is_bind()
            || is_volume_name(name)
            || volume.borrowed(ServiceKey::DEFAULT_NAMESPACE).is_some();
        let fits = volume.part_of.iter().all(|whole| whole.fits(volume));
        let fine =
            named && fits && volume.target.starts_with('/') && targets.insert(&volume.target);
        if !fine {
            return Err(SpecFault::BadVolume {
                source_name: volume.source.clone(),
                target: volume.target.clone(),
            });
        }
    }
    Ok(())
}

fn check_stop(spec: &ServiceSpec) -> Result<(), SpecFault> {
    for signal in spec.stop_signal.iter().chain(&spec.secret_signal) {
        let known = |c: char| c.is_ascii_alphanumeric() || c == '+' || c == '-';
        if signal.is_empty() || signal.len() > 16 || !signal.chars().all(known) {
            return Err(SpecFault::BadSignal(signal.chars().take(80).collect()));
        }
    }
    let mut times = [spec.stop_grace_ms, spec.drain_ms].into_iter().flatten();
    match times.find(|ms| *ms > MAX_STOP_GRACE_MS) {
        Some(grace) => Err(SpecFault::StopGraceTooLong(grace)),
        None => Ok(()),
    }
}

pub(super) fn check_labels<'a>(
    labels: impl ExactSizeIterator<Item = (&'a String, &'a String)>,
) -> Result<(), SpecFault> {
    check_list("labels", labels.len())?;
    for (key, value) in labels {
        check_text("the key of a label", key)?;
        check_text("the value of a label", value)?;
        if key.is_empty() || key.chars().any(char::is_whitespace) {
            return Err(SpecFault::BadText {
                what: "the key of a label".to_owned(),
            });
        }
    }
    Ok(())
}
