//! Which node may have a service's certificate, and what its replicas do without one.

use std::sync::Arc;

use dunlin_state::desired::{Desired, Setting};
use dunlin_state::model::{
    Constraint, ConstraintOp, NamespaceRights, NodeId, ServiceIdentity, ServiceSpec,
};

use super::test_cluster::{TestCluster, key, node_id, process_spec, service};
use crate::io::ReportPart;
use crate::secrets::identities::{IdentityState, grants};

fn spec() -> ServiceSpec {
    ServiceSpec {
        identity: Some(ServiceIdentity::default()),
        ..process_spec()
    }
}

fn with_holder() -> (TestCluster, NodeId) {
    let mut cluster = TestCluster::new(3);
    cluster.deploy("web", spec(), 1);
    cluster.run(3_000);
    let (holder, _) = cluster.claims().next().unwrap();
    (cluster, holder)
}

fn granted(cluster: &TestCluster) -> Vec<(NodeId, String)> {
    let grants = |node| {
        cluster
            .controller(0)
            .identity_grants(node)
            .into_keys()
            .map(move |key| (node, key.name().to_owned()))
    };
    (0..3).map(node_id).flat_map(grants).collect()
}

#[test]
fn only_the_holder_of_a_slot_gets_a_certificate_and_only_if_the_service_asks() {
    let (mut cluster, holder) = with_holder();
    cluster.deploy("plain", process_spec(), 3);
    cluster.run(3_000);
    assert_eq!(granted(&cluster), [(holder, "web".to_owned())]);
}

#[test]
fn a_claim_outside_the_pools_or_constraints_gets_no_certificate() {
    let (cluster, holder) = with_holder();
    // The signer still sees the claim, as it would see that of a lying node.
    let view = cluster.controller(0).view();
    let is_granted = |change: &dyn Fn(&mut Desired)| {
        let mut desired = Desired::clone(&view.desired);
        change(&mut desired);
        !grants(holder, &view.cluster, &desired).is_empty()
    };
    for (pool, expected) in [("shop", true), ("other", false)] {
        let rights = NamespaceRights {
            pools: ["shop".to_owned()].into(),
            ..NamespaceRights::default()
        };
        let settings = [
            Setting::Tight {
                since: 1,
                narrowed: 0,
            },
            Setting::Namespace(key("web").namespace().to_owned(), Box::new(rights)),
            Setting::Pool(holder, pool.to_owned()),
        ];
        let tighten = |desired: &mut Desired| {
            Arc::make_mut(&mut desired.trust).settings = settings.iter().cloned().collect()
        };
        assert_eq!(is_granted(&tighten), expected, "{pool}");
    }
    let mut elsewhere = spec();
    elsewhere.require(Constraint::new(
        "node.id",
        ConstraintOp::Equal,
        node_id(7).to_string(),
    ));
    for (spec, replicas, expected) in [(spec(), 1, true), (spec(), 0, false), (elsewhere, 1, false)]
    {
        let deploy = |desired: &mut Desired| {
            drop(
                desired
                    .services
                    .insert(key("web"), service(spec.clone(), replicas)),
            )
        };
        assert_eq!(is_granted(&deploy), expected, "{replicas}");
    }
}

#[test]
fn a_replica_starts_once_its_node_has_the_certificate() {
    let (mut cluster, holder) = with_holder();
    let report = |cluster: &mut TestCluster, state| {
        cluster.report_part(holder, ReportPart::Identities([(key("web"), state)].into()));
        cluster.run(3_000);
    };
    report(
        &mut cluster,
        IdentityState {
            failure: Some("no admin".to_owned()),
            ..IdentityState::default()
        },
    );
    let message = cluster.claims().next().unwrap().1.message.unwrap();
    assert_eq!(
        message,
        "waits for the certificate of its identity: no admin"
    );
    assert!(cluster.started.is_empty());
    for version in [1, 2] {
        report(
            &mut cluster,
            IdentityState {
                version: Some([version; 32]),
                ..IdentityState::default()
            },
        );
        assert_eq!((cluster.started.len(), cluster.running().len()), (1, 1));
    }
}
