//! Spreads replicas evenly over the values of a label, such as zones, racks or disk types.
//!
//! A bidder cannot judge that alone, because it depends on the other nodes' claims. The auctioneer knows all claims of
//! the service, so it counts them here and assigns slots one by one.

use std::collections::BTreeMap;

use dunlin_state::model::{Availability, Constraint, NodeId, ServiceSpec};

use super::{NodeView, Reason, facts};

/// For each rule of a service, which value each node has and how many replicas each value has.
#[derive(Debug, Clone, Default)]
pub(crate) struct Domains {
    rules: Vec<Rule>,
}

#[derive(Debug, Clone)]
struct Rule {
    key: String,
    weight: i64,
    max_skew: Option<u32>,
    /// The label value of each node. A missing label counts as a value of its own.
    of: BTreeMap<NodeId, Option<String>>,
    counts: BTreeMap<Option<String>, Domain>,
}

#[derive(Debug, Clone, Default)]
struct Domain {
    replicas: u32,
    /// Whether any node with this value accepts replicas. If none does, the value does not limit the skew.
    open: bool,
}

impl Domains {
    /// Counts the replicas for each label value of the given nodes.
    pub(crate) fn of(spec: &ServiceSpec, nodes: &[(NodeView, u32)]) -> Self {
        let rules = spec.placement.spread.iter().map(|rule| {
            let mut of = BTreeMap::new();
            let mut counts: BTreeMap<Option<String>, Domain> = BTreeMap::new();
            for (node, replicas) in nodes {
                let value = facts::value(&rule.key, node);
                let domain = counts.entry(value.clone()).or_default();
                domain.replicas = domain.replicas.saturating_add(*replicas);
                let mut constraints = spec.placement.needs();
                let holds = |c: &Constraint| c.holds(facts::value(c.key(), node).as_deref());
                domain.open |= node.availability == Availability::Active && constraints.all(holds);
                of.insert(node.id, value);
            }
            Rule {
                key: rule.key.clone(),
                weight: i64::from(rule.weight),
                max_skew: rule.max_skew,
                of,
                counts,
            }
        });
        Self {
            rules: rules.collect(),
        }
    }

    /// Whether the service has no spread rules.
    pub(crate) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// How crowded a node's values are; a lower number goes first.
    pub(crate) fn cost(&self, node: NodeId) -> i64 {
        let costs = self.rules.iter().map(|rule| {
            let replicas = rule.domain(node).map_or(0, |domain| domain.replicas);
            rule.weight.saturating_mul(i64::from(replicas))
        });
        costs.fold(0, i64::saturating_add)
    }

    /// Why one more replica on a node would be too uneven.
    pub(crate) fn refusal(&self, node: NodeId) -> Option<Reason> {
        self.rules.iter().find_map(|rule| {
            let max = rule.max_skew?;
            let open = rule.counts.values().filter(|domain| domain.open);
            let fewest = open.map(|domain| domain.replicas).min()?;
            let here = rule.domain(node).map_or(0, |domain| domain.replicas);
            (here.saturating_add(1) > fewest.saturating_add(max)).then(|| Reason::Skew {
                key: rule.key.clone(),
                value: rule.of.get(&node).cloned().flatten(),
                here,
                fewest,
                max,
            })
        })
    }

    pub(crate) fn place(&mut self, node: NodeId) {
        for rule in &mut self.rules {
            let value = rule.of.get(&node).cloned().flatten();
            let domain = rule.counts.entry(value).or_default();
            domain.replicas = domain.replicas.saturating_add(1);
        }
    }
}

impl Rule {
    fn domain(&self, node: NodeId) -> Option<&Domain> {
        self.counts.get(&self.of.get(&node).cloned().flatten())
    }
}
