//! A registry client for what container engines have no API for: lists of tags, manifests and single blobs.
//!
//! A registry that requires a login first responds with the URL of its token service, as in the distribution
//! specification.

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use dunlin_api::routes::escape;
use dunlin_outbound::{Body, Client};
use dunlin_runtime::{RegistryAccess, RuntimesHandle};
use dunlin_state::model::{DEFAULT_REGISTRY, ImageRef, RegistryLogin};
use http_body_util::{BodyDataStream, BodyExt as _};
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderName, LINK, LOCATION, RANGE, WWW_AUTHENTICATE,
};
use hyper::{Request, Response, StatusCode, Uri};
use serde::Deserialize;
use tokio::time::timeout;

/// The real host of Docker Hub's registry.
const DEFAULT_HOST: &str = "registry-1.docker.io";

/// The directory in which container engines keep the CA certificates of individual registries.
const AUTHORITIES: &str = "/etc/docker/certs.d";

/// Tags per page, maximum bytes per page, and maximum pages read.
const PAGE: usize = 1_000;
const MAX_ANSWER: usize = 4 * 1024 * 1024;
const MAX_PAGES: usize = 50;

/// Redirects and logins before an answer.
const MAX_STEPS: usize = 6;

/// Media types of manifests and indexes.
const MANIFESTS: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// Timeout for all pages together.
const DEADLINE: Duration = Duration::from_secs(12);

#[derive(Deserialize)]
struct Tags {
    /// Absent if the repository has no tags.
    tags: Option<Vec<String>>,
}

/// Servers send the token as `token`, as `access_token`, or as both.
#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

pub(crate) struct Registry {
    /// Such as `https://ghcr.io`.
    origin: String,
    /// The repository's path there.
    path: String,
    client: Client,
    login: Option<RegistryLogin>,
    /// The `Authorization` header that answered the last challenge.
    authorization: Mutex<Option<String>>,
}

/// The tags of an image's repository. Uses the namespace's registry credentials if it has any.
pub async fn tags(
    runtimes: &RuntimesHandle,
    image: &str,
    namespace: &str,
) -> Result<Vec<String>, String> {
    let access = runtimes.registry_access(image, namespace).await;
    let registry = Registry::of(image, access).await;
    let listed = timeout(DEADLINE, registry.tags()).await;
    let listed = listed.unwrap_or_else(|_elapsed| Err("it does not answer in time".to_owned()));
    let (origin, path) = (&registry.origin, &registry.path);
    listed.map_err(|reason| format!("{origin} does not list the tags of {path}: {reason}"))
}

impl Registry {
    pub(crate) async fn of(image: &str, access: RegistryAccess) -> Self {
        let repository = ImageRef::new(image).repository();
        let (host, path) = repository.split_once('/').unwrap_or_default();
        let authority = PathBuf::from(AUTHORITIES).join(host).join("ca.crt");
        let has_own = tokio::fs::metadata(&authority).await.is_ok();
        let scheme = if access.is_plain { "http" } else { "https" };
        let server = match host {
            DEFAULT_REGISTRY => DEFAULT_HOST,
            other => other,
        };
        Self {
            origin: format!("{scheme}://{server}"),
            path: path.to_owned(),
            client: Client::trusting(has_own.then_some(authority)),
            login: access.login,
            authorization: Mutex::default(),
        }
    }

    async fn tags(&self) -> Result<Vec<String>, String> {
        let mut next = Some(format!("/v2/{}/tags/list?n={PAGE}", self.path));
        let mut found = Vec::new();
        for _ in 0..MAX_PAGES {
            let Some(page) = next else {
                break;
            };
            let answer = whole(self.get(&page, &[]).await?).await?;
            let Tags { tags } = read(&answer)?;
            found.extend(tags.into_iter().flatten());
            next = next_page(&answer);
        }
        Ok(found)
    }

    /// The media type and the bytes of a manifest or an index.
    pub(crate) async fn manifest(&self, digest: &str) -> Result<(String, Bytes), String> {
        let path = format!("/v2/{}/manifests/{digest}", self.path);
        let accepted = MANIFESTS.join(", ");
        let answer = whole(self.get(&path, &[(ACCEPT, accepted)]).await?).await?;
        if answer.status() != StatusCode::OK {
            return Err(format!("it answers {}", answer.status()));
        }
        let kind = answer.headers().get(CONTENT_TYPE);
        let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        Ok((kind.to_owned(), answer.body().clone()))
    }

    /// A blob, from an offset on.
    pub(crate) async fn blob(
        &self,
        digest: &str,
        from: u64,
    ) -> Result<BodyDataStream<Body>, String> {
        let path = format!("/v2/{}/blobs/{digest}", self.path);
        let range = (RANGE, format!("bytes={from}-"));
        let headers = if from > 0 { &[range][..] } else { &[] };
        let answer = self.get(&path, headers).await?;
        match (answer.status(), from) {
            (StatusCode::OK, 0) | (StatusCode::PARTIAL_CONTENT, 1..) => {
                Ok(answer.into_body().into_data_stream())
            }
            (status, _) => Err(format!("it answers {status}")),
        }
    }

    async fn get(
        &self,
        path: &str,
        headers: &[(HeaderName, String)],
    ) -> Result<Response<Body>, String> {
        let mut url = format!("{}{path}", self.origin);
        let mut is_asked = false;
        for _ in 0..MAX_STEPS {
            let mut request = Request::get(&url);
            for (name, value) in headers {
                request = request.header(name, value);
            }
            // A redirect to another server must not reveal the registry's token.
            let path = url.strip_prefix(&self.origin);
            let is_registry = path.is_some_and(|path| path.starts_with('/'));
            if let Some(known) = self.known().filter(|_| is_registry) {
                request = request.header(AUTHORIZATION, known);
            }
            let answer = self.send(request.body(Body::default())).await?;
            match answer.status() {
                StatusCode::UNAUTHORIZED if is_registry && !is_asked => {
                    is_asked = true;
                    let wanted = answer.headers().get(WWW_AUTHENTICATE);
                    let wanted = wanted.and_then(|wanted| wanted.to_str().ok());
                    let wanted = wanted.unwrap_or_default().to_owned();
                    let authorization = self.authorize(&wanted).await?;
                    let mut known = self
                        .authorization
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner);
                    *known = Some(authorization);
                }
                status if status.is_redirection() => url = self.redirected(&answer)?,
                _ => return Ok(answer),
            }
        }
        Err("it redirects too often".to_owned())
    }

    fn known(&self) -> Option<String> {
        let known = self.authorization.lock();
        known.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn redirected(&self, answer: &Response<Body>) -> Result<String, String> {
        let to = answer.headers().get(LOCATION);
        let to = to.and_then(|to| to.to_str().ok()).unwrap_or_default();
        match to.starts_with('/') {
            true => Ok(format!("{}{to}", self.origin)),
            false if to.starts_with("https:") || self.origin.starts_with("http:") => {
                Ok(to.to_owned())
            }
            false => Err(format!("it redirects to '{to}', which is not secure")),
        }
    }

    async fn send(
        &self,
        request: Result<Request<Body>, hyper::http::Error>,
    ) -> Result<Response<Body>, String> {
        let request = request.map_err(|error| error.to_string())?;
        let answer = self.client.send(request).await;
        answer.map_err(|error| error.to_string())
    }

    /// The `Authorization` header that answers a `WWW-Authenticate` challenge.
    async fn authorize(&self, wanted: &str) -> Result<String, String> {
        let login = self.login.as_ref();
        let basic = login
            .filter(|login| !login.username.is_empty())
            .map(|login| {
                let pair = format!("{}:{}", login.username, login.password);
                format!("Basic {}", BASE64.encode(pair.as_bytes()))
            });
        let Some(realm) = parameter(wanted, "realm").filter(|_| is_bearer(wanted)) else {
            return basic.ok_or_else(|| "it wants a login".to_owned());
        };
        // If the registry uses TLS, do not send the credentials to a token server without it.
        if self.origin.starts_with("https:") && !realm.starts_with("https:") {
            return Err(format!("it gives tokens at {realm}, which is not secure"));
        }
        let named = |name| escape(parameter(wanted, name).unwrap_or_default());
        let query = format!("service={}&scope={}", named("service"), named("scope"));
        let lasting = login.filter(|login| !login.identity_token.is_empty());
        let answer = match lasting {
            Some(login) => {
                let token = escape(&login.identity_token);
                let form = format!(
                    "grant_type=refresh_token&client_id=dunlin&refresh_token={token}&{query}"
                );
                let request =
                    Request::post(realm).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
                self.send(request.body(Body::from(form))).await?
            }
            None => {
                let joint = if realm.contains('?') { '&' } else { '?' };
                let request = Request::get(format!("{realm}{joint}{query}"));
                let body = Body::default;
                match &basic {
                    None => self.send(request.body(body())).await?,
                    Some(basic) => {
                        let url = request.uri_ref().cloned().unwrap_or_default();
                        let with = request.header(AUTHORIZATION, basic);
                        let answer = self.send(with.body(body())).await?;
                        // Registries reject expired credentials even for public images, so retry anonymously.
                        match answer.status().is_client_error() {
                            true => self.send(Request::get(url).body(body())).await?,
                            false => answer,
                        }
                    }
                }
            }
        };
        let Token {
            token,
            access_token,
        } = read(&whole(answer).await?)?;
        let token = token.or(access_token).ok_or("it gives no token")?;
        Ok(format!("Bearer {token}"))
    }
}

/// Reads a short body to its end.
async fn whole(answer: Response<Body>) -> Result<Response<Bytes>, String> {
    let answer = dunlin_outbound::read(answer, MAX_ANSWER).await;
    answer.map_err(|error| error.to_string())
}

fn read<'a, T: Deserialize<'a>>(answer: &'a Response<Bytes>) -> Result<T, String> {
    match answer.status() {
        StatusCode::OK => serde_json::from_slice(answer.body()).map_err(|error| error.to_string()),
        status => Err(format!("it answers {status}")),
    }
}

fn is_bearer(challenge: &str) -> bool {
    let scheme = challenge.split(' ').next().unwrap_or_default();
    scheme.eq_ignore_ascii_case("bearer")
}

/// A quoted value of a challenge: `Bearer realm="https://…",service="…",scope="repository:a/b:pull,push"`.
fn parameter<'a>(challenge: &'a str, name: &str) -> Option<&'a str> {
    let (_scheme, mut rest) = challenge.split_once(' ')?;
    while let Some((key, after)) = rest.split_once("=\"") {
        let (value, next) = after.split_once('"')?;
        if key.trim_matches([',', ' ']).eq_ignore_ascii_case(name) {
            return Some(value);
        }
        rest = next;
    }
    None
}

/// Path and query of the next page: `</v2/a/tags/list?last=1.4&n=1000>; rel="next"`.
fn next_page(answer: &Response<Bytes>) -> Option<String> {
    let link = answer.headers().get(LINK)?.to_str().ok()?;
    let (url, rest) = link.strip_prefix('<')?.split_once('>')?;
    let url: Uri = url.parse().ok().filter(|_| rest.contains("next"))?;
    Some(url.path_and_query()?.to_string())
}

#[cfg(test)]
mod tests;
