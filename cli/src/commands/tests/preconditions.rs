//! Commands that read a specification and write it back must not undo a deploy that lands in between.

use serde_json::json;

use super::*;

#[tokio::test]
async fn the_daemon_derives_the_specification() {
    for (command, change) in [
        ("restart web", json!({"restart": {"pull": true}})),
        (
            "service update --image web:3 web",
            json!({"image": "web:3"}),
        ),
        ("rollback web --to aaaa", json!({"revision": "aaaaaaaa"})),
    ] {
        let daemon = nameless(|line| match line {
            "POST /v1/update" => {
                Answer::error(&ErrorBody::new(ErrorCode::Conflict, "it has changed"))
            }
            "POST /v1/rollback" => {
                Answer::error(&ErrorBody::new(ErrorCode::NoSuchRoute, "no such route"))
            }
            _ => Answer::json(
                &json!({"revisions": [{"revision": "aaaaaaaa", "at": 1, "author": "", "current": false, "spec": {}}]}),
            ),
        });
        let ran = dunlin(&daemon, &command.split(' ').collect::<Vec<_>>()).await;
        assert!(ran.err.contains("it has changed"), "{command}: {}", ran.err);
        let sent: serde_json::Value =
            serde_json::from_str(&asked(&daemon).pop().unwrap().body).unwrap();
        assert_eq!(sent["change"], change);
    }
}
