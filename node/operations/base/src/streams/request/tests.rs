use dunlin_trust::PublicKey;
use serde_json::{Value, json};

use super::*;

const ROLES: [&str; 6] = [
    "node",
    "viewer",
    "operator:blog",
    "operator:shop",
    "operator",
    "admin",
];

/// Every request as it is encoded, with the weakest of `ROLES` that may send it to another node, and to itself.
#[rustfmt::skip]
fn requests() -> Vec<(Value, &'static str, &'static str)> {
    let slot = SlotId { service: "shop/web".parse().unwrap(), slot: dunlin_state::model::Slot::Replica(0) };
    let (volume, node, writer) = ("shop/data", NodeId::from_bytes([1; 32]), "operator:shop");
    let act = |act: Value| json!({"volume": {"volume": volume, "act": act}});
    let backup = json!({"volume": volume, "id": "1", "target": "t", "at": 1, "files": 1, "bytes": 1, "added": 1});
    vec![
        (json!({"exec": {"slot": slot, "start": {"command": ["sh"]}, "confined": false}}), writer, "node"),
        (json!({"one_off": {"slot": slot, "act": {"signal": "SIGINT"}, "confined": false, "has_cluster": false}}), writer, "node"),
        (act(json!("export")), writer, "node"),
        (act(json!({"export_aside": {"at": 1}})), writer, "node"),
        (act(json!("remove_aside")), writer, writer),
        (act(json!("promote")), writer, "node"),
        (act(json!({"import": {"force": true}})), writer, writer),
        (act(json!("remove")), writer, writer),
        (act(json!("create")), writer, writer),
        (json!({"move": {"volume": volume, "to": node, "limit": null}}), writer, writer),
        (json!({"backup": {"save": {"volume": volume, "target": "t"}}}), writer, "node"),
        (json!({"backup": {"removed": {"namespace": "shop"}}}), writer, "node"),
        (json!({"backup": {"check": {"target": "t", "all": true}}}), "operator", "node"),
        (json!({"backup": {"restore": {"volume": volume, "backup": backup, "path": null}}}), writer, writer),
        (json!({"backup": {"put_back": {"volume": volume, "generation": 1, "at": 1}}}), writer, writer),
        (json!({"backup": {"forget": volume}}), writer, writer),
        (json!({"backup": {"recover": {"target": "t"}}}), "operator", "operator"),
        (json!({"backup": {"recover_cluster": {}}}), "operator", "operator"),
        (json!({"backup": {"verify": {"backup": backup, "with": [], "command": [], "confined": false}}}), writer, writer),
        (json!({"backup": {"files": {"target": "t"}}}), "node", "node"),
        (json!({"backup": {"relay": {"target": "t"}}}), "node", "node"),
        (json!({"load_image": {"namespace": "shop"}}), writer, "node"),
        (json!({"stored_images": {"act": "list"}}), "node", "node"),
        (json!({"stored_images": {"act": {"prune": {"keep": 0}}}}), "operator", "node"),
        (json!({"look_at_tag": {"service": "shop/web"}}), "node", "node"),
        (json!({"image": {"image": "i", "slot": slot, "there": "a", "after": 1}}), "node", "node"),
        (json!({"blob": {"image": "i", "slot": slot, "digest": "d", "offset": 0}}), "node", "node"),
        (json!({"describe_image": {"image": "i", "slot": slot}}), "node", "node"),
        (json!({"program": {"digest": "d", "offset": 0}}), "node", "node"),
        (json!({"has_image": {"image": "i"}}), "node", "node"),
        (json!({"plugin": {"replica": slot, "probe": false}}), "node", "node"),
        (json!("docker"), "node", "node"),
        (json!({"pause": {"volumes": [volume], "work": {"refresh": node}}}), "node", "node"),
        (json!({"project_data": {"namespace": "shop", "parts": [], "act": {"send": {"is_shared": false}}}}), writer, "node"),
        (json!({"project_data": {"namespace": "shop", "parts": [], "act": {"receive": {"copy": 1}}}}), writer, writer),
        (json!({"git_log": [{"namespace": "shop", "name": "shop"}, 0]}), writer, "node"),
        (json!({"paths": {"namespace": "shop"}}), writer, "node"),
        (json!({"engine_volumes": ["data"]}), "node", "node"),
        (act(json!("adopt")), "operator", "operator"),
        (json!({"copy": {"volume": volume, "act": "prepare"}}), "node", "node"),
        (json!({"certificate": {"challenge": "token"}}), "node", "node"),
        (json!({"identity": {"service": "shop/web", "public_key": [4]}}), "node", "node"),
    ]
}

#[test]
fn every_role_is_tried_on_every_request() {
    for (sent, remote, own) in requests() {
        let request: StreamRequest = serde_json::from_value(sent.clone()).unwrap();
        for (weakest, is_own) in [(remote, false), (own, true)] {
            let mut is_allowed = false;
            for role in ROLES {
                is_allowed |= role == weakest;
                let sender = Caller::certified(PublicKey([7; 32]), role.parse().unwrap());
                let checked = request.right().check(&sender, is_own);
                assert_eq!(checked.is_ok(), is_allowed, "{role}, own: {is_own}: {sent}");
            }
        }
    }
}

#[test]
fn no_request_is_left_untried() {
    // The error for an unknown variant lists all known ones.
    fn variants<T: serde::de::DeserializeOwned + std::fmt::Debug>() -> Vec<String> {
        let error = serde_json::from_str::<T>("\"?\"").unwrap_err().to_string();
        error
            .split('`')
            .skip(3)
            .step_by(2)
            .map(str::to_owned)
            .collect()
    }
    let tried: String = requests().iter().map(|row| row.0.to_string()).collect();
    let all = [
        variants::<StreamRequest>(),
        variants::<BackupRequest>(),
        variants::<VolumeAct>(),
        variants::<StoredAct>(),
    ]
    .concat();
    assert!(all.len() > 20, "{all:?}");
    for name in all {
        assert!(tried.contains(&format!("\"{name}\"")), "{name}");
    }
}
