//! `x-dunlin.identity`.

use dunlin_state::desired::check_spec;
use dunlin_state::model::ServiceIdentity;

use super::{bad, good};

fn file(identity: &str) -> String {
    format!("services:\n  web:\n    image: web\n    x-dunlin: {{identity: {identity}}}\n")
}

#[test]
fn an_identity_needs_its_constraint() {
    let read = |identity| good(&file(identity)).services.remove(0).spec;
    let plain = read("false");
    assert!(plain.identity.is_none() && plain.placement.constraints.is_empty());
    assert_eq!(read("true").identity, Some(ServiceIdentity::default()));
    let mut spec = read("{lifetime: 1d, uid: 70}");
    let expected = ServiceIdentity {
        lifetime_ms: Some(86_400_000),
        uid: Some(70),
    };
    assert_eq!(spec.identity, Some(expected));
    assert_eq!(spec.placement.constraints, [ServiceIdentity::constraint()]);
    spec.placement.constraints.clear();
    assert!(
        check_spec(&spec)
            .unwrap_err()
            .to_string()
            .contains("needs the constraint")
    );
}

#[test]
fn a_bad_lifetime_and_a_secret_in_the_way_are_refused() {
    for lifetime in ["29s", "366d"] {
        let shown = bad(&file(&format!("{{lifetime: {lifetime}}}")));
        assert!(shown.contains("30s to 365d"), "{shown}");
    }
    let secret =
        "    secrets: [{source: key, target: identity.key}]\nsecrets: {key: {external: true}}\n";
    let shown = bad(&(file("true") + secret));
    assert!(shown.contains("another target"), "{shown}");
}
