//! Compares two desired states.

use std::cmp::Ordering;
use std::sync::Arc;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::ServiceKey;

/// Services that differ between two snapshots, found in one walk along both.
pub(super) fn changed_services<'a>(old: &'a Desired, new: &'a Desired) -> Vec<&'a ServiceKey> {
    let mut changed = Vec::new();
    let mut olds = old.services.iter().peekable();
    for (key, service) in &new.services {
        let mut same = false;
        while let Some((known, before)) = olds.peek() {
            match known.cmp(&key) {
                Ordering::Less => changed.push(*known),
                Ordering::Equal => same = is_same(before, service),
                Ordering::Greater => break,
            }
            olds.next();
            if same {
                break;
            }
        }
        if !same {
            changed.push(key);
        }
    }
    changed.extend(olds.map(|(key, _)| key));
    changed
}

fn is_same(a: &Service, b: &Service) -> bool {
    // Snapshots share the specifications that have not changed.
    (Arc::ptr_eq(&a.spec, &b.spec) || a.spec == b.spec)
        && (&a.revision, a.replicas, a.running) == (&b.revision, b.replicas, b.running)
        && (Arc::ptr_eq(&a.rollout, &b.rollout) || a.rollout == b.rollout)
        && (Arc::ptr_eq(&a.jobs, &b.jobs) || a.jobs == b.jobs)
}
