//! Keeps a spare copy of a service's image on a second node while only one node runs the service.
//!
//! If that host is lost while the registry is down or rejects the credentials, the service can still start elsewhere.
//! Every node derives the spare's location from shared state, so no messages are needed.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::model::{ImageRef, NodeId, NodeRegister, Phase, RuntimeKind, ServiceKey, SlotId};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::Images;

const LOOK: Duration = Duration::from_secs(60);

/// Interval for checking that a copy still exists.
const RECHECK: Duration = Duration::from_secs(3_600);

/// Constraints that pin a service to a host. Such a service needs no spare.
const HOSTS: [&str; 2] = ["node.id", "node.hostname"];

/// Fetches the spare images that this node should have, for as long as it is polled.
pub(crate) async fn follow(server: &Images) {
    let mut ticks = interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the first tick, because placement may still change right after startup.
    ticks.tick().await;
    let (mut seen, mut since) = (BTreeSet::new(), Instant::now());
    loop {
        ticks.tick().await;
        if since.elapsed() > RECHECK {
            (seen, since) = (BTreeSet::new(), Instant::now());
        }
        let Ok(wanted) = server.engine.ask(wanted).await else {
            return;
        };
        for (image, slot) in wanted {
            if !seen.insert(image.clone()) {
                continue;
            }
            match server.runtimes.keep_image(&image, &slot).await {
                Ok(true) => tracing::info!(image, "keeping a copy of an image for another node"),
                Ok(false) => {}
                Err(reason) => {
                    tracing::debug!(image, reason, "no copy of an image could be got");
                    seen.remove(&image);
                }
            }
        }
    }
}

/// The images of which this node should have a copy, each with the slot that needs it elsewhere.
fn wanted(engine: &Engine) -> Vec<(String, SlotId)> {
    let me = engine.me().node;
    let services = engine.desired().services.iter();
    let contained = services.filter(|(_, service)| {
        let spec = &service.spec;
        let constraints = &spec.placement.constraints;
        // An image without a digest needs the registry to resolve its tag, so a spare would not help.
        spec.runtime != RuntimeKind::Process
            && ImageRef::new(&spec.image).digest.is_some()
            && !constraints.iter().any(|one| HOSTS.contains(&one.key()))
    });
    let wanted = contained.filter_map(|(key, service)| {
        let (_, slot) = holder(engine, key)?;
        (spare(engine, key) == Some(me)).then(|| (service.spec.image.clone(), slot))
    });
    wanted.collect()
}

/// The only node that runs a service, and one of its slots.
fn holder(engine: &Engine, service: &ServiceKey) -> Option<(NodeId, SlotId)> {
    let holders = engine.observed().filter_map(|register| {
        let mut claims = register.report.claims.iter();
        let claim = claims.find(|one| one.slot.service == *service && one.phase == Phase::Running);
        Some((register.node, claim?.slot.clone()))
    });
    let mut holders = holders.take(2);
    holders.next().filter(|_| holders.next().is_none())
}

/// The node that keeps a spare of a service's image, if exactly one node runs the service.
pub(crate) fn spare(engine: &Engine, service: &ServiceKey) -> Option<NodeId> {
    let (holder, _) = holder(engine, service)?;
    let platform = |register: &NodeRegister| {
        let facts = &register.report.facts;
        (facts.os.clone(), facts.arch.clone())
    };
    let needed = platform(engine.register(holder)?);
    let me = engine.me().node;
    let others = engine.observed().filter(|register| {
        let facts = &register.report.facts;
        register.node != holder
            && facts.engine.is_some()
            && facts.devices.contains_key(ImageRef::FACT)
            && platform(register) == needed
            && (register.node == me || engine.health(register.node) == NodeHealth::Alive)
    });
    let weight = |node: &NodeId| {
        let mut hasher = blake3::Hasher::new();
        hasher.update(service.to_string().as_bytes());
        hasher.update(node.as_bytes());
        *hasher.finalize().as_bytes()
    };
    others.map(|register| register.node).max_by_key(weight)
}
