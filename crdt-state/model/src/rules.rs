//! Rules for calls and limits of bandwidth.
//!
//! A service has its own rules, or else the default of its namespace. The namespace's ceiling applies as well. The
//! proxy, the packet filter and `explain` all ask [`ServiceRules`], so that they agree.

mod bandwidth;
mod syntax;
#[cfg(test)]
mod tests;
mod tightening;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub use self::bandwidth::Bandwidth;
pub use self::syntax::{CallerRule, Destination, EgressRule, Ports, matches_name};
use crate::{
    DEFAULT_NETWORK, NetworkMode, Networks, Protocol, ServiceKey, ServiceSpec, networks_of,
    share_network,
};

/// The most rules in one list.
pub const MAX_RULES: usize = 256;

/// The defaults and ceilings of a namespace. An absent list restricts nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceRules {
    /// The callers of services that name none.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub callers: Option<Vec<CallerRule>>,
    /// The callers that any service can admit.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub max_callers: Option<Vec<CallerRule>>,
    /// The outside destinations of services that name none.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub egress: Option<Vec<EgressRule>>,
    /// The outside destinations that any service can call.
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Vec<String>>))]
    pub max_egress: Option<Vec<EgressRule>>,
    /// The limits of replicas whose service names none.
    pub bandwidth: Bandwidth,
    /// The highest limits.
    pub max_bandwidth: Bandwidth,
}

impl NamespaceRules {
    pub fn restricts(&self) -> bool {
        *self != Self::default()
    }

    /// Whether the ceiling lets a node call a host for the namespace. `host` is the name that led to the address.
    pub fn lets_call(&self, host: &str, address: IpAddr, port: CalledPort) -> bool {
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let matches = |rule: &EgressRule| {
            rule.to.covers(Some(&name), Some(address.to_canonical())) && rule.ports.contain(port)
        };
        (self.max_egress.as_ref()).is_none_or(|rules| rules.iter().any(matches))
    }
}

/// Where a list of rules is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RuleSource {
    Service,
    Default,
    Ceiling,
}

/// A list of rules. A call must match a rule of each list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleList<T> {
    pub source: RuleSource,
    pub rules: Vec<T>,
}

impl<T: fmt::Display> fmt::Display for RuleList<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match Vec::from_iter(self.rules.iter().map(T::to_string)).join(", ") {
            none if none.is_empty() => f.write_str("none")?,
            some => f.write_str(&some)?,
        }
        f.write_str(match self.source {
            RuleSource::Service => "",
            RuleSource::Default => " (the default of its namespace)",
            RuleSource::Ceiling => " (the ceiling of its namespace)",
        })
    }
}

fn lists<T: Clone>([own, default, ceiling]: [&Option<Vec<T>>; 3]) -> Vec<RuleList<T>> {
    let list = |source, rules: &Option<Vec<T>>| {
        let rules = rules.clone()?;
        Some(RuleList { source, rules })
    };
    let first = list(RuleSource::Service, own).or_else(|| list(RuleSource::Default, default));
    Vec::from_iter(first.into_iter().chain(list(RuleSource::Ceiling, ceiling)))
}

/// The rules that apply to a service, and the facts by which the rules of others select it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRules {
    /// For the run of a job, the job.
    pub service: ServiceKey,
    pub labels: BTreeMap<String, String>,
    pub networks: Networks,
    pub callers: Vec<RuleList<CallerRule>>,
    pub egress: Vec<RuleList<EgressRule>>,
    pub bandwidth: Bandwidth,
    /// Whether none of its networks leads to the outside.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_internal: bool,
}

fn is_internal(spec: &ServiceSpec) -> bool {
    let Some(options) = spec.container.as_deref() else {
        return false;
    };
    let is_closed = |name: &str| (options.network_options.get(name)).is_some_and(|it| it.internal);
    match &options.network_mode {
        Some(mode) => *mode == NetworkMode::None,
        None if spec.networks.is_empty() => is_closed(DEFAULT_NETWORK),
        None => spec.networks.iter().all(|one| is_closed(&one.to_string())),
    }
}

/// The port of a call.
pub type CalledPort = (Protocol, u16);

impl ServiceRules {
    pub fn of(service: &ServiceKey, spec: &ServiceSpec, namespace: &NamespaceRules) -> Self {
        let own = &spec.traffic;
        Self {
            service: service.clone(),
            labels: spec.labels.clone(),
            networks: networks_of(service, &spec.networks),
            callers: lists([&own.callers, &namespace.callers, &namespace.max_callers]),
            egress: lists([&own.egress, &namespace.egress, &namespace.max_egress]),
            bandwidth: own
                .bandwidth
                .within(namespace.bandwidth, namespace.max_bandwidth),
            is_internal: is_internal(spec),
        }
    }

    pub fn restricts(&self) -> bool {
        !self.callers.is_empty() || !self.egress.is_empty() || !self.bandwidth.is_unlimited()
    }

    /// Whether a list names the callers. Otherwise the services that share a network may call.
    fn names_callers(&self) -> bool {
        (self.callers.first()).is_some_and(|list| list.source != RuleSource::Ceiling)
    }

    /// The ports of this service that `caller` may call.
    pub fn ports_for(&self, caller: &Self) -> Vec<Ports> {
        if caller.service == self.service {
            return vec![Ports::ALL];
        }
        if !self.names_callers() && !share_network(&self.networks, &caller.networks) {
            return Vec::new();
        }
        self.callers.iter().fold(vec![Ports::ALL], |open, list| {
            let rules = list.rules.iter();
            let rules = rules.filter(|rule| rule.selects(self.service.namespace(), caller));
            let common = rules.flat_map(|rule| open.iter().filter_map(|p| p.common(rule.ports)));
            Vec::from_iter(BTreeSet::from_iter(common))
        })
    }

    /// Why a call from `caller` to this service is dropped, if it is.
    pub fn refuses_call(&self, caller: &Self, port: CalledPort) -> Option<String> {
        if self.ports_for(caller).iter().any(|p| p.contain(port)) {
            return None;
        }
        let (own, other) = (&self.service, &caller.service);
        let matches =
            |rule: &CallerRule| rule.selects(own.namespace(), caller) && rule.ports.contain(port);
        let refusing = (self.callers.iter()).find(|list| !list.rules.iter().any(matches));
        Some(match refusing {
            Some(list) => format!("it is not among the callers of {own}: {list}"),
            None => format!("{own} names no callers, and shares no network with {other}"),
        })
    }

    /// Why a call from this service to the outside is dropped, if it is. `name` is the name that led to the address.
    pub fn refuses_egress(
        &self,
        name: Option<&str>,
        address: Option<IpAddr>,
        port: CalledPort,
    ) -> Option<String> {
        if self.is_internal {
            return Some(format!(
                "no network of {} leads to the outside",
                self.service
            ));
        }
        let matches = |rule: &EgressRule| rule.to.covers(name, address) && rule.ports.contain(port);
        let list = (self.egress.iter()).find(|list| !list.rules.iter().any(matches))?;
        Some(format!(
            "it is not in the egress of {}: {list}",
            self.service
        ))
    }
}

/// The rules of one service, with its callers looked up, as the proxy and the packet filter need them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Guard {
    /// The services that may call, with their ports. Networks decide when absent.
    pub callers: Option<BTreeMap<ServiceKey, Vec<Ports>>>,
    /// A call to the outside must match a rule of each list.
    pub egress: Vec<Vec<EgressRule>>,
    pub bandwidth: Bandwidth,
    /// Of the lists of callers and egress, for the node's report. Empty if there are none.
    pub digest: String,
}

impl Guard {
    /// Whether it needs the packet filter.
    pub fn filters(&self) -> bool {
        self.callers.is_some() || !self.egress.is_empty()
    }

    /// The services that may call a port, if rules decide that.
    pub fn callers_of(&self, port: CalledPort) -> Option<impl Iterator<Item = &ServiceKey>> {
        let callers = self.callers.as_ref()?.iter();
        let callers = callers.filter(move |(_, ports)| ports.iter().any(|p| p.contain(port)));
        Some(callers.map(|(caller, _)| caller))
    }
}

/// The rules of all services. It is empty in a cluster without rules.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Guards {
    /// Also has runs of jobs, and named endpoints.
    pub services: BTreeMap<ServiceKey, Guard>,
    /// The namespaces whose records restrict every service.
    pub namespaces: BTreeSet<String>,
    /// The networks of services that filter their callers, and of those callers. A forged address there could pass a rule.
    pub networks: Networks,
}

impl ServiceKey {
    /// The service for which a job of this name works, as a step of `pre_start` or a command of `dunlin compose run`.
    pub fn served_by_job(&self) -> Option<Self> {
        let (rest, number) = self.name().rsplit_once('-')?;
        let of_step = rest.strip_suffix("-pre-start");
        let of_command = rest.strip_suffix("-run").filter(|_| number.len() == 6);
        let is_number = number.bytes().all(|byte| byte.is_ascii_hexdigit());
        Self::new(
            self.namespace(),
            of_step.or(of_command).filter(|_| is_number)?,
        )
        .ok()
    }

    /// Whether this is the job of a `dunlin compose run`.
    pub fn is_one_off(&self) -> bool {
        self.served_by_job().is_some() && self.name().rsplit('-').nth(1) == Some("run")
    }

    /// A network that only this service is in. The proxy treats a port with rules as a member of its callers' networks.
    pub fn own_network(&self) -> String {
        format!("@{}.{}", self.name(), self.namespace())
    }

    /// The networks by which the proxy judges the calls of this service's replicas.
    pub fn calls_from(&self, mut networks: Networks) -> Networks {
        networks.insert(self.own_network());
        networks
    }
}

/// Whether the networks of a port stand for a list of callers: see [`ServiceKey::own_network`].
pub fn lists_callers(networks: &Networks) -> bool {
    networks.iter().all(|name| name.starts_with('@'))
}

impl crate::TrafficPolicy {
    /// For a job that runs the image of this service, and must not escape its rules.
    pub fn only_rules(&self) -> Self {
        Self {
            callers: self.callers.clone(),
            egress: self.egress.clone(),
            bandwidth: self.bandwidth,
            ..Self::default()
        }
    }

    pub fn has_rules(&self) -> bool {
        self.callers.is_some() || self.egress.is_some() || !self.bandwidth.is_unlimited()
    }
}
