//! A registry client for what container engines have no API for: lists of tags, manifests and single blobs.
//!
//! A registry that requires a login first responds with the URL of its token service, as in the distribution
//! specification.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use dunlin_outbound::{Body, Client};
use dunlin_state::model::{DEFAULT_REGISTRY, ImageRef, RegistryLogin};
use dunlin_workloads::images::TagError;
use http_body_util::{BodyDataStream, BodyExt as _};
use hyper::header::{
    ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderName, LINK, LOCATION, RANGE, WWW_AUTHENTICATE,
};
use hyper::{Method, Request, Response, StatusCode, Uri};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use tokio::time::timeout;

mod resolve;

pub(crate) use resolve::{Manifests, of_platforms};

/// The real host of Docker Hub's registry.
const DEFAULT_HOST: &str = "registry-1.docker.io";

/// The directories in which container engines keep the CA certificates of individual registries.
const AUTHORITIES: [&str; 2] = ["/etc/docker/certs.d", "/etc/containers/certs.d"];

/// Time for an insecure registry to show that it speaks TLS.
const HANDSHAKE: Duration = Duration::from_secs(2);

/// Tags per page, maximum bytes per page, and maximum pages read.
const PAGE: usize = 1_000;
const MAX_ANSWER: usize = 4 * 1024 * 1024;
const MAX_PAGES: usize = 500;

/// Most bytes of all pages together.
const MAX_LIST: usize = 32 * 1024 * 1024;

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

/// How the engine would contact a registry.
#[derive(Debug, Clone, Default)]
pub struct Access {
    pub login: Option<RegistryLogin>,
    /// Whether the engine accepts any certificate, and plain HTTP.
    pub is_insecure: bool,
    /// Whether the engine reaches it through a proxy or a mirror, which the daemon must not bypass.
    pub is_indirect: bool,
}

pub struct Registry {
    /// Such as `https://ghcr.io`.
    origin: String,
    /// The repository's path there.
    path: String,
    client: Client,
    login: Option<RegistryLogin>,
    /// The `Authorization` header that answered the last challenge.
    authorization: Mutex<Option<String>>,
}

impl Registry {
    pub async fn of(image: &str, access: Access) -> Self {
        let repository = ImageRef::new(image).repository();
        let (host, path) = repository.split_once('/').unwrap_or_default();
        let server = match host {
            DEFAULT_REGISTRY => DEFAULT_HOST,
            other => other,
        };
        let mut registry = Self {
            origin: format!("https://{server}"),
            path: path.to_owned(),
            client: Client::trusting(authority(host).await),
            login: access.login,
            authorization: Mutex::default(),
        };
        // As the engines do: TLS with any certificate first, then plain HTTP.
        if access.is_insecure {
            registry.client = Client::unverified();
            let probe = Request::get(format!("{}/v2/", registry.origin)).body(Body::default());
            if !matches!(timeout(HANDSHAKE, registry.send(probe)).await, Ok(Ok(_))) {
                registry.origin = format!("http://{server}");
            }
        }
        registry
    }

    /// A registry without TLS or login.
    pub fn at(address: SocketAddr, path: &str) -> Self {
        Self {
            origin: format!("http://{address}"),
            path: path.to_owned(),
            client: Client::default(),
            login: None,
            authorization: Mutex::default(),
        }
    }

    pub(crate) async fn tags(&self) -> Result<Vec<String>, TagError> {
        let listed = timeout(DEADLINE, self.pages_of_tags()).await;
        let listed = listed.unwrap_or_else(|_elapsed| {
            Err(format!("the list takes longer than {} s", DEADLINE.as_secs()).into())
        });
        let Self { origin, path, .. } = self;
        listed.map_err(|error| TagError {
            reason: format!(
                "{origin} does not list the tags of {path}: {}",
                error.reason
            ),
            ..error
        })
    }

    async fn pages_of_tags(&self) -> Result<Vec<String>, TagError> {
        let mut page = format!("/v2/{}/tags/list?n={PAGE}", self.path);
        let (mut found, mut bytes) = (Vec::new(), 0);
        for _ in 0..MAX_PAGES {
            let answer = whole(self.request(Method::GET, &page, &[]).await?).await?;
            let Tags { tags } = read(&answer)?;
            found.extend(tags.into_iter().flatten());
            bytes += answer.body().len();
            match next_page(&answer) {
                None => return Ok(found),
                Some(_) if bytes > MAX_LIST => break,
                Some(next) => page = next,
            }
        }
        // Some registries list the newest tags last.
        Err(TagError {
            reason: format!(
                "it has more than {} tags; follow one tag instead of a range",
                found.len()
            ),
            is_final: true,
        })
    }

    /// The media type and the bytes of a manifest or an index.
    pub async fn manifest(&self, digest: &str) -> Result<(String, Bytes), TagError> {
        let path = format!("/v2/{}/manifests/{digest}", self.path);
        let accepted = MANIFESTS.join(", ");
        let answer = whole(
            self.request(Method::GET, &path, &[(ACCEPT, accepted)])
                .await?,
        )
        .await?;
        if answer.status() != StatusCode::OK {
            return Err(refusal(answer.status()));
        }
        let kind = answer.headers().get(CONTENT_TYPE);
        let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        Ok((kind.to_owned(), answer.body().clone()))
    }

    /// A blob, from an offset on.
    pub async fn blob(&self, digest: &str, from: u64) -> Result<BodyDataStream<Body>, String> {
        let path = format!("/v2/{}/blobs/{digest}", self.path);
        let range = (RANGE, format!("bytes={from}-"));
        let headers = if from > 0 { &[range][..] } else { &[] };
        let answer = self
            .request(Method::GET, &path, headers)
            .await
            .map_err(|error| error.reason)?;
        match (answer.status(), from) {
            (StatusCode::OK, 0) | (StatusCode::PARTIAL_CONTENT, 1..) => {
                Ok(answer.into_body().into_data_stream())
            }
            (status, _) => Err(format!("it answers {status}")),
        }
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        headers: &[(HeaderName, String)],
    ) -> Result<Response<Body>, TagError> {
        // Users name the repository and the tag, and must not reach other paths of a server with them.
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:".contains(&byte);
        let plain = path
            .split_once("/tags/list?")
            .map_or(path, |(before, _)| before);
        if !plain.bytes().all(is_valid) || plain.contains("/.") {
            return Err("invalid reference format".into());
        }
        let mut url = format!("{}{path}", self.origin);
        let mut is_asked = false;
        for _ in 0..MAX_STEPS {
            let mut request = Request::builder().method(&method).uri(&url);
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
        Err("it redirects too often".into())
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
    async fn authorize(&self, wanted: &str) -> Result<String, TagError> {
        let login = self.login.as_ref();
        let basic = login
            .filter(|login| !login.username.is_empty())
            .map(|login| {
                let pair = format!("{}:{}", login.username, login.password);
                format!("Basic {}", BASE64.encode(pair.as_bytes()))
            });
        let Some(realm) = parameter(wanted, "realm").filter(|_| is_bearer(wanted)) else {
            return basic.ok_or_else(|| refusal(StatusCode::UNAUTHORIZED));
        };
        // If the registry uses TLS, do not send the credentials to a token server without it.
        if self.origin.starts_with("https:") && !realm.starts_with("https:") {
            return Err(format!("it gives tokens at {realm}, which is not secure").into());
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

async fn authority(host: &str) -> Option<PathBuf> {
    for folder in AUTHORITIES {
        let file = PathBuf::from(folder).join(host).join("ca.crt");
        if tokio::fs::metadata(&file).await.is_ok() {
            return Some(file);
        }
    }
    None
}

fn refusal(status: StatusCode) -> TagError {
    TagError {
        reason: format!("it answers {status}"),
        is_final: matches!(status.as_u16(), 401 | 403 | 404),
    }
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Reads a short body to its end.
async fn whole(answer: Response<Body>) -> Result<Response<Bytes>, String> {
    let answer = dunlin_outbound::read(answer, MAX_ANSWER).await;
    answer.map_err(|error| error.to_string())
}

fn read<'a, T: Deserialize<'a>>(answer: &'a Response<Bytes>) -> Result<T, TagError> {
    match answer.status() {
        StatusCode::OK => {
            serde_json::from_slice(answer.body()).map_err(|error| error.to_string().into())
        }
        status => Err(refusal(status)),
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
