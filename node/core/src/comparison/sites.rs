//! A template is the sum of its instances, and an instance takes part in the update of its fleet.

use dunlin_state::desired::Service;
use dunlin_state::model::ServiceKey;

use super::{Comparer, Comparison, Gap};
use crate::cluster::ClusterView;
use crate::services::rollout::sites::{SiteStage, stage};

/// The instances at sites that answer.
pub(super) fn present<'a>(
    view: &'a ClusterView,
    template: &ServiceKey,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> + use<'a> {
    let all = view.desired.instances_of(template);
    all.filter(|(key, service)| !view.is_out_of_sight(key, service))
}

pub(super) fn sum(comparer: &Comparer<'_>, key: &ServiceKey, template: &Service) -> Comparison {
    let (view, is_staged) = (comparer.view, !template.rollout.groups.is_empty());
    let sites = Vec::from_iter(present(view, key));
    let each = Vec::from_iter(sites.iter().map(|(key, one)| comparer.compare(key, one)));
    let all = view.desired.instances_of(key).count();
    let (running, stopped): (Vec<_>, Vec<_>) = sites.iter().partition(|(_, one)| one.running);
    let (held, free): (Vec<_>, Vec<_>) = running.iter().partition(|(_, one)| one.rollout.is_held);
    let is_unreached = |one: &Service| is_staged && one.rollout.previous.is_none();
    let unreached = free.iter().filter(|(_, one)| is_unreached(one)).count();
    let is_untried = template.running && all > 0 && sites.len() == unreached;
    let held = Vec::from_iter(
        held.iter()
            .filter_map(|(key, _)| Some(key.site()?.to_owned())),
    );
    let settled = each.iter().filter(|site| site.is_settled()).count();
    let updated = settled.saturating_sub(unreached + held.len() + stopped.len());
    let counts = [
        updated,
        unreached,
        held.len(),
        stopped.len(),
        all - sites.len(),
    ];

    let mut gaps = Vec::from_iter(is_untried.then_some(Gap::SitesAway));
    gaps.extend(Gap::of_pause(template));
    gaps.extend(at_sites(sites.iter().map(|(key, _)| *key).zip(&each)));
    gaps.extend(is_staged.then_some(Gap::Canary));
    gaps.extend((!held.is_empty()).then_some(Gap::Held(held)));
    let sum = |of: fn(&Comparison) -> u32| each.iter().map(of).fold(0, u32::saturating_add);
    Comparison {
        wanted: sum(|site| site.wanted),
        ready: sum(|site| site.ready),
        updated: sum(|site| site.updated),
        is_proven: each.iter().all(|site| site.is_proven),
        is_idle: template.running && !is_untried && each.iter().all(|site| site.is_idle),
        is_starting: each.iter().any(|site| site.is_starting),
        fetched_at: each.iter().filter_map(|site| site.fetched_at).max(),
        gaps,
        closed_ports: Vec::new(),
        notes: Vec::from_iter(template.running.then(|| note(key, counts, all))),
    }
}

/// The other sites go on without a blocked one, so it ends a wait only after them.
fn at_sites<'a>(sites: impl Iterator<Item = (&'a ServiceKey, &'a Comparison)>) -> Vec<Gap> {
    let is_blocked = |(_, site): &(_, &Comparison)| {
        matches!(
            site.stuck(),
            Some(Gap::SiteBlocked(_) | Gap::SiteWentBack(_))
        )
    };
    let (blocked, others): (Vec<_>, Vec<_>) = sites.partition(is_blocked);
    let go_on = others
        .iter()
        .any(|(_, site)| !site.is_converged() || !site.is_proven);
    let others = others.into_iter().map(|one| (one, false));
    let all = others.chain(blocked.into_iter().map(|one| (one, go_on)));
    let gaps = all.flat_map(|((key, site), is_deferred)| {
        site.open().map(move |gap| Gap::AtSite {
            site: key.site().unwrap_or_default().to_owned(),
            gap: Box::new(gap.clone()),
            is_deferred,
        })
    });
    gaps.collect()
}

fn note(
    key: &ServiceKey,
    [updated, unreached, held, stopped, away]: [usize; 5],
    all: usize,
) -> String {
    if all == 0 {
        return "no site has an instance yet: a node gets one by the label zone, or by joining as a leaf, if it meets the constraints".to_owned();
    }
    let parts = [
        (unreached > 0).then(|| format!("{unreached} wait for `dunlin rollout promote`, ")),
        (held > 0).then(|| format!("{held} held, ")),
        (stopped > 0).then(|| format!("{stopped} stopped (`dunlin start {key}` starts all), ")),
    ];
    let parts = String::from_iter(parts.into_iter().flatten());
    format!("sites: {updated} updated, {parts}{away} away")
}

/// Adds what only the site, or the update of the whole fleet, explains.
pub(super) fn add_stage(
    view: &ClusterView,
    key: &ServiceKey,
    service: &Service,
    found: &mut Comparison,
) {
    if view.is_out_of_sight(key, service) && !service.is_job() {
        found.gaps = vec![Gap::SiteAway];
    } else if key.is_instance() && !found.is_converged() {
        let gap = match stage(key, service, view) {
            SiteStage::Blocked(why) => Gap::SiteBlocked(why),
            SiteStage::WentBack(why) => {
                Gap::SiteWentBack(format!("{why}; see `dunlin logs --previous {key}`"))
            }
            SiteStage::Vacant if !service.rollout.paused => Gap::SiteTurn,
            _ => return,
        };
        found.gaps.insert(0, gap);
    }
    if service.running && service.rollout.is_held {
        let site = key.site().map(str::to_owned);
        found.gaps.push(Gap::Held(Vec::from_iter(site)));
    }
}
