//! Tells the events that announce something new from all others.
//!
//! A check of the tag is itself a pull for a registry, so acting on pull events would never end.

use axum::http::HeaderMap;

use super::fields::Fields;

pub(super) const FIELDS: &[&str] = &[
    "action",
    "after",
    "check_suite.conclusion",
    "events.action",
    "events.target.tag",
    "object_attributes.status",
    "object_kind",
    "operator",
    "push_data.tag",
    "type",
    "workflow_run.conclusion",
];

/// Recognises a registry by the shape of the body.
pub(super) fn registry(body: &Fields) -> Option<&'static str> {
    let has = |path| body.values(path).next().is_some();
    let kind = body.get("type");
    if has("push_data.tag") {
        Some("Docker Hub")
    } else if kind.starts_with("harbor.")
        || kind.ends_with("_ARTIFACT")
        || (has("type") && has("operator"))
    {
        Some("Harbor")
    } else {
        has("events.action").then_some("a registry")
    }
}

/// A call that names no event is a script's, and always counts.
pub(super) fn is_trigger(headers: &HeaderMap, body: &Fields) -> bool {
    // Gitea sends GitHub's header too, and GitLab names the event in the body.
    let named = headers
        .get("x-github-event")
        .or(headers.get("x-gitea-event"));
    let named = named.and_then(|name| name.to_str().ok());
    match named.unwrap_or(body.get("object_kind")) {
        // A deleted branch is a push of the null commit.
        "push" | "tag_push" => !body.get("after").starts_with("0000000000"),
        "workflow_run" => {
            body.get("action") == "completed" && body.get("workflow_run.conclusion") == "success"
        }
        "check_suite" => {
            body.get("action") == "completed" && body.get("check_suite.conclusion") == "success"
        }
        "pipeline" => body.get("object_attributes.status") == "success",
        "package" | "registry_package" => {
            matches!(body.get("action"), "published" | "updated" | "created")
        }
        "release" => matches!(body.get("action"), "published" | "create"),
        "" => match registry(body) {
            Some("Harbor") => {
                matches!(body.get("type"), "PUSH_ARTIFACT" | "harbor.artifact.pushed")
            }
            // Each layer has a push event too, without a tag.
            Some("a registry") => {
                body.values("events.action").any(|action| action == "push")
                    && !body.get("events.target.tag").is_empty()
            }
            _ => true,
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use dunlin_api::routes::escape;

    use super::*;

    const CALLS: &str = r#"yes||
yes||{"type":"nightly"}
yes|push|{"after":"0a1b"}
no|push|{"after":"0000000000000000000000000000000000000000"}
no|ping|{}
no|issues|{"action":"created"}
yes|package|{"action":"published"}
no|package|{"action":"deleted"}
yes|workflow_run|{"workflow_run": {"name":"a \"}\\", "a":{"b":{"c":[{}]}}, "conclusion": "success"}, "action":"completed"}
no|workflow_run|{"action":"requested","workflow_run":{"conclusion":null,"success":1}}
no|workflow_run|{"action":"completed","workflow_run":{"a":{"conclusion":"success"},"conclusion":"timed_out"}}
yes||{"object_kind":"pipeline","object_attributes":{"status":"success"}}
no||{"object_kind":"pipeline","object_attributes":{"status":"failed"},"builds":[{"status":"success"}]}
yes||{"type":"PUSH_ARTIFACT","operator":"ann"}
no||{"type":"PULL_ARTIFACT"}
no||{"type":"SCANNING_COMPLETED","operator":"auto"}
no||{"type":"harbor.artifact.pulled"}
yes||{"push_data":{"tag":"1"}}
yes||{"events":[{"action":"pull"},{"action":"push","target":{"tag":"1"}}]}
no||{"events":[{"action":"push","target":{"size":1}}]}
no||{"events":[{"action":"pull","target":{"tag":"1"}}]}"#;

    #[test]
    fn only_pushes_and_successful_builds_trigger() {
        for call in CALLS.lines() {
            let [expected, event, json] = Vec::from_iter(call.split('|')).try_into().unwrap();
            let mut headers = HeaderMap::new();
            if !event.is_empty() {
                headers.insert("x-github-event", event.parse().unwrap());
            }
            for body in [json.to_owned(), format!("payload={}", escape(json))] {
                let mut fields = Fields::new(FIELDS);
                body.bytes().for_each(|byte| fields.read(&[byte]));
                assert_eq!(is_trigger(&headers, &fields), expected == "yes", "{body}");
            }
        }
    }
}
