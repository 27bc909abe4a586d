//! Keeps queues and the services that name them consistent.

use super::Draft;
use crate::desired::Rejection;
use crate::model::{Queue, ServiceKey, ServiceSpec, check_label};

impl Draft {
    pub(super) fn check_queue_of(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
    ) -> Result<(), Rejection> {
        let namespace = key.namespace();
        let Some(name) = spec
            .policy
            .queue
            .as_deref()
            .filter(|name| *name != namespace)
        else {
            return Ok(());
        };
        let why = match self.desired.trust.settings.queue(name) {
            Some(queue) if queue.admits(namespace) => return Ok(()),
            Some(_) => format!(
                "{key} names it, but it is not open to the namespace {namespace}; `dunlin queue ls` lists those that are"
            ),
            None => format!(
                "{key} names it, but it does not exist; an admin makes it with `dunlin queue set {name:.63}`"
            ),
        };
        Err(bad(name, why))
    }

    pub(super) fn check_queue(&self, name: &str, queue: Option<&Queue>) -> Result<(), Rejection> {
        check_label("queue", name).map_err(|fault| bad(name, fault.to_string()))?;
        let settings = &self.desired.trust.settings;
        if let Some(queue) = queue {
            queue.check().map_err(|why| bad(name, why))?;
            if settings.queue(name).is_none() && settings.queues().count() >= Queue::MAX {
                return Err(bad(
                    name,
                    format!("a cluster has at most {} queues", Queue::MAX),
                ));
            }
            return Ok(());
        }
        let mut services = self.desired.services.iter();
        match services.find(|(key, service)| {
            key.namespace() != name && service.queue(key, &self.desired) == name
        }) {
            Some((key, _)) => Err(bad(
                name,
                format!("{key} still names it; deploy or remove that first"),
            )),
            None => Ok(()),
        }
    }
}

fn bad(name: &str, why: String) -> Rejection {
    Rejection::BadQueue {
        queue: name.chars().take(80).collect(),
        why,
    }
}
