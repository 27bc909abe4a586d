//! What a deploy says about calls to other namespaces, and about new passwords for old data.

use super::objects::{after, decided};
use super::*;

fn notes(text: &str, snapshot: &Snapshot, about: &str) -> Vec<String> {
    let mut notes = decided(&read(text), snapshot).unwrap().notes;
    notes.retain(|note| note.contains(about));
    notes
}

fn caller(name: &str, container: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, namespace: shop, labels: {{app: {name}}}}}, \
         spec: {{containers: [{{name: m, image: m}}, {{name: s, image: m, {container}}}]}}}}\n"
    )
}

const ARGUMENT: &str = "args: ['--db=pg://db.shared.svc:5432']";
const CONFIG: &str = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: c, namespace: shop}, data: {a: 'host db.shared.svc.'}}\n";
const USER: &str = "envFrom: [{configMapRef: {name: c}}]";
const DB: &str = "{apiVersion: v1, kind: Pod, metadata: {name: pg, namespace: shared, labels: {app: db}}, spec: {containers: [{name: m, image: m}]}}\n---\n\
    {apiVersion: v1, kind: Service, metadata: {name: db}, spec: {selector: {app: db}, ports: [{port: 5432}]}}\n";

fn with_policy(ingress: &str) -> Snapshot {
    after(&format!(
        "{DB}---\n{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: n}}, \
         spec: {{podSelector: {{matchLabels: {{app: db}}}}, {ingress}}}}}\n"
    ))
}

#[test]
fn each_way_to_name_another_namespace_gets_one_note() {
    let alias = "---\n{apiVersion: v1, kind: Service, metadata: {name: data}, spec: {type: ExternalName, externalName: db.shared.svc.cluster.local}}\n";
    for text in [
        caller("web", ARGUMENT) + &caller("api", ARGUMENT),
        caller("web", "env: [{name: A, value: db-0.db.shared.svc}]"),
        caller("web", "env: [{name: A, value: '$(U)@db.shared.svc'}]"),
        caller("web", USER) + CONFIG,
        caller("web", "") + alias,
        caller("web", "") + CONFIG,
    ] {
        for (snapshot, why) in [
            (after(DB), "has no rule"),
            (Snapshot::default(), "not known"),
        ] {
            let notes = notes(&text, &snapshot, "'db' of the namespace 'shared'");
            assert!(
                notes.len() == 1 && notes[0].contains(why),
                "{text}{notes:?}"
            );
        }
    }
    for host in ["db.shop.svc", "db.shared.com", "kubernetes.default.svc"] {
        let text = caller("web", &format!("args: [{host}]"));
        assert!(
            notes(&text, &after(DB), "NetworkPolicy").is_empty(),
            "{host}"
        );
    }
}

#[test]
fn policy_of_the_note_ends_the_note() {
    let text = caller("web", ARGUMENT) + &caller("api", USER) + CONFIG;
    let note = notes(&text, &after(DB), "NetworkPolicy").remove(0);
    let advised = with_policy(note.split('`').nth(1).unwrap());
    assert!(notes(&text, &advised, "NetworkPolicy").is_empty());
    let only_web = with_policy(
        "ingress: [{from: [{namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}]}]",
    );
    let note = notes(&text, &only_web, "NetworkPolicy").remove(0);
    assert!(note.contains("by 'api', and") && !note.contains("podSelector"));
}

#[test]
fn new_secret_for_existing_data_gets_a_warning() {
    let warns = |text: &str, snapshot: &Snapshot| !notes(text, snapshot, "is new").is_empty();
    for (name, is_its_data) in [
        ("claim.data@db.0", true),
        ("data-db-0", true),
        ("claim.other", false),
        ("other/claim.data@db.0", false),
    ] {
        let mut snapshot = Snapshot::default();
        snapshot.volumes.push(volume(name, "n1"));
        assert_eq!(warns(SHOP, &snapshot), is_its_data, "{name}");
        snapshot.secrets = deployed(SHOP).secrets;
        assert!(!warns(SHOP, &snapshot), "{name}");
    }
}
