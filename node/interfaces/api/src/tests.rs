//! Checks that the paths and the error codes are consistent.

use std::collections::BTreeSet;

use crate::*;

#[test]
fn codes_survive_the_wire_and_unknown_ones_are_internal() {
    let mut texts = BTreeSet::new();
    for code in ErrorCode::ALL {
        let body = ErrorBody::new(code, "so it is").with_hint("do this");
        let text = serde_json::to_string(&body).unwrap();
        assert_eq!(serde_json::from_str::<ErrorBody>(&text).unwrap(), body);
        assert!(texts.insert(code.to_string()), "{code} stands twice");
        assert!((400..600).contains(&code.status()));
        assert!(code.exit() != Exit::Ok && code.exit() != Exit::Usage);
    }
    let newer = r#"{"code":"from_the_future","message":"m"}"#;
    let body: ErrorBody = serde_json::from_str(newer).unwrap();
    assert_eq!(body.code, ErrorCode::Internal);
}

#[test]
fn paths_are_filled_in_and_escaped() {
    let key: dunlin_model::ServiceKey = "shop/web".parse().unwrap();
    assert_eq!(
        routes::fill(op::Scale::PATH, &key),
        "/v1/services/shop/web/scale"
    );
    assert_eq!(
        routes::fill(op::Labels::PATH, "a/b é?"),
        "/v1/nodes/a%2Fb%20%C3%A9%3F/labels"
    );
}

#[test]
fn requests_take_what_older_clients_send() {
    let deploy = r#"{"services":[{"service":"web","spec":{"command":["true"]}}]}"#;
    let deploy: DeployRequest = serde_json::from_str(deploy).unwrap();
    assert_eq!(deploy.services[0].service.to_string(), "default/web");
    assert_eq!(deploy.services[0].replicas, None);
    assert_eq!(
        serde_json::from_str::<TicketRequest>("{}").unwrap().ttl_ms,
        None
    );
    assert!(
        serde_json::from_str::<LabelsRequest>("{}")
            .unwrap()
            .set
            .is_empty()
    );
}
