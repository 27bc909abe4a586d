//! Webhooks: a forge, registry or script reports that it has pushed an image, which updates a service or runs a job.
//!
//! Webhooks are served under the panel's host name to callers without a certificate. Each service has a secret, which
//! the caller either signs the request with or includes in it. A call only makes the cluster query the registry at
//! once, so a replayed call finds nothing newer. A job runs once per event of a forge or registry.

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use data_encoding::HEXLOWER_PERMISSIVE;
use dunlin_services::Services;
use dunlin_services::tags::{CALL, Looked, look_now};
use dunlin_state::model::{PanelSite, ServiceKey};
use hmac::{Hmac, KeyInit as _, Mac as _};
use serde::Deserialize;
use serde_json::Value;
use sha2::Sha256;

/// Maximum body size. Forges describe every commit of a push.
const MAX_BODY: usize = 4 * 1024 * 1024;

const SCRIPT: &str = "a script";

pub(crate) fn router<S: Clone + Send + Sync + 'static>(context: Services) -> Router<S> {
    Router::new()
        .route("/webhooks/{namespace}/{name}", post(call))
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .with_state(context)
}

/// The secret as a query parameter, for callers that cannot send it any other way.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct InAddress {
    secret: String,
}

async fn call(
    State(context): State<Services>,
    Path((namespace, name)): Path<(String, String)>,
    Query(InAddress { secret: given }): Query<InAddress>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let service = ServiceKey::new(&namespace, &name).ok();
    let known = service.and_then(|service| {
        let key = PanelSite::webhook(&service).ok()?;
        let secret = context.vault.value(&key)?;
        Some((caller((&headers, &given), &body, &secret)?, service))
    });
    // A caller without the secret must not learn whether the service exists.
    let Some((caller, service)) = known else {
        let text = "no webhook matches this secret\n";
        return (StatusCode::UNAUTHORIZED, text).into_response();
    };
    if headers
        .get("x-github-event")
        .is_some_and(|event| event == "ping")
    {
        return format!("{service} has this webhook\n").into_response();
    }
    match look_now(&context, &service, &author(caller, &body)).await {
        Ok(Looked::Updated) => {
            (StatusCode::ACCEPTED, format!("{service} is updated\n")).into_response()
        }
        Ok(Looked::Runs) => (StatusCode::ACCEPTED, format!("{service} runs\n")).into_response(),
        Ok(Looked::Newest) => {
            format!("{service} has the newest image of its tag\n").into_response()
        }
        Ok(Looked::Repeated) => format!("{service} has run for this call\n").into_response(),
        Err(reason) => {
            tracing::warn!(%service, caller, reason, "a webhook did not update its service");
            (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
        }
    }
}

/// Authenticates a call and returns the kind of caller.
fn caller(
    (headers, given): (&HeaderMap, &str),
    body: &[u8],
    secret: &[u8],
) -> Option<&'static str> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    // Gitea also sends GitHub's signature header, so check its own first.
    if let Some(signature) = text("x-gitea-signature") {
        return is_signed(signature, body, secret).then_some("Gitea");
    }
    if let Some(signature) = text("x-hub-signature-256") {
        let signature = signature.strip_prefix("sha256=")?;
        return is_signed(signature, body, secret).then_some("GitHub");
    }
    if let Some(token) = text("x-gitlab-token") {
        return is_same(token, secret).then_some("GitLab");
    }
    // Harbor sends the header as the user configured it, with or without a scheme.
    let token = text(header::AUTHORIZATION.as_str());
    let token = token.map_or(given, |token| {
        token.strip_prefix("Bearer ").unwrap_or(token)
    });
    is_same(token, secret).then(|| registry(body).unwrap_or(SCRIPT))
}

/// Recognises a registry by the shape of the body.
fn registry(body: &[u8]) -> Option<&'static str> {
    let body: Value = serde_json::from_slice(body).ok()?;
    let is_harbor = |kind: &str| kind.starts_with("harbor.");
    match &body["type"] {
        _ if body["push_data"].is_object() => Some("Docker Hub"),
        Value::String(kind) if is_harbor(kind) || body["event_data"].is_object() => Some("Harbor"),
        _ => None,
    }
}

/// The author that is recorded for a call. Forges and registries timestamp each event and may redeliver it, so the same
/// event gets the same author. Scripts may call as often as they like.
fn author(caller: &str, body: &[u8]) -> String {
    match caller {
        SCRIPT => format!("webhook of {caller}"),
        _ => {
            let call = blake3::hash(body).to_hex();
            format!("webhook of {caller}{CALL}{}", &call[..16])
        }
    }
}

fn is_signed(signature: &str, body: &[u8], secret: &[u8]) -> bool {
    let signature = HEXLOWER_PERMISSIVE.decode(signature.as_bytes());
    let signed = Hmac::<Sha256>::new_from_slice(secret).map(|mac| mac.chain_update(body));
    match (signature, signed) {
        (Ok(signature), Ok(signed)) => signed.verify_slice(&signature).is_ok(),
        (Err(_), _) | (_, Err(_)) => false,
    }
}

/// Compares hashes, so that timing reveals nothing about the secret.
fn is_same(token: &str, secret: &[u8]) -> bool {
    blake3::hash(token.as_bytes()) == blake3::hash(secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example from GitHub's documentation.
    const SECRET: &[u8] = b"It's a Secret to Everybody";
    const BODY: &[u8] = b"Hello, World!";
    const SIGNATURE: &str = "757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

    #[test]
    fn callers_are_known_by_the_secret_of_the_service() {
        let secret = std::str::from_utf8(SECRET).unwrap();
        let signed = format!("sha256={SIGNATURE}");
        let bearer = format!("Bearer {secret}");
        for (name, value, expected) in [
            ("x-hub-signature-256", signed.as_str(), "GitHub"),
            ("x-gitea-signature", SIGNATURE, "Gitea"),
            ("x-gitlab-token", secret, "GitLab"),
            ("authorization", bearer.as_str(), "a script"),
        ] {
            let headers = |value: &str| {
                let mut headers = HeaderMap::new();
                headers.insert(name, value.parse().unwrap());
                headers
            };
            let called = |value, body, secret| caller((&headers(value), ""), body, secret);
            assert_eq!(called(value, BODY, SECRET), Some(expected));
            assert_eq!(called(value, BODY, b"other"), None, "{name}");
            assert_eq!(called(&value[1..], BODY, SECRET), None, "{name}");
            let is_signature = name.ends_with("signature") || name.ends_with("256");
            let changed = called(value, b"other", SECRET);
            assert_eq!(changed.is_none(), is_signature, "{name}");
        }
        let none = HeaderMap::new();
        assert_eq!(caller((&none, ""), BODY, SECRET), None);
        assert_eq!(caller((&none, "other"), BODY, SECRET), None);
        assert_eq!(caller((&none, secret), BODY, SECRET), Some(SCRIPT));
    }

    /// The bodies are shortened examples from the registries' documentation.
    #[test]
    fn registries_that_sign_nothing_are_known_by_what_they_say() {
        let secret = std::str::from_utf8(SECRET).unwrap();
        let hub = br#"{"callback_url":"https://registry.hub.docker.com/u/a/b/hook/1/","push_data":{"pushed_at":1417566161,"tag":"latest"},"repository":{"repo_name":"a/b"}}"#;
        assert_eq!(
            caller((&HeaderMap::new(), secret), hub, SECRET),
            Some("Docker Hub")
        );
        let mut headers = HeaderMap::new();
        headers.insert("authorization", secret.parse().unwrap());
        for harbor in [
            &br#"{"type":"PUSH_ARTIFACT","occur_at":1586922308,"operator":"admin","event_data":{}}"#[..],
            br#"{"specversion":"1.0","type":"harbor.artifact.pushed","data":{}}"#,
        ] {
            assert_eq!(caller((&headers, ""), harbor, SECRET), Some("Harbor"));
            assert_eq!(caller((&headers, ""), harbor, b"other"), None);
        }
    }

    #[test]
    fn a_call_that_is_repeated_has_the_same_author() {
        let [first, again] = [author("GitHub", BODY), author("GitHub", BODY)];
        assert_eq!(first, again);
        assert_ne!(first, author("GitHub", b"other"));
        assert_eq!(author(SCRIPT, BODY), "webhook of a script");
    }
}
