//! Node selectors, affinities and spreading.

use std::collections::BTreeMap;

use dunlin_state::model::{
    Constraint, ConstraintOp, Placement, Preference, Preferred, ServiceKey, SpreadRule,
};

use crate::field::Field;
use crate::workload::Workload;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const HOST: &str = "node.hostname";

type Labelled = [(ServiceKey, BTreeMap<String, String>)];

pub(crate) fn read_all(workloads: &mut [Workload<'_>]) {
    let all = Vec::from_iter(
        workloads
            .iter()
            .map(|one| (one.service.key.clone(), one.service.spec.labels.clone())),
    );
    for Workload {
        template, service, ..
    } in workloads
    {
        let (pod, placement) = (template.get("spec"), &mut service.spec.placement);
        read_nodes(&pod, placement);
        for (path, sign) in [
            ("affinity.podAffinity", 1),
            ("affinity.podAntiAffinity", -1),
        ] {
            for term in pod.at(path).get(REQUIRED).list() {
                read_term(&term, (sign, None), (&service.key, &all), placement);
            }
            for wish in pod.at(path).get(PREFERRED).list() {
                read_term(
                    &wish.get("podAffinityTerm"),
                    (sign, Some(weight(&wish))),
                    (&service.key, &all),
                    placement,
                );
            }
        }
    }
}

/// The key of a constraint for a label of Kubernetes' nodes.
fn fact(label: &str) -> String {
    match label.trim_start_matches("beta.") {
        "kubernetes.io/hostname" => HOST.to_owned(),
        "kubernetes.io/os" => "node.platform.os".to_owned(),
        "kubernetes.io/arch" => "node.platform.arch".to_owned(),
        "topology.kubernetes.io/zone" | "failure-domain.beta.kubernetes.io/zone" => {
            format!("{}zone", Constraint::LABEL_PREFIX)
        }
        _ => format!("{}{label}", Constraint::LABEL_PREFIX),
    }
}

fn weight(wish: &Field<'_>) -> i32 {
    wish.get("weight")
        .number()
        .unwrap_or(1)
        .clamp(1, 100)
        .cast_signed()
}

fn read_nodes(pod: &Field<'_>, placement: &mut Placement) {
    let named = pod
        .get("nodeName")
        .text()
        .map(|name| (HOST.to_owned(), name));
    for (key, value) in pod
        .get("nodeSelector")
        .labels()
        .into_iter()
        .map(|(key, value)| (fact(&key), value))
        .chain(named)
    {
        placement.constraints.push(match value.as_str() {
            "" => Constraint::new(key, ConstraintOp::Matches, ".*"),
            value => Constraint::new(key, ConstraintOp::Equal, value),
        });
    }
    require(&pod.at("affinity.nodeAffinity").get(REQUIRED), placement);
    for wish in pod.at("affinity.nodeAffinity").get(PREFERRED).list() {
        let constraints = constraints(&wish.get("preference")).into_iter();
        placement
            .preferences
            .extend(constraints.map(|one| Preference {
                of: Preferred::Constraint(one),
                weight: weight(&wish),
            }));
    }
    for rule in pod.get("topologySpreadConstraints").list() {
        let is_hard = rule
            .get("whenUnsatisfiable")
            .choice(["DoNotSchedule", "ScheduleAnyway"])
            == "DoNotSchedule";
        placement.spread.push(SpreadRule {
            max_skew: rule.get("maxSkew").number().filter(|_| is_hard),
            ..SpreadRule::over(fact(rule.get("topologyKey").required().str()))
        });
    }
}

pub(crate) fn require(selector: &Field<'_>, placement: &mut Placement) {
    let terms = selector.get("nodeSelectorTerms").list();
    if let Some(second) = terms.get(1) {
        second.refuse(
            "alternative terms are not supported",
            "write one term, with the alternatives as its values",
        );
    }
    placement
        .constraints
        .extend(terms.iter().flat_map(constraints));
}

fn constraints(term: &Field<'_>) -> Vec<Constraint> {
    let all = term.get("matchExpressions").list().into_iter().map(|rule| {
        let values = rule.get("values").texts().join(",");
        let (operator, value) = match rule.get("operator").required().choice([
            "In",
            "NotIn",
            "Exists",
            "DoesNotExist",
            "Gt",
            "Lt",
        ]) {
            "In" => (ConstraintOp::In, &*values),
            "NotIn" => (ConstraintOp::NotIn, &*values),
            "Exists" => (ConstraintOp::Matches, ".*"),
            "DoesNotExist" => (ConstraintOp::MatchesNot, ".*"),
            "Gt" => (ConstraintOp::Greater, &*values),
            _ => (ConstraintOp::Less, &*values),
        };
        Constraint::new(fact(rule.get("key").required().str()), operator, value)
    });
    all.collect()
}

fn select<'l>(selector: &Field<'_>, all: &'l Labelled) -> Vec<&'l ServiceKey> {
    let equal = selector
        .get("matchLabels")
        .labels()
        .into_iter()
        .map(|(key, value)| (key, "In", vec![value]));
    let others = selector
        .get("matchExpressions")
        .list()
        .into_iter()
        .map(|rule| {
            (
                rule.get("key").str().to_owned(),
                rule.get("operator")
                    .choice(["In", "NotIn", "Exists", "DoesNotExist"]),
                rule.get("values").texts(),
            )
        });
    let rules = Vec::from_iter(equal.chain(others));
    let chosen = all.iter().filter(|(_, labels)| {
        selector.exists()
            && rules.iter().all(|(key, operator, values)| {
                let is_there = labels
                    .get(key)
                    .is_some_and(|value| !operator.ends_with("In") || values.contains(value));
                is_there == matches!(*operator, "In" | "Exists")
            })
    });
    chosen.map(|(key, _)| key).collect()
}

/// `sign` is negative for an anti-affinity; a term without a weight is required.
fn read_term(
    term: &Field<'_>,
    (sign, weight): (i32, Option<i32>),
    (own, all): (&ServiceKey, &Labelled),
    placement: &mut Placement,
) {
    let (domain, chosen) = (
        fact(term.get("topologyKey").required().str()),
        select(&term.get("labelSelector"), all),
    );
    if weight.is_none() && (chosen.is_empty() || domain != HOST) {
        term.warn("this rule is not enforced: it must name hosts, and pods of the same deploy");
    }
    for other in chosen {
        match (
            other == own,
            sign < 0,
            weight.or((domain != HOST).then_some(100)),
        ) {
            (true, true, None) => placement.max_per_node = Some(1),
            (true, true, Some(_)) if domain != HOST => {
                placement.spread.push(SpreadRule::over(&domain))
            }
            // Replicas are spread over the hosts anyway.
            (true, true, Some(_)) => {}
            (true, false, _) => term.warn("replicas of one workload are not kept together"),
            (false, true, None) => placement.anti_affinity.push(other.clone()),
            (false, false, None) => placement.affinity.push(other.clone()),
            (false, _, Some(weight)) => placement.preferences.push(Preference {
                of: Preferred::Service(other.clone()),
                weight: sign * weight,
            }),
        }
    }
}
