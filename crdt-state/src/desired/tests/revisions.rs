//! The constraints that Dunlin adds to a specification are part of its revision. If one changed, an upgrade would
//! replace the replicas of unchanged files.

use serde_json::{Value, from_value, json};

use crate::desired::revision_of;
use crate::model::{ContainerOptions, ServiceSpec, pin};

fn app(mut fields: Value, complete: impl Fn(&mut ServiceSpec)) -> ServiceSpec {
    fields["image"] = "example.test/app:1".into();
    let mut spec = from_value(fields).unwrap();
    complete(&mut spec);
    spec
}

fn with_options(options: Value) -> ServiceSpec {
    let options: ContainerOptions = from_value(options).unwrap();
    app(json!({}), |spec| options.clone().put_into(spec))
}

#[test]
fn specifications_with_added_constraints_keep_their_revisions() {
    let ports: Vec<Value> = (1..=200).map(|port| json!({"target": port})).collect();
    let local = format!("id+sha256:{}", "0".repeat(64));
    let specs = [
        with_options(json!({"read_only": true})),
        with_options(json!({"post_start": [{"command": ["true"]}]})),
        with_options(json!({"blkio_config": {"weight": 100}})),
        app(json!({"ports": ports}), ServiceSpec::place_many_ports),
        app(json!({"runtime": "docker"}), |spec| {
            spec.pod_mut("main");
        }),
        app(json!({"identity": {}}), ServiceSpec::require_features),
        app(
            json!({"traffic": {"egress": []}}),
            ServiceSpec::require_features,
        ),
        app(json!({}), |spec| pin(spec, &local, &[])),
    ];
    let expected = [
        "35fead5da81b0211",
        "f3bf9ef76b8a6bc0",
        "eb3cf07faa212bfb",
        "9694fcf405417506",
        "07ef2f3438863396",
        "31b43f5cee6aa2ca",
        "6ddede6eb11e5476",
        "119e8a2a1a7dc380",
    ];
    assert_eq!(specs.each_ref().map(revision_of), expected);
}
