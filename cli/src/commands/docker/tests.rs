//! Tests of the Docker-style commands against a mock daemon that records requests.

use dunlin_api::fake::{Answer, FakeDaemon};
use dunlin_api::{ErrorBody, ErrorCode, Exit};

use crate::testing::dunlin;

const SERVICES: &str = r#"{"services":[
 {"service":"shop/web","mode":"replicated","project":"shop","running":true,"wanted":2,"ready":2,"image":"nginx:1",
  "command":[],"runtime":"auto","ports":[],"revision":"a"},
 {"service":"shop/db","mode":"replicated","project":"shop","running":true,"wanted":1,"ready":0,"image":"postgres:16",
  "command":[],"runtime":"auto","ports":[],"revision":"b"}]}"#;

fn shop() -> FakeDaemon {
    FakeDaemon::start(|asked| {
        let path = asked.line.split(['?', ' ']).nth(1).unwrap_or_default();
        match path {
            "/v1/services" => Answer::raw(200, SERVICES.to_owned()),
            "/v1/snapshot" => {
                let mut snapshot = serde_json::json!(dunlin_api::Snapshot::default());
                let spec = dunlin_state::model::ServiceSpec::default();
                let known = |key| serde_json::json!({"service": key, "spec": spec, "revision": "a", "running": true});
                snapshot["services"] = ["shop/web", "shop/db"].map(known).to_vec().into();
                Answer::json(&snapshot)
            }
            _ if asked.line.starts_with("GET /v1/services/") => {
                Answer::error(&ErrorBody::new(ErrorCode::NoSuchService, "no such service"))
            }
            _ => Answer::raw(
                200,
                r#"{"changed":true,"replicas":[],"vacant":[]}"#.to_owned(),
            ),
        }
    })
    .unwrap()
}

#[tokio::test]
async fn a_project_is_stopped_as_a_whole() {
    let daemon = shop();
    let ran = dunlin(&daemon, &["compose", "-p", "shop", "stop"]).await;
    assert_eq!(
        (ran.exit, ran.out.as_str()),
        (Exit::Ok, "web\ndb\n"),
        "{ran:?}"
    );
    let mut asked = daemon.asked().into_iter();
    let sent = asked.find(|a| a.line == "POST /v1/teardown").unwrap().body;
    assert!(
        sent.contains(r#"["shop/web","shop/db"],"remove":false"#),
        "{sent}"
    );
}

#[tokio::test]
async fn projects_are_listed_as_stacks() {
    let daemon = shop();
    let ran = dunlin(&daemon, &["stack", "ls"]).await;
    let row = ran.out.lines().nth(1).unwrap_or_default();
    let cells: Vec<&str> = row.split_whitespace().collect();
    assert_eq!(cells, ["shop", "2", "1"], "{ran:?}");
}

#[tokio::test]
async fn images_name_their_services() {
    let ran = dunlin(&shop(), &["images"]).await;
    assert!(
        ran.out.contains("nginx:1") && ran.out.contains("shop/web"),
        "{ran:?}"
    );
}
