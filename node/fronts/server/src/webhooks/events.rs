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
    "ref",
    "repository.default_branch",
    "project.default_branch",
    "repository.full_name",
    "workflow_run.event",
    "workflow_run.head_branch",
    "workflow_run.head_repository.full_name",
    "check_suite.head_branch",
    "object_attributes.ref",
    "object_attributes.source",
    "object_attributes.tag",
    "run.event",
    "run.is_fork_pull_request",
    "run.prettyref",
    "run.repository.default_branch",
];

/// Where the events of builds name their branch or tag, without saying which of the two it is.
const BUILT: [&str; 3] = [
    "workflow_run.head_branch",
    "check_suite.head_branch",
    "run.prettyref",
];

/// Whether the event is about code that the repository has not taken in yet.
pub(super) fn is_of_fork(body: &Fields) -> bool {
    let origin = body.get("workflow_run.head_repository.full_name");
    // GitHub names no branch for the checks of a fork.
    let is_nameless = !body.get("check_suite.conclusion").is_empty()
        && body.get("check_suite.head_branch").is_empty();
    is_nameless
        || !origin.is_empty() && origin != body.get("repository.full_name")
        || body.get("workflow_run.event").starts_with("pull_request")
        || body.get("run.event").starts_with("pull_request")
        || body.get("run.is_fork_pull_request") == "true"
        || body
            .get("object_attributes.source")
            .ends_with("_request_event")
}

/// Whether the event is for one of these branches; without any, for the default branch or a tag.
pub(super) fn is_of_branch(body: &Fields, branches: Option<&str>) -> bool {
    let first = |paths: &[&str]| {
        paths
            .iter()
            .map(|path| body.get(path))
            .find(|value| !value.is_empty())
    };
    let Some(named) = first(&["ref", "object_attributes.ref"]).or(first(&BUILT)) else {
        return true;
    };
    let (tag, branch) = (
        named.strip_prefix("refs/tags/"),
        named.strip_prefix("refs/heads/").unwrap_or(named),
    );
    // Fields have one character for each byte.
    match branches {
        Some(branches) => dunlin_state::model::is_branch_among(
            &String::from_iter(branches.bytes().map(char::from)),
            tag.unwrap_or(branch),
        ),
        None => {
            tag.is_some()
                || body.get("object_attributes.tag") == "true"
                || first(&["workflow_run.event", "run.event"]) == Some("release")
                || first(&BUILT).is_some_and(is_version)
                || first(&[
                    "repository.default_branch",
                    "project.default_branch",
                    "run.repository.default_branch",
                ])
                .is_none_or(|default| default == branch)
        }
    }
}

/// Whether a name is like `v1.2` or `1.2.3-rc1`. Branches for maintenance are called `1.2` or `v1.x`.
fn is_version(name: &str) -> bool {
    let (numbers, least) = name.strip_prefix('v').map_or((name, 3), |rest| (rest, 2));
    let numbers = numbers
        .split(['-', '+'])
        .next()
        .unwrap_or_default()
        .split('.');
    numbers.clone().count() >= least && numbers.into_iter().all(|part| part.parse::<u64>().is_ok())
}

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
        // Forgejo sends `action_run_recover` beside it, not in its place.
        "action_run_success" => true,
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
yes|action_run_success|{"action":"success","run":{"status":"success"}}
no|action_run_recover|{"action":"recover","run":{"status":"success"}}
no|action_run_failure|{"action":"failure","run":{"status":"failure"}}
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
                body.bytes().for_each(|byte| drop(fields.read(&[byte])));
                assert_eq!(is_trigger(&headers, &fields), expected == "yes", "{body}");
            }
        }
    }

    #[test]
    fn only_the_intended_branch_counts_and_never_a_fork() {
        for (expected, branches, event) in [
            (true, None, r#""ref":"refs/heads/main""#),
            (false, None, r#""ref":"refs/heads/try""#),
            (true, None, r#""ref":"refs/tags/v1""#),
            (false, None, r#""ref":"refs/heads/v1.2.3""#),
            (true, None, r#""workflow_run":{"head_branch":"v1.2"}"#),
            (true, None, r#""workflow_run":{"head_branch":"1.2.3-rc1"}"#),
            (false, None, r#""workflow_run":{"head_branch":"1.2"}"#),
            (false, None, r#""workflow_run":{"head_branch":"v1.x"}"#),
            (true, None, r#""run":{"prettyref":"main"}"#),
            (true, None, r#""run":{"prettyref":"v2.0.1"}"#),
            (false, None, r#""run":{"prettyref":"try"}"#),
            (
                false,
                Some("*"),
                r#""run":{"prettyref":"main","event":"pull_request_target"}"#,
            ),
            (
                false,
                Some("*"),
                r#""run":{"prettyref":"main","is_fork_pull_request":true}"#,
            ),
            (true, None, r#""object_attributes":{"tag":true,"ref":"v1"}"#),
            (
                false,
                None,
                r#""object_attributes":{"tag":false,"ref":"v1"}"#,
            ),
            (true, Some("live,rel*/*"), r#""ref":"refs/heads/release/2""#),
            (false, Some("live"), r#""ref":"refs/heads/main""#),
            (
                true,
                None,
                r#""workflow_run":{"head_branch":"main","head_repository":{"full_name":"a/b"}}"#,
            ),
            (
                false,
                Some("*"),
                r#""workflow_run":{"head_branch":"main","head_repository":{"full_name":"c/b"}}"#,
            ),
            (
                false,
                None,
                r#""check_suite":{"head_branch":null,"conclusion":"success"}"#,
            ),
            (
                false,
                None,
                r#""object_attributes":{"ref":"main","source":"merge_request_event"}"#,
            ),
        ] {
            let mut body = Fields::new(FIELDS);
            body.read(
                format!(
                    r#"{{{event},"repository":{{"full_name":"a/b","default_branch":"main"}}}}"#
                )
                .as_bytes(),
            );
            assert_eq!(
                !is_of_fork(&body) && is_of_branch(&body, branches),
                expected,
                "{event}"
            );
        }
    }
}
