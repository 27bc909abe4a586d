//! Tells browsers which origins may send requests (Fetch standard, "CORS protocol").

use hyper::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderValue, ORIGIN,
    VARY,
};
use hyper::{Method, Request, Response, StatusCode};
use regex::Regex;

use super::super::body::Answer;
use super::{Headers, set_headers};

#[derive(Debug)]
pub(super) struct Cors {
    pub(super) origins: Vec<String>,
    pub(super) patterns: Vec<Regex>,
    pub(super) preflight: Headers,
    pub(super) response: Headers,
}

impl Cors {
    /// Answers a preflight request. [`Self::allow`] adds its headers to this response as to any other.
    pub(super) fn preflight<B>(&self, request: &Request<B>) -> Result<(), Box<Response<Answer>>> {
        let headers = request.headers();
        let asks = request.method() == Method::OPTIONS
            && headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        if !asks || !headers.contains_key(ORIGIN) {
            return Ok(());
        }
        let mut answer = Box::new(Response::new(Answer::nothing()));
        *answer.status_mut() = StatusCode::NO_CONTENT;
        set_headers(answer.headers_mut(), &self.preflight);
        Err(answer)
    }

    pub(super) fn allow(&self, origin: Option<&HeaderValue>, headers: &mut HeaderMap) {
        let every = self.origins.iter().any(|known| known == "*");
        if !every {
            headers.append(VARY, HeaderValue::from_static("Origin"));
        }
        let Some(origin) = origin else {
            return;
        };
        let text = origin.to_str().unwrap_or_default();
        let known = self.origins.iter().any(|known| known == text)
            || self.patterns.iter().any(|pattern| pattern.is_match(text));
        let allowed = match every {
            true => HeaderValue::from_static("*"),
            false if known => origin.clone(),
            false => return,
        };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
        set_headers(headers, &self.response);
    }
}
