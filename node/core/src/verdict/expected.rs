//! Marks the faults that a person has caused on purpose, by a drain or a shutdown. Nodes mark their own work, such as
//! a first standby copy, in the problems that they report.
//!
//! Until a deadline they raise no alert. Those that harm no service are no incident either.

use dunlin_state::Now;
use dunlin_state::model::{Availability, Level, NodeId, NodeReport};

use super::causes::lacks_node;
use super::{Fault, Faults, rule};
use crate::cluster::ClusterView;
use crate::cluster::liveness::NodeHealth;

/// Milliseconds for which a host may be away. A server's firmware alone can take five minutes.
const AWAY_MS: u64 = 600_000;

/// The same while a service is down because of it.
const OUTAGE_MS: u64 = 180_000;

/// Milliseconds after its return in which its replicas start and its copies catch up.
const RETURN_MS: u64 = 120_000;

/// A host that is shutting down, is away on purpose, or has just returned.
struct Absence<'a> {
    node: NodeId,
    report: &'a NodeReport,
    /// Since when it is silent, if it is.
    since: Option<u64>,
    /// The end of its maintenance window.
    window: Option<u64>,
}

pub(super) fn mark(view: &ClusterView, now: Now, faults: &mut Faults) {
    for absence in absences(view, now) {
        let lost = format!("{}/{}", rule::NODE_LOST, absence.node);
        for fault in faults.values_mut() {
            let (name, cause) = (&fault.finding.name, &fault.finding.cause);
            let is_its = *name == lost
                || cause.as_ref() == Some(&lost)
                || absence.holds_back(view, fault)
                || lacks_node(view, fault, (absence.node, absence.report));
            if is_its {
                absence.excuse(fault, now);
            }
        }
    }
}

fn absences(view: &ClusterView, now: Now) -> impl Iterator<Item = Absence<'_>> {
    view.cluster.registers().filter_map(move |register| {
        let (node, report) = (register.node, &register.report);
        let (intent, since) = (
            view.desired.nodes.get(&node),
            view.cluster.silent_since(node),
        );
        let is_drained = intent.is_some_and(|intent| intent.availability == Availability::Drained);
        let resumed_at = view
            .roster
            .entries()
            .get(&node)
            .map(|entry| entry.resumed_at);
        // A node has no entry about itself, but its claims are older than its daemon.
        let has_resumed = resumed_at == Some(report.started_at)
            || report
                .claims
                .iter()
                .any(|claim| claim.since < report.started_at);
        let is_planned = match view.cluster.health(node) {
            NodeHealth::Alive => {
                report.stopping || has_resumed && now.wall.abs_diff(report.started_at) < RETURN_MS
            }
            NodeHealth::Suspect | NodeHealth::Gone => {
                since.is_some() && (report.stopping || is_drained)
            }
            NodeHealth::Left => false,
        };
        let window = intent.and_then(|intent| intent.maintenance);
        is_planned.then_some(Absence {
            node,
            report,
            since,
            window,
        })
    })
}

impl Absence<'_> {
    /// Whether the service, or one that it needs, stops or starts on this host. A crash is never expected.
    fn holds_back(&self, view: &ClusterView, fault: &Fault) -> bool {
        fault.finding.rule() != rule::CRASH_LOOP
            && view.cluster.health(self.node).holds_claims()
            && fault.upstream.contains(&self.node.to_string())
    }

    fn excuse(&self, fault: &mut Fault, now: Now) {
        let finding = &mut fault.finding;
        let patience = if finding.level == Level::Down {
            OUTAGE_MS
        } else {
            AWAY_MS
        };
        let is_harmless = finding.level > Level::Degraded
            || finding.rule() == rule::NODE_LOST && finding.affects.is_empty();
        let window = self.window.filter(|_| is_harmless);
        let until = window.unwrap_or(self.since.unwrap_or(now.wall).saturating_add(patience));
        if until <= now.wall {
            return;
        }
        finding.expected_until = Some(until);
        fault.after = fault
            .after
            .filter(|_| window.is_none())
            .map(|after| after.max(patience));
        if is_harmless {
            finding.level = finding.level.max(Level::Changing);
            finding.set_next_step(None);
            let is_away = self.since.is_some() || self.report.stopping;
            if is_away && finding.rule() == rule::UNPROTECTED {
                finding.reason = format!(
                    "its data has fewer copies or voters until {} is back",
                    self.report.name
                );
            }
        }
    }
}
