//! Sends requests to services outside the cluster. Requests are rare, so each uses a new connection.

use dunlin_api::Url;
use dunlin_outbound::{Client, Error, Reach, read};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, StatusCode};
use serde_json::Value;

/// Maximum bytes read of a response, to report why a request was refused.
const MAX_ANSWER: usize = 4_096;

/// Maximum characters of the response that are shown to users.
const SHOWN: usize = 200;

/// Why a delivery failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Undelivered {
    pub(crate) reason: String,
    /// Whether a retry is pointless.
    pub(crate) permanent: bool,
    /// The status of an HTTP server's answer.
    pub(crate) status: Option<StatusCode>,
    /// Whether some recipients got the message, so that no node may send it again.
    pub(crate) partial: bool,
    /// The recipients for which a mail server has asked to try again later.
    pub(crate) deferred: Vec<String>,
}

impl Undelivered {
    pub(crate) fn transient(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            permanent: false,
            status: None,
            partial: false,
            deferred: Vec::new(),
        }
    }

    pub(crate) fn permanent(reason: impl Into<String>) -> Self {
        Self {
            permanent: true,
            ..Self::transient(reason)
        }
    }

    pub(crate) fn unreachable(host: &str, error: &Error) -> Self {
        let reason = format!("cannot reach {host}: {error}");
        match error {
            Error::Invalid(_) | Error::NoRoots(_) => Self::permanent(reason),
            // Transient, so that logs wait on disk until the address is corrected.
            Error::Forbidden => Self::transient(format!(
                "{reason}: a namespace's receivers cannot use loopback, link-local addresses, the cluster's hosts or \
                 other namespaces' services; use another address, or have an admin add the receiver without -n"
            )),
            Error::AboveCeiling | Error::Timeout | Error::TooLong | Error::Io(_) => {
                Self::transient(reason)
            }
        }
    }
}

/// Posts JSON to a path on a server, with additional headers.
pub(crate) async fn json(
    reach: &Reach,
    url: &Url,
    path: &str,
    headers: &[(&str, String)],
    body: &Value,
) -> Result<(), Undelivered> {
    send(Method::POST, reach, url, path, headers, body).await
}

pub(crate) async fn send(
    method: Method,
    reach: &Reach,
    url: &Url,
    path: &str,
    headers: &[(&str, String)],
    body: &Value,
) -> Result<(), Undelivered> {
    let mut request = Request::builder()
        .method(method)
        .uri(format!("{}{path}", url.origin()))
        .header(CONTENT_TYPE, "application/json");
    if let Some((user, password)) = url.login() {
        let login = data_encoding::BASE64.encode(format!("{user}:{password}").as_bytes());
        request = request.header(AUTHORIZATION, format!("Basic {login}"));
    }
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let request = request.body(body.to_string().into());
    let request = request.map_err(|error| Undelivered::permanent(error.to_string()))?;
    let response = Client::within(reach.clone()).send(request).await;
    let response = response.map_err(|error| Undelivered::unreachable(url.authority(), &error))?;
    let status = response.status();
    // The body is only used as the reason for a refusal. A longer body is ignored.
    let answer = read(response, MAX_ANSWER).await.unwrap_or_default();
    judge(url.host(), status, answer.body())
}

fn judge(host: &str, status: StatusCode, answer: &[u8]) -> Result<(), Undelivered> {
    if status.is_success() {
        return Ok(());
    }
    let answer = String::from_utf8_lossy(answer);
    let words: String = answer
        .chars()
        .map(|c| if c.is_control() { ' ' } else { c })
        .take(SHOWN)
        .collect();
    let reason = format!("{host} answers {status}: {}", words.trim());
    let reason = reason.trim_end_matches([' ', ':']);
    let may_pass = status.is_server_error()
        || matches!(
            status,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS
        );
    Err(Undelivered {
        permanent: !may_pass,
        status: Some(status),
        ..Undelivered::transient(reason)
    })
}
