//! Saves the versions at which sites stay, so that a recovery gives none of them an update that it must not get.

use std::collections::BTreeMap;

use dunlin_state::desired::{Command, Desired};
use dunlin_state::model::{ServiceKey, ServiceSpec};
use serde::{Deserialize, Serialize};

use crate::engine::Engine;
use crate::services::rollout::sites::went_back;

/// By instance: the specification of its template, and the reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldSites(BTreeMap<ServiceKey, (ServiceSpec, String)>);

impl HeldSites {
    /// A site that has gone back by itself counts as held, since only its own disks know that.
    pub fn of(engine: &Engine) -> Self {
        let desired = engine.desired();
        let instances = desired.services.iter().filter(|(key, _)| key.is_instance());
        let failed = instances.filter_map(|(key, instance)| {
            let claims = engine.cluster().all_claims(key);
            let (_, claim) = claims
                .iter()
                .find(|(_, claim)| went_back(instance, claim).is_some())?;
            let mut versions = desired.versions_for(key).into_iter();
            let version = versions.find(|one| desired.is_version(key, one, &claim.revision))?;
            let reason = "held by a recovery, because its update had failed".to_owned();
            Some((key.clone(), (ServiceSpec::clone(&version.spec), reason)))
        });
        let held = desired.instances.iter().filter_map(|(key, state)| {
            let spec = ServiceSpec::clone(&state.hold.version.as_ref()?.spec);
            Some((
                key.clone(),
                (spec, state.hold.reason.clone().unwrap_or_default()),
            ))
        });
        Self(failed.chain(held).collect())
    }

    /// The held specifications, each with its template.
    pub fn versions(&self) -> impl Iterator<Item = (ServiceKey, &ServiceSpec)> {
        self.0.iter().map(|(key, (spec, _))| (key.template(), spec))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The holds of a template's sites, except where this cluster has held or released one already.
    pub fn commands(&self, template: &ServiceKey, desired: &Desired) -> Vec<Command> {
        let is_new = |key| {
            desired
                .hold(key)
                .is_none_or(|hold| *hold == Default::default())
        };
        let own = self
            .0
            .iter()
            .filter(|(key, _)| key.template() == *template && is_new(key));
        own.map(|(key, (spec, reason))| {
            let mut spec = Box::new(spec.clone());
            // The hosts have new names.
            spec.placement
                .constraints
                .retain(|constraint| !constraint.is_about_names());
            Command::Hold {
                service: key.clone(),
                spec,
                reason: reason.clone(),
            }
        })
        .collect()
    }
}
