//! Nodes with and without the key of variables agree on all but their values.

use serde_json::json;

use super::*;
use crate::model::ItemKind;

fn put_key(byte: u8, generation: u64) -> (Command, VariableKeys) {
    let item = VariableKeys::name("shop", &[byte; 32]).unwrap();
    let keys = VariableKeys::of(&item, &[byte; 32]).unwrap();
    let labels = Some([(VariableKeys::GENERATION.to_owned(), generation.to_string())].into());
    let new = NewItem {
        stored: vec![byte].into(),
        boxes: Default::default(),
        labels,
        existing: None,
    };
    (
        Command::PutItem {
            kind: ItemKind::Secret,
            item,
            new,
        },
        keys,
    )
}

/// Begins the next generation, with a key for it.
fn narrow(document: &mut Document, generation: u8) -> VariableKeys {
    write(
        document,
        Command::Trust(TrustCommand::Set(Setting::Tight {
            since: 1,
            narrowed: generation.into(),
        })),
        1,
    );
    assert!(
        !document
            .variable_keys()
            .is_current(&document.snapshot(), "shop")
    );
    let (command, keys) = put_key(generation, generation.into());
    write(document, command, 1);
    document.open_variables(&keys);
    keys
}

/// The word in every place that holds variables.
fn with(word: &str) -> ServiceSpec {
    let (plain, entries) = (
        json!({"A": word}),
        json!([{"name": "B", "value": {"text": word}}]),
    );
    let sent = json!({"Labels": {"public": "1"}, "TaskTemplate": {"ContainerSpec": {"Env": [format!("A={word}")]}}}).to_string();
    let hooks = json!([{"command": ["true"], "environment": plain}]);
    let side = json!({"image": "side", "runtime": "docker", "environment": plain, "pod": {"name": "side", "variables": entries}});
    let mut spec: ServiceSpec = serde_json::from_value(json!({
        "image": "app",
        "environment": plain,
        "container": {"post_start": hooks, "pre_stop": hooks},
        "pod": {"name": "main", "variables": entries, "companions": [{"role": "sidecar", "spec": side}]},
        "policy": {"docker": {"id": "x", "sent": sent, "previous": sent}},
    })).unwrap();
    spec.container.take().unwrap().put_into(&mut spec);
    spec.placement
        .constraints
        .push(crate::model::Pod::constraint());
    spec
}

fn all_of(document: &Document) -> String {
    format!(
        "{:?} {:?} {:?}",
        document.snapshot(),
        document.history(&key("shop/web")),
        document.removed()
    )
}

#[test]
fn only_nodes_with_the_key_read_variables_in_any_version() {
    let (mut hub, mut van) = (Document::new(actor(1)), Document::new(actor(2)));
    let keys = narrow(&mut hub, 1);
    let (web, rollback) = (key("shop/web"), RolloutChange::Rollback { reason: None });
    for commands in [
        vec![deploy("shop/web", with("marker-1"))],
        vec![
            Command::RunsOn {
                service: web.clone(),
            },
            deploy("shop/web", with("marker-2")),
        ],
        vec![
            Command::Proven {
                service: web.clone(),
            },
            deploy("shop/web", with("marker-3")),
        ],
        vec![Command::Rollout {
            service: web.clone(),
            revision: None,
            change: rollback,
        }],
    ] {
        let change = hub.propose(&commands, "ada", at(2)).unwrap().unwrap();
        sync(&mut hub, &mut van);
        assert!(
            !String::from_utf8_lossy(&change).contains("marker")
                && !all_of(&van).contains("marker")
        );
        let [open, sealed] = [&hub, &van].map(|document| service(document, "shop/web").unwrap());
        assert_eq!(
            [&open.revision, &sealed.revision],
            [&revision_of(&open.spec); 2]
        );
        assert!(sealed.spec.mentions("public") && van.invalid().is_empty());
    }
    assert_eq!(
        hub.propose(&[deploy("shop/web", with("marker-2"))], "ada", at(3)),
        Ok(None)
    );
    let blank = ServiceSpec::clone(&service(&van, "shop/web").unwrap().spec);
    assert_eq!(
        van.propose(&[deploy("shop/web", blank)], "ada", at(3)),
        Err(Rejection::Sealed(web))
    );
    assert!(van.open_variables(&keys));
    assert_eq!(all_of(&van), all_of(&hub));

    narrow(&mut hub, 2);
    write(&mut hub, deploy("shop/web", with("later")), 4);
    write(&mut hub, remove("shop/web"), 5);
    sync(&mut hub, &mut van);
    hub.compact(LATE).unwrap();
    assert!(format!("{:?}", hub.removed()).contains("later") && !all_of(&van).contains("later"));
}

#[test]
fn a_key_in_use_is_neither_replaced_nor_removed() {
    let mut document = Document::new(actor(1));
    narrow(&mut document, 1);
    write(&mut document, deploy("shop/web", with("x")), 2);
    let item = VariableKeys::name("shop", &[1; 32]).unwrap();
    for command in [
        put_key(1, 9).0,
        Command::RemoveItem {
            kind: ItemKind::Secret,
            item,
        },
    ] {
        assert!(document.propose(&[command], "ada", at(3)).is_err());
    }
}

#[test]
fn a_recovered_cluster_does_not_use_the_keys_of_the_lost_one() {
    let mut document = Document::new(actor(1));
    let (recovered, keys) = put_key(1, 1);
    write(&mut document, recovered, 1);
    document.open_variables(&keys);
    narrow(&mut document, 9);
    write(&mut document, deploy("shop/web", with("marker")), 2);
    let mut van = Document::new(actor(2));
    sync(&mut document, &mut van);
    van.open_variables(&keys);
    assert!(all_of(&document).contains("marker") && !all_of(&van).contains("marker"));
    assert_eq!(
        service(&van, "shop/web").unwrap().spec.placement,
        with("").placement
    );
}
