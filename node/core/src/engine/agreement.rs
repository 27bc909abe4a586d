//! Finds members with which this node does not share its state, and a state that nears its limit.

use std::collections::BTreeMap;

use dunlin_state::desired::{BUDGET_BYTES, CROWDED_BYTES};
use dunlin_state::model::{Level, NodeId, Problem, alert_text};

use super::Engine;
use crate::io::Effect;
use crate::verdict::{rule, some};

/// Milliseconds for which refusals must go on to be a problem. A host that has just booted may still set its clock.
const LASTING_MS: u64 = 20_000;

/// Milliseconds after the last refusal at which it is forgotten.
const FORGET_MS: u64 = 120_000;

/// Connections with members that one side has refused.
#[derive(Debug, Default)]
pub(super) struct Refusals(BTreeMap<NodeId, Refusal>);

/// Times are in monotonic milliseconds.
#[derive(Debug)]
struct Refusal {
    since: u64,
    last: u64,
    reason: String,
}

impl Refusals {
    pub(super) fn forget(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}

pub(super) fn problem(rule: &str, text: &str, level: Level, next: &str) -> Problem {
    let problem = Problem {
        alert: format!("{rule}/cluster"),
        namespace: None,
        text: alert_text(text),
        impact: None,
    };
    problem.affecting(Vec::new(), level, next)
}

impl Engine {
    pub(super) fn on_refused(&mut self, node: NodeId, reason: &str) {
        // Anybody can knock, so only members are remembered.
        if !self.roster().contains_key(&node) || self.removed.contains(&node) {
            return;
        }
        let (last, refusals) = (self.now.mono, &mut self.refusals.0);
        refusals.retain(|_, known| last < known.last + FORGET_MS);
        let since = refusals.get(&node).map_or(last, |known| known.since);
        let reason = alert_text(reason).replace(char::is_control, " ");
        refusals.insert(
            node,
            Refusal {
                since,
                last,
                reason,
            },
        );
    }

    pub(super) fn on_problems(&mut self, problems: Vec<Problem>, out: &mut Vec<Effect>) {
        let requests = self.controller.problems_found(problems, self.now);
        self.carry_out(requests, out);
    }

    /// The members that do not get this node's changes, or whose changes it does not get.
    pub fn agreement_problems(&self) -> Vec<Problem> {
        let name = |node: NodeId| self.controller.view().name(node);
        let me = &self.config.name;
        let refused = BTreeMap::from_iter(self.refusals.0.iter().filter(|(node, known)| {
            known.last >= known.since + LASTING_MS
                && self.now.mono < known.last + FORGET_MS
                && !self.removed.contains(node)
        }));
        let refusal = refused.values().next().map(|first| {
            let nodes = some(refused.keys().map(|node| name(**node)));
            let text = format!("{me} cannot connect with {nodes}: {}", first.reason);
            let next = "compare the clocks of these hosts, and set the wrong one; if all are right, the refused host must join with a new ticket";
            problem(rule::NODE_REFUSED, &text, Level::Degraded, next)
        });
        let unreached = self
            .overlay
            .unreached()
            .filter(|node| !refused.contains_key(node));
        let apart = [
            (
                some(self.replication.differing().map(name)),
                "has had another state than",
                "`dunlin events` on these hosts names the cause; if they run different releases, finish the upgrade",
            ),
            (
                some(unreached.map(name)),
                "answers probes, but has had no connection with",
                "run `dunlin doctor` on these hosts; a firewall may block the control port",
            ),
        ];
        let apart = apart.into_iter().find(|(nodes, ..)| !nodes.is_empty());
        let apart = apart.map(|(nodes, what, next)| {
            let text =
                format!("{me} {what} {nodes} for minutes, so changes may not reach all nodes");
            problem(rule::NODES_DISAGREE, &text, Level::Degraded, next)
        });
        let refusal = self.outdated_problem().or(refusal);
        refusal.into_iter().chain(apart).collect()
    }

    /// The bytes of the desired state that count against its limit.
    pub fn state_size(&self) -> usize {
        self.replication.document().size()
    }

    /// The risk of a state near its limit. Finding the largest parts reads the whole state, so a `known` risk stays
    /// while it names the same size.
    pub fn size_problem(&self, known: &[Problem]) -> Option<Problem> {
        let size = Some(self.state_size()).filter(|size| *size >= CROWDED_BYTES)?;
        let (size, limit) = (size >> 20, BUDGET_BYTES >> 20);
        let text = format!(
            "the cluster's state takes {size} MiB, and from {limit} MiB on nothing can be added"
        );
        let same = known.iter().find(|known| known.text == text).cloned();
        Some(same.unwrap_or_else(|| {
            let parts = self.replication.document().largest_parts();
            let next = format!("remove secrets, configs or services that are not needed; {parts}");
            problem(rule::STATE_LARGE, &text, Level::Warning, &next)
        }))
    }
}
