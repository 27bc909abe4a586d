//! The order in which services stop, as in Docker Compose: dependents before their dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dunlin_state::model::{ServiceKey, ServiceSpec};

/// Extra time beyond `stop_grace_period`: the node must learn of the stop, kill the process, and retry once if the
/// runtime does not answer.
const BEYOND_GRACE: Duration = Duration::from_secs(20);

/// Services that stop together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopStage {
    pub services: Vec<ServiceKey>,
    /// How long the slowest of them may take.
    pub limit: Duration,
}

/// How long a replica may take to exit after it was asked to stop.
pub fn stop_limit(spec: &ServiceSpec) -> Duration {
    Duration::from_millis(spec.stop_grace_ms()) + BEYOND_GRACE
}

/// Divides services into stages, each of which ends before the next is stopped. `spec` gives `None` for a service that
/// no longer exists.
pub fn stop_order<'a>(
    services: &[ServiceKey],
    spec: impl Fn(&ServiceKey) -> Option<&'a ServiceSpec>,
) -> Vec<StopStage> {
    let needs = services.iter().map(|key| {
        let dependencies = spec(key).into_iter().flat_map(|spec| &spec.depends_on);
        (
            key.clone(),
            dependencies.map(|on| on.service.clone()).collect(),
        )
    });
    let stages = turns(needs.collect()).into_iter().map(|services| {
        let limit = services.iter().filter_map(&spec).map(stop_limit).max();
        StopStage {
            services,
            limit: limit.unwrap_or(BEYOND_GRACE),
        }
    });
    stages.collect()
}

/// Groups services in stop order, starting with those that no other service depends on.
fn turns(mut needs: BTreeMap<ServiceKey, BTreeSet<ServiceKey>>) -> Vec<Vec<ServiceKey>> {
    let mut turns = Vec::new();
    while !needs.is_empty() {
        let needed: BTreeSet<ServiceKey> = needs.values().flatten().cloned().collect();
        let is_free = |key: &&ServiceKey| !needed.contains(*key);
        let mut turn: Vec<ServiceKey> = needs.keys().filter(is_free).cloned().collect();
        if turn.is_empty() {
            // A dependency cycle, which a deploy would have refused.
            turn = needs.keys().cloned().collect();
        }
        for key in &turn {
            needs.remove(key);
        }
        turns.push(turn);
    }
    turns
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(needs: &[(&str, &[&str])]) -> Vec<String> {
        let key = |name: &&str| name.parse::<ServiceKey>().unwrap();
        let needs = needs
            .iter()
            .map(|(name, others)| (key(name), others.iter().map(key).collect()));
        let names = |turn: Vec<ServiceKey>| {
            let names: Vec<&str> = turn.iter().map(ServiceKey::name).collect();
            names.join(" ")
        };
        turns(needs.collect()).into_iter().map(names).collect()
    }

    #[test]
    fn dependents_end_before_their_dependencies() {
        let shop: &[(&str, &[&str])] = &[
            ("cache", &[]),
            ("db", &[]),
            ("front", &["web"]),
            ("mail", &[]),
            ("web", &["cache", "db"]),
        ];
        assert_eq!(order(shop), ["front mail", "web", "cache db"]);
        assert_eq!(order(&[("a", &["b"]), ("b", &["a"])]), ["a b"]);
        assert_eq!(order(&[]), [""; 0]);
    }

    #[test]
    fn a_stage_waits_for_its_longest_grace_period() {
        let services = ["db", "gone"].map(|name| name.parse::<ServiceKey>().unwrap());
        let slow = ServiceSpec {
            stop_grace_ms: Some(300_000),
            ..ServiceSpec::default()
        };
        let stages = stop_order(&services, |key| (key.name() == "db").then_some(&slow));
        let (services, limit) = (services.to_vec(), Duration::from_secs(320));
        assert_eq!(stages, [StopStage { services, limit }]);
    }
}
