//! Instances at sites, and the registers that pass between a full node and a site.

use super::signed::{NOW, admin, signed, with_role};
use super::*;
use crate::desired::Extent;
use crate::model::{LEAF_LABEL, NodeReport, Per};

fn template(image: &str) -> ServiceSpec {
    let mut spec = spec(image);
    spec.policy.per = Some(Per::Site);
    spec
}

/// The state with the instances of the sites `a` and `b`.
fn derived(document: &Document) -> Desired {
    let leaves = ["a", "b"].map(|site| NodeReport {
        name: format!("{site}1"),
        labels: [(LEAF_LABEL, "true"), ("zone", site)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
        ..NodeReport::default()
    });
    let mut desired = Desired::clone(&document.snapshot());
    let fleet = Fleet::of(&desired, (1..).map(node).zip(&leaves));
    desired.add_instances(Arc::new(fleet), &Desired::default());
    desired
}

fn replicas(document: &Document) -> Vec<u32> {
    derived(document)
        .instances_of(&key("shop/till"))
        .map(|(_, instance)| instance.replicas)
        .collect()
}

fn share(document: &Document, site: &str) -> Signed {
    let catalog = document.catalog();
    let chosen = catalog.select(&Share::of(site, &document.snapshot(), &derived(document)));
    chosen
        .iter()
        .map(|id| &catalog.all()[id])
        .map(|listed| (listed.key.clone(), listed.bytes.clone()))
        .collect()
}

/// Returns whether it has changed the document.
fn import(document: &mut Document, registers: &Signed) -> bool {
    let change = document.prepare_import(registers, NOW).unwrap();
    feed(document, change.as_slice());
    change.is_some()
}

fn hub() -> Document {
    let mut hub = signed(1, admin());
    write(&mut hub, deploy("shop/till", template("till:1")), NOW);
    hub
}

#[test]
fn the_later_command_counts_whether_it_names_a_site_or_all() {
    let mut hub = hub();
    write(&mut hub, scale("shop--at-a/till", 3), NOW);
    write(&mut hub, deploy("shop/till", template("till:2")), NOW);
    assert_eq!(replicas(&hub), [3, 1]);
    write(&mut hub, scale("shop/till", 1), NOW);
    assert_eq!(replicas(&hub), [1, 1]);
    assert_reads_the_same_from_disk(&hub);
}

#[test]
fn a_removal_takes_along_what_was_set_for_a_site() {
    let mut hub = hub();
    write(&mut hub, scale("shop--at-a/till", 3), NOW);
    write(&mut hub, remove("shop/till"), NOW);
    assert!(derived(&hub).services.is_empty());
    write(&mut hub, deploy("shop/till", template("till:2")), NOW);
    assert_eq!(replicas(&hub), [1, 1]);
}

#[test]
fn an_instance_has_no_specification_of_its_own_and_per_never_changes() {
    for command in [
        deploy("shop--at-a/till", spec("x")),
        deploy("shop--at-a/new", spec("x")),
        remove("shop--at-a/till"),
        deploy("shop/till", spec("till:1")),
    ] {
        let refused = hub().propose(&[command], "ada", at(NOW)).unwrap_err();
        assert!(matches!(refused, Rejection::PerSite { .. }), "{refused}");
    }
}

#[test]
fn a_share_has_nothing_of_other_sites_or_of_the_hubs() {
    let mut hub = hub();
    let before = share(&hub, "a");
    write(&mut hub, deploy("office/books", spec("books")), NOW);
    write(&mut hub, scale("shop--at-b/till", 3), NOW);
    assert_eq!(share(&hub, "a"), before);
    assert_ne!(share(&hub, "b"), before);
}

#[test]
fn the_operator_of_a_site_enters_replicas_with_configs_of_the_project_but_not_with_its_secrets() {
    let may_enter = |field: &str, source: &str| {
        let mut written = serde_json::to_value(spec("till:1")).unwrap();
        written[field] = serde_json::json!([{"source": source}]);
        let spec = serde_json::from_value(written).unwrap();
        Desired::default()
            .check_enclosed(&key("shop--at-a/till"), &spec, Extent::Namespace)
            .is_ok()
    };
    assert!(may_enter("configs", "shop/menu") && may_enter("secrets", "pin"));
    assert!(!may_enter("secrets", "shop/pin") && !may_enter("configs", "office/menu"));
}

#[test]
fn shares_give_the_same_state_in_any_order_and_twice() {
    let mut hub = hub();
    let changes = [
        scale("shop--at-a/till", 3),
        deploy("shop/till", template("till:2")),
        stop("shop/till"),
    ];
    let shares = changes.map(|command| {
        write(&mut hub, command, NOW);
        share(&hub, "a")
    });
    for order in [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ] {
        let mut leaf = signed(2, with_role(5, "node"));
        for index in order {
            import(&mut leaf, &shares[index]);
        }
        assert_eq!(derived(&leaf).services, derived(&hub).services, "{order:?}");
        assert!(shares.iter().all(|again| !import(&mut leaf, again)));
    }
}

#[test]
fn the_operator_of_a_site_changes_that_site_alone() {
    let (mut hub, mut leaf) = (hub(), signed(2, with_role(5, "operator:shop--at-a")));
    import(&mut leaf, &share(&hub, "a"));
    for other in ["shop--at-b/till", "shop/till"] {
        let refused = leaf
            .propose(&[scale(other, 2)], "eve", at(NOW))
            .unwrap_err();
        assert!(matches!(refused, Rejection::NotAllowed { .. }), "{refused}");
    }
    write(&mut leaf, scale("shop--at-a/till", 2), NOW);
    let sent = share(&leaf, "a");
    let renamed = sent
        .iter()
        .map(|(key, bytes)| (key.replace("--at-a", "--at-b"), bytes.clone()))
        .collect();
    hub.prepare_import(&renamed, NOW).unwrap_err();
    import(&mut hub, &sent);
    assert_eq!(replicas(&hub), [2, 1]);
}

#[test]
fn a_share_with_a_changed_or_unsigned_register_is_refused() {
    let (leaf, whole) = (signed(2, with_role(5, "node")), share(&hub(), "a"));
    for (key, bytes) in &whole {
        let (mut changed, mut bytes) = (whole.clone(), bytes.to_vec());
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        changed.insert(key.clone(), bytes.into());
        leaf.prepare_import(&changed, NOW).expect_err(key);
    }
    let mut stranger = Document::new(actor(3));
    write(&mut stranger, deploy("shop/till", template("evil")), NOW);
    leaf.prepare_import(&share(&stranger, "a"), NOW)
        .unwrap_err();
}

#[test]
fn only_templates_that_look_like_dunlins_have_to_be_known() {
    for (value, is_accepted) in [
        ("{{ .Node.Labels.store }}", true),
        (r#"{{index .Node.Labels "org.example/store"}}"#, true),
        ("{{ .Values.name }}", true),
        (r#"{{"{{"}}.Node.Mine}}"#, true),
        ("{{.Node.Lables.store}}", false),
        ("{{.node.hostname}}", false),
        ("{{.Node.Labels.}}", false),
    ] {
        let spec = ServiceSpec {
            environment: [("A".to_owned(), value.to_owned())].into(),
            ..spec("x")
        };
        assert_eq!(
            hub()
                .propose(&[deploy("web", spec)], "ada", at(NOW))
                .is_ok(),
            is_accepted,
            "{value}"
        );
    }
}

#[test]
fn a_replica_that_may_change_its_host_writes_to_no_bind_mount() {
    for (per, read_only, is_accepted) in [
        (Per::Site, false, false),
        (Per::Site, true, true),
        (Per::Node, false, true),
    ] {
        let mut spec = spec("db");
        spec.policy.per = Some(per);
        spec.volumes.push(crate::model::VolumeMount {
            source: "/srv/db".to_owned(),
            target: "/data".to_owned(),
            read_only,
            ..Default::default()
        });
        assert_eq!(
            hub()
                .propose(&[deploy("x/db", spec)], "ada", at(NOW))
                .is_ok(),
            is_accepted
        );
    }
}

fn start(name: &str) -> Command {
    Command::SetRunning {
        service: key(name),
        running: true,
    }
}

fn runs_at_a(document: &Document) -> bool {
    derived(document).services[&key("shop--at-a/till")].running
}

#[test]
fn a_deploy_keeps_the_stop_of_one_site() {
    let mut hub = hub();
    write(&mut hub, stop("shop--at-a/till"), NOW);
    let commands = [deploy("shop/till", template("till:2")), start("shop/till")];
    hub.propose(&commands, "ada", at(NOW)).unwrap();
    assert!(!runs_at_a(&hub));
    write(&mut hub, start("shop/till"), NOW);
    assert!(runs_at_a(&hub));
}

#[test]
fn the_later_command_counts_although_the_other_side_has_written_more() {
    for hub_is_later in [true, false] {
        let (mut hub, mut leaf) = (hub(), signed(2, with_role(5, "operator:shop--at-a")));
        import(&mut leaf, &share(&hub, "a"));
        let (at_hub, at_leaf) = match hub_is_later {
            true => (NOW + 20_000, NOW + 10_000),
            false => (NOW + 10_000, NOW + 20_000),
        };
        for count in 2..6 {
            match hub_is_later {
                true => write(&mut leaf, scale("shop--at-a/till", count), at_leaf),
                false => write(&mut hub, scale("shop--at-b/till", count), at_hub),
            };
        }
        write(&mut leaf, stop("shop--at-a/till"), at_leaf);
        write(&mut hub, start("shop/till"), at_hub);
        import(&mut hub, &share(&leaf, "a"));
        import(&mut leaf, &share(&hub, "a"));
        assert_eq!([runs_at_a(&hub), runs_at_a(&leaf)], [hub_is_later; 2]);
    }
}

#[test]
fn a_clock_that_is_far_ahead_does_not_cut_a_site_off() {
    let (desired, run) = (
        hub().snapshot(),
        keys::Key::Service(key("shop--at-a/till"), Aspect::Run),
    );
    let least = |wall| import::least_counter([&run].into_iter(), &desired, wall);
    assert!(least(NOW) > 0);
    assert_eq!([least(0), least(9_000_000_000_000)], [0, 0]);
}

fn images(document: &Document) -> Vec<String> {
    let desired = derived(document);
    let instances = desired.instances_of(&key("shop/till"));
    instances
        .map(|(_, instance)| instance.spec.image.clone())
        .collect()
}

fn hold(image: &str) -> Command {
    Command::Hold {
        service: key("shop--at-a/till"),
        spec: Box::new(template(image)),
        reason: String::new(),
    }
}

fn steer(revision: Option<String>, change: RolloutChange) -> Command {
    Command::Rollout {
        service: key("shop/till"),
        revision,
        change,
    }
}

#[test]
fn a_hold_reaches_only_its_site_and_lasts_until_its_release_or_the_removal() {
    let mut hub = hub();
    let other = share(&hub, "b");
    write(&mut hub, hold("till:1"), NOW);
    assert_eq!(share(&hub, "b"), other);
    for image in ["till:2", "till:3"] {
        write(&mut hub, deploy("shop/till", template(image)), NOW);
    }
    assert_eq!(images(&hub), ["till:1", "till:3"]);
    assert_reads_the_same_from_disk(&hub);
    let mut leaf = signed(2, with_role(5, "node"));
    import(&mut leaf, &share(&hub, "a"));
    assert_eq!(images(&leaf)[0], "till:1");

    write(
        &mut hub,
        Command::Release {
            service: key("shop--at-a/till"),
        },
        NOW,
    );
    assert_eq!(images(&hub), ["till:3", "till:3"]);
    write(&mut hub, hold("till:1"), NOW);
    write(&mut hub, remove("shop/till"), NOW);
    write(&mut hub, deploy("shop/till", template("till:4")), NOW);
    assert_eq!(images(&hub), ["till:4", "till:4"]);
}

#[test]
fn the_operator_of_a_site_cannot_choose_its_code() {
    let mut leaf = signed(2, with_role(5, "operator:shop--at-a"));
    import(&mut leaf, &share(&hub(), "a"));
    leaf.propose(&[scale("shop--at-a/till", 2)], "ada", at(NOW))
        .unwrap();
    leaf.propose(&[hold("other:1")], "ada", at(NOW))
        .unwrap_err();
    for text in [
        "svc/shop--at-a/till/hold",
        "svc/shop--at-a/till/hold/a",
        "svc/shop/till/hold",
    ] {
        assert_eq!(keys::Key::parse(text), None, "{text}");
    }
}

#[test]
fn an_automatic_rollback_stays_within_the_groups_and_a_users_ends_them() {
    let mut hub = hub();
    let proven = || Command::Proven {
        service: key("shop/till"),
    };
    let mut change = |commands: &[Command]| {
        hub.propose(commands, "ada", at(NOW)).unwrap();
        (
            images(&hub),
            hub.snapshot().services[&key("shop/till")].revision.clone(),
        )
    };
    let group = steer(None, RolloutChange::Group("node.labels.zone==a".to_owned()));
    change(&[proven(), deploy("shop/till", template("till:2")), group]);
    change(&[proven(), deploy("shop/till", template("till:3"))]);
    let (_, bad) = change(&[proven(), deploy("shop/till", template("till:bad"))]);
    let back = || RolloutChange::Rollback { reason: None };
    assert_eq!(change(&[steer(Some(bad), back())]).0, ["till:3", "till:1"]);
    assert_eq!(
        change(&[deploy("shop/till", template("till:4"))]).0,
        ["till:4", "till:1"]
    );
    assert_eq!(change(&[steer(None, back())]).0, ["till:1", "till:1"]);
    assert_eq!(
        change(&[deploy("shop/till", template("till:5"))]).0,
        ["till:5", "till:5"]
    );
}
