//! What a project keeps between deploys: its objects, the keys of its Secrets, and earlier contents of its configs.

use std::fs;

use dunlin_api::ItemRequest;
use dunlin_api::client::Client;
use dunlin_state::model::{ContentId, ItemKind};

use crate::daemon::{Daemon, Said, until};

fn run(node: &Daemon, words: &[&str], text: &str) -> Said {
    let folder = tempfile::tempdir().expect("a directory");
    let path = folder.path().join("app.yaml").display().to_string();
    fs::write(&path, text).expect("a file");
    node.ask(&[words, &["-p", "app", "-f", &path]].concat())
}

fn client(node: &Daemon) -> Client {
    Client::from_host(&node.host()).expect("an address")
}

fn exported(node: &Daemon, project: &str) -> String {
    let folder = tempfile::tempdir().expect("a directory");
    node.ask(&[
        "project",
        "export",
        project,
        &folder.path().display().to_string(),
    ])
    .expect(0, &[]);
    fs::read_to_string(folder.path().join("app.yaml")).expect("the file")
}

async fn config(node: &Daemon, name: &str) -> ContentId {
    let all = client(node)
        .items(ItemKind::Config, &Default::default())
        .await
        .expect("a list");
    all.into_iter()
        .find(|item| item.name.name().ends_with(name))
        .expect(name)
        .content
}

fn compose(content: &str, users: &[&str]) -> String {
    let services = users.iter().map(|name| format!("  {name}: {{command: [x], configs: [conf], deploy: {{replicas: 0}}, x-dunlin: {{runtime: process}}}}\n"));
    format!(
        "services:\n{}configs: {{conf: {{content: {content}}}}}\n",
        String::from_iter(services)
    )
}

#[tokio::test]
async fn rollback_restores_a_config_with_its_last_user() {
    let node = Daemon::start("n1", &[]);
    for content in ["good", "typo"] {
        run(&node, &["deploy", "-d"], &compose(content, &["web", "api"])).expect(0, &[]);
    }
    node.ask(&["rollback", "-d", "web"])
        .expect(0, &["app/api uses it too", "project rollback"]);
    assert_eq!(config(&node, "conf").await, ContentId::of(b"typo"));
    node.ask(&["rollout", "undo", "-d", "deploy/api"])
        .expect(0, &["earlier content"]);
    assert_eq!(config(&node, "conf").await, ContentId::of(b"good"));
    node.ask(&["project", "rollback", "-d", "app"])
        .expect(0, &[]);
    assert!(exported(&node, "app").contains("good"));
}

#[test]
fn large_files_are_stored_and_rolled_back() {
    let node = Daemon::start("n1", &[]);
    let noise = String::from_iter((0..1_500u32).map(|line| {
        format!(
            "# {}\n",
            ContentId::of(&line.to_le_bytes()).to_string().repeat(2)
                + &ContentId::of(&line.to_be_bytes()).to_string()
        )
    }));
    let large = |content| compose(content, &["web"]) + &noise;
    for content in ["one", "two"] {
        run(&node, &["deploy", "-d"], &large(content)).expect(0, &[]);
    }
    node.ask(&["secret", "inspect", "app/compose.app.part1"])
        .expect(0, &[]);
    assert!(exported(&node, "app") == large("two"));
    node.ask(&["project", "rollback", "-d", "app"])
        .expect(0, &[]);
    node.ask(&["down", "app"]).expect(0, &[]);
    node.ask(&["rollback", "-d", "app"]).expect(0, &[]);
    assert!(exported(&node, "app") == large("one"));
}

#[tokio::test]
async fn kept_secret_gains_a_key() {
    let node = Daemon::start("n1", &[]);
    let apply = |flag: &[&str], keys: &str| {
        run(
            &node,
            &[&["apply"], flag].concat(),
            &format!(
                "apiVersion: v1\nkind: Secret\nmetadata: {{name: db}}\nstringData: {{{keys}}}\n"
            ),
        )
    };
    let holds = async |value: &str| {
        let request = ItemRequest {
            value: data_encoding::BASE64.encode(value.as_bytes()),
            labels: None,
            existing: None,
        };
        !client(&node)
            .plan_secret(&"db".parse().expect("a name"), &request)
            .await
            .expect("an answer")
            .changed
    };
    apply(&[], "password: first").expect(0, &[]);
    assert!(
        !apply(&[], "password: first, user: u")
            .expect(0, &[])
            .text
            .contains("replace")
    );
    apply(&["--keep-secrets"], "password: second, token: t").expect(0, &["stored values stay"]);
    assert!(holds(r#"{"password":"first","token":"t","user":"u"}"#).await);
    apply(&[], "password: third").expect(0, &["new values replace"]);
    assert!(holds(r#"{"password":"third"}"#).await);
}

#[test]
fn objects_wait_for_their_workload_and_can_be_deleted() {
    let node = Daemon::start("n1", &[]);
    let service = |name| {
        format!(
            "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{selector: {{app: web}}, ports: [{{port: 80}}]}}\n"
        )
    };
    run(&node, &["apply"], &service("one")).expect(0, &["selects no"]);
    run(&node, &["apply"], &service("two")).expect(0, &["keeps Service/one"]);
    node.ask(&["delete", "svc", "one"])
        .expect(0, &["removed Service one"]);
    node.ask(&["delete", "svc", "one"])
        .expect(2, &["no stored Service"]);
    run(&node, &["delete"], &service("two")).expect(0, &[]);
    run(&node, &["delete"], &service("two")).expect(0, &["nothing of these files"]);
}

#[test]
fn exact_name_of_a_volume_wins_over_that_of_a_claim() {
    let node = Daemon::start("n1", &[]);
    let folder = tempfile::tempdir().expect("a directory");
    let archive = folder.path().join("rows.tar").display().to_string();
    fs::write(folder.path().join("rows"), "1").expect("a file");
    let mut tar = std::process::Command::new("tar");
    let packed = tar
        .current_dir(&folder)
        .args(["cf", &archive, "rows"])
        .status();
    assert!(packed.expect("tar runs").success());
    let listed = |name: &str| node.ask(&["volume", "ls"]).text.contains(name);
    for name in ["data-db-0", "claim.data@db.0"] {
        node.ask(&["volume", "import", name, "-i", &archive])
            .expect(0, &[]);
        until("the volume is listed", || listed(name));
    }
    node.ask(&[
        "volume",
        "export",
        "data-db-0",
        "-o",
        &format!("{archive}.out"),
    ])
    .expect(0, &["the data of the pods is in default/claim.data@db.0"]);
    node.ask(&["volume", "rm", "--now", "data-db-0"])
        .expect(0, &[]);
    until("the import is gone", || !listed("data-db-0"));
    node.ask(&["volume", "inspect", "data-db-0"])
        .expect(0, &["claim.data@db.0"]);
}
