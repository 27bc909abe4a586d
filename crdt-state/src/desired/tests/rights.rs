//! The rights of namespaces, and the roles that they bind.

use serde_json::{Value, json};

use super::*;
use crate::model::{ImageRef, ItemKind, NamespaceRights};

fn web(mut fields: Value) -> Command {
    fields["image"] = "app:1".into();
    let mut spec: ServiceSpec = serde_json::from_value(fields).unwrap();
    spec.container
        .take()
        .unwrap_or_default()
        .put_into(&mut spec);
    deploy("blog/web", spec)
}

fn set(document: &mut Document, setting: Setting) {
    write(document, Command::Trust(TrustCommand::Set(setting)), 1);
}

fn may(document: &Document, role: &str, command: &Command) -> bool {
    let desired = document.snapshot();
    let bounds = Permit::read(role, &desired.trust.settings)
        .unwrap()
        .bounds();
    bounds.is_none_or(|bounds| {
        bounds
            .check(&desired, std::slice::from_ref(command))
            .is_ok()
    })
}

fn config(item: crate::model::ItemKey, content: &'static str) -> Command {
    let new = NewItem {
        stored: content.into(),
        boxes: Default::default(),
        labels: None,
        existing: None,
    };
    Command::PutItem {
        kind: ItemKind::Config,
        item,
        new,
    }
}

#[test]
fn hosts_need_both_the_verb_and_the_right() {
    let (mut document, privileged) = (
        Document::new(actor(1)),
        web(json!({"container": {"privileged": true}})),
    );
    set(
        &mut document,
        Setting::Role(
            "sre".to_owned(),
            Some(["deploy", "host", "future"].map(str::to_owned).into()),
        ),
    );
    let allowed = |document: &Document, command: &Command| {
        ["operator:blog", "sre:blog", "operator", "admin"].map(|role| may(document, role, command))
    };
    let mounting = |source| web(json!({"secrets": [{"source": source}]}));
    assert_eq!(allowed(&document, &privileged), [false, false, false, true]);
    assert_eq!(
        allowed(&document, &mounting("default/word")),
        [false, false, true, true]
    );
    assert_eq!(
        allowed(&document, &mounting("dunlin-backups/offsite")),
        [false, false, false, true]
    );
    set(
        &mut document,
        Setting::Namespace(
            "blog".to_owned(),
            Box::new(NamespaceRights {
                host_access: true,
                ..NamespaceRights::default()
            }),
        ),
    );
    assert_eq!(allowed(&document, &privileged), [false, true, true, true]);
}

// docs/operate/security.md: Rights follow the effect
#[test]
fn a_file_of_a_site_needs_the_right_to_deploy_its_reader() {
    let allowed = |fields: Value, name: &str| {
        let mut document = Document::new(actor(1));
        let item = |namespace, name| crate::model::ItemKey::new(namespace, name).unwrap();
        write(&mut document, config(item("blog", "menu"), "soup"), 1);
        let Command::Deploy {
            service,
            mut spec,
            replicas,
        } = web(fields)
        else {
            unreachable!()
        };
        spec.policy.per = Some(crate::model::Per::Site);
        write(
            &mut document,
            Command::Deploy {
                service,
                spec,
                replicas,
            },
            2,
        );
        let command = config(item("blog--at-a", name), "fish");
        ["operator:blog--at-a", "admin"].map(|role| may(&document, role, &command))
    };
    let plain = json!({"configs": [{"source": "menu"}]});
    let privileged = json!({"configs": [{"source": "menu"}], "container": {"privileged": true}});
    assert_eq!(allowed(plain, "menu"), [true, true]);
    assert_eq!(allowed(privileged.clone(), "menu"), [false, true]);
    assert_eq!(allowed(privileged, "unread"), [true, true]);
}

#[test]
fn a_service_keeps_what_it_has_and_gains_nothing() {
    for fields in [
        json!({"policy": {"priority": 5}}),
        json!({"placement": {"anti_affinity": ["shop/db"]}}),
        json!({"depends_on": [{"service": "shop/export", "condition": "service_completed_successfully", "required": true}]}),
        json!({"labels": {"large": "x".repeat(1_000)}}),
    ] {
        let (mut document, command) = (Document::new(actor(1)), web(fields));
        set(
            &mut document,
            Setting::Namespace(
                "blog".to_owned(),
                Box::new(NamespaceRights {
                    state_bytes: 900,
                    ..NamespaceRights::default()
                }),
            ),
        );
        assert!(
            may(&document, "operator:blog", &web(json!({})))
                && !may(&document, "operator:blog", &command),
            "{command:?}"
        );
        write(&mut document, command.clone(), 2);
        assert!(may(&document, "operator:blog", &command));
    }
}

#[test]
fn neither_an_earlier_push_nor_a_config_enters_a_privileged_service() {
    let mut document = Document::new(actor(1));
    let mut privileged = [web(
        json!({"container": {"privileged": true}, "configs": [{"source": "script"}]}),
    )];
    let mut push = [config(
        ImageRef::pushed_key("blog", "app:1").unwrap(),
        "app:1",
    )];
    let bounds = Permit::preset("operator:blog".parse().unwrap()).bounds();
    assert_eq!(
        document.snapshot().guard_pushes(None, &mut privileged),
        Ok(())
    );
    document
        .snapshot()
        .guard_pushes(bounds.as_ref(), &mut push)
        .unwrap();
    document.propose(&push, "ci", at(1)).unwrap();
    assert!(
        document
            .snapshot()
            .guard_pushes(None, &mut privileged)
            .is_err()
    );

    document.propose(&privileged, "ada", at(2)).unwrap();
    set(
        &mut document,
        Setting::Tight {
            since: 1,
            narrowed: 1,
        },
    );
    let puts = |name: &str| {
        may(
            &document,
            "operator:blog",
            &config(name.parse().unwrap(), "id"),
        )
    };
    assert!(puts("blog/other") && !puts("blog/script"));
}

#[test]
fn concurrent_changes_of_different_rights_both_hold() {
    let change = |document: &mut Document, host_access, max_priority| {
        let rights = NamespaceRights {
            host_access,
            max_priority,
            ..NamespaceRights::default()
        };
        set(
            document,
            Setting::Namespace("blog".to_owned(), Box::new(rights)),
        );
    };
    let (mut a, mut b) = (Document::new(actor(1)), Document::new(actor(2)));
    change(&mut a, true, 0);
    sync(&mut a, &mut b);
    change(&mut b, false, 0);
    change(&mut a, true, 1);
    change(&mut a, true, 2);
    sync(&mut a, &mut b);
    assert_same(&a, &b);
    let rights = a.snapshot().trust.settings.rights("blog").clone();
    assert_eq!((rights.host_access, rights.max_priority), (false, 2));
}

#[test]
fn concurrent_ceilings_for_traffic_both_hold() {
    let change = |document: &mut Document, rules: &str| {
        let rights = serde_json::from_str(&format!(r#"{{"rules": {rules}}}"#)).unwrap();
        set(document, Setting::Namespace("blog".to_owned(), rights));
    };
    let (mut a, mut b) = (Document::new(actor(1)), Document::new(actor(2)));
    change(&mut a, r#"{"max_callers": []}"#);
    change(&mut b, r#"{"max_egress": []}"#);
    sync(&mut a, &mut b);
    assert_same(&a, &b);
    let rules = |document: &Document| {
        document
            .snapshot()
            .trust
            .settings
            .rights("blog")
            .rules()
            .clone()
    };
    assert!(rules(&a).max_callers.is_some() && rules(&a).max_egress.is_some());
    change(&mut a, "{}");
    assert!(!rules(&a).restricts());
}
