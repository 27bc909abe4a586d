//! Projects the rules of services and namespaces to the guards of the route table.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_model::route::{Members, RouteTable};
use dunlin_model::rules::{Guard, Guards, Ports, ServiceRules};

use crate::desired::Desired;
use crate::model::{NetworkMode, ServiceKey, ServiceSpec};

type Callers = BTreeMap<ServiceKey, Vec<Ports>>;

impl Desired {
    /// The rules that apply to a specification. A run follows its job's present rules, and calls under its name.
    pub fn rules_of(&self, key: &ServiceKey, spec: &ServiceSpec) -> ServiceRules {
        let run = self.services.get(key).and_then(|one| one.jobs.run.as_ref());
        let key = run.map_or(key, |run| &run.job);
        let job = run.and_then(|_| self.services.get(key));
        let rights = self.trust.settings.rights(key.namespace());
        let spec = job.map_or(spec, |job| &job.spec);
        let mut rules = ServiceRules::of(key, spec, rights.rules());
        // A step or a command of a service, such as its migration, calls under the service's name.
        if let Some(served) = spec.job.as_ref().and_then(|_| key.served_by_job()) {
            if let Some(service) = self.services.get(&served) {
                rules.labels.clone_from(&service.spec.labels);
            }
            rules.service = served;
        }
        rules
    }

    /// The rules of a service's containers. One in the network of another service has that service's rules, and calls
    /// under its name.
    pub fn rules_in_force(&self, key: &ServiceKey) -> Option<ServiceRules> {
        let options = self.services.get(key)?.spec.container.as_deref();
        let owner = match options.and_then(|options| options.network_mode.as_ref()) {
            Some(NetworkMode::Service(name)) => ServiceKey::new(key.namespace(), name).ok(),
            _ => None,
        };
        let owner = owner.filter(|owner| self.services.contains_key(owner));
        let key = owner.as_ref().unwrap_or(key);
        Some(self.rules_of(key, &self.services.get(key)?.spec))
    }

    /// Lets nodes compare their views of a service's rules; `None` if it has none.
    pub fn rules_digest(&self, key: &ServiceKey) -> Option<String> {
        let rules = self.rules_of(key, &self.services.get(key)?.spec);
        rules.restricts().then(|| {
            let text = serde_json::json!([rules.callers, rules.egress, rules.bandwidth]);
            blake3::hash(text.to_string().as_bytes()).to_hex()[..16].to_owned()
        })
    }
}

/// Identifies the lists of callers and egress in a node's report. Empty if there are none.
pub fn digest_of_calls(rules: &ServiceRules) -> String {
    if rules.callers.is_empty() && rules.egress.is_empty() {
        return String::new();
    }
    let text = serde_json::json!([rules.callers, rules.egress]);
    blake3::hash(text.to_string().as_bytes()).to_hex()[..16].to_owned()
}

pub(super) fn of(desired: &Desired, table: &RouteTable) -> Guards {
    let records = desired.trust.settings.namespaces();
    let restricting = records.filter(|(_, rights)| rights.rules().restricts());
    let mut guards = Guards {
        namespaces: restricting.map(|(name, _)| name.to_owned()).collect(),
        ..Guards::default()
    };
    let mut services = desired.services.values();
    if guards.namespaces.is_empty() && !services.any(|one| one.spec.traffic.has_rules()) {
        return guards;
    }
    let mut all = BTreeMap::<&str, BTreeMap<&ServiceKey, ServiceRules>>::new();
    for (key, service) in &desired.services {
        let rules = desired.rules_of(key, &service.spec);
        all.entry(key.namespace()).or_default().insert(key, rules);
    }
    for (key, rules) in all.values().flatten().filter(|(_, one)| one.restricts()) {
        let callers = (!rules.callers.is_empty()).then(|| callers(rules, &all));
        for caller in callers.iter().flat_map(Callers::keys) {
            let networks = &all[caller.namespace()][caller].networks;
            guards.networks.extend(networks.iter().cloned());
        }
        let guard = Guard {
            callers,
            egress: rules.egress.iter().map(|l| l.rules.clone()).collect(),
            bandwidth: rules.bandwidth,
            digest: digest_of_calls(rules),
        };
        guards.services.insert((*key).clone(), guard);
    }
    for (name, members) in &table.endpoints {
        let rules = |member: &ServiceKey| &all[member.namespace()][member];
        if members.keys().any(|one| !rules(one).callers.is_empty()) {
            let guard = Guard {
                callers: Some(of_endpoint(members, |member| callers(rules(member), &all))),
                ..Guard::default()
            };
            guards.services.insert(name.of_endpoint(), guard);
        }
    }
    guards
}

fn callers(
    called: &ServiceRules,
    all: &BTreeMap<&str, BTreeMap<&ServiceKey, ServiceRules>>,
) -> Callers {
    let own = called.service.namespace();
    let may_call = |namespace: &str| {
        let mut lists = called.callers.iter();
        namespace == own
            || lists.all(|list| list.rules.iter().any(|r| r.reaches_into(own, namespace)))
    };
    let candidates = all.iter().filter(|(namespace, _)| may_call(namespace));
    candidates
        .flat_map(|(_, services)| services)
        .map(|(key, caller)| (key, called.ports_for(caller)))
        .filter(|(_, ports)| !ports.is_empty())
        .map(|(key, ports)| ((*key).clone(), ports))
        .collect()
}

/// The proxy may choose any member, so a port admits the callers that all of its members admit.
fn of_endpoint(members: &Members, callers: impl Fn(&ServiceKey) -> Callers) -> Callers {
    let mut admitted = BTreeMap::<Ports, BTreeSet<ServiceKey>>::new();
    for (member, part) in members {
        let guard = Guard {
            callers: Some(callers(member)),
            ..Guard::default()
        };
        for port in &part.ports {
            let here = guard.callers_of((port.protocol, port.target));
            let here = BTreeSet::from_iter(here.into_iter().flatten().cloned());
            admitted
                .entry(Ports::one((port.protocol, port.port)))
                .and_modify(|others| others.retain(|caller| here.contains(caller)))
                .or_insert(here);
        }
    }
    let mut callers = Callers::new();
    for (ports, services) in admitted {
        for service in services {
            callers.entry(service).or_default().push(ports);
        }
    }
    callers
}
