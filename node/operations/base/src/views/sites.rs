//! A template, shown as the sum of its instances.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{ErrorCode, ServiceProgress, SiteGroup};
use dunlin_core::engine::Engine;
use dunlin_core::services::SiteStage;
use dunlin_state::desired::Service;
use dunlin_state::model::ServiceKey;

use super::rollouts;
use crate::failure::{Answer, Failure};

/// A full node lists a template in the place of its instances, and a leaf the instance in the place of its template.
pub(super) fn is_listed(
    engine: &Engine,
    key: &ServiceKey,
    is_asked: impl Fn(&ServiceKey) -> bool,
) -> bool {
    match engine.is_leaf() {
        true => {
            (is_asked(key) || is_asked(&key.template()))
                && !engine
                    .desired()
                    .services
                    .get(key)
                    .is_some_and(Service::is_template)
        }
        false => is_asked(key) && !(key.is_instance() && is_asked(&key.template())),
    }
}

pub(super) fn present<'a>(
    engine: &'a Engine,
    template: &ServiceKey,
) -> impl Iterator<Item = (&'a ServiceKey, &'a Service)> + use<'a> {
    engine
        .desired()
        .instances_of(template)
        .filter(|(key, service)| !engine.is_out_of_sight(key, service))
}

/// `sites` has the progress of the [`present`] instances.
pub(super) fn progress(
    engine: &Engine,
    key: &ServiceKey,
    template: &Service,
    sites: &[ServiceProgress],
) -> ServiceProgress {
    let all = engine.desired().instances_of(key).count();
    let is_staged = !template.rollout.groups.is_empty();
    let unreached = present(engine, key)
        .filter(|(_, instance)| {
            is_staged
                && instance.running
                && instance.rollout.previous.is_none()
                && !instance.rollout.is_held
        })
        .count();
    let untried = (template.running && all > 0 && sites.len() == unreached).then(|| {
        "all sites that it is for are away, and get the change when they return".to_owned()
    });
    let sum = |of: fn(&ServiceProgress) -> u32| sites.iter().map(of).fold(0, u32::saturating_add);
    let (blocked, others): (Vec<_>, Vec<_>) =
        sites.iter().partition(|site| is_blocked(engine, site));
    // The other sites go on without a blocked one, so it ends the wait only after them.
    let is_last = others.iter().all(|site| site.converged && site.proven);
    let first = |of: fn(&ServiceProgress) -> &Option<String>| {
        others
            .iter()
            .chain(blocked.iter().filter(|_| is_last))
            .find_map(|site| {
                Some(format!(
                    "at {}: {}",
                    site.service.site()?,
                    of(site).as_ref()?
                ))
            })
    };
    let stopped = present(engine, key)
        .filter(|(_, instance)| !instance.running)
        .count();
    let held = present(engine, key)
        .filter(|(_, instance)| instance.running && instance.rollout.is_held)
        .count();
    let updated = sites
        .iter()
        .filter(|site| site.settled)
        .count()
        .saturating_sub(unreached + held + stopped);
    let note = note(
        key,
        [updated, unreached, held, stopped, all - sites.len()],
        all,
    );
    ServiceProgress {
        service: key.clone(),
        revision: template.revision.clone(),
        wanted: sum(|site| site.wanted),
        per_site: Some(template.replicas),
        ready: sum(|site| site.ready),
        idle: template.running && untried.is_none() && sites.iter().all(|site| site.idle),
        updated: sum(|site| site.updated),
        converged: untried.is_none()
            && !template.rollout.paused
            && sites.iter().all(|site| site.converged),
        settled: untried.is_none() && sites.iter().all(|site| site.settled),
        proven: sites.iter().all(|site| site.proven),
        reason: untried.or_else(|| first(|site| &site.reason)),
        halted: rollouts::halted(template).or_else(|| first(|site| &site.halted)),
        stuck: first(|site| &site.stuck),
        undone: rollouts::undone(template),
        closed_ports: Vec::new(),
        notes: Vec::from_iter(template.running.then_some(note)),
        unconfirmed: None,
        is_canary: !template.rollout.groups.is_empty(),
    }
}

fn is_blocked(engine: &Engine, site: &ServiceProgress) -> bool {
    let service = engine
        .desired()
        .services
        .get(&site.service)
        .filter(|_| site.stuck.is_some());
    service.is_some_and(|service| {
        matches!(
            engine.site_stage(&site.service, service),
            SiteStage::Blocked(_) | SiteStage::WentBack(_)
        )
    })
}

fn note(
    key: &ServiceKey,
    [updated, unreached, held, stopped, away]: [usize; 5],
    all: usize,
) -> String {
    if all == 0 {
        return "no site has an instance yet: a node gets one by the label zone, or by joining as a leaf, if it meets the constraints".to_owned();
    }
    let unreached =
        (unreached > 0).then(|| format!("{unreached} wait for `dunlin rollout promote`, "));
    let held = (held > 0).then(|| format!("{held} held, "));
    let stopped =
        (stopped > 0).then(|| format!("{stopped} stopped (`dunlin start {key}` starts all), "));
    format!(
        "sites: {updated} updated, {}{}{}{away} away",
        unreached.unwrap_or_default(),
        held.unwrap_or_default(),
        stopped.unwrap_or_default()
    )
}

/// Adds what only the update of the whole fleet explains.
pub(super) fn explain_instance(engine: &Engine, service: &Service, progress: &mut ServiceProgress) {
    if !progress.service.is_instance() || progress.converged {
        return;
    }
    match engine.site_stage(&progress.service, service) {
        SiteStage::Blocked(why) => {
            (progress.reason, progress.halted, progress.stuck) =
                (Some(why.clone()), Some(why.clone()), Some(why));
        }
        SiteStage::WentBack(why) => {
            let logs = format!("see `dunlin logs --previous {}`", progress.service);
            let why = Some(format!(
                "the update failed, and the site went back: {why}; {logs}"
            ));
            (progress.reason, progress.halted, progress.stuck) = (why.clone(), why.clone(), why);
        }
        SiteStage::Vacant if !service.rollout.paused => {
            progress.reason = Some("it starts when the update reaches its site".to_owned());
        }
        _ => {}
    }
}

/// The sites of a template by their stage in its update, and by what they run.
pub fn groups(engine: &Engine, key: &ServiceKey, template: &Service) -> Vec<SiteGroup> {
    let (desired, mut groups) = (engine.desired(), BTreeMap::<_, Vec<String>>::new());
    for (key, instance) in desired.instances_of(key) {
        let known = desired.versions_for(key);
        let claims = desired
            .fleet
            .tied(&instance.spec)
            .into_iter()
            .filter_map(|host| engine.register(host.id))
            .flat_map(|of| &of.report.claims);
        let revisions = BTreeSet::from_iter(claims.filter(|claim| claim.slot.service == *key).map(
            |claim| {
                let version = known
                    .iter()
                    .find(|one| desired.is_version(key, one, &claim.revision));
                version.map_or(&claim.revision, |one| &one.revision).clone()
            },
        ));
        let stage = match engine.site_stage(key, instance) {
            SiteStage::Away => "away",
            SiteStage::Proven => "updated",
            SiteStage::Blocked(_) => "blocked",
            SiteStage::Idle if template.running && !instance.running => "stopped",
            SiteStage::Idle if revisions.contains(&template.revision) || instance.is_job() => {
                "updated"
            }
            SiteStage::Idle | SiteStage::Held => "held",
            SiteStage::WentBack(_) => "went back",
            SiteStage::Waiting | SiteStage::Vacant | SiteStage::Unplaced => "waiting",
            SiteStage::Busy => "busy",
            SiteStage::Updating => "updating",
            SiteStage::Failed(_) | SiteStage::Stranded => "failed",
        };
        groups
            .entry((stage, revisions))
            .or_default()
            .extend(key.site().map(str::to_owned));
    }
    groups
        .into_iter()
        .map(|((stage, revisions), sites)| SiteGroup {
            stage: stage.to_owned(),
            revisions,
            sites,
        })
        .collect()
}

/// Refuses a template where an operation needs replicas.
pub fn require_instance(engine: &Engine, key: &ServiceKey) -> Answer<()> {
    let Some((first, _)) = engine.desired().instances_of(key).next() else {
        return Ok(());
    };
    Err(Failure::new(
        ErrorCode::NoSuchSlot,
        format!("each site runs its own {key}; name one, such as {first}"),
    ))
}
