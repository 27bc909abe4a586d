//! Commands that hold one site at a version of its template, and release it.

use std::sync::Arc;

use super::instances::refused;
use super::rollouts::MAX_PREVIOUS_BYTES;
use super::{Draft, json, revision_of, spec_json};
use crate::desired::instances::instances_in;
use crate::desired::keys::Key;
use crate::desired::validate::check_spec;
use crate::desired::value::StoredRollout;
use crate::desired::{Aspect, Hold, Previous, Rejection};
use crate::model::{ServiceKey, ServiceSpec};

impl Draft {
    pub(super) fn hold(
        &mut self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        reason: &str,
    ) -> Result<(), Rejection> {
        let releases = self.hold_of(key)?.releases;
        let template = key.template();
        if spec.policy.sealed.is_some() {
            return Err(Rejection::Sealed(template));
        }
        check_spec(spec).map_err(|fault| Rejection::InvalidSpec {
            service: key.clone(),
            fault,
        })?;
        self.check_template(&template, spec)?;
        self.check_published(&template, spec)?;
        self.check_hosts(&template, spec)?;
        if spec_json(spec).to_string().len() > MAX_PREVIOUS_BYTES {
            let most = MAX_PREVIOUS_BYTES / 1024;
            return refused(
                key,
                format!("a site cannot be held at a specification of more than {most} KiB"),
            );
        }
        let version = Previous {
            spec: Arc::new(spec.clone()),
            revision: revision_of(spec),
        };
        self.write_hold(
            key,
            Hold {
                version: Some(version),
                reason: Some(reason.to_owned()),
                releases,
            },
        );
        Ok(())
    }

    pub(super) fn release(&mut self, key: &ServiceKey) -> Result<(), Rejection> {
        let releases = self.hold_of(key)?.releases.saturating_add(1);
        self.write_hold(
            key,
            Hold {
                releases,
                ..Hold::default()
            },
        );
        Ok(())
    }

    /// The holds of a removed template would keep its variables in the document.
    pub(super) fn drop_holds(&mut self, template: &ServiceKey) {
        for (key, state) in instances_in(&self.desired.instances, template) {
            if state.hold.version.is_some() {
                self.writes.insert(
                    Key::Service(key.clone(), Aspect::Hold),
                    serde_json::Value::Null,
                );
            }
        }
    }

    fn hold_of(&mut self, key: &ServiceKey) -> Result<Hold, Rejection> {
        self.existing(key)?;
        if !key.is_instance() {
            refused(key, "it is not the instance at a site")?;
        }
        Ok(self.desired.hold(key).cloned().unwrap_or_default())
    }

    fn write_hold(&mut self, key: &ServiceKey, hold: Hold) {
        let spec = hold
            .version
            .as_ref()
            .map(|version| spec_json(&version.spec));
        let stored = StoredRollout {
            previous: spec.unwrap_or_default(),
            reason: hold.reason.clone(),
            round: hold.releases,
            ..StoredRollout::default()
        };
        self.writes
            .insert(Key::Service(key.clone(), Aspect::Hold), json(&stored));
        let instances = Arc::make_mut(&mut self.desired.instances);
        instances.entry(key.clone()).or_default().hold = hold;
    }
}
