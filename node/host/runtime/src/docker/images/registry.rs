//! Registry requests that the engine makes on Dunlin's behalf.

use std::collections::BTreeMap;
use std::time::Duration;

use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use bollard::query_parameters::{CreateImageOptions, RemoveImageOptions};
use dunlin_state::model::{DEFAULT_REGISTRY, ImageRef, Phrase, RegistryLogin};
use dunlin_workloads::images::{Manifest, TagError};
use futures::StreamExt as _;

use super::super::super::StartError;
use super::super::Engine;
use super::super::start::{cut, message, status};
use super::transfers::Transfer;
use crate::registry::of_platforms;

/// The server address for Docker Hub logins, as Docker's files and engine write it.
const DEFAULT_SERVER: &str = "https://index.docker.io/v1/";

/// Timeout for a registry to resolve a tag. Some need two round trips for a token first.
pub(super) const ASK: Duration = Duration::from_secs(6);

/// The same where only the registry can decide. Docker gives up on an unreachable one after 15 s, a client after 30 s.
pub(super) const ASK_PATIENTLY: Duration = Duration::from_secs(20);

/// The reason why a registry request failed.
#[derive(Debug, Clone)]
pub(super) struct Refusal {
    pub(super) reason: String,
    /// Whether the registry refused, rather than failed to answer.
    pub(super) is_final: bool,
    /// Whether the registry did not respond at all.
    pub(super) is_silence: bool,
    pub(super) had_login: bool,
}

impl Refusal {
    pub(super) fn transient(reason: &str) -> Self {
        Self {
            reason: reason.to_owned(),
            is_final: false,
            is_silence: false,
            had_login: false,
        }
    }

    pub(super) fn silence() -> Self {
        Self {
            is_silence: true,
            ..Self::transient("its registry does not answer")
        }
    }

    /// Whether the registry reported that the image does not exist. A private image may look the same, but the message
    /// then also says that access is denied.
    pub(super) fn is_absence(&self) -> bool {
        let text = self.reason.to_ascii_lowercase();
        let unknown = ["manifest unknown", "name unknown", "name not known"];
        let says_so = unknown.iter().any(|word| text.contains(word)) || text.ends_with("not found");
        self.is_final && says_so && !is_closed(&text)
    }

    /// Whether a blob in containerd's store does not match its digest.
    pub(super) fn has_wrong_bytes(&self) -> bool {
        self.reason.contains("unexpected commit digest")
    }

    pub(super) fn into_error(self, image: &str, namespace: &str) -> StartError {
        let (shown, reason) = (ImageRef::shown(image), &self.reason);
        if self.is_absence() {
            return StartError::permanent(format!("the registry has no {shown}"));
        }
        let registry = ImageRef::new(image).registry();
        let remedy = match (self.is_final && is_closed(reason), self.had_login) {
            (false, _) => String::new(),
            (true, false) => {
                format!("; if it is private, `dunlin -n {namespace} login {registry}` opens it")
            }
            (true, true) => format!(
                "; the login of namespace '{namespace}' does not open it: `dunlin -n {namespace} login {registry}`"
            ),
        };
        StartError::Failed {
            reason: format!("{} '{shown}': {reason}{remedy}", Phrase::PullFailed),
            permanent: self.is_final,
        }
    }
}

impl From<&Error> for Refusal {
    fn from(error: &Error) -> Self {
        let reason = cut(&message(error));
        Self {
            is_final: is_refusal(&reason) || matches!(status(error), Some(401 | 403)),
            reason,
            is_silence: false,
            had_login: false,
        }
    }
}

impl From<TagError> for Refusal {
    fn from(error: TagError) -> Self {
        Self {
            is_final: error.is_final,
            ..Self::transient(&error.reason)
        }
    }
}

/// The engine, for pulls from a loopback registry. Podman takes one without TLS only through its own API.
pub(super) fn for_loopback(engine: &Engine, reference: &str) -> Engine {
    let mut engine = engine.clone();
    if engine.is_podman {
        let path = format!(
            "/v4.0.0/libpod/images/pull?tlsVerify=false&compatMode=true&reference={reference}"
        );
        engine.client = engine.client.with_request_modifier(move |mut request| {
            let mut parts = request.uri().clone().into_parts();
            parts.path_and_query = path.parse().ok();
            if let Ok(uri) = hyper::Uri::from_parts(parts) {
                *request.uri_mut() = uri;
            }
            request
        });
    }
    engine
}

/// Makes the engine pull an image. The registry must start responding within `patience`.
pub(super) async fn pull(
    engine: &Engine,
    image: &str,
    login: Option<&RegistryLogin>,
    patience: Duration,
    transfer: &Transfer,
) -> Result<(), Refusal> {
    let options = CreateImageOptions {
        from_image: Some(plain(image)),
        ..CreateImageOptions::default()
    };
    let login = login.map(|login| credentials(image, login));
    let mut progress = engine.client.create_image(Some(options), None, login);
    let first = tokio::time::timeout(patience, progress.next()).await;
    let mut next = first.map_err(|_elapsed| Refusal::silence())?;
    let mut layers = BTreeMap::new();
    while let Some(step) = next {
        let step = step.map_err(|error| Refusal::from(&error))?;
        let received = step.progress_detail.and_then(|detail| detail.current);
        if let (Some("Downloading"), Some(received)) = (step.status.as_deref(), received) {
            let before = layers.insert(step.id, received).unwrap_or(0);
            transfer.add(u64::try_from(received.saturating_sub(before)).unwrap_or(0));
        }
        next = progress.next().await;
    }
    Ok(())
}

/// Removes a reference; the image stays if it has another one.
pub(super) async fn forget(engine: &Engine, image: &str) {
    let options = None::<RemoveImageOptions>;
    if let Err(error) = engine.client.remove_image(image, options, None).await {
        tracing::debug!(image, %error, "a name of an image stays");
    }
}

/// Resolves a tag in its registry. A reference with a digest resolves to that digest, if the registry has it.
pub(super) async fn ask(
    engine: &Engine,
    image: &str,
    login: Option<&RegistryLogin>,
) -> Result<Manifest, Refusal> {
    let login = login.map(|login| credentials(image, login));
    let name = plain(image);
    let answer = engine.client.inspect_registry_image(&name, login).await;
    let found = answer.map_err(|error| Refusal::from(&error))?;
    let digest = found.descriptor.digest;
    let digest =
        digest.ok_or_else(|| Refusal::transient("its registry does not say what the tag means"))?;
    let platforms = Vec::from_iter(found.platforms.iter().flat_map(serde_json::to_value));
    let archs = of_platforms(platforms.iter().map(|platform| (platform, None)));
    Ok(Manifest { digest, archs })
}

/// A reference in the form that all engines and registries accept. Some reject a tag together with a digest.
fn plain(image: &str) -> String {
    let parts = ImageRef::new(image);
    match parts.digest {
        Some(digest) => format!("{}@{digest}", parts.name),
        None => image.to_owned(),
    }
}

fn credentials(image: &str, login: &RegistryLogin) -> DockerCredentials {
    let some = |text: &String| (!text.is_empty()).then(|| text.clone());
    DockerCredentials {
        username: some(&login.username),
        password: some(&login.password),
        identitytoken: some(&login.identity_token),
        serveraddress: Some(server(&ImageRef::new(image).registry())),
        ..DockerCredentials::default()
    }
}

/// The registry's address, as logins name it.
pub(super) fn server(registry: &str) -> String {
    match registry {
        DEFAULT_REGISTRY => DEFAULT_SERVER.to_owned(),
        other => other.to_owned(),
    }
}

/// Whether the registry refused, rather than failed to answer.
fn is_refusal(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    let refusals = [
        "not found",
        "manifest unknown",
        "name unknown",
        "no matching manifest",
        "invalid reference",
        "repository name must",
    ];
    (is_closed(&message) || refusals.iter().any(|refusal| message.contains(refusal)))
        // A DNS error for the registry's host name is a network problem, not a refusal.
        && !message.contains("no such host")
}

/// Whether a login might help. Some registries report private images as missing.
fn is_closed(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    let words = [
        "access denied",
        "access to the resource is denied",
        "unauthorized",
        "denied:",
        "no basic auth credentials",
        "authentication required",
    ];
    words.iter().any(|word| message.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_a_refusal_from_an_absent_registry() {
        let refusals = [
            "manifest for nginx:nope not found: manifest unknown",
            "pull access denied for nope, repository does not exist",
            "no matching manifest for linux/arm64 in the manifest list entries",
            "Get \"http://host:5000/v2/a/manifests/1\": no basic auth credentials",
        ];
        for text in refusals {
            assert!(is_refusal(text), "{text}");
        }
        let troubles = [
            "Get https://registry-1.docker.io/v2/: dial tcp: lookup registry-1.docker.io: no such host",
            "net/http: request canceled while waiting for connection",
            "toomanyrequests: You have reached your pull rate limit",
        ];
        for text in troubles {
            assert!(!is_refusal(text), "{text}");
        }
    }

    #[test]
    fn a_refusal_names_the_login_that_opens_an_image() {
        let message = |reason: &str, had_login| {
            let refusal = Refusal {
                reason: reason.to_owned(),
                is_final: true,
                is_silence: false,
                had_login,
            };
            let image = "host:5000/site:1@sha256:0";
            refusal.into_error(image, "shop").to_string()
        };
        assert_eq!(
            message("no basic auth credentials", false),
            "cannot fetch image 'host:5000/site:1': no basic auth credentials; if it is private, \
             `dunlin -n shop login host:5000` opens it"
        );
        assert!(
            message("unauthorized", true).contains("the login of namespace 'shop' does not open")
        );
        let absent = message("manifest for site:1 not found: manifest unknown", true);
        assert_eq!(absent, "the registry has no host:5000/site:1");
    }

    #[test]
    fn a_login_is_sent_for_its_registry() {
        let login = RegistryLogin {
            username: "ann".to_owned(),
            password: "marked".to_owned(),
            ..RegistryLogin::default()
        };
        let sent = credentials("nginx:1", &login);
        assert_eq!(sent.serveraddress.as_deref(), Some(DEFAULT_SERVER));
        assert_eq!(
            (sent.username.as_deref(), sent.identitytoken),
            (Some("ann"), None)
        );
        let sent = credentials("host:5000/site", &login);
        assert_eq!(sent.serveraddress.as_deref(), Some("host:5000"));
        assert_eq!(
            plain("host:5000/site:1@sha256:0"),
            "host:5000/site@sha256:0"
        );
        assert_eq!(plain("host:5000/site:1"), "host:5000/site:1");
    }
}
