//! Webhooks: a forge, registry or script reports that it has pushed an image, which updates a service or runs a job.
//!
//! Webhooks are served under the panel's host name to callers without a certificate. Each service has a secret, which
//! the caller either signs the request with or includes in it. A call only makes the cluster query the registry at
//! once, so a replayed call finds nothing newer. A job runs once per event of a forge or registry.

use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use data_encoding::HEXLOWER_PERMISSIVE;
use dunlin_services::Services;
use dunlin_services::tags::{CALL, Looked, declared, look_now};
use dunlin_state::model::{GitRecord, PanelSite, Parameters, Phrase, ProjectKey, ServiceKey};
use futures::TryStreamExt as _;
use hmac::{Hmac, KeyInit as _, Mac as _};

use sha2::Sha256;

use self::fields::Fields;

mod events;
mod fields;

/// Maximum body size. Forges describe every commit of a push.
const MAX_BODY: usize = 4 * 1024 * 1024;

/// Time for the body to arrive. Forges give up sooner.
const TRANSFER: Duration = Duration::from_secs(30);

const NO_MATCH: (StatusCode, &str) = (StatusCode::UNAUTHORIZED, "no webhook matches this secret\n");

const SCRIPT: &str = "a script";

pub(crate) fn router<S: Clone + Send + Sync + 'static>(context: Services) -> Router<S> {
    Router::new()
        .route("/webhooks/{namespace}/{name}", post(call))
        .route("/webhooks/{namespace}/{name}/git", post(pushed))
        .with_state(context)
}

async fn call(
    State(context): State<Services>,
    Path((namespace, name)): Path<(String, String)>,
    Query(mut parameters): Query<Parameters>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    // Some callers can send the secret in no other way.
    let given = parameters.remove("secret").unwrap_or_default();
    let service = ServiceKey::new(&namespace, &name).ok();
    let key = service
        .as_ref()
        .and_then(|service| PanelSite::webhook(service).ok());
    let secret = key.as_ref().and_then(|key| context.vault.value(key));
    let mut verifier = Verifier::new((&headers, &given), secret.as_deref());
    // A caller without the secret must not learn whether the service exists, so every body is read.
    if let Err(refusal) = verifier.read_in_time(body).await {
        return refusal.into_response();
    }
    let hash = verifier.hash.finalize();
    let is_trigger = events::is_trigger(&headers, &verifier.fields);
    let fields = verifier.fields.clone();
    let Some((caller, service)) = verifier.caller().zip(service) else {
        return NO_MATCH.into_response();
    };
    if !is_trigger {
        return format!("{service} has this webhook; the event is no push or successful build\n")
            .into_response();
    }
    if !is_intended(&context, &service, key, &fields).await {
        return format!(
            "{service} has this webhook; the event is for a pull request, or for a branch or tag that `webhook create --branch` has not named\n"
        )
        .into_response();
    }
    let parameters = match declared(&context, &service, parameters).await {
        Ok(parameters) => parameters,
        Err(failure) => {
            return (StatusCode::UNPROCESSABLE_ENTITY, failure.0.message + "\n").into_response();
        }
    };
    match look_now(&context, &service, parameters, &author(caller, hash)).await {
        Ok(Looked::Updated) => {
            (StatusCode::ACCEPTED, format!("{service} is updated\n")).into_response()
        }
        Ok(Looked::Runs) => (StatusCode::ACCEPTED, format!("{service} runs\n")).into_response(),
        Ok(Looked::Newest) => {
            format!("{service} has the newest image of its tag\n").into_response()
        }
        Ok(Looked::Skipped) => format!(
            "{service} keeps its image: the newest was rolled back, or is for other architectures\n"
        )
        .into_response(),
        Ok(Looked::Repeated) => format!("{service} has run for this call\n").into_response(),
        Err(reason) => {
            tracing::warn!(%service, caller, reason, "a webhook did not update its service");
            (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
        }
    }
}

/// Unless its webhook names branches, a service takes the events of all: it only looks at its own tag.
async fn is_intended(
    context: &Services,
    service: &ServiceKey,
    secret: Option<dunlin_state::model::ItemKey>,
    body: &Fields,
) -> bool {
    let Ok(desired) = context.engine.ask(|engine| engine.desired().clone()).await else {
        return false;
    };
    let branches = secret.and_then(|key| {
        desired
            .items
            .secrets
            .get(&key)?
            .labels
            .get(PanelSite::BRANCHES)
    });
    let is_job = desired
        .services
        .get(service)
        .is_some_and(|known| known.is_job());
    !events::is_of_fork(body)
        && (branches.is_none() && !is_job
            || events::is_of_branch(body, branches.map(String::as_str)))
}

/// The call only causes a poll of the repository, so neither its event nor its order matters.
async fn pushed(
    State(context): State<Services>,
    Path((namespace, name)): Path<(String, String)>,
    Query(mut parameters): Query<Parameters>,
    headers: HeaderMap,
    body: Body,
) -> (StatusCode, &'static str) {
    let (project, given) = (
        ProjectKey { namespace, name },
        parameters.remove("secret").unwrap_or_default(),
    );
    let secret = context.vault.value(&GitRecord::Webhook.key(&project));
    let mut verifier = Verifier::new((&headers, &given), secret.as_deref());
    if let Err(refusal) = verifier.read_in_time(body).await {
        return refusal;
    }
    if verifier.caller().is_none() {
        return NO_MATCH;
    }
    match dunlin_services::git::poll_now(&context, &project).await {
        Ok(true) => (StatusCode::ACCEPTED, "the repository is being fetched\n"),
        Ok(false) | Err(_) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "no node can fetch the repository now\n",
        ),
    }
}

/// Authenticates a call while its body passes. It keeps only the few words that name the event.
struct Verifier {
    proof: Option<Proof>,
    hash: blake3::Hasher,
    fields: Fields,
    /// The bytes of `payload=` that have not come yet.
    prefix: usize,
}

enum Proof {
    /// A forge's signature, still to be checked. GitHub signs the body, and Gitea the JSON within a form.
    Signature(&'static str, Vec<u8>, Box<[Hmac<Sha256>; 2]>),
    GitLab,
    Token,
}

impl Verifier {
    fn new(request: (&HeaderMap, &str), secret: Option<&[u8]>) -> Self {
        Self {
            proof: secret.and_then(|secret| proof(request, secret)),
            hash: blake3::Hasher::new(),
            fields: Fields::new(events::FIELDS),
            prefix: "payload=".len(),
        }
    }

    async fn read_in_time(&mut self, body: Body) -> Result<(), (StatusCode, &'static str)> {
        let late = (
            StatusCode::REQUEST_TIMEOUT,
            "the body has not come within 30 s\n",
        );
        tokio::time::timeout(TRANSFER, self.read(body))
            .await
            .unwrap_or(Err(late))
    }

    async fn read(&mut self, body: Body) -> Result<(), (StatusCode, &'static str)> {
        let cut = |_error| (StatusCode::BAD_REQUEST, "the body is cut\n");
        let (mut pieces, mut length) = (body.into_data_stream(), 0);
        while let Some(piece) = pieces.try_next().await.map_err(cut)? {
            length += piece.len();
            if length > MAX_BODY {
                return Err((
                    StatusCode::PAYLOAD_TOO_LARGE,
                    "the body has more than 4 MiB\n",
                ));
            }
            self.update(&piece);
        }
        Ok(())
    }

    fn update(&mut self, piece: &[u8]) {
        self.hash.update(piece);
        let decoded = self.fields.read(piece);
        let skipped = self.prefix.min(decoded.len());
        self.prefix -= skipped;
        if let Some(Proof::Signature(_, _, mac)) = &mut self.proof {
            mac[0].update(piece);
            mac[1].update(&decoded[skipped..]);
        }
    }

    /// The kind of caller, if it has the secret.
    fn caller(self) -> Option<&'static str> {
        match self.proof? {
            Proof::Signature(forge, signature, mac) => {
                let [whole, payload] = *mac;
                (whole.verify_slice(&signature).is_ok()
                    || self.prefix == 0 && payload.verify_slice(&signature).is_ok())
                .then_some(forge)
            }
            Proof::GitLab => Some("GitLab"),
            Proof::Token => Some(events::registry(&self.fields).unwrap_or(SCRIPT)),
        }
    }
}

fn proof((headers, given): (&HeaderMap, &str), secret: &[u8]) -> Option<Proof> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let signed = |forge, signature: &str| {
        let signature = HEXLOWER_PERMISSIVE.decode(signature.as_bytes()).ok()?;
        let mac = Hmac::new_from_slice(secret).ok()?;
        Some(Proof::Signature(
            forge,
            signature,
            Box::new([mac.clone(), mac]),
        ))
    };
    // Gitea also sends GitHub's signature header, so check its own first.
    if let Some(signature) = text("x-gitea-signature") {
        return signed("Gitea", signature);
    }
    if let Some(signature) = text("x-hub-signature-256") {
        return signed("GitHub", signature.strip_prefix("sha256=")?);
    }
    if let Some(token) = text("x-gitlab-token") {
        return is_same(token, secret).then_some(Proof::GitLab);
    }
    // Harbor sends the header as the user configured it, with or without a scheme.
    let token = text(header::AUTHORIZATION.as_str());
    let token = token.map_or(given, |token| {
        token.strip_prefix("Bearer ").unwrap_or(token)
    });
    is_same(token, secret).then_some(Proof::Token)
}

/// The author that is recorded for a call. Forges and registries timestamp each event and may redeliver it, so the same
/// event gets the same author. Scripts may call as often as they like.
fn author(caller: &str, body: blake3::Hash) -> String {
    match caller {
        SCRIPT => format!("{}{caller}", Phrase::Webhook),
        _ => {
            let call = body.to_hex();
            format!("{}{caller}{CALL}{}", Phrase::Webhook, &call[..16])
        }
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

    fn caller(request: (&HeaderMap, &str), body: &[u8], secret: &[u8]) -> Option<&'static str> {
        let mut verifier = Verifier::new(request, Some(secret));
        body.chunks(5).for_each(|piece| verifier.update(piece));
        verifier.caller()
    }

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

    #[test]
    fn gitea_signs_only_the_payload_of_a_form() {
        let mut headers = HeaderMap::new();
        headers.insert("x-gitea-signature", SIGNATURE.parse().unwrap());
        let called = |body| caller((&headers, ""), body, SECRET);
        assert_eq!(called(b"payload=Hello%2C+World%21"), Some("Gitea"));
        assert_eq!(called(b"payload=Hello%2C+World%21&ref=main"), None);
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
        let author = |caller, body: &[u8]| author(caller, blake3::hash(body));
        let [first, again] = [author("GitHub", BODY), author("GitHub", BODY)];
        assert_eq!(first, again);
        assert_ne!(first, author("GitHub", b"other"));
        assert_eq!(author(SCRIPT, BODY), "webhook of a script");
    }
}
