//! Scores how well a replica fits on an eligible node, as one integer.
//!
//! From most to least significant: replicas of the same service on the node (when spreading), leftover files of the
//! service on the node, preferences, load, and a hash that breaks ties identically on every node. Spreading over labels
//! is not included, because it depends on other nodes too ([`super::Domains`]).

use dunlin_state::model::{DailyUse, Preferred, Resources, ServiceKey, ServiceSpec, Strategy};

use super::{NodeView, facts};
use crate::hashing::{mix, node_hash, service_hash};

/// One replica of the same service on the node outweighs any load: spreading comes first.
pub(super) const SAME_SERVICE_WEIGHT: i64 = 2_000_000_000_000;

/// Replicas of one service on one node beyond which more make no difference; keeps scores in range.
const MAX_SAME_SERVICE: u32 = 1_000_000;

/// One millionth of load outweighs any tie-break.
const LOAD_WEIGHT: i64 = 1_000_000;

/// The score per unit of preference weight: a preference of weight 100 weighs as much as a full node.
pub(super) const PREFERENCE_WEIGHT: i64 = LOAD_WEIGHT * FULL_PPM as i64 / 100;

/// Replicas per core that count as a full node when nothing is reserved: an idle process or container is counted as
/// about a sixteenth of a core. Only relative sizes matter.
const REPLICAS_PER_CORE: u64 = 16;

/// The node label with its bandwidth in Mbit/s, and the value without it.
const BANDWIDTH_LABEL: &str = "bandwidth";
const USUAL_BANDWIDTH: u64 = 1_000;

/// A full node, in millionths.
const FULL_PPM: u64 = 1_000_000;

/// A replica's leftover files outweigh any load, but not another replica of the service.
const FILES_WEIGHT: i64 = SAME_SERVICE_WEIGHT / 4 * 3;

/// Comparable between nodes for one service only; higher is better.
pub(super) fn score(spec: &ServiceSpec, service: &ServiceKey, node: &NodeView) -> i64 {
    let hash = mix(node_hash(node.id), service_hash(service));
    let same = node.services.get(service).copied().unwrap_or(0);
    let same = same.min(MAX_SAME_SERVICE);
    let tie = small(hash, LOAD_WEIGHT);
    let load = load_after(spec, node).saturating_mul(LOAD_WEIGHT);
    let strategy = match spec.placement.strategy {
        Strategy::Spread => -(i64::from(same) * SAME_SERVICE_WEIGHT) - load - tie,
        Strategy::Pack => load - tie,
        // The same range as load. Each further replica on the node gets a new random value.
        Strategy::Random => -small(mix(hash, u64::from(same)), LOAD_WEIGHT * FULL_PPM as i64),
    };
    let files = node.waiting_files.get(service).copied().unwrap_or(0);
    let files = if same < files { FILES_WEIGHT } else { 0 };
    strategy
        .saturating_add(files)
        .saturating_add(preferences(spec, node))
}

fn preferences(spec: &ServiceSpec, node: &NodeView) -> i64 {
    let PreferenceScores { company, node } = preference_scores(spec, node);
    company
        .saturating_add(node)
        .saturating_mul(PREFERENCE_WEIGHT)
}

/// The weights of the preferences that a node fulfils.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct PreferenceScores {
    /// The sum for preferences about other services on the node.
    pub(crate) company: i64,
    /// The sum for preferences about the node itself.
    pub(crate) node: i64,
}

pub(crate) fn preference_scores(spec: &ServiceSpec, node: &NodeView) -> PreferenceScores {
    let mut sums = PreferenceScores::default();
    for preference in &spec.placement.preferences {
        let weight = i64::from(preference.weight);
        match &preference.of {
            Preferred::Service(other) if node.services.contains_key(other) => {
                sums.company = sums.company.saturating_add(weight);
            }
            Preferred::Constraint(constraint)
                if constraint.holds(facts::value(constraint.key(), node).as_deref()) =>
            {
                sums.node = sums.node.saturating_add(weight);
            }
            Preferred::Service(_) | Preferred::Constraint(_) => {}
        }
    }
    sums
}

/// How full a node is, in millionths, by its most used resource. Unlike scores, this is the same for all services.
pub(crate) fn fullness(node: &NodeView) -> u64 {
    fullness_with(node, None)
}

/// Like [`fullness`], with one more replica that has this reservation and expected use.
pub(crate) fn fullness_with(node: &NodeView, more: Option<(Resources, Option<&DailyUse>)>) -> u64 {
    let (reservation, expected) = more.unwrap_or_default();
    let (taken, network) = node.load_with(reservation, expected);
    let taken = taken.plus(node.offered);
    let room = u64::from(node.facts.cpus.max(1)) * REPLICAS_PER_CORE;
    // Use may exceed the capacity, and a move from such a node must show as relief.
    let parts = [
        share_ppm(taken.cpu_millis, node.capacity.cpu_millis),
        share_ppm(taken.memory, node.capacity.memory),
        fraction_ppm(taken.disk, node.capacity.disk),
        fraction_ppm(u64::from(node.replicas()) + u64::from(more.is_some()), room),
        network_ppm(network, node),
    ];
    parts.into_iter().max().unwrap_or(0)
}

/// A hash as a number below `end`.
fn small(hash: u64, end: i64) -> i64 {
    i64::try_from(hash % end.unsigned_abs()).unwrap_or(0)
}

/// How full the node would be with one more replica, in millionths: the weighted mean of what is
/// taken of each resource.
fn load_after(spec: &ServiceSpec, node: &NodeView) -> i64 {
    let (taken, network) = node.load_with(spec.reservation, node.newcomer.as_deref());
    let room = u64::from(node.facts.cpus.max(1)) * REPLICAS_PER_CORE;
    let weights = spec.placement.weights;
    let (cpu, network) = (
        fraction_ppm(taken.cpu_millis, node.capacity.cpu_millis),
        network_ppm(network, node),
    );
    let parts = [
        (
            weights.cpu,
            if weights.network.is_some() {
                cpu
            } else {
                cpu.max(network)
            },
        ),
        (weights.network.unwrap_or(0), network),
        (
            weights.memory,
            fraction_ppm(taken.memory, node.capacity.memory),
        ),
        (weights.disk, fraction_ppm(taken.disk, node.capacity.disk)),
        (
            weights.replicas,
            fraction_ppm(u64::from(node.replicas()) + 1, room),
        ),
    ];
    let total: u64 = parts.iter().map(|(weight, _)| u64::from(*weight)).sum();
    let parts = parts.iter().map(|(weight, part)| u64::from(*weight) * part);
    i64::try_from(parts.sum::<u64>() / total.max(1)).unwrap_or(i64::MAX)
}

fn network_ppm(mbit: u64, node: &NodeView) -> u64 {
    let bandwidth = node
        .labels
        .get(BANDWIDTH_LABEL)
        .and_then(|text| text.parse().ok());
    fraction_ppm(mbit, bandwidth.unwrap_or(USUAL_BANDWIDTH))
}

fn fraction_ppm(part: u64, whole: u64) -> u64 {
    share_ppm(part, whole).min(FULL_PPM)
}

fn share_ppm(part: u64, whole: u64) -> u64 {
    if part == 0 {
        return 0;
    }
    let ppm = u128::from(part) * u128::from(FULL_PPM) / u128::from(whole.max(1));
    u64::try_from(ppm).unwrap_or(u64::MAX)
}
