//! One deploy of many replicas. The run ends when all of them respond.

use std::time::Instant;

use rand::RngExt as _;

use super::{ENCODE_EVERY, REPLICAS, REST, STACK, Scenario, form, rest_until};
use crate::network::Weather;
use crate::report::Outcome;
use crate::runtime::Temper;
use crate::workload::Op;
use crate::world::{SECOND, Simulation};

pub(super) fn run(nodes: usize, services: usize, seed: u64) -> Outcome {
    let mut world = Simulation::new(nodes, seed, Weather::FAIR, Temper::CALM);
    world.encode_every = ENCODE_EVERY;
    Scenario::Scale.set_rules(&mut world);
    form(&mut world);
    let formed = world.now + 10 * SECOND;
    world.run_until(formed);
    for first in (0..services).step_by(STACK) {
        let at = world.now + world.rng.random_range(0..SECOND);
        let stack = Op::Stack {
            first,
            count: STACK.min(services - first),
            replicas: REPLICAS,
        };
        world.plan_op(at, stack);
    }
    // Excludes the traffic of cluster formation.
    world.outcome.control.clear();
    let began = Instant::now();
    let deadline = world.now + REST;
    let wanted = services * REPLICAS as usize;
    while world.answering() < wanted && world.now < deadline {
        let soon = world.now + SECOND / 20;
        world.run_until(soon);
    }
    world.outcome.placing_s = began.elapsed().as_secs_f64();
    let (nodes, simulated) = (
        world.hosts.len(),
        (world.now - formed) as f64 / SECOND as f64,
    );
    world.note(format!(
        "all {wanted} slots answer on {nodes} nodes after {simulated:.2} s"
    ));
    let control = std::mem::take(&mut world.outcome.control);
    rest_until(&mut world, deadline);
    world.outcome.control = control;
    world.finish()
}
