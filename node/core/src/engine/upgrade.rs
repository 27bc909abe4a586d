//! Decides whose turn it is to upgrade.
//!
//! The ready node with the lowest id announces its turn, and begins if it still has it after [`ANNOUNCE_MS`]. Of two
//! nodes that announce at once, the one with the higher id steps back. Sites at the edge go side by side, at most as many
//! as nodes are done, so that a harmful program reaches few of them.

use dunlin_state::model::{NodeId, NodeReport, UpgradePhase};

use super::Engine;
use crate::cluster::liveness::NodeHealth;

/// Milliseconds in which an announcement reaches all nodes, and theirs this one.
pub const ANNOUNCE_MS: u64 = 1_500;

pub use crate::wire::uplink::UpgradeTurn as Turn;

/// The next step of this node, which is in `phase` of the upgrade `id`.
pub fn turn(engine: &Engine, id: u64, phase: UpgradePhase) -> Turn {
    let me = engine.me().node;
    let advised = engine
        .advice()
        .and_then(|advice| advice.upgrade.as_ref())
        .filter(|(of, _)| *of == id)
        .map(|(_, turn)| turn);
    let others = engine.observed().filter(|other| other.node != me);
    let others = others.map(|other| (other.node, engine.health(other.node), &other.report));
    match among((me, phase), id, others, |node| {
        engine.is_independent_of(node)
    }) {
        Turn::Go if engine.is_leaf() && advised != Some(&Turn::Go) => {
            advised.cloned().unwrap_or(Turn::Wait(String::new()))
        }
        Turn::Go if !engine.knows_cluster() => {
            Turn::Wait("it has just started, or sees fewer than half of the nodes".into())
        }
        Turn::Go if engine.moves_data() || engine.is_pausing() => {
            Turn::Wait("it is handing over data or replicas".into())
        }
        turn => turn,
    }
}

fn among<'a>(
    (me, phase): (NodeId, UpgradePhase),
    id: u64,
    others: impl Iterator<Item = (NodeId, NodeHealth, &'a NodeReport)>,
    is_independent: impl Fn(NodeId) -> bool,
) -> Turn {
    let (mut done, mut beside) = (0, 0);
    let mut wait: Option<String> = None;
    for (node, health, report) in others {
        let Some(theirs) = &report.upgrade else {
            continue;
        };
        let (name, is_same) = (&report.name, theirs.id == id);
        let is_ahead = match theirs.phase {
            UpgradePhase::Failed if is_same => {
                return Turn::Stop(format!("the upgrade has failed on {name}"));
            }
            UpgradePhase::Stopped if is_same => return Turn::Stop(theirs.reason.clone()),
            // The new program may have taken the host down.
            UpgradePhase::Next | UpgradePhase::Trying if is_same && health == NodeHealth::Gone => {
                wait = Some(format!("{name} has not answered since its turn began"));
                true
            }
            _ if !health.holds_claims() => false,
            UpgradePhase::Trying => true,
            UpgradePhase::Next => phase != UpgradePhase::Next || node < me,
            UpgradePhase::Ready => {
                is_same && theirs.reason.is_empty() && phase != UpgradePhase::Next && node < me
            }
            _ => false,
        };
        done += usize::from(is_same && theirs.phase == UpgradePhase::Done);
        if is_ahead && wait.is_none() && is_independent(node) {
            beside += 1;
        } else if is_ahead {
            wait.get_or_insert_default();
        }
    }
    if beside >= done.max(1) {
        wait.get_or_insert_default();
    }
    wait.map_or(Turn::Go, Turn::Wait)
}

/// The turn of a leaf among the nodes that it does not see, if it waits for one.
pub(crate) fn turn_of_leaf(engine: &Engine, leaf: NodeId) -> Option<(u64, Turn)> {
    let own = engine
        .register(leaf)?
        .report
        .upgrade
        .as_ref()
        .filter(|own| !matches!(own.phase, UpgradePhase::Done | UpgradePhase::Failed))?;
    let others = engine
        .observed()
        .filter(|other| other.node != leaf)
        .map(|other| (other.node, engine.health(other.node), &other.report));
    Some((
        own.id,
        among((leaf, own.phase), own.id, others, |node| {
            !engine.is_peer(node)
        }),
    ))
}
#[cfg(test)]
mod tests {
    use UpgradePhase::{Done, Failed, Fetching, Next, Ready, Stopped, Trying};
    use dunlin_state::model::UpgradeReport;

    use super::*;
    use crate::hashing::mix;

    fn node(index: usize) -> NodeId {
        NodeId::from_bytes([index as u8; 32])
    }

    fn report(phase: UpgradePhase) -> NodeReport {
        let upgrade = Some(UpgradeReport {
            id: 1,
            phase,
            ..UpgradeReport::default()
        });
        NodeReport {
            upgrade,
            ..NodeReport::default()
        }
    }

    /// Five nodes get their files at random times, and each sees the others up to half a second late.
    fn run(seed: u64, result: UpgradePhase) -> [UpgradePhase; 5] {
        const STEP_MS: u64 = 250;
        let mut past = vec![[Fetching; 5]; 3];
        let mut since = [0; 5];
        for now in (0..100).map(|step| step * STEP_MS) {
            let mut phases = past[past.len() - 1];
            for me in 0..5 {
                let luck = mix(seed, me as u64);
                let seen = past[past.len() - 1 - (luck % 3) as usize].map(report);
                let others = (0..5)
                    .filter(|other| *other != me)
                    .map(|other| (node(other), NodeHealth::Alive, &seen[other]));
                let next = match (
                    phases[me],
                    among((node(me), phases[me]), 1, others, |_| false),
                ) {
                    (Fetching, _) if now > luck % 3_000 => Ready,
                    (Ready | Next, Turn::Stop(_)) => Stopped,
                    (Ready, Turn::Go) => Next,
                    (Next, Turn::Wait(_)) => Ready,
                    (Next, Turn::Go) if now >= since[me] + ANNOUNCE_MS => Trying,
                    (Trying, _) if now >= since[me] + 1_000 => result,
                    _ => continue,
                };
                (phases[me], since[me]) = (next, now);
            }
            assert!(
                phases
                    .iter()
                    .filter(|phase| matches!(phase, Trying | Failed))
                    .count()
                    <= 1,
                "seed {seed}"
            );
            past.push(phases);
        }
        past[past.len() - 1]
    }

    #[test]
    fn nodes_upgrade_one_at_a_time_and_a_failure_stops_the_rest() {
        for seed in 0..100 {
            assert_eq!(run(seed, Done), [Done; 5], "seed {seed}");
            assert_eq!(
                run(seed, Failed)
                    .iter()
                    .filter(|phase| **phase == Stopped)
                    .count(),
                4,
                "seed {seed}"
            );
        }
    }

    #[test]
    fn only_a_node_that_vanished_in_its_turn_is_waited_for() {
        let beside = |phase, id| {
            among(
                (node(1), Ready),
                id,
                [(node(0), NodeHealth::Gone, &report(phase))].into_iter(),
                |_| true,
            )
        };
        assert_eq!(beside(Ready, 1), Turn::Go);
        assert!(
            matches!(beside(Trying, 1), Turn::Wait(reason) if reason.contains("has not answered"))
        );
        assert_eq!(beside(Trying, 2), Turn::Go);
        assert_eq!(beside(Failed, 2), Turn::Go);
    }
}
