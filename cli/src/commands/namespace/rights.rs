//! `dunlin namespace set` and `show`

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;

use clap::Args;
use dunlin_api::{Exit, NamespaceRights};
use dunlin_state::model::Cidr;
use dunlin_state::model::rules::{Bandwidth, CallerRule, EgressRule, NamespaceRules};

use super::{bytes, size};
use crate::commands::rights::report_change;
use crate::context::Context;
use crate::failure::Failure;

/// `None` allows any.
type Allowed<T> = Option<BTreeSet<T>>;

/// Arguments of `dunlin namespace set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The namespace
    name: String,
    /// Let roles with the verb host deploy and enter services that reach their hosts
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    host_access: Option<bool>,
    /// The pools whose nodes may run it, separated by commas; `*` is all
    #[arg(long, value_name = "LIST", value_parser = list::<String>)]
    pools: Option<BTreeSet<String>>,
    /// Further pools that serve its host names, or none
    #[arg(long, value_name = "LIST", value_parser = list::<String>)]
    ingress: Option<BTreeSet<String>>,
    /// The highest priority of its services
    #[arg(long, value_name = "N")]
    max_priority: Option<i32>,
    /// The ranges in which its networks may choose subnets, or none
    #[arg(long, value_name = "LIST", value_parser = list::<Cidr>)]
    subnets: Option<BTreeSet<Cidr>>,
    /// The ports that it may publish, such as 5432,8000-8099; any or none
    #[arg(long, value_name = "LIST", value_parser = ports)]
    ports: Option<Allowed<[u16; 2]>>,
    /// The domains of its host names; any or none
    #[arg(long, value_name = "LIST", value_parser = names)]
    domains: Option<Allowed<String>>,
    /// The shared networks that it may enter; any or none
    #[arg(long, value_name = "LIST", value_parser = names)]
    networks: Option<Allowed<String>>,
    /// The limit for its specifications, secrets and configs, such as 1m
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    state_size: Option<u64>,
    /// The callers of services that name none, such as 'monitoring/*:9100'; any or none
    #[arg(long, value_name = "LIST", value_parser = rules::<CallerRule>)]
    callers: Option<Rules<CallerRule>>,
    /// The callers that its services can admit; any or none
    #[arg(long, value_name = "LIST", value_parser = rules::<CallerRule>)]
    max_callers: Option<Rules<CallerRule>>,
    /// The outside destinations of services that name none, such as public:443; any or none
    #[arg(long, value_name = "LIST", value_parser = rules::<EgressRule>)]
    egress: Option<Rules<EgressRule>>,
    /// The outside destinations that its services can call; any or none
    #[arg(long, value_name = "LIST", value_parser = rules::<EgressRule>)]
    max_egress: Option<Rules<EgressRule>>,
    /// The bandwidth of replicas whose service names none, such as 50mbit or in=50mbit,out=20mbit; or any
    #[arg(long, value_name = "RATE")]
    bandwidth: Option<Bandwidth>,
    /// The highest bandwidth of a replica; or any
    #[arg(long, value_name = "RATE")]
    max_bandwidth: Option<Bandwidth>,
}

impl SetArgs {
    /// The new rules; `None` if they stay. A repeated command sends them, to learn whether all nodes have them now.
    fn rules(&self, old: &NamespaceRules) -> Option<NamespaceRules> {
        let old_rules = old.clone();
        let new = NamespaceRules {
            callers: self.callers.clone().unwrap_or(old_rules.callers),
            max_callers: self.max_callers.clone().unwrap_or(old_rules.max_callers),
            egress: self.egress.clone().unwrap_or(old_rules.egress),
            max_egress: self.max_egress.clone().unwrap_or(old_rules.max_egress),
            bandwidth: self.bandwidth.unwrap_or(old.bandwidth),
            max_bandwidth: self.max_bandwidth.unwrap_or(old.max_bandwidth),
        };
        let is_given = [&self.callers, &self.max_callers]
            .iter()
            .any(|flag| flag.is_some())
            || [&self.egress, &self.max_egress]
                .iter()
                .any(|flag| flag.is_some())
            || self.bandwidth.or(self.max_bandwidth).is_some();
        (new != *old || is_given && new.restricts()).then_some(new)
    }
}

/// `None` restricts nothing.
type Rules<T> = Option<Vec<T>>;

fn rules<T: FromStr<Err = String>>(text: &str) -> Result<Rules<T>, String> {
    let words = text.split(',').filter(|_| text != "none");
    (text != "any")
        .then(|| words.map(str::parse).collect())
        .transpose()
}

fn list<T: FromStr<Err: Display> + Ord>(text: &str) -> Result<BTreeSet<T>, String> {
    text.split(',')
        .filter(|_| text != "none")
        .map(|word| word.trim().parse().map_err(|bad: T::Err| bad.to_string()))
        .collect()
}

fn names(text: &str) -> Result<Allowed<String>, String> {
    (text != "any").then(|| list(text)).transpose()
}

fn ports(text: &str) -> Result<Allowed<[u16; 2]>, String> {
    let range = |word: String| {
        let (first, last) = word.split_once('-').unwrap_or((&word, &word));
        first
            .parse()
            .ok()
            .zip(last.parse().ok())
            .map(Into::into)
            .ok_or_else(|| format!("'{word}' is neither a port nor a range such as 8000-8099"))
    };
    names(text)?
        .map(|words| words.into_iter().map(range).collect())
        .transpose()
}

async fn read(name: &str, context: &Context) -> Result<Option<NamespaceRights>, Failure> {
    let all = context.client.namespaces().await?;
    Ok(all
        .into_iter()
        .find(|known| known.name == name)
        .map(|known| known.rights))
}

pub(super) async fn set(args: &SetArgs, context: &mut Context) -> Result<Exit, Failure> {
    let old = read(&args.name, context).await?.unwrap_or_default();
    let rights = NamespaceRights {
        rules: args.rules(old.rules()),
        host_access: args.host_access.unwrap_or(old.host_access),
        pools: args.pools.clone().unwrap_or(old.pools),
        ingress: args.ingress.clone().unwrap_or(old.ingress),
        max_priority: args.max_priority.unwrap_or(old.max_priority),
        subnets: args.subnets.clone().unwrap_or(old.subnets),
        ports: args.ports.clone().unwrap_or(old.ports),
        domains: args.domains.clone().unwrap_or(old.domains),
        networks: args.networks.clone().unwrap_or(old.networks),
        state_bytes: args.state_size.unwrap_or(old.state_bytes),
    };
    let change = context.client.set_rights(&args.name, &rights).await?;
    report_change(context, &format!("rights of {}", args.name), &change)?;
    if change.unconfirmed.is_empty() {
        return Ok(Exit::Ok);
    }
    context.out.note(format!(
        "the rules do not hold yet on {}; its containers keep their old rules until its daemon has the change. \
         Start or remove that node, and run this command again",
        change.unconfirmed.join(", ")
    ))?;
    Ok(Exit::TimedOut)
}

fn shown(allowed: Option<impl IntoIterator<Item = impl ToString>>) -> String {
    match allowed.map(|all| Vec::from_iter(all.into_iter().map(|one| one.to_string()))) {
        None => "any".to_owned(),
        Some(all) if all.is_empty() => "none".to_owned(),
        Some(all) => all.join(","),
    }
}

pub(super) async fn show(name: &str, context: &mut Context) -> Result<Exit, Failure> {
    let rights = read(name, context).await?.ok_or_else(|| {
        Failure::usage(format!(
            "`dunlin namespace ls` lists no '{name}'; a new namespace has the default rights"
        ))
    })?;
    if context.json {
        context.out.json(&rights)?;
        return Ok(Exit::Ok);
    }
    let range = |[first, last]: [u16; 2]| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    };
    let rules = rights.rules().clone();
    for (flag, value) in [
        ("host-access", rights.host_access.to_string()),
        ("pools", shown(Some(rights.pools))),
        ("ingress", shown(Some(rights.ingress))),
        ("max-priority", rights.max_priority.to_string()),
        ("subnets", shown(Some(rights.subnets))),
        (
            "ports",
            shown(rights.ports.map(|all| all.into_iter().map(range))),
        ),
        ("domains", shown(rights.domains)),
        ("networks", shown(rights.networks)),
        ("state-size", size(rights.state_bytes)),
        ("callers", shown(rules.callers)),
        ("max-callers", shown(rules.max_callers)),
        ("egress", shown(rules.egress)),
        ("max-egress", shown(rules.max_egress)),
        ("bandwidth", rules.bandwidth.to_string()),
        ("max-bandwidth", rules.max_bandwidth.to_string()),
    ] {
        context.out.line(format!("{flag:<14}{value}"))?;
    }
    Ok(Exit::Ok)
}
