//! The stored files of a project: their versions, edits and export.

use std::fs;

use dunlin_api::client::{Client, ClientError};
use dunlin_api::{DeployedProject, ProjectEdit, ProjectKey, StoredFiles, VersionQuery};

use crate::daemon::Daemon;

const COMPOSE: &str = "# ours
name: mon
services:
  mon:
    image: a@sha256:0000000000000000000000000000000000000000000000000000000000000000
    environment: {MOOD: $MOOD}
    volumes: ['./app.sh:/app.sh:ro']
    secrets: [password]
    deploy: {replicas: 0}
  other: {command: [x], deploy: {replicas: 0}, x-dunlin: {runtime: process}}
secrets: {password: {environment: PW}}
";

const FILES: [(&str, &str); 3] = [
    ("compose.yaml", COMPOSE),
    (
        ".env",
        "# how\nMOOD=calm\n# was PW=older\nPW=long-password\n",
    ),
    ("app.sh", "good"),
];

fn client(node: &Daemon) -> Client {
    Client::from_host(&node.host()).expect("an address")
}

async fn stored(node: &Daemon) -> StoredFiles {
    let project = ProjectKey::new("", "mon").expect("a name");
    client(node)
        .project_files(&project, &VersionQuery::default())
        .await
        .expect("files")
}

async fn text(node: &Daemon, name: &str) -> String {
    stored(node)
        .await
        .files
        .into_iter()
        .find(|file| file.name == name)
        .expect(name)
        .text
}

fn edit(basis: &str, files: &[(&str, &str)]) -> ProjectEdit {
    let files = files
        .iter()
        .map(|(name, text)| ((*name).to_owned(), Some((*text).to_owned())))
        .collect();
    ProjectEdit {
        project: Some("mon".to_owned()),
        basis: basis.to_owned(),
        files,
        ..ProjectEdit::default()
    }
}

async fn change(node: &Daemon, files: &[(&str, &str)]) -> Result<DeployedProject, ClientError> {
    client(node)
        .edit_project(&edit(&stored(node).await.history.basis, files))
        .await
}

#[track_caller]
fn refused(answer: Result<DeployedProject, ClientError>, part: &str) {
    let text = answer.expect_err(part).to_string();
    assert!(
        text.contains(part) && !text.contains("archive") && !text.contains("long-password"),
        "{text}"
    );
}

#[tokio::test]
async fn stored_files_follow_a_rollback_and_can_be_fetched() {
    let (node, folder) = (
        Daemon::start("n1", &[]),
        tempfile::tempdir().expect("a directory"),
    );
    let path = |name: &str| folder.path().join(name).display().to_string();
    let deploy = |files: &[(&str, &str)]| {
        files
            .iter()
            .for_each(|(name, text)| fs::write(path(name), text).expect("a file"));
        node.ask(&["deploy", "-d", &path("compose.yaml")])
            .expect(0, &[]);
    };
    deploy(&FILES);
    let first = stored(&node).await.history;
    deploy(&[]);
    assert_eq!(
        stored(&node).await.history,
        first,
        "the same files are no new version"
    );
    deploy(&[("app.sh", "bad")]);
    let bad = stored(&node).await.history.basis;
    node.ask(&["rollback", "-d", "mon/mon"]).expect(0, &[]);
    node.ask(&["project", "history", "mon"])
        .expect(0, &["rolled back", "current"]);
    refused(
        client(&node).edit_project(&edit(&bad, &[])).await,
        "in the meantime",
    );
    let commented = change(&node, &[("compose.yaml", &format!("{COMPOSE}# more\n"))]).await;
    assert!(
        !commented.expect("a deploy").changed,
        "the rolled-back file stays away"
    );

    let export = ["project", "export", "mon", &path("again")];
    node.ask(&export).expect(0, &["returns no secrets: PW"]);
    let read = |name| fs::read_to_string(path(name)).expect(name);
    assert_eq!(
        [read("again/app.sh"), read("again/.env")],
        ["good", "# how\nMOOD=calm\n\n"]
    );
    node.ask(&export).expect(6, &["not empty"]);

    node.ask(&["down", "mon"]).expect(0, &[]);
    node.ask(&["project", "ls"]).expect(0, &["removed"]);
    node.ask(&["rollback", "-d", "mon"]).expect(0, &[]);
    node.ask(&["project", "ls"]).expect(0, &["mon, other"]);
    assert_eq!(text(&node, "app.sh").await, "good");
}

#[tokio::test]
async fn a_typed_project_is_edited_and_rolled_back_as_a_whole() {
    let node = Daemon::start("n1", &[]);
    let api = client(&node);
    refused(
        api.edit_project(&edit("", &FILES[..2])).await,
        "bind mounts: app.sh (of mon)",
    );
    refused(
        api.edit_project(&edit(
            "",
            &[("compose.yaml", "services: {a: {image: a, env_file: a.env}}")],
        ))
        .await,
        "has no file a.env",
    );
    api.edit_project(&ProjectEdit {
        project: None,
        ..edit("", &FILES)
    })
    .await
    .expect("a deploy");
    refused(api.edit_project(&edit("", &FILES)).await, "already");
    node.ask(&["project", "rollback", "mon"])
        .expect(6, &["no earlier version"]);

    for (text, why) in [
        ("MOOD=${NONE:?$PW}", "NONE is required"),
        ("PW=other", "which is a secret"),
    ] {
        refused(change(&node, &[(".env", text)]).await, why);
    }
    refused(
        change(&node, &[("app.sh", &"x".repeat(520_000))]).await,
        "at most 500 KiB",
    );

    let more = COMPOSE.replace("  other:", "  added:");
    let mut second = edit(
        &stored(&node).await.history.basis,
        &[("compose.yaml", &more), (".env", "MOOD=wild")],
    );
    second
        .secret_variables
        .insert("PW".to_owned(), Some("next-password".to_owned()));
    api.edit_project(&ProjectEdit {
        remove_orphans: true,
        ..second
    })
    .await
    .expect("a deploy");
    node.ask(&["project", "ls"]).expect(0, &["added, mon"]);
    let is_password = async |value: &str| {
        let request = dunlin_api::ItemRequest {
            value: data_encoding::BASE64.encode(value.as_bytes()),
            labels: None,
            existing: None,
        };
        !api.plan_secret(&"mon/password".parse().expect("a name"), &request)
            .await
            .expect("an answer")
            .changed
    };
    assert!(is_password("next-password").await);

    let back = ["project", "rollback", "-d", "mon"];
    node.ask(&back).expect(6, &["--keep-passwords"]);
    node.ask(&[&back[..], &["--accept", "changed-password"]].concat())
        .expect(0, &[]);
    node.ask(&["project", "ls"]).expect(0, &["  mon, other"]);
    node.ask(&["inspect", "mon/mon"]).expect(0, &["calm"]);
    assert_eq!(text(&node, "compose.yaml").await, COMPOSE);
    assert!(is_password("long-password").await);
    node.ask(&["project", "rollback", "mon"])
        .expect(6, &["no earlier version"]);
}
