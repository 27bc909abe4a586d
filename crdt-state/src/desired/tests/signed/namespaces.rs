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
