//! Changes signed by operators of single namespaces.

use super::*;

fn bound(image: &str) -> ServiceSpec {
    let root = VolumeMount {
        source: "/".to_owned(),
        target: "/host".to_owned(),
        ..VolumeMount::default()
    };
    ServiceSpec {
        volumes: vec![root],
        ..spec(image)
    }
}

// docs/operate/security.md: wrong scope
#[test]
fn operators_of_single_namespaces_deploy_containers_that_stay_in_them() {
    let with = |change: fn(&mut ServiceSpec)| {
        let mut spec = spec("x");
        change(&mut spec);
        spec
    };
    let cases = [
        (true, spec("x")),
        (false, bound("x")),
        (true, with(|s| s.volumes = vec![named("data")])),
        (true, with(|s| s.command = words())),
        (true, with(|s| s.hooks = Some(Box::new(hooks())))),
        (
            true,
            with(|s| {
                (s.runtime, s.command) = (RuntimeKind::Docker, words());
                s.hooks = Some(Box::new(hooks()));
            }),
        ),
        (
            false,
            with(|s| (s.runtime, s.command) = (RuntimeKind::Process, words())),
        ),
        (
            false,
            with(|s| (s.image, s.command) = (String::new(), words())),
        ),
    ];
    for (fine, spec) in cases {
        let command = deploy("shop/web", spec.clone());
        let mut shop = signed(1, with_role(4, "operator:shop"));
        let said = shop.propose(std::slice::from_ref(&command), "eve", at(NOW));
        match said {
            Ok(_) => assert!(fine, "{spec:?}"),
            Err(Rejection::Escapes { .. }) => assert!(!fine, "{spec:?}"),
            Err(other) => panic!("{other}"),
        }
        for role in ["operator", "admin"] {
            write(&mut signed(2, with_role(5, role)), command.clone(), NOW);
        }
    }
}

fn words() -> Vec<String> {
    vec!["sh".to_owned()]
}

fn named(source: &str) -> VolumeMount {
    VolumeMount {
        source: source.to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    }
}

fn hooks() -> Hooks {
    Hooks {
        pre_deploy: Some(Hook {
            command: words(),
            ..Hook::default()
        }),
        post_deploy: None,
    }
}

// docs/operate/security.md: wrong scope
#[test]
fn operators_of_single_namespaces_join_only_containers_that_they_could_deploy() {
    let joins = |options: serde_json::Value| {
        let options: ContainerOptions = serde_json::from_value(options).unwrap();
        let mut joining = spec("x");
        options.put_into(&mut joining);
        joining
    };
    let mut all = signed(1, admin());
    let mut shop = signed(2, with_role(4, "operator:shop"));
    let changes = [("shop/strong", bound("x")), ("shop/usual", spec("x"))]
        .map(|(name, spec)| write(&mut all, deploy(name, spec), NOW));
    feed(&mut shop, &changes);
    for kind in ["pid", "ipc", "network_mode"] {
        let with = |name: &str| match kind {
            "network_mode" => joins(serde_json::json!({kind: {"service": name}})),
            _ => joins(serde_json::json!({kind: format!("service:{name}")})),
        };
        let refused = shop.prepare(&[deploy("shop/web", with("strong"))], "eve", at(NOW));
        assert!(matches!(refused, Err(Rejection::Escapes { .. })), "{kind}");
        let fine = shop.prepare(&[deploy("shop/web", with("usual"))], "eve", at(NOW));
        assert!(fine.is_ok(), "{kind}: {fine:?}");
        // The privileged container runs until its replacement is ready.
        let both = [
            deploy("shop/strong", spec("x")),
            deploy("shop/web", with("strong")),
        ];
        let refused = shop.prepare(&both, "eve", at(NOW));
        assert!(matches!(refused, Err(Rejection::Escapes { .. })), "{kind}");
        write(&mut all, deploy("shop/web", with("strong")), NOW);
    }
}

#[test]
fn operators_of_single_namespaces_do_not_go_back_to_what_they_may_not_have() {
    let mut all = signed(1, admin());
    let mut shop = signed(2, with_role(4, "operator:shop"));
    let changes = [bound("x:1"), spec("x:2")].map(|s| write(&mut all, deploy("shop/web", s), NOW));
    feed(&mut shop, &changes);
    let back = Command::Rollout {
        service: key("shop/web"),
        revision: None,
        change: RolloutChange::Rollback { reason: None },
    };
    let refused = shop.propose(&[back], "eve", at(NOW)).unwrap_err();
    assert!(matches!(refused, Rejection::Escapes { .. }), "{refused}");
    // The operator may replace the specification, but the old one is not stored under that operator's signature.
    let change = write(&mut shop, deploy("shop/web", spec("x:3")), NOW);
    feed(&mut all, &[change]);
    assert_same(&all, &shop);
    let service = service(&all, "shop/web").unwrap();
    assert_eq!(
        (&*service.spec.image, &service.rollout.previous),
        ("x:3", &None)
    );
}

// docs/operate/security.md: wrong scope
#[test]
fn what_leads_out_of_a_namespace_counts_for_nothing_when_its_operators_sign_it() {
    let mut honest = signed(1, admin());
    write(&mut honest, deploy("shop/web", bound("x:1")), NOW);
    let revision = service(&honest, "shop/web").unwrap().revision;
    let process = ServiceSpec {
        runtime: RuntimeKind::Process,
        command: words(),
        ..ServiceSpec::default()
    };
    let process = serde_json::to_value(process).unwrap();
    let held = serde_json::json!({"revision": revision, "previous": process, "paused": true});
    let mount = serde_json::json!([{"source": "default/pw", "target": "pw"}]);
    let reads = |kind: &str| serde_json::json!({"image": "x", "runtime": "docker", kind: mount});
    let volume = serde_json::json!([{"source": "default/data", "target": "/data"}]);
    let volume = serde_json::json!({"image": "x", "runtime": "docker", "volumes": volume});
    let lies = [
        ("svc/shop/new/spec", reads("secrets")),
        ("svc/shop/new/spec", reads("configs")),
        ("svc/shop/new/spec", volume),
        ("svc/shop/web/image", "evil".into()),
        ("svc/shop/web/rollout", held),
        ("svc/shop/web/spec", process.clone()),
        ("svc/shop/new/spec", process),
    ];
    for (n, (key, value)) in (20..).zip(lies) {
        let text = register(&honest, value);
        let signed = sign(&with_role(5, "operator:shop"), cluster(), key, &text);
        let change = put(&mut lying(n, &honest), key, signed.into());
        feed(&mut honest, &[change]);
        let known = service(&honest, "shop/web").unwrap();
        let (_, target) = known.target(Slot::Replica(0));
        assert_eq!(**target, bound("x:1"), "{key}");
        assert_eq!(honest.snapshot().services.len(), 1, "{key}");
    }
    assert_reads_the_same_from_disk(&honest);
}

/// The register that a host with this role would write if its program skipped the checks of commands.
fn lie(honest: &mut Document, (n, role): (u8, &str), key: &str, value: serde_json::Value) {
    let signed = sign(
        &with_role(5, role),
        cluster(),
        key,
        &register(honest, value),
    );
    let change = put(&mut lying(n, honest), key, signed.into());
    feed(honest, &[change]);
}

// docs/operate/security.md: Rights follow the effect
#[test]
fn a_file_that_a_confined_host_has_signed_reaches_no_service_with_more_access() {
    use crate::model::{FileMount, ItemKind};
    let reading = |spec: ServiceSpec| ServiceSpec {
        configs: vec![FileMount {
            source: "script".to_owned(),
            ..FileMount::default()
        }],
        ..spec
    };
    let item: crate::model::ItemKey = "shop/script".parse().unwrap();
    let put_script = |content: &'static str| Command::PutItem {
        kind: ItemKind::Config,
        item: item.clone(),
        new: NewItem {
            stored: Bytes::from(content),
            boxes: [].into(),
            labels: None,
            existing: None,
        },
    };
    let (strong, usual) = (reading(bound("x")), reading(spec("x")));
    let mut honest = signed(1, admin());
    write(&mut honest, put_script("true"), NOW);
    write(&mut honest, deploy("shop/strong", strong.clone()), NOW);
    let (liar, other) = (
        NodeId::from_bytes(secret(5).public().0),
        NodeId::from_bytes([9; 32]),
    );
    let withheld = |document: &Document, spec, node| {
        document
            .snapshot()
            .withheld_item(&key("shop/strong"), spec, node)
    };
    assert_eq!(withheld(&honest, &strong, other), None);

    let name = Key::Item(ItemKind::Config, item.clone()).to_string();
    lie(
        &mut honest,
        (20, "operator:shop"),
        &name,
        serde_json::json!({"version": 2, "content": "aWQ="}),
    );
    let missing = withheld(&honest, &strong, other).unwrap();
    assert!(
        missing
            .fix
            .contains("dunlin -n shop config update script FILE"),
        "{missing}"
    );
    assert_eq!(withheld(&honest, &usual, other), None);
    assert_eq!(honest.snapshot().withheld_items().len(), 1);
    assert_eq!(withheld(&honest, &strong, liar), None);
    assert!(
        honest
            .snapshot()
            .configs_of(&key("shop/strong"), &strong)
            .is_empty()
    );
    assert_reads_the_same_from_disk(&honest);

    // The same role cannot get it signed again by an admin's node.
    let again = put_script("id");
    let bounds = Permit::preset("operator:shop".parse().unwrap())
        .bounds()
        .unwrap();
    let refused = bounds.check(&honest.snapshot(), std::slice::from_ref(&again));
    assert!(
        matches!(refused, Err(Rejection::Forbidden(_))),
        "{refused:?}"
    );
    write(&mut honest, again, NOW);
    assert_eq!(withheld(&honest, &strong, other), None);
}

// docs/operate/security.md: wrong scope
#[test]
fn a_confined_host_runs_nothing_inside_a_container_with_more_access() {
    let mut joining = spec("x");
    let options: ContainerOptions =
        serde_json::from_value(serde_json::json!({"pid": "service:strong"})).unwrap();
    options.put_into(&mut joining);
    let joining = serde_json::to_value(joining).unwrap();
    let mut honest = signed(1, admin());
    write(&mut honest, deploy("shop/strong", spec("x")), NOW);
    lie(
        &mut honest,
        (20, "operator:shop"),
        "svc/shop/spy/spec",
        joining.clone(),
    );
    assert!(service(&honest, "shop/spy").unwrap().running);

    write(&mut honest, deploy("shop/strong", bound("x")), NOW);
    assert!(!service(&honest, "shop/spy").unwrap().running);
    assert_eq!(honest.invalid()[0].key, "svc/shop/spy/spec");
    assert_reads_the_same_from_disk(&honest);

    // A rollback by an admin's node would sign the forged version.
    write(&mut honest, deploy("shop/spy", spec("x:2")), NOW);
    assert!(service(&honest, "shop/spy").unwrap().running && honest.invalid().is_empty());
    let revision = service(&honest, "shop/spy").unwrap().revision;
    let rollout = serde_json::json!({"revision": revision, "previous": joining, "paused": true});
    lie(
        &mut honest,
        (21, "operator:shop"),
        "svc/shop/spy/rollout",
        rollout,
    );
    assert_eq!(service(&honest, "shop/spy").unwrap().rollout.previous, None);
}
