//! Lists a repository's tags at its registry. Container engines have no API for that.
//!
//! A registry that requires a login first responds with the URL of its token service, as in the distribution
//! specification.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::BASE64;
use dunlin_api::routes::escape;
use dunlin_runtime::RuntimesHandle;
use dunlin_state::model::{DEFAULT_REGISTRY, ImageRef, RegistryLogin};
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, LINK, USER_AGENT, WWW_AUTHENTICATE};
use hyper::{Request, Response, StatusCode, Uri};
use rustls::ClientConfig;
use serde::Deserialize;
use tokio::time::timeout;

use crate::https;

/// The real host of Docker Hub's registry.
const DEFAULT_HOST: &str = "registry-1.docker.io";

/// The directory in which container engines keep the CA certificates of individual registries.
const AUTHORITIES: &str = "/etc/docker/certs.d";

/// Tags per page, maximum bytes per page, and maximum pages read.
const PAGE: usize = 1_000;
const MAX_ANSWER: usize = 4 * 1024 * 1024;
const MAX_PAGES: usize = 50;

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

struct Registry {
    /// Such as `https://ghcr.io`.
    origin: String,
    trusted: Arc<ClientConfig>,
    login: Option<RegistryLogin>,
}

/// The tags of an image's repository. Uses the namespace's registry credentials if it has any.
pub(crate) async fn tags(
    runtimes: &RuntimesHandle,
    image: &str,
    namespace: &str,
) -> Result<Vec<String>, String> {
    let access = runtimes.registry_access(image, namespace).await;
    let repository = ImageRef::new(image).repository();
    let (host, path) = repository.split_once('/').unwrap_or_default();
    let authority = PathBuf::from(AUTHORITIES).join(host).join("ca.crt");
    let trusted = tokio::task::spawn_blocking(move || {
        let own = authority.exists().then_some(authority);
        https::client_config(own.as_deref())
    });
    let trusted = trusted.await.map_err(|error| error.to_string())??;
    let scheme = if access.is_plain { "http" } else { "https" };
    let server = if host == DEFAULT_REGISTRY {
        DEFAULT_HOST
    } else {
        host
    };
    let registry = Registry {
        origin: format!("{scheme}://{server}"),
        trusted: Arc::new(trusted),
        login: access.login,
    };
    let listed = timeout(DEADLINE, registry.tags(path)).await;
    let listed = listed.unwrap_or_else(|_elapsed| Err("it does not answer in time".to_owned()));
    listed.map_err(|reason| format!("{host} does not list the tags of {path}: {reason}"))
}

impl Registry {
    async fn tags(&self, path: &str) -> Result<Vec<String>, String> {
        let mut next = Some(format!("/v2/{path}/tags/list?n={PAGE}"));
        let (mut found, mut authorization) = (Vec::new(), None);
        for _ in 0..MAX_PAGES {
            let Some(page) = next else {
                break;
            };
            let url = format!("{}{page}", self.origin);
            let mut answer = self.get(&url, authorization.as_deref()).await?;
            if answer.status() == StatusCode::UNAUTHORIZED && authorization.is_none() {
                authorization = Some(self.authorize(&answer).await?);
                answer = self.get(&url, authorization.as_deref()).await?;
            }
            let Tags { tags } = read(&answer)?;
            found.extend(tags.into_iter().flatten());
            next = next_page(&answer);
        }
        Ok(found)
    }

    async fn get(&self, url: &str, authorization: Option<&str>) -> Result<Response<Bytes>, String> {
        let mut request = Request::get(url).header(USER_AGENT, "dunlin");
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        self.send(request.body(Full::default())).await
    }

    async fn send(
        &self,
        request: Result<Request<Full<Bytes>>, hyper::http::Error>,
    ) -> Result<Response<Bytes>, String> {
        let request = request.map_err(|error| error.to_string())?;
        let answer = https::ask(Arc::clone(&self.trusted), request, MAX_ANSWER).await;
        answer.map_err(|error| error.to_string())
    }

    /// Builds the `Authorization` header after the registry has refused a request without one.
    async fn authorize(&self, refusal: &Response<Bytes>) -> Result<String, String> {
        let wanted = refusal.headers().get(WWW_AUTHENTICATE);
        let wanted = wanted.and_then(|wanted| wanted.to_str().ok());
        let wanted = wanted.unwrap_or_default();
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
                let request = Request::post(realm)
                    .header(USER_AGENT, "dunlin")
                    .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
                self.send(request.body(Full::from(form))).await?
            }
            None => {
                let joint = if realm.contains('?') { '&' } else { '?' };
                let url = format!("{realm}{joint}{query}");
                let answer = self.get(&url, basic.as_deref()).await?;
                // Registries reject expired credentials even for public images, so retry anonymously.
                match answer.status().is_client_error() && basic.is_some() {
                    true => self.get(&url, None).await?,
                    false => answer,
                }
            }
        };
        let Token {
            token,
            access_token,
        } = read(&answer)?;
        let token = token.or(access_token).ok_or("it gives no token")?;
        Ok(format!("Bearer {token}"))
    }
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
