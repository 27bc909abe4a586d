//! The steps that a route applies to a request and to its response. They are prepared once when routes change, so that
//! a request finds regular expressions compiled and headers parsed.

mod auth;
mod cors;
mod limits;

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_model::{Cidr, HttpStep, ServiceKey, http_regex, http_statuses};
use hyper::header::{
    AUTHORIZATION, CONTENT_LENGTH, HeaderMap, HeaderName, HeaderValue, LOCATION, ORIGIN,
    WWW_AUTHENTICATE,
};
use hyper::{Request, Response, StatusCode, Uri};
use regex::Regex;

use self::auth::ForwardAuth;
use self::cors::Cors;
pub(super) use self::limits::Permits;
use self::limits::{InFlight, Rate, too_many};
use super::body::Answer;
use super::password::{Busy, Queue};
use super::{Arrival, HttpProxy, path, say};

/// The header that reports the prefix stripped from a path.
const PREFIX: &str = "x-forwarded-prefix";

/// A request's client and target.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientRequest<'a> {
    pub(super) arrival: &'a Arrival,
    pub(super) host: &'a str,
    /// The host as the client has written it.
    pub(super) written: &'a HeaderValue,
    pub(super) service: &'a ServiceKey,
}

/// Headers to set; those without a value are removed.
type Headers = Vec<(HeaderName, Option<HeaderValue>)>;

#[derive(Debug)]
enum Step {
    Redirect(Regex, String, bool),
    ReplacePath(Regex, String),
    StripPrefix(Vec<String>),
    AddPrefix(String),
    Headers {
        request: Headers,
        response: Headers,
    },
    BasicAuth {
        users: Vec<String>,
        realm: Option<String>,
        remove_header: bool,
        queue: Queue,
    },
    AllowClients(Vec<Cidr>),
    ForwardAuth(Box<ForwardAuth>),
    Rate(Rate),
    InFlight(InFlight),
    MaxBody(u64),
    Cors(Box<Cors>),
    ErrorPage(Vec<(u16, u16)>, String),
    /// A step from a later release, or a broken one. It might restrict access, so all requests are refused.
    Unusable,
}

#[derive(Debug, Default)]
pub(super) struct Steps {
    steps: Vec<Step>,
    /// Whether the proxy uses HTTPS to the service.
    pub(super) secure: bool,
}

/// The results of the steps for one request.
#[derive(Debug, Default)]
pub(super) struct StepResults {
    /// Largest allowed body, in bytes.
    pub(super) most: Option<u64>,
    /// The `Origin` of a browser's cross-origin request.
    origin: Option<HeaderValue>,
    pub(super) permits: Permits,
}

impl Steps {
    pub(super) fn new(steps: &[HttpStep]) -> Self {
        Self {
            steps: steps.iter().filter_map(Step::new).collect(),
            secure: steps.contains(&HttpStep::Secure),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    /// Runs the steps in order, until one of them produces a response.
    pub(super) async fn take<B: Send>(
        &self,
        proxy: &Arc<HttpProxy>,
        request: &mut Request<B>,
        incoming: ClientRequest<'_>,
        taken: &mut StepResults,
    ) -> Result<(), Box<Response<Answer>>> {
        let client = incoming.arrival.from.ip();
        for step in &self.steps {
            if let Some(path) = step.path(request.uri().path()) {
                // With its prefix stripped, `/files../x` would lead to a parent folder.
                path::loosest(&path).ok_or_else(bad_path)?;
                let prefix = step.prefix(request.uri().path());
                if let Some(prefix) = prefix.filter(|prefix| *prefix != "/" && !prefix.is_empty()) {
                    // Programs prepend it to the links that they generate.
                    let prefix =
                        HeaderValue::from_bytes(prefix.as_bytes()).map_err(|_bad| bad_path())?;
                    request.headers_mut().append(PREFIX, prefix);
                }
                set_path(request, &path)?;
                continue;
            }
            match step {
                Step::Redirect(regex, replacement, permanent) => {
                    let url = url(request.uri(), incoming);
                    if regex.is_match(&url) {
                        let elsewhere = regex.replace(&url, replacement).into_owned();
                        return Err(sent_on(elsewhere, *permanent));
                    }
                }
                Step::Headers { request: set, .. } => set_headers(request.headers_mut(), set),
                Step::BasicAuth {
                    users,
                    realm,
                    remove_header,
                    queue,
                } => {
                    let given = request.headers().get(AUTHORIZATION).cloned();
                    let known = match given.as_ref().map(HeaderValue::as_bytes) {
                        Some(given) => {
                            let user = proxy.passwords.user((users, queue), given, client).await;
                            user.map_err(|Busy| too_many())?
                        }
                        None => None,
                    };
                    if known.is_none() {
                        return Err(ask_for_password(realm.as_deref()));
                    }
                    if *remove_header {
                        request.headers_mut().remove(AUTHORIZATION);
                    }
                }
                Step::AllowClients(networks) if networks.iter().any(|n| n.contains(client)) => {}
                Step::AllowClients(_) => {
                    return Err(say(StatusCode::FORBIDDEN, "your address is not allowed"));
                }
                Step::ForwardAuth(auth) => auth.ask(proxy, request, incoming).await?,
                Step::Rate(rate) => rate.admit(client)?,
                Step::InFlight(limit) => taken.permits.add(limit.admit(client)?),
                Step::MaxBody(most) => {
                    fits(request.headers(), *most)?;
                    taken.most = Some(taken.most.map_or(*most, |other| other.min(*most)));
                }
                Step::Cors(cors) => {
                    taken.origin = request.headers().get(ORIGIN).cloned();
                    cors.preflight(request)?;
                }
                Step::Unusable => {
                    return Err(say(StatusCode::SERVICE_UNAVAILABLE, "not served here"));
                }
                // Path steps were handled above, and an error page applies to the response.
                Step::ReplacePath(..)
                | Step::StripPrefix(_)
                | Step::AddPrefix(_)
                | Step::ErrorPage(..) => {}
            }
        }
        Ok(())
    }

    /// Applies the steps to the response, whether it comes from the service or from the proxy.
    pub(super) fn finish(
        &self,
        taken: StepResults,
        mut answer: Response<Answer>,
    ) -> Response<Answer> {
        for step in &self.steps {
            match step {
                Step::Headers { response, .. } => set_headers(answer.headers_mut(), response),
                Step::Cors(cors) => cors.allow(taken.origin.as_ref(), answer.headers_mut()),
                _ => {}
            }
        }
        match taken.permits.is_empty() {
            true => answer,
            false => answer.map(|body| Answer::Counted(Box::new((body, taken.permits)))),
        }
    }

    /// The address of the error page for this status, if any.
    pub(super) fn error_page(&self, status: StatusCode) -> Option<String> {
        let status = status.as_u16();
        self.steps.iter().find_map(|step| match step {
            Step::ErrorPage(statuses, address) => {
                let mut statuses = statuses.iter();
                let is_it = statuses.any(|(low, high)| (*low..=*high).contains(&status));
                is_it.then(|| address.replace("{status}", &status.to_string()))
            }
            _ => None,
        })
    }
}

impl Step {
    /// The rewritten path, if this step changes it.
    fn path(&self, path: &str) -> Option<String> {
        match self {
            Self::ReplacePath(regex, replacement) if regex.is_match(path) => {
                Some(regex.replace(path, replacement).into_owned())
            }
            Self::StripPrefix(_) => {
                let rest = path.strip_prefix(self.prefix(path)?)?;
                let slash = if rest.starts_with('/') { "" } else { "/" };
                Some(format!("{slash}{rest}"))
            }
            Self::AddPrefix(prefix) => Some(format!("{prefix}{path}")),
            _ => None,
        }
    }

    /// The prefix that this step strips from the path.
    fn prefix(&self, path: &str) -> Option<&str> {
        let Self::StripPrefix(prefixes) = self else {
            return None;
        };
        let prefix = prefixes.iter().find(|prefix| path.starts_with(*prefix));
        prefix.map(String::as_str)
    }

    fn new(step: &HttpStep) -> Option<Self> {
        let headers = |set: &BTreeMap<_, _>| set.iter().filter_map(header).collect();
        Some(match step {
            HttpStep::Redirect {
                regex,
                replacement,
                permanent,
            } => Self::Redirect(http_regex(regex)?, replacement.clone(), *permanent),
            HttpStep::ReplacePath { regex, replacement } => {
                Self::ReplacePath(http_regex(regex)?, replacement.clone())
            }
            HttpStep::StripPrefix { prefixes } => {
                Self::StripPrefix(prefixes.iter().map(|p| path::of_rule(p)).collect())
            }
            HttpStep::AddPrefix { prefix } => {
                Self::AddPrefix(prefix.trim_end_matches('/').to_owned())
            }
            HttpStep::Headers { request, response } => Self::Headers {
                request: headers(request),
                response: headers(response),
            },
            HttpStep::BasicAuth {
                users,
                realm,
                remove_header,
            } => Self::BasicAuth {
                users: users.clone(),
                realm: realm.clone(),
                remove_header: *remove_header,
                queue: Queue::default(),
            },
            HttpStep::AllowClients { networks } => Self::AllowClients(networks.clone()),
            HttpStep::ForwardAuth { .. } => {
                let auth = ForwardAuth::new(step);
                auth.map_or(Self::Unusable, |auth| Self::ForwardAuth(Box::new(auth)))
            }
            HttpStep::RateLimit {
                average,
                period_ms,
                burst,
            } => Self::Rate(Rate::new(*average, *period_ms, *burst)),
            HttpStep::InFlight { amount, by_client } => {
                Self::InFlight(InFlight::new(*amount, *by_client))
            }
            HttpStep::MaxBody { bytes } => Self::MaxBody(*bytes),
            HttpStep::Cors {
                origins,
                origins_regex,
                preflight,
                response,
            } => Self::Cors(Box::new(Cors {
                origins: origins.clone(),
                patterns: origins_regex.iter().filter_map(|r| http_regex(r)).collect(),
                preflight: headers(preflight),
                response: headers(response),
            })),
            HttpStep::ErrorPage { statuses, address } => {
                let statuses = statuses.iter().filter_map(|text| http_statuses(text));
                Self::ErrorPage(statuses.collect(), address.clone())
            }
            HttpStep::Secure => return None,
            HttpStep::Unknown => Self::Unusable,
        })
    }
}

fn header((name, value): (&String, &String)) -> Option<(HeaderName, Option<HeaderValue>)> {
    let value = HeaderValue::from_bytes(value.as_bytes())
        .ok()
        .filter(|v| !v.is_empty());
    Some((name.parse().ok()?, value))
}

fn set_headers(headers: &mut HeaderMap, set: &Headers) {
    for (name, value) in set {
        match value {
            Some(value) => drop(headers.insert(name.clone(), value.clone())),
            None => drop(headers.remove(name)),
        }
    }
}

/// The full URL that a client requested.
fn url(uri: &Uri, incoming: ClientRequest<'_>) -> String {
    let scheme = if incoming.arrival.secure {
        "https"
    } else {
        "http"
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    format!("{scheme}://{}{path}", incoming.host)
}

/// Refuses a body at once if its declared length is too large. Bodies without a length are counted as they stream.
fn fits(headers: &HeaderMap, most: u64) -> Result<(), Box<Response<Answer>>> {
    let length = headers.get(CONTENT_LENGTH).and_then(|l| l.to_str().ok());
    let length = length.and_then(|length| length.parse::<u64>().ok());
    match length.is_none_or(|length| length <= most) {
        true => Ok(()),
        false => Err(too_large()),
    }
}

pub(super) fn too_large() -> Box<Response<Answer>> {
    say(
        StatusCode::PAYLOAD_TOO_LARGE,
        "the request body is too large",
    )
}

pub(super) fn set_path<B>(
    request: &mut Request<B>,
    path: &str,
) -> Result<(), Box<Response<Answer>>> {
    let uri = match request.uri().query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    *request.uri_mut() = uri.parse().map_err(|_bad| bad_path())?;
    Ok(())
}

fn bad_path() -> Box<Response<Answer>> {
    say(StatusCode::BAD_REQUEST, "this path is not valid")
}

fn ask_for_password(realm: Option<&str>) -> Box<Response<Answer>> {
    let mut answer = say(StatusCode::UNAUTHORIZED, "user name and password required");
    let text = format!("Basic realm=\"{}\"", realm.unwrap_or("dunlin"));
    if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
        answer.headers_mut().insert(WWW_AUTHENTICATE, value);
    }
    answer
}

/// Redirects the client to the same URL over HTTPS.
pub(super) fn to_https(uri: &Uri, client: ClientRequest<'_>, port: u16) -> Box<Response<Answer>> {
    let host = client.host;
    let port = match port_outside(client, port) {
        443 => String::new(),
        port => format!(":{port}"),
    };
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    sent_on(format!("https://{host}{port}{path}"), false)
}

/// The port at which a client reaches HTTPS. A client that requested a port other than this host's came through a
/// router or proxy, which is assumed to use the standard ports.
fn port_outside(client: ClientRequest<'_>, port: u16) -> u16 {
    let written = client.written.to_str().unwrap_or_default();
    let asked = written.rsplit_once(':');
    let asked = asked.and_then(|(_, port)| port.parse::<u16>().ok());
    match asked.unwrap_or(80) == client.arrival.to.port() {
        true => port,
        false => 443,
    }
}

fn sent_on(elsewhere: String, permanent: bool) -> Box<Response<Answer>> {
    // These keep the method and the body, unlike 301 and 302.
    let status = match permanent {
        true => StatusCode::PERMANENT_REDIRECT,
        false => StatusCode::TEMPORARY_REDIRECT,
    };
    let mut answer = Box::new(Response::new(Answer::nothing()));
    *answer.status_mut() = status;
    if let Ok(value) = HeaderValue::from_bytes(elsewhere.as_bytes()) {
        answer.headers_mut().insert(LOCATION, value);
    }
    answer
}

#[cfg(test)]
mod tests;
