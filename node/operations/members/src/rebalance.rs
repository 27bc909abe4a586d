//! Moves replicas to even out the load on nodes.

use dunlin_api::{ChangeResponse, NodeUse, PlannedMove, RebalancePlan, StayingService, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::views::is_removed;
use dunlin_base::{Answer, Call};
use dunlin_core::engine::Engine;
use dunlin_core::rebalance::{ASKED_MS, Gain, Move};
use dunlin_state::desired::Command;
use dunlin_state::model::{NodeId, Rebalancing};

use crate::Members;

/// Lists the replicas that a rebalance would move, without moving them.
pub async fn plan(context: &Members, _call: Call<op::RebalancePlan>) -> Answer<RebalancePlan> {
    Ok(context.engine.ask(look).await?)
}

/// Starts a rebalance now, or turns automatic rebalancing on or off.
pub async fn set(context: &Members, call: Call<op::Rebalance>) -> Answer<ChangeResponse> {
    let (caller, request) = (call.caller, call.body);
    let rules = context.engine.ask(move |engine| {
        let known = engine.desired().rebalancing;
        Rebalancing {
            manual: request
                .automatic
                .map_or(known.manual, |automatic| !automatic),
            asked: match request.now {
                true => Some(wall_millis()),
                false => known.asked,
            },
        }
    });
    let rules = rules.await?;
    context
        .change(&caller, Command::SetRebalancing(rules))
        .await
}

fn look(engine: &Engine) -> RebalancePlan {
    let forecast = engine.rebalance_forecast();
    let rules = engine.desired().rebalancing;
    let until = rules.asked.map(|at| at.saturating_add(ASKED_MS));
    let part = |ppm: u64| u32::try_from(ppm).unwrap_or(u32::MAX);
    let nodes = forecast.nodes.iter();
    let nodes = nodes.filter(|node| !is_removed(engine, node.node));
    let nodes = nodes.map(|node| NodeUse {
        name: name(engine, node.node),
        replicas_before: node.replicas.0,
        replicas_after: node.replicas.1,
        full_before_ppm: part(node.full_ppm.0),
        full_after_ppm: part(node.full_ppm.1),
    });
    let stays = forecast.stays.iter().map(|(service, why)| StayingService {
        service: service.clone(),
        why: why.to_string(),
    });
    RebalancePlan {
        automatic: !rules.manual,
        asked_until: until.filter(|until| *until > wall_millis()),
        moving: u32::try_from(forecast.moving).unwrap_or(u32::MAX),
        moves: forecast.moves.iter().map(|m| show(engine, m)).collect(),
        more: forecast.more,
        nodes: nodes.collect(),
        stays: stays.collect(),
    }
}

fn show(engine: &Engine, planned: &Move) -> PlannedMove {
    PlannedMove {
        service: planned.slot.service.clone(),
        slot: planned.slot.slot,
        from: name(engine, planned.from),
        to: name(engine, planned.to),
        why: match planned.gain {
            Gain::Evenness(_) => {
                "spreads the service's replicas more evenly over labels".to_owned()
            }
            Gain::Company(_) => {
                "spreads the service's replicas more evenly, or the other node is preferred"
                    .to_owned()
            }
            Gain::Room(ppm) => format!("its node is fuller by {} points", ppm / 10_000),
        },
    }
}

fn name(engine: &Engine, node: NodeId) -> String {
    let register = engine.register(node);
    register.map_or_else(|| node.short(), |r| r.report.name.clone())
}
