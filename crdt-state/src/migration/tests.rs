use serde_json::{Value, json};

use super::remove_seal_barrier;
use crate::desired::{read_spec, revision_of};
use crate::model::{Constraint, ConstraintOp, ContainerOptions};

fn placement(constraints: &[Constraint]) -> Value {
    json!({"constraints": constraints})
}

#[test]
fn the_barrier_of_rules_changes_neither_specification_nor_revision() {
    let own = placement(&[ContainerOptions::constraint(1)]);
    let barrier = placement(&[ContainerOptions::constraint(6)]);
    let both = placement(&[1, 6].map(ContainerOptions::constraint));
    let barred = |has_changes: bool, in_place: Value| json!({"bars_earlier_releases": has_changes, "in_place": in_place});
    for (mut stored, mut plain) in [
        (
            json!({"policy": barred(false, json!({"placement": barrier}))}),
            json!({}),
        ),
        (
            json!({"placement": own, "policy": barred(false, json!({"placement": both}))}),
            json!({"placement": own}),
        ),
        (
            json!({"policy": barred(false, json!({"drain_ms": 5, "placement": barrier}))}),
            json!({"policy": {"in_place": {"drain_ms": 5}}}),
        ),
        (
            json!({"policy": barred(true, json!({"placement": both}))}),
            json!({"policy": {"in_place": {"placement": own}}}),
        ),
        (
            json!({"placement": own, "policy": barred(true, json!({"placement": barrier}))}),
            json!({"placement": own, "policy": {"in_place": {"placement": null}}}),
        ),
    ] {
        stored["image"] = "app".into();
        plain["image"] = "app".into();
        let stored = read_spec(stored).unwrap();
        let plain = read_spec(plain).unwrap();
        assert_eq!(stored, plain);
        assert_eq!(revision_of(&stored), revision_of(&plain));
        assert!(!revision_of(&plain).is_empty());
    }
}

#[test]
fn the_barrier_of_a_seal_goes_and_other_constraints_stay() {
    let barrier = Constraint::new("node.devices.sealed-variables", ConstraintOp::AtLeast, "1");
    let own = ContainerOptions::constraint(1);
    let plain = json!({"placement": placement(std::slice::from_ref(&own))});
    for (mut stored, expected) in [
        (
            json!({"placement": placement(std::slice::from_ref(&barrier))}),
            json!({}),
        ),
        (
            json!({"placement": placement(&[own, barrier])}),
            plain.clone(),
        ),
        (plain.clone(), plain),
    ] {
        remove_seal_barrier(&mut stored);
        assert_eq!(stored, expected);
    }
}
