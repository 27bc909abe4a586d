//! Forward authentication: asks another service whether a request may pass, as Authelia, Authentik and similar services
//! expect.

use std::sync::Arc;

use dunlin_model::{HttpStep, http_regex};
use http_body_util::{BodyExt as _, Limited};
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, Response};
use regex::Regex;

use super::super::body::{Answer, Upload};
use super::super::{HttpProxy, headers};
use super::ClientRequest;

/// Most bytes of a response body to drain so that its connection can be reused. With more, the connection is closed.
const MAX_REST: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct ForwardAuth {
    address: String,
    request_headers: Vec<HeaderName>,
    response_headers: Vec<HeaderName>,
    pattern: Option<Regex>,
}

fn names(names: &[String]) -> Vec<HeaderName> {
    names.iter().filter_map(|name| name.parse().ok()).collect()
}

impl ForwardAuth {
    /// `None` if the step cannot be applied as specified.
    pub(super) fn new(step: &HttpStep) -> Option<Self> {
        let HttpStep::ForwardAuth {
            address,
            request_headers,
            response_headers,
            response_headers_regex,
        } = step
        else {
            return None;
        };
        let pattern = response_headers_regex.as_ref();
        // Names are in lower case here, and expressions are written for `X-Name`.
        let pattern = pattern.map(|regex| http_regex(&format!("(?i){regex}")));
        Some(Self {
            address: address.clone(),
            request_headers: names(request_headers),
            response_headers: names(response_headers),
            pattern: match pattern {
                Some(regex) => Some(regex?),
                None => None,
            },
        })
    }

    pub(super) async fn ask<B: Send>(
        &self,
        proxy: &Arc<HttpProxy>,
        request: &mut Request<B>,
        incoming: ClientRequest<'_>,
    ) -> Result<(), Box<Response<Answer>>> {
        let question = self.question(request);
        let answer = proxy.ask_service(&self.address, question, incoming).await?;
        if !answer.status().is_success() {
            return Err(Box::new(answer));
        }
        self.copy_headers(request.headers_mut(), answer.headers());
        let _closed = Limited::new(answer.into_body(), MAX_REST).collect().await;
        Ok(())
    }

    /// The request for the auth service: no body, and headers that describe the original request.
    fn question<B>(&self, request: &Request<B>) -> Request<Upload> {
        let mut question = Request::new(Upload::Nothing);
        *question.method_mut() = Method::GET;
        let all = question.headers_mut();
        for (name, value) in request.headers() {
            let is_wanted = self.request_headers.is_empty()
                || self.request_headers.contains(name)
                || headers::is_client_header(name);
            if is_wanted {
                all.append(name, value.clone());
            }
        }
        let method = HeaderValue::from_str(request.method().as_str());
        let path = request
            .uri()
            .path_and_query()
            .map_or("/", |path| path.as_str());
        let described = [
            ("x-forwarded-method", method),
            ("x-forwarded-uri", HeaderValue::from_bytes(path.as_bytes())),
        ];
        for (name, value) in described {
            if let Ok(value) = value {
                all.insert(name, value);
            }
        }
        question
    }

    /// Copies the auth service's result headers into the request. Drops the client's own values of those headers.
    fn copy_headers(&self, request: &mut HeaderMap, answer: &HeaderMap) {
        let is_its = |name: &HeaderName| {
            let pattern = self.pattern.as_ref();
            self.response_headers.contains(name)
                || pattern.is_some_and(|pattern| pattern.is_match(name.as_str()))
        };
        let said: Vec<HeaderName> = request
            .keys()
            .filter(|name| is_its(name))
            .cloned()
            .collect();
        for name in &said {
            request.remove(name);
        }
        for (name, value) in answer.iter().filter(|(name, _)| is_its(name)) {
            request.append(name, value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_other_service_identifies_the_client() {
        let auth = ForwardAuth::new(&HttpStep::ForwardAuth {
            address: "http://auth/".to_owned(),
            request_headers: Vec::new(),
            response_headers: vec!["Remote-User".to_owned(), "Remote-Groups".to_owned()],
            response_headers_regex: Some("^X-Auth".to_owned()),
        });
        let map = |pairs: &[(&'static str, &'static str)]| -> HeaderMap {
            let pairs = pairs.iter();
            pairs
                .map(|(name, value)| {
                    let name = HeaderName::from_static(name);
                    (name, HeaderValue::from_static(value))
                })
                .collect()
        };
        let mut request = map(&[
            ("remote-user", "root"),
            ("remote-groups", "admins"),
            ("x-auth-name", "root"),
            ("accept", "*/*"),
        ]);
        let answer = map(&[
            ("remote-user", "ada"),
            ("x-auth-mail", "a@b"),
            ("date", "now"),
        ]);
        auth.unwrap().copy_headers(&mut request, &answer);
        let expected = [
            ("accept", "*/*"),
            ("remote-user", "ada"),
            ("x-auth-mail", "a@b"),
        ];
        assert_eq!(request, map(&expected));
    }
}
