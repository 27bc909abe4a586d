//! `dunlin explain SERVICE --to TARGET:PORT`

use std::net::IpAddr;

use dunlin_api::{Exit, ReplicaQuery};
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
    rules.ok_or_else(|| Failure::usage("this node's release has no rules for calls; upgrade it"))
}

/// The service that a container reaches at a name or an own address; `None` for a place outside the cluster.
async fn service_at(
    caller: &ServiceKey,
    host: &str,
    context: &mut Context,
) -> Result<Option<ServiceKey>, Failure> {
    if let Ok(address) = host.parse::<IpAddr>() {
        let all = context.client.replicas(&ReplicaQuery::default()).await?;
        let mut all = all.replicas.into_iter();
        let found = all.find(|one| one.addresses.values().any(|own| address == *own));
        return Ok(found.map(|one| one.service));
    }
    if !host.contains('.') {
        return match ServiceKey::new(caller.namespace(), host) {
            Ok(called) => Ok(Some(called)),
            Err(_has_namespace) => context.service(host).await.map(Some),
        };
    }
    let suffixes = [".dunlin.internal", ".svc.cluster.local", ".svc"];
    let inner = suffixes.iter().find_map(|suffix| host.strip_suffix(suffix));
    let labels = inner.unwrap_or(host).split_once('.');
    let called = labels.and_then(|(name, namespace)| ServiceKey::new(namespace, name).ok());
    // `example.com` has the form of a service's name too.
    Ok(match called {
        Some(called) if inner.is_some() || context.client.explain(&called).await.is_ok() => {
            Some(called)
        }
        _ => None,
    })
}

pub(super) async fn run(
    key: &ServiceKey,
    Target { host, port }: &Target,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let own = rules_of(key, context).await?;
    let mut note = None;
    let refusal = if let Some(called) = service_at(key, host, context).await? {
        rules_of(&called, context).await?.refuses_call(&own, *port)
    } else if let Ok(address) = host.parse::<IpAddr>() {
        note = Some("the address is open all the same if a listed name has led to it");
        own.refuses_egress(None, Some(address), *port)
    } else {
        let found = tokio::net::lookup_host((host.as_str(), 0)).await;
        let address = found.ok().and_then(|mut all| Some(all.next()?.ip()));
        note = address
            .is_none()
            .then_some("the name does not resolve here, so only rules with names count");
        own.refuses_egress(Some(host), address, *port)
    };
    let note = note.filter(|_| refusal.is_some());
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
