//! Finds the nodes whose containers may pass calls that the present `callers` or `egress` drop.
//!
//! Containers and their filter outlive a daemon, so a node that is down counts. Its last report has the digests of its
//! rules, and the history of a service has the rules behind a digest.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::desired::{Aspect, Desired, MAX_REVISIONS};
use dunlin_state::model::rules::ServiceRules;
use dunlin_state::model::{NodeId, NodeReport, ServiceKey, ServiceSpec};
use dunlin_state::route::digest_of_calls;
use dunlin_trust::PublicKey;

use crate::engine::Engine;
use crate::liveness::NodeHealth;

/// A node is marked down some time after its last contact, and may have missed the changes in between.
const UNNOTICED_MS: u64 = 120_000;

/// The nodes that have looser rules for one service.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LooseRules {
    /// The names of those that answer, and so will have the rules in a moment.
    pub present: BTreeSet<String>,
    pub absent: BTreeSet<String>,
    /// When a change of the service last tightened its rules, if the history has that change.
    pub tightened_at: Option<u64>,
    /// Whether a deploy of the service is incomplete. A roaming node may be away for months, so it counts only until
    /// the project's next change.
    pub holds_back: bool,
}

/// The kept specifications of a service with their times, newest first. Only their rules are filled in.
struct Versions(Vec<(u64, ServiceSpec)>);

impl Versions {
    fn of(engine: &Engine, key: &ServiceKey) -> Self {
        let entries = engine.history(key).into_iter();
        let specs = entries.filter(|entry| entry.aspect == Aspect::Spec);
        let versions = specs.filter_map(|entry| {
            let traffic = entry.value?.get("traffic").cloned();
            let spec = ServiceSpec {
                traffic: (traffic.and_then(|stored| serde_json::from_value(stored).ok()))
                    .unwrap_or_default(),
                ..ServiceSpec::default()
            };
            Some((entry.time, spec))
        });
        Self(versions.collect())
    }

    /// Each version's rules, under the namespace's present defaults and ceilings.
    fn rules(&self, desired: &Desired, key: &ServiceKey) -> Vec<(u64, ServiceRules)> {
        let namespace = desired.trust.settings.rights(key.namespace()).rules();
        let all = self.0.iter();
        Vec::from_iter(all.map(|(time, spec)| (*time, ServiceRules::of(key, spec, namespace))))
    }
}

/// What is known of the rules on a node.
#[derive(Debug, Clone, Copy)]
enum Known<'a> {
    /// Its report has this digest.
    Digest(&'a str),
    /// Its report is forgotten, and it was marked down at this time.
    LostAt(u64),
}

/// `versions` are newest first. Rules that the history no longer has count as looser.
fn is_looser(known: Known<'_>, now: &ServiceRules, versions: &[(u64, ServiceRules)]) -> bool {
    match known {
        Known::Digest(digest) => {
            let mut all = versions.iter().map(|(_, rules)| rules);
            all.find(|rules| digest_of_calls(rules) == digest)
                .is_none_or(|rules| now.tighten(rules))
        }
        Known::LostAt(seen) => {
            for (time, rules) in versions.iter().filter(|(time, _)| *time <= seen) {
                if now.tighten(rules) {
                    return true;
                }
                if time.saturating_add(UNNOTICED_MS) <= seen {
                    return false;
                }
            }
            // Either the service is younger than the node's absence, or its history is cut.
            seen == 0 || versions.len() >= MAX_REVISIONS
        }
    }
}

/// The service that users change: the job of a run, or the template of an instance.
fn deployed(desired: &Desired, key: &ServiceKey) -> ServiceKey {
    let run = desired.services.get(key).and_then(|s| s.jobs.run.as_ref());
    run.map_or(key, |run| &run.job).template()
}

/// The services with `callers` or `egress`, each with its rules and their digest.
fn guarded(
    desired: &Desired,
    is_meant: impl Fn(&ServiceKey) -> bool,
) -> BTreeMap<&ServiceKey, (ServiceRules, String)> {
    let mut guarded = BTreeMap::new();
    for (key, service) in &desired.services {
        let (spec, rights) = (
            &service.spec,
            desired.trust.settings.rights(key.namespace()),
        );
        if (spec.traffic.has_rules() || rights.rules().restricts())
            && !service.is_template()
            && is_meant(&deployed(desired, key))
            && !spec.attachments(key).is_empty()
        {
            let rules = desired.rules_of(key, spec);
            let digest = digest_of_calls(&rules);
            guarded.extend((!digest.is_empty()).then_some((key, (rules, digest))));
        }
    }
    guarded
}

/// The names of the nodes that may run one of these services, and that have been down for so long that their reports are
/// forgotten.
pub fn forgotten(engine: &Engine, is_meant: impl Fn(&ServiceKey) -> bool) -> BTreeSet<String> {
    let all = doubtful(engine, &guarded(engine.desired(), is_meant)).into_iter();
    let lost = all.filter(|(.., known)| matches!(known, Known::LostAt(_)));
    lost.map(|(_, _, name, _)| name.to_owned()).collect()
}

/// By the key under which a service is deployed. Services without such nodes are left out.
pub fn find(
    engine: &Engine,
    is_meant: impl Fn(&ServiceKey) -> bool,
) -> BTreeMap<ServiceKey, LooseRules> {
    let desired = engine.desired();
    let guarded = guarded(desired, is_meant);
    let (mut found, mut histories) = (BTreeMap::<_, LooseRules>::new(), BTreeMap::new());
    for (key, node, name, known) in doubtful(engine, &guarded) {
        let service = deployed(desired, key);
        let history = histories.entry(service.clone());
        let history = history.or_insert_with(|| Versions::of(engine, &service));
        if is_looser(known, &guarded[key].0, &history.rules(desired, key)) {
            let loose = found.entry(service).or_default();
            let is_present = node == engine.me().node || engine.health(node) == NodeHealth::Alive;
            match is_present {
                true => loose.present.insert(name.to_owned()),
                false => loose.absent.insert(name.to_owned()),
            };
            loose.holds_back |= !is_present && !engine.is_roaming(node);
        }
    }
    for (service, loose) in &mut found {
        let versions = histories[service].rules(desired, service);
        let step = versions.windows(2).find(|two| two[0].1.tighten(&two[1].1));
        loose.tightened_at = step.map(|two| two[0].0);
        loose.holds_back |= loose.tightened_at >= Some(last_change(engine, service));
    }
    found
}

/// The nodes that have or may have a replica of these services, and have not reported its present digest.
fn doubtful<'a>(
    engine: &'a Engine,
    guarded: &BTreeMap<&'a ServiceKey, (ServiceRules, String)>,
) -> Vec<(&'a ServiceKey, NodeId, &'a str, Known<'a>)> {
    let mut found = Vec::new();
    if guarded.is_empty() {
        return found;
    }
    // A leaf has only excerpts of the full nodes' reports.
    let is_member = |node: NodeId, report: &NodeReport| {
        (report.is_leaf() || !engine.is_leaf())
            && engine.health(node) != NodeHealth::Left
            && !(engine.desired().trust.revoked).contains_key(&PublicKey(*node.as_bytes()))
    };
    for register in engine.observed().filter(|r| is_member(r.node, &r.report)) {
        let report = &register.report;
        let claims = report.claims.iter().filter(|one| !one.phase.has_ended());
        for key in BTreeSet::from_iter(claims.map(|claim| &claim.slot.service)) {
            let own = report.rules.get(key).map_or("", String::as_str);
            if guarded.get(key).is_some_and(|(_, digest)| digest != own) {
                found.push((key, register.node, &*report.name, Known::Digest(own)));
            }
        }
    }
    let forgotten = engine.remembered();
    let forgotten =
        BTreeMap::from_iter(forgotten.filter(|(node, one)| is_member(*node, &one.host)));
    let desired = engine.desired();
    for key in guarded.keys() {
        // A fleet has thousands of instances, each tied to a few hosts.
        let tied = desired.fleet.tied(&desired.services[*key].spec);
        let nodes = match tied.is_empty() {
            true => Vec::from_iter(forgotten.keys().copied()),
            false => Vec::from_iter(tied.iter().map(|host| host.id)),
        };
        for node in nodes {
            if let Some(&entry) = forgotten.get(&node)
                && engine.could_run(node, entry, key)
            {
                found.push((*key, node, &*entry.host.name, Known::LostAt(entry.seen)));
            }
        }
    }
    found
}

/// When a user last changed a service of this one's project.
fn last_change(engine: &Engine, service: &ServiceKey) -> u64 {
    let all = &engine.desired().services;
    let project = all.get(service).map(|one| &one.spec.policy.project);
    let own = all.iter().filter(|(key, one)| {
        key.namespace() == service.namespace()
            && Some(&one.spec.policy.project) == project
            && one.jobs.run.is_none()
    });
    let times = own.map(|(key, _)| engine.version_of(key).last);
    times.max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::rules::NamespaceRules;

    use super::*;

    const HOUR: u64 = 3_600_000;

    fn egress(rules: &str) -> ServiceRules {
        let mut spec = ServiceSpec::default();
        spec.traffic.egress = Some(rules.split(' ').map(|one| one.parse().unwrap()).collect());
        ServiceRules::of(&"p/app".parse().unwrap(), &spec, &NamespaceRules::default())
    }

    #[test]
    fn a_node_is_judged_by_its_digest_or_else_by_the_time_of_its_loss() {
        let versions = [
            (3 * HOUR, egress("a.org b.org")),
            (2 * HOUR, egress("a.org b.org c.org")),
            (HOUR, egress("a.org")),
        ];
        let [narrow, wide] = [2, 1].map(|index| digest_of_calls(&versions[index].1));
        for (known, expected) in [
            (Known::Digest(&narrow), false),
            (Known::Digest(&wide), true),
            (Known::Digest(""), true),
            (Known::Digest("of a cut history"), true),
            (Known::LostAt(HOUR - 1), false),
            (Known::LostAt(2 * HOUR - 1), false),
            (Known::LostAt(2 * HOUR), true),
            (Known::LostAt(3 * HOUR + 1), true),
            (Known::LostAt(3 * HOUR + UNNOTICED_MS), false),
            (Known::LostAt(0), true),
        ] {
            let found = is_looser(known, &versions[0].1, &versions);
            assert_eq!(found, expected, "{known:?}");
        }
        let cut = vec![versions[0].clone(); MAX_REVISIONS];
        assert!(is_looser(Known::LostAt(HOUR), &versions[0].1, &cut));
    }
}
