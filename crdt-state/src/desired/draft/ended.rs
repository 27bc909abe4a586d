//! Records the completion of programs that run once.

use std::sync::Arc;

use super::{Draft, json};
use crate::desired::ended::Ended;
use crate::desired::keys::{Aspect, Key};
use crate::desired::rejection::Rejection;
use crate::desired::validate::MAX_COMPLETIONS;
use crate::model::ServiceKey;

impl Draft {
    pub(super) fn record_ends(&mut self, key: &ServiceKey, new: &Ended) -> Result<(), Rejection> {
        let service = self.existing(key)?;
        let most = service.wanted_replicas().min(MAX_COMPLETIONS);
        if new.revision != service.revision {
            return Ok(());
        }
        let mut ended = Ended {
            revision: new.revision.clone(),
            ..Ended::default()
        };
        if service.jobs.ended.revision == new.revision {
            ended.slots.clone_from(&service.jobs.ended.slots);
        }
        ended.slots.extend(new.slots.range(..most));
        self.write_ends(key, ended);
        Ok(())
    }

    /// Clears the completion records of slot `first` and above, so that those slots run again.
    pub(super) fn forget_ends(&mut self, key: &ServiceKey, first: u32) {
        let Some(service) = self.desired.services.get(key) else {
            return;
        };
        let mut ended = service.jobs.ended.clone();
        ended.slots.retain(|slot| *slot < first);
        self.write_ends(key, ended);
    }

    fn write_ends(&mut self, key: &ServiceKey, ended: Ended) {
        let (ended, value) = match ended.slots.is_empty() {
            true => (Ended::default(), serde_json::Value::Null),
            false => (ended.clone(), json(&ended)),
        };
        let service = self.desired.services.get_mut(key);
        let Some(service) = service.filter(|service| service.jobs.ended != ended) else {
            return;
        };
        Arc::make_mut(&mut service.jobs).ended = ended;
        let aspect = Key::Service(key.clone(), Aspect::Ended);
        self.writes.insert(aspect, value);
    }
}
