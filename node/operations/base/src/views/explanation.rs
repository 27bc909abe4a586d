//! Explains where a service runs, and why other nodes refuse it.

use std::collections::BTreeSet;

use dunlin_api::{Explanation, Level, NodeVerdict, PortProblem, RefusalReason, SlotState, Verdict};
use dunlin_core::data::with_short_names;
use dunlin_core::engine::Engine;
use dunlin_core::explain::NodeExplanation;
use dunlin_core::placement::{Reason, Verdict as CoreVerdict};
use dunlin_state::model::ServiceKey;
use dunlin_state::windows::in_words;

use super::{autoscale, conflict, is_removed, stuck};

pub fn explain(engine: &Engine, key: &ServiceKey) -> Option<Explanation> {
    let mut explanation = engine.explain(key)?;
    if let Some(service) = engine.desired().services.get(key) {
        let problems = engine.closed_ports(key, service);
        for why in stuck(service)
            .into_iter()
            .chain(problems.iter().map(PortProblem::line))
        {
            explanation.summary.push_str(&format!("; {why}"));
        }
    }
    let scope = BTreeSet::from([key.namespace().to_owned()]);
    let verdicts = engine
        .status(Some(&scope), crate::clock::wall_millis())
        .services;
    let verdict = verdicts.into_iter().find(|verdict| verdict.service == *key);
    let is_placed = explanation.slots.iter().all(|slot| slot.node.is_some());
    if let Some(verdict) = verdict
        .as_ref()
        .filter(|v| is_placed && v.level <= Level::Degraded)
    {
        explanation.summary.clone_from(&verdict.summary);
    }
    if let Some(conflict) = conflict(engine, key) {
        explanation.summary.push_str(&format!("; {conflict}"));
    }
    let short = |text| with_short_names(engine, text);
    Some(Explanation {
        rules: engine.desired().rules_in_force(key),
        verdict,
        networks: explanation.networks,
        service: explanation.service,
        summary: short(explanation.summary),
        wanted: explanation.wanted,
        ready: explanation.ready,
        autoscale: autoscale(engine, key),
        placement: explanation.placement,
        slots: explanation
            .slots
            .into_iter()
            .map(|s| SlotState {
                slot: s.slot,
                node: s.node,
                node_name: s.node_name,
                phase: s.phase,
                ready: s.ready,
                message: s.message.map(short),
            })
            .collect(),
        nodes: explanation
            .nodes
            .into_iter()
            .filter(|n| !is_removed(engine, n.node))
            .map(|n| node_verdict(engine, n))
            .collect(),
    })
}

fn node_verdict(engine: &Engine, n: NodeExplanation) -> NodeVerdict {
    let (verdict, score, reasons) = match n.verdict {
        CoreVerdict::Fit { score } => (Verdict::Fits, Some(score as f64), Vec::new()),
        CoreVerdict::Refused(reasons) => (Verdict::Refused, None, reasons),
    };
    let worded = |reason| {
        let RefusalReason { text, fix } = dated(refusal(reason), reason, n.silent_since);
        RefusalReason {
            text: with_short_names(engine, text),
            fix: fix.map(|fix| with_short_names(engine, fix)),
        }
    };
    NodeVerdict {
        node: n.node,
        name: n.name,
        load: Some(n.full_ppm / 10_000),
        verdict,
        score,
        reasons: reasons.iter().map(worded).collect(),
    }
}

/// If the reason is that a node is unreachable, appends since when.
fn dated(mut refusal: RefusalReason, reason: &Reason, since: Option<u64>) -> RefusalReason {
    if let (Reason::Gone | Reason::Suspect, Some(since)) = (reason, since) {
        let since = format!(", since {}", in_words(since));
        refusal.text.push_str(&since);
    }
    refusal
}

pub fn refusal(reason: &Reason) -> RefusalReason {
    RefusalReason {
        text: reason.to_string(),
        fix: Some(reason.fix()),
    }
}
