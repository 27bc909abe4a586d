//! Commands that read a specification and write it back must not undo a deploy that lands in between.

use serde_json::json;

use super::*;

#[tokio::test]
async fn a_derived_specification_names_the_revision_that_was_read() {
    for command in [
        "restart web",
        "service update --image web:3 web",
        "rollback web --to aaaaaaaa",
    ] {
        let daemon = nameless(|line| match line {
            "POST /v1/deploy" => {
                Answer::error(&ErrorBody::new(ErrorCode::Conflict, "it has changed"))
            }
            _ if line.ends_with("/revisions") => Answer::json(&json!({
                "service": "default/web",
                "revisions": [{"revision": "aaaaaaaa", "at": 1, "author": "", "current": false, "spec": {}}],
            })),
            _ => Answer::json(&json!({
                "service": "default/web", "revision": "bbbbbbbb", "spec": {"image": "web:2"},
                "scale": 1, "running": true, "wanted": 1, "ready": 1, "replicas": [], "vacant": [],
            })),
        });
        let ran = dunlin(&daemon, &command.split(' ').collect::<Vec<_>>()).await;
        assert!(ran.err.contains("it has changed"), "{command}: {}", ran.err);
        let sent = asked(&daemon).pop().unwrap().body;
        assert!(
            sent.contains(r#""decided_on":{"default/web":"bbbbbbbb"}"#),
            "{command}: {sent}"
        );
    }
}
