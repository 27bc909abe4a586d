//! Refuses rules for calls and bandwidth that could not hold, and asks before a service loses its rules.

use dunlin_state::desired::{Command, Desired, Rejection, Setting, TrustCommand, is_own_namespace};
use dunlin_state::model::rules::{Bandwidth, Destination, MAX_RULES, NamespaceRules};
use dunlin_state::model::{
    GitSource, NetworkMode, Risk, RiskKind, RuntimeKind, ServiceKey, ServiceSpec,
    template_namespace,
};

/// The namespace whose rules a command changes, with its new rules if they restrict anything.
fn restriction<'a>(now: &Desired, command: &'a Command) -> Option<(&'a str, &'a NamespaceRules)> {
    let Command::Trust(TrustCommand::Set(Setting::Namespace(name, rights))) = command else {
        return None;
    };
    let rules = rights.rules();
    (rules.restricts() && rules != now.trust.settings.rights(name).rules()).then_some((name, rules))
}

fn of_namespace<'a>(
    now: &'a Desired,
    name: &'a str,
) -> impl Iterator<Item = (&'a ServiceKey, &'a ServiceSpec)> {
    let services = now.services.iter();
    let services = services.filter(move |(key, _)| template_namespace(key.namespace()) == name);
    services.map(|(key, service)| (key, &*service.spec))
}

/// The services whose replicas a command puts under other rules, if it sets any.
pub(crate) fn restricted(now: &Desired, command: &Command) -> Option<Vec<ServiceKey>> {
    if let Some((name, _)) = restriction(now, command) {
        return Some(Vec::from_iter(
            of_namespace(now, name).map(|(key, _)| key.clone()),
        ));
    }
    let Command::Deploy { service, spec, .. } = command else {
        return None;
    };
    let known = now.services.get(service);
    let is_same = known.is_some_and(|known| has_same_rules(&known.spec, spec));
    let instances = now.instances_of(service).map(|(key, _)| key);
    (spec.traffic.has_rules() && !is_same).then(|| instances.chain([service]).cloned().collect())
}

fn has_same_rules(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let (one, other) = (&one.traffic, &other.traffic);
    (&one.callers, &one.egress, one.bandwidth) == (&other.callers, &other.egress, other.bandwidth)
}

pub(super) fn check(now: &Desired, command: &Command) -> Result<(), Rejection> {
    if let Some((name, rules)) = restriction(now, command) {
        return check_namespace(now, name, rules)
            .map_err(|why| Rejection::Rules(format!("namespace '{name}': {why}")));
    }
    match command {
        Command::Deploy { service, .. } if is_own_namespace(service.namespace()) => {
            Err(Rejection::Forbidden(format!(
                "Dunlin keeps its own secrets in the namespace '{}', so no service runs there; choose another name",
                service.namespace()
            )))
        }
        Command::Deploy { service, spec, .. } => check_service(now, service, spec)
            .map_err(|why| Rejection::Rules(format!("service '{service}': {why}"))),
        _ => Ok(()),
    }
}

/// A front that cannot express rules, such as a stack of Docker, would drop them unnoticed.
pub(super) fn risks(key: &ServiceKey, old: &ServiceSpec, new: &ServiceSpec) -> Option<Risk> {
    let (old, new) = (&old.traffic, &new.traffic);
    let lost = [
        ("callers", old.callers.is_some() && new.callers.is_none()),
        ("egress", old.egress.is_some() && new.egress.is_none()),
    ];
    let lost = lost.into_iter().filter(|(_, is_lost)| *is_lost);
    let lost = Vec::from_iter(lost.map(|(name, _)| name)).join("' and '");
    (!lost.is_empty()).then(|| {
        let message =
            format!("{key} would lose its '{lost}', so calls that are dropped now may pass");
        Risk::new(RiskKind::OpenRoute, key.name(), message, "keep the rules")
    })
}

/// Names the lists of clients that callers of a shared network can pass, because they reach the replicas' own addresses.
pub(super) fn bypassed(change: &super::Change<'_>, old: Option<&ServiceSpec>) -> Option<Risk> {
    let key = change.key;
    let spec = &*change.new.spec;
    // A one-off run copies the lists of its service.
    if key.is_instance() || spec.job.is_some() {
        return None;
    }
    bypass(key, spec).filter(|risk| old.and_then(|old| bypass(key, old)).as_ref() != Some(risk))
}

fn bypass(key: &ServiceKey, spec: &ServiceSpec) -> Option<Risk> {
    let traffic = &spec.traffic;
    if traffic.allow.is_empty() && traffic.deny.is_empty() || traffic.callers.is_some() {
        return None;
    }
    let risk = |message, fix| Risk::new(RiskKind::Unenforced, key.name(), message, fix);
    if network_mode(spec) == Some(&NetworkMode::Host) {
        let message = format!(
            "{key} uses the network of its host, where 'allow' and 'deny' do not close its own ports"
        );
        return Some(risk(message, "give it a network of its own"));
    }
    let network = spec
        .networks
        .iter()
        .find(|network| network.is_external())
        .filter(|_| !uses_host_network(spec))?;
    let message = format!(
        "'allow' and 'deny' of {key} do not bind containers of the shared network '{}' that call a replica's own address",
        network.name()
    );
    Some(risk(message, "name its 'callers'"))
}

fn check_size(lengths: &[Option<usize>], limits: &[Bandwidth]) -> Result<(), String> {
    if lengths.iter().any(|length| *length > Some(MAX_RULES)) {
        return Err(format!("a list has at most {MAX_RULES} rules"));
    }
    match limits.iter().all(Bandwidth::is_valid) {
        true => Ok(()),
        false => Err("a limit of bandwidth is from 16kbit to 400gbit".to_owned()),
    }
}

fn check_namespace(now: &Desired, name: &str, rules: &NamespaceRules) -> Result<(), String> {
    let callers = [&rules.callers, &rules.max_callers].map(|list| list.as_ref().map(Vec::len));
    let egress = [&rules.egress, &rules.max_egress].map(|list| list.as_ref().map(Vec::len));
    let limits = [rules.bandwidth, rules.max_bandwidth];
    check_size(&[callers, egress].concat(), &limits)?;
    let is_preview = |source: &GitSource| {
        source
            .preview_of
            .as_ref()
            .is_some_and(|of| of.namespace == name)
    };
    if rules.max_egress.is_some()
        && let Some(preview) = crate::services::git::sources(now).find(is_preview)
    {
        return Err(format!(
            "its preview {} runs in a namespace of its own, which the ceiling would not bind; turn previews off first",
            preview.project
        ));
    }
    match of_namespace(now, name).find(|(_, spec)| uses_host_network(spec)) {
        Some((key, _)) => Err(format!(
            "{key} uses the network of its host, where no rule can hold; move it to another namespace first"
        )),
        None => Ok(()),
    }
}

fn network_mode(spec: &ServiceSpec) -> Option<&NetworkMode> {
    spec.container.as_ref()?.network_mode.as_ref()
}

fn uses_host_network(spec: &ServiceSpec) -> bool {
    let is_process = spec.runtime == RuntimeKind::Process || spec.image.is_empty();
    is_process || network_mode(spec) == Some(&NetworkMode::Host)
}

fn check_service(now: &Desired, key: &ServiceKey, spec: &ServiceSpec) -> Result<(), String> {
    let (own, namespace) = (&spec.traffic, key.namespace());
    let ceiling = now.trust.settings.rights(namespace).rules();
    if !own.has_rules() && !ceiling.restricts() {
        return Ok(());
    }
    let lengths = [
        own.callers.as_ref().map(Vec::len),
        own.egress.as_ref().map(Vec::len),
    ];
    check_size(&lengths, &[own.bandwidth])?;
    if uses_host_network(spec) {
        let whose = match own.has_rules() {
            true => "its",
            false => "its namespace's",
        };
        return Err(format!(
            "{whose} rules for callers, egress or bandwidth cannot hold in the network of the host; run it as a container with a network of its own"
        ));
    }
    if let (true, Some(NetworkMode::Service(other))) = (own.has_rules(), network_mode(spec)) {
        return Err(format!(
            "it shares the network of '{other}', whose rules apply to both; move its callers, egress and bandwidth there"
        ));
    }
    if let Some(name) = unresolved(spec) {
        return Err(format!(
            "'{name}' is in its extra_hosts, so no DNS answer would open it; list the address in its egress instead"
        ));
    }
    // The ceiling binds in any case, so a file that was deployed before it still deploys.
    let known = now.services.get(key);
    if known.is_some_and(|known| has_same_rules(&known.spec, spec)) {
        return Ok(());
    }
    match beyond(spec, namespace, ceiling) {
        Some((what, flag)) => Err(format!(
            "its namespace does not allow {what}; an admin allows it with `dunlin namespace set {namespace} --{flag}`"
        )),
        None => Ok(()),
    }
}

/// A name in the egress that the container finds in its own `/etc/hosts`.
fn unresolved(spec: &ServiceSpec) -> Option<&str> {
    let hosts = spec.container.as_ref()?.extra_hosts.iter();
    let mut names = hosts.filter_map(|entry| Some(entry.split_once('=')?.0));
    let rules = spec.traffic.egress.as_ref()?;
    names.find(|name| {
        rules
            .iter()
            .any(|rule| matches!(&rule.to, Destination::Name(own) if own == name))
    })
}

/// A rule that the ceiling leaves nothing of, or a higher limit, with the flag that raises the ceiling.
fn beyond(
    spec: &ServiceSpec,
    namespace: &str,
    ceiling: &NamespaceRules,
) -> Option<(String, &'static str)> {
    let own = &spec.traffic;
    for (rules, most) in own.callers.iter().zip(&ceiling.max_callers) {
        let is_void = |rule: &&_| !most.iter().any(|most| most.overlaps(rule, namespace));
        if let Some(rule) = rules.iter().find(is_void) {
            return Some((format!("the caller {rule}"), "max-callers"));
        }
    }
    for (rules, most) in own.egress.iter().zip(&ceiling.max_egress) {
        let void = rules.iter().find(|rule| {
            let mut most = most.iter();
            !most.any(|most| most.to.overlaps(&rule.to) && most.ports.common(rule.ports).is_some())
        });
        if let Some(rule) = void {
            return Some((format!("calls to {rule}"), "max-egress"));
        }
    }
    let (asked, most) = (own.bandwidth, ceiling.max_bandwidth);
    let pairs = [
        (asked.inbound, most.inbound),
        (asked.outbound, most.outbound),
    ];
    let is_higher = pairs.iter().any(|(own, most)| most.is_some() && own > most);
    is_higher.then(|| (format!("more bandwidth than {most}"), "max-bandwidth"))
}
