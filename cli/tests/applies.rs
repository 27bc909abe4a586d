//! Applies of single objects at the same time, on both sides of a partition, and after a rollback.

use std::fs;

use crate::daemon::{Daemon, Said, until};

/// A workload without replicas, whose image needs no registry.
fn workload(name: &str, version: &str) -> String {
    let image = format!("example.invalid/m@sha256:{}", "0".repeat(64));
    format!(
        "---\n{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}}}, spec: {{replicas: 0, template: {{metadata: {{labels: {{app: {name}}}}}, \
         spec: {{containers: [{{name: m, image: '{image}', env: [{{name: V, value: {version}}}], ports: [{{containerPort: 80}}]}}]}}}}}}}}\n"
    )
}

fn service(name: &str, app: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Service, metadata: {{name: {name}}}, spec: {{selector: {{app: {app}}}, ports: [{{port: 80}}]}}}}\n"
    )
}

fn policy(ingress: &str) -> String {
    format!(
        "---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: only}}, spec: {{podSelector: {{}}, policyTypes: [Ingress], ingress: [{ingress}]}}}}\n"
    )
}

fn apply(node: &Daemon, text: &str) -> Said {
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().join("app.yaml").display().to_string();
    fs::write(&path, text).expect("a file");
    node.ask(&["apply", "-d", "-p", "app", "-f", &path])
}

fn exported(node: &Daemon) -> (String, Said) {
    let folder = tempfile::tempdir().expect("a directory");
    let said = node.ask(&[
        "project",
        "export",
        "app",
        &folder.path().display().to_string(),
    ]);
    let said = said.expect(0, &[]);
    (
        fs::read_to_string(folder.path().join("app.yaml")).expect("the file"),
        said,
    )
}

fn spec(node: &Daemon, name: &str) -> String {
    node.ask(&["inspect", "--json", name]).expect(0, &[]).text
}

fn is_concurrent(node: &Daemon) -> bool {
    node.ask(&["status", "--json"])
        .text
        .contains("concurrent-change")
}

fn pair() -> [Daemon; 2] {
    let first = Daemon::start("n1", &[]);
    let second = Daemon::start("n2", &["--join", &first.ticket_for("admin")]);
    until("the nodes know each other", || {
        first.sees(2) && second.sees(2)
    });
    apply(&first, &workload("web", "one")).expect(0, &[]);
    until("both have the project", || {
        second.ask(&["inspect", "web"]).code == Some(0)
    });
    [first, second]
}

/// Applies one text on each node while the other is stopped.
fn apart([first, second]: &mut [Daemon; 2], texts: [&str; 2]) {
    second.stop();
    apply(first, texts[0]).expect(0, &[]);
    first.restart(
        |_| {
            second.restart(|_| {}, &[]);
            apply(second, texts[1]).expect(0, &[]);
        },
        &[],
    );
    until("the nodes meet", || first.sees(2) && second.sees(2));
}

fn apply_together(nodes: &[Daemon], texts: &[String]) {
    std::thread::scope(|scope| {
        for (node, text) in nodes.iter().cycle().zip(texts) {
            scope.spawn(move || apply(node, text).expect(0, &[]));
        }
    });
}

/// Services of `web`, a policy, and a further workload.
fn many() -> Vec<String> {
    let services = (0..5).map(|number| service(&format!("name{number}"), "web"));
    services
        .chain([policy(""), workload("api", "one")])
        .collect()
}

fn has_many(node: &Daemon) -> bool {
    let (stored, web) = (exported(node).0, spec(node, "web"));
    many().iter().all(|object| stored.contains(object))
        && (0..5).all(|number| web.contains(&format!("name{number}")))
        && web.contains("\"callers\"")
        && spec(node, "api").contains("\"callers\"")
}

#[test]
fn applies_at_the_same_time_on_one_node_are_all_in_force() {
    let nodes = [Daemon::start("n1", &[])];
    apply(&nodes[0], &workload("web", "one")).expect(0, &[]);
    apply_together(&nodes, &many());
    assert!(has_many(&nodes[0]));
}

#[test]
fn applies_at_the_same_time_on_two_nodes_are_merged() {
    let nodes = pair();
    apply_together(&nodes, &many());
    for node in &nodes {
        until("all objects are in force", || {
            has_many(node) && !is_concurrent(node)
        });
    }
}

#[test]
fn objects_of_both_sides_of_a_partition_are_merged() {
    let mut nodes = pair();
    // Large enough for several secrets.
    let noise = (0..2_500u32).map(|line| {
        format!(
            "# {}\n",
            dunlin_state::model::ContentId::of(&line.to_le_bytes())
        )
    });
    let closing = policy("") + &workload("web", "two") + &String::from_iter(noise);
    apart(
        &mut nodes,
        [
            &closing,
            &(service("shop", "web") + &workload("api", "one")),
        ],
    );
    for node in &nodes {
        until("the objects are in force", || {
            let web = spec(node, "web");
            ["\"callers\"", "\"shop\"", "\"two\""]
                .iter()
                .all(|part| web.contains(part))
                && !is_concurrent(node)
        });
        assert!(spec(node, "api").contains("\"callers\""));
        let stored = exported(node).0;
        assert!(stored.contains(&policy("")) && stored.contains(&service("shop", "web")));
    }
}

#[test]
fn two_versions_of_a_policy_wait_for_a_user_with_the_tighter_in_force() {
    let mut nodes = pair();
    let wider = policy("{from: [{podSelector: {}}]}");
    apart(
        &mut nodes,
        [&policy(""), &(wider + &service("shop", "web"))],
    );
    for node in &nodes {
        until("the status shows it", || is_concurrent(node));
        assert!(spec(node, "web").contains("\"callers\": []"));
    }
    assert!(
        nodes[0]
            .ask(&["status"])
            .text
            .contains("dunlin project export")
    );
    assert_eq!(exported(&nodes[0]).0.matches("NetworkPolicy").count(), 2);
    apply(&nodes[0], &service("other", "web"))
        .expect(2, &["NetworkPolicy/only was applied differently"]);
    apply(&nodes[0], &policy("")).expect(0, &[]);
    until("it is settled", || !nodes.iter().any(is_concurrent));
    assert!(spec(&nodes[1], "web").contains("\"shop\""));
}

#[test]
fn undo_keeps_the_other_objects_and_allows_more() {
    let node = Daemon::start("n1", &[]);
    for text in [
        workload("web", "one"),
        workload("web", "two"),
        workload("api", "one"),
    ] {
        apply(&node, &text).expect(0, &[]);
    }
    // More than the versions that a project keeps.
    let later = Vec::from_iter((0..7).map(|number| service(&format!("later{number}"), "none")));
    for text in &later {
        apply(&node, text).expect(0, &[]);
    }
    node.ask(&["rollout", "undo", "-d", "deploy/web"])
        .expect(0, &[]);
    let (stored, said) = exported(&node);
    for object in later
        .iter()
        .chain(&[workload("web", "one"), workload("api", "one")])
    {
        assert!(stored.contains(object), "{stored}");
    }
    assert!(!said.text.contains("has changed"), "{}", said.text);
    apply(&node, &(policy("") + &service("shop", "web"))).expect(0, &[]);
    let web = spec(&node, "web");
    assert!(
        web.contains("\"callers\"") && web.contains("\"shop\""),
        "{web}"
    );
    assert!(exported(&node).0.contains(&workload("web", "one")));
}

#[test]
fn stored_kinds_are_listed_and_deleted_by_name() {
    let node = Daemon::start("n1", &[]);
    let middleware = "---\n{apiVersion: traefik.io/v1alpha1, kind: Middleware, metadata: {name: lan}, spec: {ipAllowList: {sourceRange: [10.0.0.0/8]}}}\n";
    let objects = [
        &workload("web", "one"),
        &policy(""),
        &service("waiting", "none"),
        middleware,
    ];
    apply(&node, &objects.concat()).expect(0, &["until an Ingress uses"]);
    node.ask(&["ls"]).expect(0, &["app "]);
    node.ask(&["get", "svc"]).expect(0, &["waiting"]);
    node.ask(&["describe", "netpol", "only"])
        .expect(0, &["policyTypes"]);
    for (kind, name) in [("networkpolicies", "only"), ("middleware", "lan")] {
        node.ask(&["get", kind]).expect(0, &[name, "app"]);
        node.ask(&["delete", "-d", kind, name])
            .expect(0, &["removed"]);
        node.ask(&["get", kind, name]).expect(2, &["no stored"]);
    }
    assert!(!spec(&node, "web").contains("\"callers\""));
    node.ask(&["delete", "pod", "web"]).expect(2, &["web-0"]);
}

fn ingress(annotations: &str) -> String {
    format!(
        "---\n{{apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {{name: web, annotations: {{{annotations}}}}}, spec: {{rules: [{{host: web.test, \
         http: {{paths: [{{path: /, pathType: Prefix, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}}}]}}}}\n"
    )
}

#[test]
fn an_undo_on_the_other_side_opens_no_route() {
    let [mut first, mut second] = pair();
    let open = workload("web", "two") + &service("web", "web") + &ingress("");
    apply(&first, &open).expect(0, &[]);
    until("both have the route", || {
        spec(&second, "web").contains("web.test")
    });
    let closed = ingress("nginx.ingress.kubernetes.io/whitelist-source-range: 192.0.2.0/24");
    second.stop();
    apply(&first, &closed).expect(0, &[]);
    first.restart(
        |_| {
            second.restart(|_| {}, &[]);
            // Many writes, so that this side wins.
            for number in 0..20 {
                second
                    .ask(&["label", "n2", &format!("round={number}")])
                    .expect(0, &[]);
            }
            second
                .ask(&["rollout", "undo", "-d", "deploy/web"])
                .expect(0, &[]);
        },
        &[],
    );
    until("the status shows the conflict", || is_concurrent(&second));
    assert!(!spec(&second, "web").contains("web.test"));
    until("an apply settles it", || {
        apply(&second, &closed).code == Some(0) && !is_concurrent(&second)
    });
    assert!(spec(&second, "web").contains("192.0.2.0/24"));
}

#[test]
fn a_deleted_workload_does_not_come_back_past_a_newer_policy() {
    let node = Daemon::start("n1", &[]);
    apply(&node, &(workload("web", "one") + &workload("api", "one"))).expect(0, &[]);
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().join("web.yaml").display().to_string();
    fs::write(&path, workload("web", "one")).expect("a file");
    node.ask(&["delete", "-p", "app", "-f", &path])
        .expect(0, &[]);
    node.ask(&["rollback", "-d", "web"]).expect(0, &[]);
    node.ask(&["delete", "deploy", "api"]).expect(0, &[]);
    apply(&node, &policy("")).expect(0, &[]);
    node.ask(&["rollback", "-d", "api"])
        .expect(6, &["have changed since"]);
}

#[test]
fn the_rollback_of_a_compose_project_keeps_its_rules() {
    let node = Daemon::start("n1", &[]);
    let image = format!("example.invalid/m@sha256:{}", "0".repeat(64));
    for (version, egress) in [("one", "192.0.2.0/24"), ("two", "192.0.2.7")] {
        let web = format!(
            "image: '{image}', scale: 0, environment: [V={version}], x-dunlin: {{egress: [{egress}]}}"
        );
        node.deploy(&format!("services: {{web: {{{web}}}}}"), &["-d"])
            .expect(0, &[]);
    }
    node.ask(&["project", "rollback", "-d", "default/p"])
        .expect(0, &["keeps its present callers"]);
    let web = spec(&node, "web");
    assert!(
        web.contains("192.0.2.7") && web.contains("\"one\""),
        "{web}"
    );
}

/// A database as a chart renders it, with a new password each time.
fn chart(password: &str) -> String {
    let image = format!("example.invalid/m@sha256:{}", "0".repeat(64));
    format!(
        "---\n{{apiVersion: v1, kind: Secret, metadata: {{name: keys}}, stringData: {{password: {password}}}}}\n\
         ---\n{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {{name: rows}}, spec: {{}}}}\n\
         ---\n{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: db}}, spec: {{replicas: 0, template: {{metadata: {{labels: {{app: db}}}}, \
         spec: {{volumes: [{{name: rows, persistentVolumeClaim: {{claimName: rows}}}}], containers: [{{name: m, image: '{image}', \
         envFrom: [{{secretRef: {{name: keys}}}}], volumeMounts: [{{name: rows, mountPath: /rows}}]}}]}}}}}}}}\n"
    )
}

/// A plan with another password than the stored one is refused.
fn has_password(node: &Daemon, password: &str) -> bool {
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().join("app.yaml").display().to_string();
    fs::write(&path, chart(password)).expect("a file");
    node.ask(&["plan", "-p", "app", "-f", &path]).code == Some(0)
}

fn asks_for_a_choice(node: &Daemon) -> bool {
    let status = node.ask(&["status", "--json"]);
    status.text.contains("secret choose default/keys")
}

#[test]
fn a_user_chooses_between_the_passwords_of_both_sides_of_a_partition() {
    for side in ["current", "other"] {
        let mut nodes = pair();
        apart(&mut nodes, [&chart("first"), &chart("second")]);
        for node in &nodes {
            until("the status shows it", || asks_for_a_choice(node));
        }
        let in_force = |node: &Daemon| ["first", "second"].map(|one| has_password(node, one));
        until("both have the winner's key", || {
            let [first, second] = in_force(&nodes[0]);
            first != second && in_force(&nodes[1]) == [first, second]
        });
        let wanted = in_force(&nodes[0]).map(|has| has == (side == "current"));
        let choose = ["secret", "choose", "keys", side];
        nodes[0].ask(&choose).expect(0, &[]);
        for node in &nodes {
            until("the chosen value is in force", || {
                in_force(node) == wanted && !asks_for_a_choice(node)
            });
        }
        let again = nodes[1].ask(&choose);
        assert!(again.code != Some(0) && again.text.contains("nothing to choose"));
    }
}

#[test]
fn the_same_password_on_both_sides_of_a_partition_needs_no_choice() {
    let mut nodes = pair();
    let sides = [("one", "web"), ("two", "api")];
    let sides =
        sides.map(|(name, app)| chart("same") + &service(name, app) + &workload(app, "one"));
    apart(&mut nodes, [&sides[0], &sides[1]]);
    for node in &nodes {
        until("the sides are merged", || {
            let stored = exported(node).0;
            stored.contains("name: one") && stored.contains("name: two") && !is_concurrent(node)
        });
        until("it has the key", || has_password(node, "same"));
    }
}

#[test]
fn get_lists_one_kind_and_events_one_namespace() {
    let node = Daemon::start("n1", &[]);
    let named = workload("named", "one").replace("{containers", "{hostname: named, containers");
    let set = workload("rows", "one").replace("Deployment", "StatefulSet");
    let job = workload("seed", "one")
        .replace("apps/v1, kind: Deployment", "batch/v1, kind: Job")
        .replace("replicas: 0", "suspend: true");
    apply(&node, &(workload("web", "one") + &named + &set + &job)).expect(0, &[]);
    let listed = |words: &[&str]| {
        let text = node.ask(words).expect(0, &[]).text;
        let names = ["named", "rows", "seed", "web"].into_iter();
        Vec::from_iter(names.filter(|name| text.contains(name))).join(" ")
    };
    assert_eq!(listed(&["get", "deploy"]), "named web");
    assert_eq!(listed(&["get", "deploy", "-l", "app!=named"]), "web");
    assert_eq!(listed(&["get", "sts"]), "rows");
    assert_eq!(listed(&["get", "daemonsets"]), "");
    assert_eq!(listed(&["get", "all"]), "named rows seed web");
    // The host name makes it look like a lone Pod.
    node.ask(&["delete", "pod", "named"]).expect(2, &[]);

    until("the deploy is an event", || {
        !listed(&["-n", "default", "events"]).is_empty()
    });
    assert_eq!(listed(&["-n", "shop", "events"]), "");
    node.ask(&["logs", "--previous", "deploy/web"])
        .expect(0, &["prints the present log too"]);
}
