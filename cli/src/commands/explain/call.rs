//! `dunlin explain SERVICE --to TARGET:PORT`

use std::net::IpAddr;

use dunlin_api::{Exit, KnownService, ReplicaQuery, SnapshotQuery};
use dunlin_state::model::rules::{Bandwidth, CalledPort, Ports, ServiceRules};
use dunlin_state::model::{Protocol, ServiceKey};

use crate::context::Context;
use crate::failure::Failure;

/// The target of a call: a service, an outside name or an address.
#[derive(Debug, Clone)]
pub struct Target {
    host: String,
    port: CalledPort,
}

pub(super) fn target(text: &str) -> Result<Target, String> {
    let (host, ports) = (text.rsplit_once(':'))
        .ok_or("write a service, a host name or an address with its port, such as db:5432")?;
    let ports: Ports = ports.parse()?;
    let host = host.trim_matches(['[', ']', '.']).to_ascii_lowercase();
    let port = (ports.protocol.unwrap_or(Protocol::Tcp), ports.first);
    (ports.first == ports.last)
        .then_some(Target { host, port })
        .ok_or_else(|| "name one port".to_owned())
}

/// The lines that `explain` shows for a service's rules.
pub(super) fn lines(rules: &ServiceRules) -> Vec<String> {
    let callers = rules.callers.iter().map(|list| format!("callers: {list}"));
    let egress = rules.egress.iter().map(|list| format!("egress: {list}"));
    let limits = (!rules.bandwidth.is_unlimited()).then(|| limits(rules.bandwidth));
    let limits = limits.map(|limits| format!("bandwidth in/out: {limits}"));
    callers.chain(egress).chain(limits).collect()
}

pub(crate) fn limits(bandwidth: Bandwidth) -> String {
    let rates = [bandwidth.inbound, bandwidth.outbound].map(Bandwidth::show_rate);
    rates.join(" / ")
}

async fn rules_of(key: &ServiceKey, context: &Context) -> Result<ServiceRules, Failure> {
    let rules = context.client.explain(key).await?.rules;
    rules.ok_or_else(|| Failure::usage(format!("the node reports no rules for {key}")))
}

/// The namespace and the name that a host name would have in the cluster, and whether it can mean nothing else.
fn inner_name<'a>(own: &'a str, host: &'a str) -> (&'a str, &'a str, bool) {
    if let Some((namespace, name)) = host.split_once('/') {
        return (namespace, name, true);
    }
    let suffixes = [".dunlin.internal", ".svc.cluster.local", ".svc"];
    let inner = suffixes.iter().find_map(|suffix| host.strip_suffix(suffix));
    match inner.unwrap_or(host).split_once('.') {
        // `example.com` has the form of a service's name too.
        Some((name, namespace)) => (namespace, name, inner.is_some()),
        None => (own, inner.unwrap_or(host), true),
    }
}

/// The services that a name leads to, each with its own port for the call.
fn services_named(
    all: &[KnownService],
    (namespace, name): (&str, &str),
    (protocol, port): CalledPort,
) -> Vec<(ServiceKey, CalledPort)> {
    let near = || {
        all.iter()
            .filter(|one| one.service.namespace() == namespace)
    };
    let members = Vec::from_iter(near().filter_map(|one| {
        let mut ports = one.spec.traffic.endpoints.get(name)?.ports.iter();
        let mapped = ports.find(|one| (one.protocol, one.port) == (protocol, port));
        Some((
            one.service.clone(),
            (protocol, mapped.map_or(port, |one| one.target)),
        ))
    }));
    if !members.is_empty() {
        return members;
    }
    let named = near().find(|one| one.service.name() == name);
    let has_alias = |one: &&KnownService| {
        let mut aliases = one.spec.traffic.names.iter();
        aliases.any(|alias| alias.eq_ignore_ascii_case(name))
    };
    let found = named.or_else(|| near().find(has_alias));
    Vec::from_iter(found.map(|one| (one.service.clone(), (protocol, port))))
}

/// Why a call is dropped, if it is, and a note.
type Verdict = (Option<String>, Option<&'static str>);

async fn by_address(
    own: &ServiceRules,
    address: IpAddr,
    port: CalledPort,
    context: &Context,
) -> Result<Verdict, Failure> {
    let all = context.client.replicas(&ReplicaQuery::default()).await?;
    let found = all.replicas.iter().find_map(|one| {
        let (network, _) = one.addresses.iter().find(|(_, own)| address == **own)?;
        Some((&one.service, network))
    });
    let Some((called, network)) = found else {
        let refusal = own.refuses_egress(None, Some(address), port);
        let note = "the address is open all the same if a listed name has led to it";
        let note = (refusal.is_some() && !own.is_internal).then_some(note);
        return Ok((refusal, note));
    };
    let apart = (!own.networks.contains(network)).then(|| {
        format!("own addresses are reached only within their network, {network}; call {called} by its name")
    });
    let refusal = rules_of(called, context).await?.refuses_call(own, port);
    Ok((refusal.or(apart), None))
}

async fn by_name(
    own: &ServiceRules,
    host: &str,
    port: CalledPort,
    context: &Context,
) -> Result<Verdict, Failure> {
    let all = context
        .client
        .snapshot(&SnapshotQuery::default())
        .await?
        .services;
    let (namespace, name, is_inner) = inner_name(own.service.namespace(), host);
    let mut called = services_named(&all, (own.service.namespace(), host), port);
    if called.is_empty() {
        called = services_named(&all, (namespace, name), port);
    }
    if called.is_empty() && is_inner {
        // The daemon's answer says that there is no such service, or that the user may not read it.
        let key =
            ServiceKey::new(namespace, name).map_err(|bad| Failure::usage(bad.to_string()))?;
        called.push((key, port));
    }
    if called.is_empty() {
        let found = tokio::net::lookup_host((host, 0)).await;
        let address = found.ok().and_then(|mut all| Some(all.next()?.ip()));
        let note = "you see no service of that name, so it counts as an outside name. It does not resolve here, so only rules with names count";
        let refusal = own.refuses_egress(Some(host), address, port);
        return Ok((refusal, address.is_none().then_some(note)));
    }
    // The proxy may choose any member of a named endpoint.
    for (service, port) in called {
        if let Some(why) = rules_of(&service, context).await?.refuses_call(own, port) {
            return Ok((Some(why), None));
        }
    }
    Ok((None, None))
}

pub(super) async fn run(
    key: &ServiceKey,
    Target { host, port }: &Target,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let own = rules_of(key, context).await?;
    let (refusal, note) = match host.parse() {
        Ok(address) => by_address(&own, address, *port, context).await?,
        Err(_is_name) => by_name(&own, host, *port, context).await?,
    };
    if context.json {
        let allowed = refusal.is_none();
        let verdict = serde_json::json!({"allowed": allowed, "reason": refusal, "note": note});
        context.out.json(&verdict)?;
        return Ok(Exit::Ok);
    }
    let call = format!("{} -> {host}{}", context.display(key), Ports::one(*port));
    context.out.line(match refusal {
        Some(why) => format!("{call} is dropped: {why}"),
        None => format!("{call} is allowed"),
    })?;
    if let Some(note) = note {
        context.out.line(format!("note: {note}"))?;
    }
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_leads_to_the_members_of_its_endpoint_at_their_ports() {
        let traffic =
            serde_json::json!({"endpoints": {"front": {"ports": [{"port": 80, "target": 8080}]}}});
        let spec = serde_json::json!({"traffic": traffic});
        let known = serde_json::json!([{"service": "k/srv", "spec": spec, "revision": "", "running": true}]);
        let all: Vec<KnownService> = serde_json::from_value(known).unwrap();
        for (host, target) in [
            ("front", 8080),
            ("front.k.svc.cluster.local", 8080),
            ("srv.k", 80),
            ("k/srv", 80),
        ] {
            let (namespace, name, _) = inner_name("k", host);
            let found = services_named(&all, (namespace, name), (Protocol::Tcp, 80));
            assert_eq!(
                found,
                [(all[0].service.clone(), (Protocol::Tcp, target))],
                "{host}"
            );
        }
        assert_eq!(inner_name("k", "example.com"), ("com", "example", false));
    }
}
