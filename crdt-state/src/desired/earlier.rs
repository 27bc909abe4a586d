//! Keeps the services of a namespace with rules off the nodes of earlier releases, which would ignore the rules.
//!
//! Those nodes run auctions themselves, so only a constraint stops them. It is stored as a [change in
//! place](super::in_place), which leaves the revision as it is, and this release takes it out again when it reads.

use serde_json::{Map, Value, json};

use super::draft::{Draft, revision_of, spec_json};
use super::keys::{Aspect, Key};
use super::snapshot::Desired;
use crate::model::{ContainerOptions, ServiceKey};

/// The field of `policy` that announces the constraint. It is true if the placement has other changes in place.
const BARRED: &str = "bars_earlier_releases";

fn restricts(desired: &Desired, service: &ServiceKey) -> bool {
    let rights = desired.trust.settings.rights(service.namespace());
    rights.rules().restricts()
}

impl Draft {
    /// Adds the constraint to the specifications that this change writes, and to those that get their first rules.
    pub(super) fn bar_earlier_releases(&mut self, before: &Desired) {
        let sets_rights = self.writes.keys().any(|key| matches!(key, Key::Trust(_)));
        for (key, service) in self.desired.services.iter().filter(|_| sets_rights) {
            // A sealed specification has a constraint already. A text that has another hash would replace replicas.
            if restricts(&self.desired, key)
                && !restricts(before, key)
                && !key.is_instance()
                && service.jobs.run.is_none()
                && service.spec.policy.sealed.is_none()
                && !service.spec.traffic.has_rules()
                && revision_of(&service.spec) == service.revision
            {
                let key = Key::Service(key.clone(), Aspect::Spec);
                self.writes.insert(key, spec_json(&service.spec));
            }
        }
        for (key, value) in &mut self.writes {
            if let Key::Service(service, Aspect::Spec) = key
                && value.is_object()
                && restricts(&self.desired, service)
            {
                add(value);
            }
        }
    }
}

fn add(spec: &mut Value) {
    let changed = spec.pointer("/policy/in_place/placement").cloned();
    spec["policy"][BARRED] = changed.is_some().into();
    let stored = || spec.get("placement").cloned();
    let mut placement = changed.or_else(stored).unwrap_or_default();
    let constraint = json!(ContainerOptions::constraint(6));
    match &mut placement["constraints"] {
        Value::Array(all) => all.push(constraint),
        absent => *absent = json!([constraint]),
    }
    spec["policy"]["in_place"]["placement"] = placement;
}

pub(super) fn remove(fields: &mut Map<String, Value>) {
    let Some(Value::Object(policy)) = fields.get_mut("policy") else {
        return;
    };
    let (Some(has_changes), Some(Value::Object(in_place))) =
        (policy.remove(BARRED), policy.get_mut("in_place"))
    else {
        return;
    };
    if has_changes == true {
        let placement = in_place.get_mut("placement");
        if let Some(Value::Array(all)) = placement.and_then(|one| one.get_mut("constraints")) {
            all.pop_if(|last| *last == json!(ContainerOptions::constraint(6)));
        }
    } else if in_place.remove("placement").is_some() && in_place.is_empty() {
        policy.remove("in_place");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::desired::in_place;
    use crate::desired::value::{digest_of, read_spec};

    #[test]
    fn only_earlier_releases_see_the_constraint() {
        let placed = json!({"constraints": [ContainerOptions::constraint(1)]});
        for plain in [
            json!({}),
            json!({"placement": placed}),
            json!({"policy": {"in_place": {"drain_ms": 5}}}),
            json!({"policy": {"in_place": {"placement": placed}}}),
            json!({"placement": placed, "policy": {"in_place": {"placement": null}}}),
        ] {
            let mut stored = plain.clone();
            add(&mut stored);
            assert_eq!(digest_of(stored.clone()), digest_of(plain.clone()));
            assert_eq!(read_spec(stored.clone()), read_spec(plain.clone()));
            let mut expected = read_spec(plain).unwrap().placement.constraints;
            expected.push(ContainerOptions::constraint(6));
            in_place::load(stored.as_object_mut().unwrap()).unwrap();
            assert_eq!(stored["placement"]["constraints"], json!(expected));
        }
    }
}
