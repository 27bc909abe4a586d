//! Chooses the newest operation on a project that has services.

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
}

/// `removal` is the time of the newest removal that was not part of a deploy.
pub(super) fn of(deploys: &Deploys, removal: Option<u64>, data: &[DataChange]) -> Last {
    // A rollback with data restores a backup, which is no operation of its own.
    let is_own = |change: &&DataChange| {
        let span = deploys.undone.as_ref();
        change.kind == DataChangeKind::Removed || span.is_none_or(|span| !span.contains(&change.at))
    };
    let newest = |is_final: bool| {
        let all = data.iter().filter(is_own);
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
        consider(change.at, Last::Data(change.clone()));
    }
    // One restore may replace some volumes and create others.
    let is_replacement =
        matches!(&last, Last::Data(change) if change.kind == DataChangeKind::Replaced);
    match newest(true) {
        Some(change) if change.at > last_at && !is_replacement => Last::Data(change.clone()),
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
            undone: Some(20..=30),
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
