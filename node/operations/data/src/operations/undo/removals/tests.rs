use std::sync::Arc;

use dunlin_core::risks::TOGETHER_MS;
use dunlin_state::desired::{Desired, HistoryEntry, Stamp};
use dunlin_state::model::{HeldVolume, ServiceSpec};

use super::*;

#[derive(Default)]
struct Cluster(Desired);

impl Before for Cluster {
    fn desired(&self) -> &Desired {
        &self.0
    }

    fn data(&self) -> Vec<HeldVolume> {
        Vec::new()
    }

    fn history(&self, _: &ServiceKey) -> Vec<HistoryEntry> {
        Vec::new()
    }

    fn removed(&self) -> Vec<RemovedService> {
        Vec::new()
    }
}

fn removed(service: &str, at: u64, id: Option<u64>) -> RemovedService {
    let service: ServiceKey = service.parse().unwrap();
    let mut spec = ServiceSpec::default();
    spec.policy.project = Some(service.namespace().to_owned());
    RemovedService {
        service,
        at,
        spec: Arc::new(spec),
        replicas: 1,
        running: true,
        is_unfinished: false,
        stamp: Stamp {
            counter: at,
            ..Stamp::default()
        },
        removal: id.map(|id| Removal {
            id,
            ..Removal::default()
        }),
    }
}

fn find(all: &[RemovedService], name: &str, namespace: Option<&str>) -> Option<String> {
    let services = match named(all, name, namespace).ok()? {
        Some(Named::Service(one)) => vec![*one],
        Some(Named::Project(project)) => last(&Cluster::default(), all, &project)?.services,
        None => Vec::new(),
    };
    let names: Vec<_> = services.iter().map(|one| one.service.to_string()).collect();
    Some(names.join(" "))
}

#[test]
fn a_name_means_a_service_or_the_last_removal_of_a_project() {
    let all = [
        removed("shop/db", 100 * TOGETHER_MS, Some(2)),
        removed("shop/web", 11, Some(2)),
        removed("shop/old", 10, Some(1)),
        removed("blog/web", 7, Some(3)),
        removed("wiki/wiki", 9, Some(4)),
        removed("wiki/cache", 8, Some(4)),
        removed("staging/wiki", 6, Some(5)),
    ];
    let find = |name, namespace| find(&all, name, namespace);
    assert_eq!(find("shop/old", None).as_deref(), Some("shop/old"));
    assert_eq!(find("db", None).as_deref(), Some("shop/db"));
    assert_eq!(find("web", Some("blog")).as_deref(), Some("blog/web"));
    assert_eq!(find("web", None), None, "there are two");
    assert_eq!(find("shop", None).as_deref(), Some("shop/db shop/web"));
    assert_eq!(find("wiki", None).as_deref(), Some("wiki/wiki wiki/cache"));
    assert_eq!(find("other", None).as_deref(), Some(""));
}

#[test]
fn only_removals_without_a_record_are_grouped_by_time() {
    let now = 100 * TOGETHER_MS;
    let mut all = vec![
        removed("shop/old", 5, None),
        removed("shop/dropped", now - 1, Some(1)),
        removed("shop/web", now, None),
        removed("shop/db", now + 5, None),
    ];
    assert_eq!(find(&all, "shop", None).unwrap(), "shop/db shop/web");
    all.push(removed("shop/last", now + 6, Some(2)));
    assert_eq!(find(&all, "shop", None).unwrap(), "shop/last");
}
