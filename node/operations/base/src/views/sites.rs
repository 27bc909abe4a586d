//! How templates and their instances are listed.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{ErrorCode, SiteGroup};
use dunlin_core::engine::Engine;
use dunlin_core::services::SiteStage;
use dunlin_state::desired::Service;
use dunlin_state::model::ServiceKey;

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
