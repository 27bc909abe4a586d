//! Chooses the newest operation on a project that has services.

use std::cmp::Reverse;

use dunlin_data::operations::undo::owner::{DataChange, DataChangeKind};
use dunlin_state::model::ServiceKey;

use crate::projects::rollback::outlook::Deploys;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Last {
    Deploy,
    /// The services that one command has updated, without those that have gone back by themselves.
    Updates(Vec<ServiceKey>),
    Removal,
    Data(DataChange),
    /// A restore whose volumes a later rollback with data has replaced again.
    Covered(Vec<DataChange>),
}

impl Last {
    pub(super) fn is_replacement(&self) -> bool {
        match self {
            Self::Data(change) => change.kind == DataChangeKind::Replaced,
            Self::Covered(_) => true,
            Self::Deploy | Self::Updates(_) | Self::Removal => false,
        }
    }
}

/// The nodes of a project exchange its volumes within this many milliseconds.
const TOGETHER_MS: u64 = 60_000;

/// A rollback with data restores a backup, which is no operation of its own.
fn is_of_rollback(deploys: &Deploys, change: &DataChange) -> bool {
    let mut spans = deploys.undone.iter();
    change.kind != DataChangeKind::Removed && spans.any(|span| span.contains(&change.at))
}

/// The newest kept data of a volume is not the one to return to, if a rollback has set it aside.
fn of_data(deploys: &Deploys, newest: &DataChange, data: &[DataChange]) -> Last {
    let replaced = data.iter();
    let replaced = replaced.filter(|change| change.kind == DataChangeKind::Replaced);
    let is_covered = replaced.clone().any(|change| change.at > newest.at);
    if newest.kind != DataChangeKind::Replaced || !is_covered {
        return Last::Data(newest.clone());
    }
    let mut together: Vec<_> = replaced
        .filter(|change| !is_of_rollback(deploys, change))
        .filter(|change| newest.at.abs_diff(change.at) <= TOGETHER_MS)
        .cloned()
        .collect();
    together.sort_by_key(|change| (change.volume.clone(), Reverse(change.at)));
    together.dedup_by(|later, first| later.volume == first.volume);
    Last::Covered(together)
}

/// `removal` is the time of the newest removal that was not part of a deploy.
pub(super) fn of(deploys: &Deploys, removal: Option<u64>, data: &[DataChange]) -> Last {
    let newest = |is_final: bool| {
        let all = data.iter().filter(|one| !is_of_rollback(deploys, one));
        all.filter(|change| (change.kind == DataChangeKind::Final) == is_final)
            .max_by_key(|change| change.at)
    };
    let mut last = Last::Deploy;
    let mut last_at = deploys.at.unwrap_or(0);
    let mut consider = |at: u64, operation: Last| {
        if at >= last_at {
            last = operation;
            last_at = at;
        }
    };
    if let Some(at) = deploys.updates.iter().map(|update| update.at).max() {
        let left = deploys.updates.iter();
        let left = left.filter(|update| update.at == at && !update.is_undone);
        let services = left.map(|update| update.service.clone()).collect();
        consider(at, Last::Updates(services));
    }
    if let Some(at) = removal {
        consider(at, Last::Removal);
    }
    if let Some(change) = newest(false) {
        consider(change.at, of_data(deploys, change, data));
    }
    // One restore may replace some volumes and create others.
    match newest(true) {
        Some(change) if change.at > last_at && !last.is_replacement() => Last::Data(change.clone()),
        _ => last,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::projects::rollback::outlook::Update;

    fn deployed(at: u64) -> Deploys {
        Deploys {
            at: Some(at),
            ..Deploys::default()
        }
    }

    fn change(at: u64, kind: DataChangeKind) -> DataChange {
        DataChange {
            volume: "shop/shop_data".parse().unwrap(),
            at,
            kind,
        }
    }

    #[test]
    fn the_newest_operation_is_undone() {
        let restore = [change(20, DataChangeKind::Replaced)];
        assert_eq!(of(&deployed(30), Some(10), &restore), Last::Deploy);
        assert_eq!(of(&deployed(10), Some(30), &restore), Last::Removal);
        let last = of(&deployed(10), Some(15), &restore);
        assert_eq!(last, Last::Data(restore[0].clone()));
    }

    #[test]
    fn a_restore_that_cannot_be_undone_does_not_expose_the_deploy_before_it() {
        let first = change(21, DataChangeKind::Final);
        let last = of(&deployed(10), None, std::slice::from_ref(&first));
        assert_eq!(last, Last::Data(first.clone()));
        let replaced = change(20, DataChangeKind::Replaced);
        let last = of(&deployed(10), None, &[first, replaced.clone()]);
        assert_eq!(last, Last::Data(replaced));
    }

    #[test]
    fn the_restore_of_a_rollback_is_no_operation() {
        let deploys = Deploys {
            undone: vec![20..=30, 40..=50],
            ..deployed(10)
        };
        let data = [DataChangeKind::Replaced, DataChangeKind::Final].map(|kind| change(25, kind));
        assert_eq!(of(&deploys, None, &data), Last::Deploy);
    }

    #[test]
    fn an_update_that_went_back_in_part_is_completed() {
        let update = |service: &str, at, is_undone| Update {
            service: service.parse().unwrap(),
            at,
            is_undone,
        };
        let mut deploys = deployed(10);
        deploys.updates = vec![update("shop/old", 15, false), update("shop/web", 20, true)];
        assert_eq!(of(&deploys, None, &[]), Last::Updates(Vec::new()));
        deploys.updates.push(update("shop/db", 20, false));
        let left = vec!["shop/db".parse().unwrap()];
        assert_eq!(of(&deploys, None, &[]), Last::Updates(left));
    }
}
