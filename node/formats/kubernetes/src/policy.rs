//! NetworkPolicies and the annotations for bandwidth, which become the rules of the workloads that they select.

mod ranges;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::rules::{
    Bandwidth, CallerRule, Destination, EgressRule, MAX_RULES, Ports,
};
use dunlin_state::model::{Cidr, Protocol};

use crate::field::Field;
use crate::objects::{Object, of_kind};
use crate::pod;
use crate::workload::Workload;

/// The only label that a namespace has.
const NAMESPACE_NAME: &str = "kubernetes.io/metadata.name";

/// Kubernetes gives the pods of a Job these labels, with its name.
const JOB_LABELS: [&str; 2] = ["job-name", "batch.kubernetes.io/job-name"];

type Labels = BTreeMap<String, String>;

/// One entry of `ingress` or `egress`.
struct Rule<'a> {
    /// Whether it names no peer, and so matches all.
    is_open: bool,
    pods: Vec<CallerRule>,
    ranges: Vec<Cidr>,
    /// Each with the name that stands for its number, if it has one.
    ports: Vec<(Ports, &'a str)>,
}

struct Policy<'o, 'a> {
    object: &'o Object<'a>,
    ingress: Option<Vec<Rule<'a>>>,
    egress: Option<Vec<Rule<'a>>>,
}

pub(crate) fn read_all<'a>(
    objects: &[Object<'a>],
    namespace: &str,
    workloads: &mut [Workload<'a>],
) {
    let policies =
        Vec::from_iter(of_kind(objects, "NetworkPolicy").map(|one| read(one, namespace)));
    label_jobs(&policies, workloads);
    for Policy { object, .. } in &policies {
        let selector = object.spec().get("podSelector");
        // Reads all of the selector, even if there is no workload.
        selects(&selector, &Labels::new());
        let is_used = |one: &Workload<'_>| selects(&selector, &one.service.spec.labels);
        if selector.is_empty() || !workloads.iter().any(is_used) {
            selector.warn(format!(
                "{} binds only the pods of its own project; `dunlin namespace set` has rules for a whole namespace",
                object.root.path
            ));
        }
    }
    for workload in workloads {
        let labels = &workload.service.spec.labels;
        let own = policies.iter();
        let own = Vec::from_iter(
            own.filter(|one| selects(&one.object.spec().get("podSelector"), labels)),
        );
        admit_callers(&own, workload);
        limit_egress(&own, workload);
        read_bandwidth(workload);
        workload.service.spec.require_features();
    }
}

/// Adds only the labels that a policy names. A new label changes a job, which then runs again.
fn label_jobs(policies: &[Policy<'_, '_>], workloads: &mut [Workload<'_>]) {
    let mut named = BTreeSet::new();
    for policy in policies {
        let selector = policy.object.spec().get("podSelector");
        named.extend(selector.get("matchLabels").labels().into_keys());
        let terms = selector.get("matchExpressions").list();
        named.extend(terms.iter().map(|term| term.get("key").str().to_owned()));
        let peers = policy.ingress.iter().flatten().flat_map(|rule| &rule.pods);
        named.extend(peers.flat_map(|peer| peer.labels.keys().cloned()));
    }
    for job in workloads.iter_mut().filter(|one| one.kind == "Job") {
        for label in JOB_LABELS
            .into_iter()
            .filter(|label| named.contains(*label))
        {
            let name = job.root.at("metadata.name").str().to_owned();
            job.service.spec.labels.insert(label.to_owned(), name);
        }
    }
}

fn read<'o, 'a>(object: &'o Object<'a>, namespace: &str) -> Policy<'o, 'a> {
    let spec = object.spec();
    let types = spec.get("policyTypes").list();
    let types = Vec::from_iter(types.iter().map(|kind| kind.choice(["Ingress", "Egress"])));
    let rules = |key: &str, peers: &str| {
        Vec::from_iter(
            spec.get(key)
                .list()
                .iter()
                .map(|one| rule(one, peers, namespace)),
        )
    };
    let (ingress, egress) = (rules("ingress", "from"), rules("egress", "to"));
    let has_egress = types.contains(&"Egress") || (types.is_empty() && !egress.is_empty());
    Policy {
        object,
        ingress: (types.is_empty() || types.contains(&"Ingress")).then_some(ingress),
        egress: has_egress.then_some(egress),
    }
}

fn rule<'a>(field: &Field<'a>, key: &str, namespace: &str) -> Rule<'a> {
    let (peers, ports) = (field.get(key).list(), field.get("ports").list());
    let mut rule = Rule {
        is_open: peers.is_empty(),
        pods: Vec::new(),
        ranges: Vec::new(),
        ports: ports.iter().take(MAX_RULES).map(port).collect(),
    };
    if ports.is_empty() {
        rule.ports.push((Ports::ALL, ""));
    }
    if peers.len().max(ports.len()) > MAX_RULES {
        field.refuse(
            format!("a rule has at most {MAX_RULES} peers and ports"),
            "",
        );
        return rule;
    }
    for peer in peers {
        match peer.get("ipBlock").given() {
            Some(block) => rule.ranges.extend(ranges::of(&block)),
            None => rule.pods.extend(pods(&peer, namespace)),
        }
    }
    rule
}

fn port<'a>(field: &Field<'a>) -> (Ports, &'a str) {
    let (port, protocol) = (field.get("port"), Some(pod::protocol(field)));
    let is_number = port.str().bytes().all(|byte| byte.is_ascii_digit());
    let first = is_number.then(|| port.port()).flatten();
    let ports = Ports {
        first: first.unwrap_or(1),
        last: field.get("endPort").port().or(first).unwrap_or(u16::MAX),
        protocol,
    };
    if ports.last < ports.first {
        field.get("endPort").refuse("endPort is below port", "");
    }
    (ports, if is_number { "" } else { port.str() })
}

fn pods(peer: &Field<'_>, own: &str) -> Vec<CallerRule> {
    let (of_pods, of_namespaces) = (peer.get("podSelector"), peer.get("namespaceSelector"));
    if !of_pods.exists() && !of_namespaces.exists() {
        peer.refuse(
            "this peer is empty",
            "add podSelector, namespaceSelector or ipBlock",
        );
    }
    let mut namespaces = Vec::new();
    for mut labels in alternatives(&of_namespaces) {
        let usual = if of_namespaces.exists() { "*" } else { own };
        let name = labels
            .remove(NAMESPACE_NAME)
            .unwrap_or_else(|| usual.to_owned());
        match labels.keys().next() {
            Some(label) => of_namespaces.warn(format!(
                "no namespace has the label {label:.80}, so this peer matches nothing; select by {NAMESPACE_NAME}"
            )),
            None => namespaces.push(Some(name)),
        }
    }
    let choices = alternatives(&of_pods);
    let all = namespaces.iter().flat_map(|namespace| {
        choices.iter().map(|labels| CallerRule {
            namespace: namespace.clone(),
            name: None,
            labels: labels.clone(),
            ports: Ports::ALL,
        })
    });
    // Rules are stored as text, so a label with a separator in it would come back as another rule.
    let rules = Vec::from_iter(all.take(MAX_RULES + 1));
    if rules
        .iter()
        .any(|rule| rule.to_string().parse::<CallerRule>().as_ref() != Ok(rule))
    {
        peer.refuse("this peer has a label or namespace that is not valid", "");
    }
    rules
}

/// The sets of labels of which a peer must have one.
fn alternatives(selector: &Field<'_>) -> Vec<Labels> {
    let mut all = vec![selector.get("matchLabels").labels()];
    for term in selector.get("matchExpressions").list() {
        term.get("operator").required().choice(["In"]);
        let (key, values) = (term.get("key").required().str(), term.get("values").texts());
        if all.len() * values.len() > MAX_RULES {
            term.refuse(
                format!("this selector has more than {MAX_RULES} combinations"),
                "",
            );
            break;
        }
        all = Vec::from_iter(all.iter().flat_map(|labels| {
            let fits = |value: &&String| labels.get(key).is_none_or(|known| known == *value);
            values.iter().filter(fits).map(|value| {
                let mut labels = labels.clone();
                labels.insert(key.to_owned(), value.clone());
                labels
            })
        }));
    }
    all
}

fn selects(selector: &Field<'_>, labels: &Labels) -> bool {
    let wanted = selector.get("matchLabels").labels();
    let mut is_match = wanted
        .iter()
        .all(|(key, value)| labels.get(key) == Some(value));
    for term in selector.get("matchExpressions").list() {
        let (own, values) = (
            labels.get(term.get("key").required().str()),
            term.get("values").texts(),
        );
        let is_in = own.is_some_and(|own| values.contains(own));
        is_match &=
            match term
                .get("operator")
                .required()
                .choice(["In", "NotIn", "Exists", "DoesNotExist"])
            {
                "In" => is_in,
                "NotIn" => !is_in,
                "Exists" => own.is_some(),
                _ => own.is_none(),
            };
    }
    is_match
}

impl Rule<'_> {
    fn admits_everyone(&self) -> bool {
        self.is_open || self.ranges.iter().any(|range| range.prefix() == 0)
    }

    /// A name that the workload lacks matches no port.
    fn ports_of(&self, named: &BTreeMap<String, u16>) -> Vec<Ports> {
        let ports = self.ports.iter().filter_map(|(ports, name)| match *name {
            "" => Some(*ports),
            name => Some(Ports::one((
                ports.protocol.unwrap_or(Protocol::Tcp),
                *named.get(name)?,
            ))),
        });
        ports.collect()
    }
}

/// Adds a rule unless the list has it, or is already too long for a deploy.
fn add<T: PartialEq>(list: &mut Vec<T>, rule: T) {
    if list.len() <= MAX_RULES && !list.contains(&rule) {
        list.push(rule);
    }
}

fn admit_callers(policies: &[&Policy<'_, '_>], workload: &mut Workload<'_>) {
    let Some(first) = policies.iter().find(|one| one.ingress.is_some()) else {
        return;
    };
    // A rule without peers restricts no caller, but it does not open the namespace either.
    let neighbours = CallerRule {
        namespace: None,
        name: None,
        labels: Labels::new(),
        ports: Ports::ALL,
    };
    let (spec, path) = (&mut workload.service.spec, &workload.root.path);
    let mut callers = spec.traffic.callers.clone().unwrap_or_default();
    let mut public = Vec::<Ports>::new();
    for rule in policies.iter().flat_map(|one| &one.ingress).flatten() {
        let everyone = rule.admits_everyone().then_some(&neighbours);
        for ports in rule.ports_of(&workload.named_ports) {
            public.extend(everyone.map(|_| ports));
            for caller in rule.pods.iter().chain(everyone) {
                add(
                    &mut callers,
                    CallerRule {
                        ports,
                        ..caller.clone()
                    },
                );
            }
        }
    }
    let is_public = |protocol, port| public.iter().any(|ports| ports.contain((protocol, port)));
    let field = first.object.spec().get("ingress");
    let mut published = spec.ports.iter().filter(|port| port.published.is_some());
    if let Some(port) = published.find(|port| !is_public(port.protocol, port.target))
        && spec.traffic.allow.is_empty()
    {
        field.refuse(
            format!("{path} publishes port {}, and a NetworkPolicy does not bind clients outside the cluster", port.target),
            "name their networks with `allow` in the annotation x-dunlin, or make the Service a ClusterIP",
        );
    }
    let mut routed = spec.traffic.http.iter().filter_map(|route| route.port);
    if routed.any(|port| !is_public(Protocol::Tcp, port)) {
        field.warn(format!(
            "the Ingress of {path} stays open: a NetworkPolicy does not bind the HTTP proxy"
        ));
    }
    if callers != [neighbours] {
        spec.traffic.callers = Some(callers);
    }
}

fn limit_egress(policies: &[&Policy<'_, '_>], workload: &mut Workload<'_>) {
    let Some(first) = policies.iter().find(|one| one.egress.is_some()) else {
        return;
    };
    let rules = || policies.iter().flat_map(|one| &one.egress).flatten();
    if rules().any(|rule| rule.is_open && rule.ports == [(Ports::ALL, "")]) {
        return;
    }
    first.object.spec().get("egress").warn(format!(
        "{} limits only calls that leave the cluster; within it, the ingress rules of the called pods decide",
        first.object.root.path
    ));
    let everywhere = ["0.0.0.0/0", "::/0"]
        .iter()
        .filter_map(|text| text.parse().ok());
    let everywhere = Vec::<Cidr>::from_iter(everywhere);
    let list = workload.service.spec.traffic.egress.get_or_insert_default();
    for rule in rules() {
        for range in if rule.is_open {
            &everywhere
        } else {
            &rule.ranges
        } {
            for ports in rule.ports_of(&BTreeMap::new()) {
                add(
                    list,
                    EgressRule {
                        to: Destination::Range(*range),
                        ports,
                    },
                );
            }
        }
    }
}

fn read_bandwidth(workload: &mut Workload<'_>) {
    let annotations = workload.template.at("metadata.annotations");
    let limits = &mut workload.service.spec.traffic.bandwidth;
    for (side, limit) in [
        ("ingress", &mut limits.inbound),
        ("egress", &mut limits.outbound),
    ] {
        let field = annotations.get(&format!("kubernetes.io/{side}-bandwidth"));
        // The quantity counts bits a second.
        match field.bytes() {
            Some(rate) if Bandwidth::RATES.contains(&rate) => *limit = Some(rate),
            Some(_) => field.refuse("a limit of bandwidth is from 16k to 400G bits a second", ""),
            None => {}
        }
    }
}
