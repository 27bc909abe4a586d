//! Schedulers and the list of permitted images, on nodes of 4 cores.

use std::collections::BTreeMap;

use dunlin_state::desired::Setting;
use dunlin_state::model::{ImagePolicy, NodeId, Plugin, PluginApproval, PluginKind, Queue};

use super::queues::{active, cpus, submit, task};
use super::*;
use crate::engine::controller::tests::test_cluster::Scheduler;
use crate::schedulers::Offer;

fn set(cluster: &mut TestCluster, settings: impl IntoIterator<Item = Setting>) {
    cluster.edit(|desired| {
        Arc::make_mut(&mut desired.trust).settings = settings.into_iter().collect()
    });
}

fn with_scheduler(scheduler: Option<Scheduler>, queue: Option<Queue>) -> TestCluster {
    let mut cluster = TestCluster::new(3);
    let approval = PluginApproval {
        service: key("own/own"),
        plugin: Plugin {
            kind: PluginKind::Scheduler,
            ..Plugin::default()
        },
    };
    set(
        &mut cluster,
        [
            Setting::Plugin("own".to_owned(), Some(Box::new(approval))),
            Setting::Queue("a".to_owned(), queue),
        ],
    );
    cluster.scheduler = scheduler;
    cluster.run(10_000);
    cluster
}

fn scheduled(mut spec: ServiceSpec) -> ServiceSpec {
    spec.policy.scheduler = Some("own".to_owned());
    spec
}

/// Asks for replicas of one core: from the auctioneer, as single runs of a queue, or as a gang.
fn ask(cluster: &mut TestCluster, way: &str, count: u32) {
    let mut spec = scheduled(task(1_000, 1));
    match way {
        "service" => cluster.deploy("a/web", ServiceSpec { job: None, ..spec }, count),
        "runs" => submit(cluster, &[("a/work", spec)], count.into()),
        _ => {
            let job = spec.job.as_mut().unwrap();
            (job.gang, job.completions, job.parallelism) = (true, count, count);
            submit(cluster, &[("a/work", spec)], 1);
        }
    }
}

fn only_the_last_node(offer: &Offer) -> BTreeMap<u32, NodeId> {
    let room = offer.bids.get(&node_id(2)).map_or(0, Vec::len);
    offer
        .slots
        .iter()
        .take(room)
        .map(|slot| (*slot, node_id(2)))
        .collect()
}

#[test]
fn replicas_run_only_where_their_scheduler_accepts_and_there_is_room() {
    for (way, count, fitting) in [
        ("service", 6, 4),
        ("runs", 6, 4),
        ("gang", 3, 3),
        ("gang", 6, 0),
    ] {
        let mut cluster = with_scheduler(Some(|offer| Some(only_the_last_node(offer))), None);
        ask(&mut cluster, way, count);
        cluster.run(60_000);
        let nodes = Vec::from_iter(cluster.running().into_iter().map(|(node, _)| node));
        assert_eq!(nodes, vec![node_id(2); fitting], "{way}");
        set(&mut cluster, []);
        cluster.run(5_000);
        assert_eq!(
            cluster.started.len(),
            count as usize,
            "{way}: without the plugin"
        );
    }
}

#[test]
fn the_auction_takes_over_on_time_and_the_scheduler_can_return() {
    let faulty: [Option<Scheduler>; 4] = [
        None,
        Some(|_| None),
        Some(|offer| Some([(offer.slots[0], node_id(9))].into())),
        Some(|_| Some([(99, node_id(0))].into())),
    ];
    for (index, scheduler) in faulty.into_iter().enumerate() {
        for way in ["service", "runs", "gang"] {
            let mut cluster = with_scheduler(scheduler, None);
            ask(&mut cluster, way, 3);
            cluster.run(9_900);
            assert_eq!(cluster.claims().count(), 0, "{way} {index}");
            cluster.run(600);
            assert_eq!(cluster.claims().count(), 3, "{way} {index}");
            cluster.run(30_000);
            assert_eq!(cluster.started.len(), 3, "{way} {index}");
            if way == "service" {
                cluster.scheduler = Some(|_| Some(BTreeMap::new()));
                ask(&mut cluster, way, 4);
                cluster.run(30_000);
                assert_eq!(cluster.started.len(), 3, "{index}");
            }
        }
    }
}

#[test]
fn a_scheduler_gets_the_share_of_its_queue_and_blocks_no_other() {
    let any: Scheduler = |offer| {
        Some(
            offer
                .slots
                .iter()
                .copied()
                .zip(offer.bids.keys().copied())
                .collect(),
        )
    };
    let limited = Queue {
        max: cpus(2),
        ..Queue::default()
    };
    for (scheduler, queue, expected) in [
        (any, None, (6, 6)),
        (any, Some(limited), (2, 10)),
        (|_| Some(BTreeMap::new()), None, (0, 12)),
    ] {
        let mut cluster = with_scheduler(Some(scheduler), queue);
        submit(
            &mut cluster,
            &[
                ("a/work", scheduled(task(1_000, 1))),
                ("b/work", task(1_000, 1)),
            ],
            30,
        );
        cluster.run(20_000);
        assert_eq!(
            (active(&cluster, "a/work"), active(&cluster, "b/work")),
            expected
        );
    }
}

// docs/operate/security.md: permitted images
#[test]
fn no_node_starts_a_forbidden_image_whoever_has_written_it() {
    let mut cluster = TestCluster::new(2);
    let image = |name: &str| ServiceSpec {
        image: name.to_owned(),
        ..ServiceSpec::default()
    };
    set(
        &mut cluster,
        [Setting::Images(Some(ImagePolicy {
            permitted: vec!["good".to_owned()],
            ..ImagePolicy::default()
        }))],
    );
    cluster.deploy("a/web", image("good"), 1);
    cluster.deploy("a/other", image("bad"), 1);
    cluster.run(10_000);
    let before = cluster.running();
    cluster.deploy("a/web", image("bad"), 1);
    cluster.run(60_000);
    assert_eq!((cluster.started.len(), cluster.running()), (1, before));
    assert!(
        cluster
            .claims()
            .all(|(_, claim)| claim.message.unwrap().contains("not permitted"))
    );
    set(&mut cluster, []);
    cluster.run(10_000);
    assert_eq!(cluster.started.len(), 3);
}
