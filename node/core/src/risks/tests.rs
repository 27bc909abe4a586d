use std::sync::Arc;

use dunlin_state::model::{
    HttpRoute, HttpStep, PortSpec, Publication, Standby, VolumeId, VolumeMount, VolumeScope,
};

use super::*;
use crate::engine::controller::tests::test_cluster::key;

/// A cluster in which the volumes `data` and `older` have been written to.
#[derive(Default)]
struct Cluster {
    desired: Desired,
    removed: Vec<RemovedService>,
    history: Vec<HistoryEntry>,
}

impl Before for Cluster {
    fn desired(&self) -> &Desired {
        &self.desired
    }

    fn data(&self) -> Vec<HeldVolume> {
        let held = |name| HeldVolume {
            volume: VolumeId::new("default", name, None).unwrap(),
            generation: 1,
            used: true,
            since: 0,
            backup: None,
            given: None,
            succeeds: None,
            lineage: None,
            impediment: None,
            is_written: false,
        };
        ["data", "older"].map(held).into()
    }

    fn history(&self, _: &ServiceKey) -> Vec<HistoryEntry> {
        self.history.clone()
    }

    fn removed(&self) -> Vec<RemovedService> {
        self.removed.clone()
    }
}

impl Cluster {
    fn with(spec: ServiceSpec) -> Self {
        Self {
            desired: preview(&Desired::default(), &[deploy("db", spec)]).unwrap(),
            ..Self::default()
        }
    }

    /// The names of the risks, with `!` after those that stop the change.
    fn risks(&self, commands: &[Command]) -> String {
        let found = assess(self, commands, &Consent::default()).unwrap();
        let refused = found.refused.iter().map(|risk| risk.name() + "!");
        let accepted = found.accepted.iter().map(Risk::name);
        refused.chain(accepted).collect::<Vec<_>>().join(" ")
    }
}

fn deploy(name: &str, spec: ServiceSpec) -> Command {
    Command::Deploy {
        service: key(name),
        spec: Box::new(spec),
        replicas: None,
    }
}

/// `mounts` is like `data:/db other:/log:ro`.
fn database(mounts: &str) -> ServiceSpec {
    let mount = |text: &str| {
        let parts = Vec::from_iter(text.split(':'));
        VolumeMount {
            source: parts[0].to_owned(),
            target: parts[1].to_owned(),
            read_only: parts.contains(&"ro"),
            allow_empty: parts.contains(&"cache"),
            part_of: None,
            scope: if parts.contains(&"replica") {
                VolumeScope::Replica
            } else {
                VolumeScope::Node
            },
        }
    };
    let mut spec = ServiceSpec {
        image: "postgres".to_owned(),
        volumes: mounts.split_whitespace().map(mount).collect(),
        ..ServiceSpec::default()
    };
    spec.policy.project = Some("shop".to_owned());
    spec
}

#[test]
fn a_service_keeps_the_data_that_it_has_written() {
    for (old, new, expected) in [
        ("data:/db", "data:/db new:/log", ""),
        ("data:/db", "data:/db new:/db/files", "other-data:new!"),
        ("data:/db", "data:/db older:/db/files", ""),
        ("data:/db", "new:/db", "other-data:data!"),
        ("data:/db", "older:/db", "other-data:data!"),
        ("data:/db", "/srv/db:/db", "other-data:data!"),
        ("data:/db", "data:/db:replica", "other-data:data!"),
        ("data:/db", "", "other-data:data!"),
        (
            "data:/db older:/log",
            "older:/db data:/log",
            "other-data:data! other-data:older!",
        ),
        ("data:/db", "data:/elsewhere", "other-data:data!"),
        ("/srv/db:/db", "new:/db", "other-data:/srv/db!"),
        ("/srv/db:/db", "/mnt/db:/db", "other-data:/srv/db!"),
        ("/srv/db:/db", "older:/db", "other-data:/srv/db!"),
        ("/srv/db:/db", "", "other-data:/srv/db!"),
        ("unused:/db", "new:/db", ""),
        ("data:/db:ro", "new:/db:ro", ""),
        ("data:/db:cache", "new:/db:cache", ""),
    ] {
        assert_eq!(
            Cluster::with(database(old)).risks(&[deploy("db", database(new))]),
            expected,
            "{old} to {new}"
        );
    }
}

#[test]
fn a_renamed_workload_does_not_join_its_service_with_an_empty_volume() {
    let [old, new] = ["data:/db", "new:/db"].map(|mounts| {
        let mut spec = database(mounts);
        spec.traffic
            .endpoints
            .insert("kuma".to_owned(), Default::default());
        spec
    });
    assert_eq!(
        Cluster::with(old).risks(&[deploy("pg", new)]),
        "other-data:data!"
    );
}

#[test]
fn neither_a_new_name_nor_a_removal_hides_a_risk() {
    let (same, other) = (database("data:/db"), database("new:/db"));
    let (running, remove) = (Cluster::with(same.clone()), || Command::Remove {
        service: key("db"),
    });
    assert_eq!(running.risks(&[remove(), deploy("pg", same.clone())]), "");
    assert_eq!(
        running.risks(&[remove(), deploy("pg", other.clone())]),
        "other-data:data!"
    );
    assert_eq!(
        running.risks(&[deploy("pg", same.clone())]),
        "shared-data:data!"
    );
    assert_eq!(running.risks(&[deploy("pg", other.clone())]), "");

    let gone = RemovedService {
        service: key("db"),
        at: 1,
        spec: Arc::new(same.clone()),
        replicas: 1,
        running: true,
        is_unfinished: false,
        stamp: Default::default(),
        removal: None,
    };
    let removed = Cluster {
        removed: vec![gone],
        ..Cluster::default()
    };
    assert_eq!(removed.risks(&[deploy("db", same)]), "");
    assert_eq!(removed.risks(&[deploy("db", other)]), "other-data:data!");
}

#[test]
fn consent_covers_only_what_it_names() {
    let cluster = Cluster::with(database("data:/db older:/log"));
    for (accept, passes) in [
        ("", false),
        ("open-route,shared-data", false),
        ("other-data:data", false),
        ("other-data:", false),
        ("other-data:data, other-data:older", true),
        ("other-data", true),
    ] {
        let answer = check(
            &cluster,
            vec![deploy("db", database(""))],
            &Consent::default().and(accept, false),
        );
        assert_eq!(answer.unwrap().is_ok(), passes, "{accept}");
    }
}

#[test]
fn the_password_of_another_service_is_not_in_the_data_of_its_client() {
    for (host, warning) in [
        ("mysql:3306", ""),
        ("db", "changed-password:DB_PASSWORD!"),
        ("%", "changed-password:DB_PASSWORD!"),
    ] {
        let with = |password: &str| ServiceSpec {
            environment: [("DB_HOST", host), ("DB_PASSWORD", password)]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..database("data:/db")
        };
        let commands = [deploy("mysql", database("")), deploy("db", with("new"))];
        assert_eq!(
            Cluster::with(with("old")).risks(&commands),
            warning,
            "{host}"
        );
    }
}

#[test]
fn the_end_of_backups_before_updates_needs_consent() {
    let mut saved = database("data:/db");
    saved.policy.backup_before_update = true;
    let cluster = Cluster::with(saved.clone());
    assert_eq!(cluster.risks(&[deploy("db", saved)]), "");
    let unsaved = deploy("db", database("data:/db"));
    let commands = [unsaved];
    assert_eq!(
        cluster.risks(&commands),
        "fewer-copies:backup_before_update!"
    );
    let of_rollback = Consent::default().and(OF_ROLLBACKS, false);
    let answer = check(&cluster, commands.into(), &of_rollback);
    assert!(answer.unwrap().is_ok());
}

#[test]
fn a_new_password_and_ended_copies_need_consent_unless_their_update_has_failed() {
    let with = |password: &str, copies| {
        let mut spec = database("data:/db");
        spec.environment
            .insert("DB_PASSWORD".to_owned(), password.to_owned());
        spec.policy.standby.extend((copies > 0).then(|| {
            (
                "data".to_owned(),
                Standby {
                    copies,
                    ..Standby::default()
                },
            )
        }));
        spec
    };
    let cluster = Cluster::with(with("old", 1));
    for (spec, expected) in [
        (with("new", 1), "changed-password:DB_PASSWORD!"),
        (with("old", 0), "fewer-copies:data!"),
    ] {
        assert_eq!(cluster.risks(&[deploy("db", spec)]), expected);
    }

    let mut updated = Cluster::with(with("old", 0));
    updated.desired = preview(&updated.desired, &[deploy("db", with("new", 1))]).unwrap();
    let back = [deploy("db", with("old", 0))];
    assert_eq!(
        updated.risks(&back),
        "fewer-copies:data! changed-password:DB_PASSWORD!"
    );
    let db = updated.desired.services.get_mut(&key("db")).unwrap();
    Arc::make_mut(&mut db.rollout).reason = Some("slot 0 exited with code 1".to_owned());
    assert_eq!(updated.risks(&back), "");
    assert_eq!(
        updated.risks(&[deploy("db", with("third", 1))]),
        "changed-password:DB_PASSWORD!"
    );
}

#[test]
fn a_password_in_a_url_belongs_to_the_service_that_it_names() {
    for (host, expected) in [
        ("db", "changed-password:URL!"),
        ("web", ""),
        ("mail.example.org", ""),
    ] {
        let web = |password: &str| {
            let mut spec = database("");
            let url = format!("postgres://app:{password}@{host}/shop");
            spec.environment.insert("URL".to_owned(), url);
            deploy("web", spec)
        };
        let mut cluster = Cluster::with(database("data:/db"));
        cluster.desired = preview(&cluster.desired, &[web("old")]).unwrap();
        assert_eq!(cluster.risks(&[web("new")]), expected, "{host}");
    }
}

/// Words such as `127.0.0.1@5432:5432`, `allow=10.0.0.0/8` and `a.test/api`.
fn served(words: &str) -> ServiceSpec {
    let mut spec = database("");
    spec.ports.push(PortSpec {
        target: 80,
        ..PortSpec::default()
    });
    for word in words.split_whitespace() {
        if let Some(network) = word.strip_prefix("allow=") {
            spec.traffic.allow.push(network.parse().unwrap());
        } else if let Some(network) = word.strip_prefix("deny=") {
            spec.traffic.deny.push(network.parse().unwrap());
        } else if let Some((address, ports)) = word.split_once('@') {
            let (port, target) = ports.split_once(':').unwrap();
            let target = target.parse().unwrap();
            let place = Publication {
                port: port.parse().unwrap(),
                host_ip: (!address.is_empty()).then(|| address.to_owned()),
            };
            match spec.ports.iter_mut().find(|one| one.target == target) {
                Some(known) => known.also.push(place),
                None => spec.ports.push(PortSpec {
                    target,
                    published: Some(place.port),
                    host_ip: place.host_ip,
                    ..PortSpec::default()
                }),
            }
        } else {
            let (host, path) = word.split_at(word.find('/').unwrap_or(word.len()));
            spec.traffic.http.push(HttpRoute {
                host: host.to_owned(),
                path: path.to_owned(),
                port: Some(80),
                ..HttpRoute::default()
            });
        }
    }
    spec
}

fn check_ways_in(cases: &[(&str, &str, &str)]) {
    for (old, new, expected) in cases {
        let risks = Cluster::with(served(old)).risks(&[deploy("db", served(new))]);
        assert_eq!(risks, *expected, "{old} to {new}");
    }
}

#[test]
fn a_published_port_does_not_widen() {
    let wider = "open-route:db!";
    check_ways_in(&[
        ("127.0.0.1@1:5", "@1:5", "open-route:db:1!"),
        ("127.0.0.1@1:5", "@1:6", "open-route:db:1!"),
        ("127.0.0.1@1:5", "127.0.0.1@1:5 @2:5", "open-route:db:2!"),
        ("127.0.0.1@1:5", "10.0.0.1@1:5", "open-route:db:1!"),
        ("10.0.0.1@1:5", "0.0.0.0@1:5", "open-route:db:1!"),
        ("10.0.0.1@1:5", "10.0.0.2@1:5", ""),
        ("@1:5", "127.0.0.1@1:5", ""),
        ("", "@1:5", ""),
        ("@1:5 allow=10.0.0.0/8", "@1:5", wider),
        ("@1:5 allow=10.0.0.0/16", "@1:5 allow=10.0.0.0/8", wider),
        ("@1:5 allow=10.0.0.0/8", "@1:5 allow=10.0.0.0/16", ""),
        ("@1:5 allow=10.0.0.0/8", "127.0.0.1@1:5", ""),
        ("a.test deny=10.0.0.0/8", "a.test", wider),
        ("@1:5 deny=10.0.0.0/8", "@1:5 allow=192.0.2.0/24", ""),
    ]);
}

#[test]
fn a_port_or_route_does_not_end_without_a_replacement() {
    let closed = "closed-route:db!";
    check_ways_in(&[
        ("@1:5", "", closed),
        ("@1:5 @2:6", "@2:6", closed),
        ("a.test b.test", "a.test", closed),
        ("@1:5", "@2:5", ""),
        ("@1:5", "a.test", ""),
        ("a.test a.test/api", "a.test", ""),
    ]);
    let cluster = Cluster::with(served("@1:5"));
    let proxy = ServiceSpec {
        image: "proxy".to_owned(),
        ..served("@1:5")
    };
    let handed_over = [deploy("db", served("")), deploy("proxy", proxy)];
    assert_eq!(cluster.risks(&handed_over), "");
    let both = [
        deploy("db", served("a.test")),
        deploy("web", served("@1:5")),
    ];
    let cluster = Cluster {
        desired: preview(&Desired::default(), &both).unwrap(),
        ..Cluster::default()
    };
    let beside_a_move = [deploy("db", served("")), deploy("web", served("@2:5"))];
    assert_eq!(cluster.risks(&beside_a_move), closed);
}

#[test]
fn requests_keep_their_login_on_whichever_route_takes_them() {
    // `+` marks a route with a login.
    let site = |routes: &str| {
        let mut spec = ServiceSpec::default();
        spec.traffic
            .http
            .extend(routes.split_whitespace().map(|text| {
                let (host, path) = text.trim_end_matches('+').split_at(1);
                HttpRoute {
                    host: host.to_owned(),
                    path: path.to_owned(),
                    steps: Vec::from_iter(text.ends_with('+').then_some(HttpStep::Unknown)),
                    ..HttpRoute::default()
                }
            }));
        spec
    };
    for (old, new, is_opened) in [
        ("a+", "a", true),
        ("a+", "b", true),
        ("a a/admin+", "a", true),
        ("a+", "a a/admin+", true),
        ("a+", "b+", false),
        ("a+", "", false),
        ("a+ b", "b", false),
        ("a", "a+", false),
        ("a+ a/admin+", "a+", false),
    ] {
        assert_eq!(
            !routes::risks(&key("web"), &site(old), &site(new)).is_empty(),
            is_opened,
            "{old} to {new}"
        );
    }
}

#[test]
fn another_service_cannot_open_a_route() {
    let site = |image: &str, path: &str, steps| {
        let mut spec = ServiceSpec {
            image: image.to_owned(),
            ..database("")
        };
        spec.traffic.http = vec![HttpRoute {
            host: "a.test".to_owned(),
            path: path.to_owned(),
            steps,
            ..HttpRoute::default()
        }];
        spec
    };
    let only = |range: &str| {
        vec![HttpStep::AllowClients {
            networks: vec![range.parse().unwrap()],
        }]
    };
    let cluster = Cluster::with(site("old", "", only("192.0.2.0/24")));
    for (path, steps, expected) in [
        ("", vec![], "open-route:a.test!"),
        ("", only("0.0.0.0/0"), "open-route:a.test!"),
        ("/public", vec![], "open-route:a.test!"),
        ("", only("10.0.0.0/8"), ""),
    ] {
        assert_eq!(
            cluster.risks(&[deploy("web", site("new", path, steps))]),
            expected
        );
    }
}

#[test]
fn a_second_database_server_is_refused_whatever_its_arguments() {
    let spec = database("data:/var/lib/postgresql/data");
    for (command, expected) in [("-cfsync=off", "shared-data:data!"), ("pg_basebackup", "")] {
        let mut second = ServiceSpec {
            command: vec![command.to_owned()],
            ..spec.clone()
        };
        second.policy.project = None;
        assert_eq!(
            Cluster::with(spec.clone()).risks(&[deploy("pg", second)]),
            expected
        );
    }
}

#[test]
fn a_second_copy_of_a_project_does_not_write_to_the_folders_of_the_first() {
    let spec = |project: &str, image: &str, mounts: &str, node: &str| {
        let mut spec = database(mounts);
        (spec.image, spec.policy.project) = (image.to_owned(), Some(project.to_owned()));
        spec.placement.constraints = vec![format!("node.hostname == {node}").parse().unwrap()];
        spec
    };
    let (rows, refused) = ("/srv/a:/var/lib/postgresql/data", "shared-data:/srv/a!");
    for (image, first, second, node, expected) in [
        ("postgres", rows, rows, "n1", refused),
        ("postgres", rows, rows, "n2", ""),
        ("wiki", "/srv/a:/data", "/srv/a:/data", "n1", refused),
        ("wiki", "/srv/a:/data", "/srv/b:/data", "n1", ""),
        ("wiki", "/srv/a:/data", "/srv/a:/data:ro", "n1", ""),
        (
            "wiki",
            "/srv/a:/data /media:/media",
            "/srv/b:/data /media:/media",
            "n1",
            "",
        ),
    ] {
        let cluster = Cluster::with(spec("shop", image, first, "n1"));
        let copy = deploy("copy", spec("staging", image, second, node));
        assert_eq!(cluster.risks(&[copy]), expected, "{second} on {node}");
    }
}

#[test]
fn a_successor_without_a_file_names_the_writers_that_its_node_knows() {
    let spec = database("data:/db");
    let mut cluster = Cluster::with(spec.clone());
    assert_eq!(co_writers(&cluster, &key("pg"), &spec), None);
    cluster.removed.push(RemovedService {
        service: key("old"),
        at: 1,
        spec: Arc::new(spec.clone()),
        replicas: 1,
        running: true,
        is_unfinished: false,
        stamp: Default::default(),
        removal: None,
    });
    assert_eq!(
        co_writers(&cluster, &key("pg"), &spec).unwrap(),
        ["db", "pg"]
    );
    assert_eq!(co_writers(&cluster, &key("db"), &spec), None);
    assert_eq!(co_writers(&cluster, &key("pg"), &database("new:/db")), None);
}

#[test]
fn a_changed_middleware_names_the_routes_that_keep_the_old_one() {
    let labelled = |label: &str, value: &str| ServiceSpec {
        labels: [(format!("traefik.http.{label}"), value.to_owned())].into(),
        ..database("")
    };
    let owner = |users| labelled("middlewares.login.basicauth.users", users);
    let mut cluster = Cluster::with(owner("ann,bob"));
    assert_eq!(cluster.risks(&[deploy("db", owner("ann"))]), "");
    let mut user = labelled("routers.web.middlewares", "other, login@docker");
    user.traffic.http.push(HttpRoute {
        steps: vec![HttpStep::Unknown],
        ..HttpRoute::default()
    });
    let user = Service {
        spec: Arc::new(user),
        ..cluster.desired.services[&key("db")].clone()
    };
    cluster.desired.services.insert(key("web"), user);
    assert_eq!(
        cluster.risks(&[deploy("db", owner("ann"))]),
        "unenforced:login!"
    );
    assert_eq!(cluster.risks(&[deploy("db", owner("ann,bob"))]), "");
}

fn with_rules(traffic: &str) -> ServiceSpec {
    ServiceSpec {
        traffic: serde_json::from_str(traffic).unwrap(),
        ..database("")
    }
}

#[test]
fn a_service_loses_its_rules_only_with_consent() {
    let cluster = Cluster::with(with_rules(r#"{"callers": ["web"], "egress": []}"#));
    for (new, expected) in [
        (r#"{"callers": [], "egress": ["public"]}"#, ""),
        (r#"{"callers": ["web"]}"#, "open-route:db!"),
        (r#"{"egress": []}"#, "open-route:db!"),
    ] {
        assert_eq!(cluster.risks(&[deploy("db", with_rules(new))]), expected);
    }
}

#[test]
fn rules_that_could_not_hold_are_refused() {
    use dunlin_state::desired::{Setting, TrustCommand};
    use dunlin_state::model::NamespaceRights;

    let ceiling = r#"{"rules": {"max_callers": ["*"], "max_egress": ["public:443"], "max_bandwidth": {"in": 50000}}}"#;
    let rights: NamespaceRights = serde_json::from_str(ceiling).unwrap();
    let setting = Setting::Namespace("default".into(), rights.into());
    let process = |traffic| ServiceSpec {
        image: String::new(),
        command: vec!["sleep".into()],
        ..with_rules(traffic)
    };
    let refusal = |cluster: &Cluster, command| {
        let assessed = assess(cluster, &[command], &Consent::default());
        assessed
            .err()
            .map(|why| why.to_string())
            .unwrap_or_default()
    };
    let mut cluster = Cluster::with(process("{}"));
    let set = Command::Trust(TrustCommand::Set(setting.clone()));
    assert!(refusal(&cluster, set).contains("default/db uses the network of its host"));
    let own = deploy("new", process(r#"{"egress": []}"#));
    assert!(refusal(&cluster, own).contains("its rules"));
    Arc::make_mut(&mut cluster.desired.trust).settings = [setting].into_iter().collect();
    assert!(refusal(&cluster, deploy("new", process("{}"))).contains("its namespace's rules"));
    for (traffic, flag) in [
        (r#"{"callers": ["web:80", "default/api"]}"#, ""),
        (r#"{"callers": ["blog/web"]}"#, "--max-callers"),
        (r#"{"egress": ["a.org", "0.0.0.0/0:443"]}"#, ""),
        (r#"{"egress": ["10.1.0.0/16"]}"#, "--max-egress"),
        (r#"{"egress": ["a.org:80"]}"#, "--max-egress"),
        (r#"{"bandwidth": {"in": 50000, "out": 90000}}"#, ""),
        (r#"{"bandwidth": {"in": 50001}}"#, "--max-bandwidth"),
        (r#"{"bandwidth": {"out": 1}}"#, "from 16kbit"),
    ] {
        let why = refusal(&cluster, deploy("new", with_rules(traffic)));
        assert!(
            why.contains(flag) && why.is_empty() == flag.is_empty(),
            "{traffic}: {why}"
        );
    }
}

#[test]
fn egress_to_a_name_of_extra_hosts_is_refused() {
    let cluster = Cluster::with(database(""));
    let refusal = |traffic| {
        let spec = ServiceSpec {
            container: serde_json::from_str(r#"{"extra_hosts": ["api.test=192.0.2.1"]}"#).unwrap(),
            ..with_rules(traffic)
        };
        let assessed = assess(&cluster, &[deploy("new", spec)], &Consent::default());
        assessed.is_err_and(|why| why.to_string().contains("list the address"))
    };
    assert!(refusal(r#"{"egress": ["api.test:80"]}"#));
    assert!(!refusal(r#"{"egress": ["192.0.2.1:80"]}"#));
}

#[test]
fn a_service_keeps_the_data_of_a_driver_although_no_node_reports_it() {
    let mut driven = database("nas:/db:cache");
    driven.runtime = dunlin_state::model::RuntimeKind::Docker;
    let options = serde_json::json!({"volume_drivers": {"nas": {"driver": "rclone"}}});
    driven.container = serde_json::from_value(options).unwrap();
    driven.placement.constraints.extend(
        driven
            .container
            .iter()
            .flat_map(|options| options.constraints()),
    );
    let cluster = Cluster::with(driven.clone());
    assert_eq!(cluster.risks(&[deploy("db", driven.clone())]), "");
    let options = serde_json::json!({"volume_drivers": {"nas": {"driver": "rclone", "options": {"size": "9"}}}});
    driven.container = serde_json::from_value(options).unwrap();
    assert_eq!(cluster.risks(&[deploy("db", driven)]), "other-data:nas!");
    assert_eq!(
        cluster.risks(&[deploy("db", database("nas:/db"))]),
        "other-data:nas!"
    );
}

#[test]
fn a_renamed_service_is_known_by_the_variables_that_a_rollback_has_undone() {
    let version = |name: &str| {
        let mut spec = database("data:/db");
        spec.environment.insert("VERSION".into(), name.into());
        spec
    };
    let mut cluster = Cluster::with(version("2"));
    let renamed = [deploy("sql", version("3"))];
    assert_eq!(cluster.risks(&renamed), "");
    cluster.history.push(HistoryEntry {
        aspect: dunlin_state::desired::Aspect::Spec,
        counter: 1,
        time: 0,
        author: String::new(),
        summary: String::new(),
        value: serde_json::to_value(version("3")).ok(),
        current: false,
        lost: false,
    });
    assert_eq!(cluster.risks(&renamed), "shared-data:data!");
}
