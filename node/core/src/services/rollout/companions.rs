//! Finds the templates whose updates bring the same new secret or config to a fleet.
//!
//! Often only one of them crashes on a bad file. So they go from site to site together, and halt together.

use std::collections::BTreeSet;

use dunlin_state::desired::{Desired, Service};
use dunlin_state::model::{ItemKind, Phrase, ServiceKey};

type Item<'a> = (ItemKind, &'a str);

pub(super) struct Companion<'a> {
    pub(super) key: &'a ServiceKey,
    /// Whether its own failure has paused or undone its update.
    pub(super) has_halted: bool,
    item: Item<'a>,
}

impl Companion<'_> {
    pub(super) fn describe_failure(&self) -> String {
        let (kind, name) = self.item;
        format!("{}{}{kind} {name}", self.key, Phrase::SameItemFailed)
    }
}

/// What the update begins to mount. For a rollback, that is the update which it undoes.
fn added(service: &Service) -> BTreeSet<Item<'_>> {
    let Some(previous) = &service.rollout.previous else {
        return BTreeSet::new();
    };
    let [present, previous] =
        [&service.spec, &previous.spec].map(|spec| BTreeSet::from_iter(spec.item_sources()));
    match service.rollout.is_rollback {
        true => &previous - &present,
        false => &present - &previous,
    }
}

/// A rollback waits for no other service.
pub(super) fn of<'a>(
    own: &ServiceKey,
    template: &'a Service,
    desired: &'a Desired,
) -> Vec<Companion<'a>> {
    let items = added(template);
    if items.is_empty() || template.rollout.is_rollback {
        return Vec::new();
    }
    let others = desired.services.iter().filter(|(key, other)| {
        other.is_template() && *key != own && key.namespace() == own.namespace()
    });
    let found = others.filter_map(|(key, other)| {
        let item = *added(other).intersection(&items).next()?;
        let rollout = &other.rollout;
        let has_halted = (rollout.paused || rollout.is_rollback)
            && rollout
                .failure()
                .is_some_and(|why| !Phrase::SameItemFailed.is_in(why));
        (has_halted || !rollout.is_rollback).then_some(Companion {
            key,
            has_halted,
            item,
        })
    });
    found.collect()
}
