//! Translates Traefik's middlewares into steps of the HTTP proxy.

mod headers;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_state::model::{Cidr, HttpAddress, HttpStep, ServiceKey, ServiceSpec, http_regex};

use self::headers::headers;
use super::{Options, flag, list, options_of};
use crate::units::duration_ms;

const MAX_CHAIN: usize = 8;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Meaning {
    /// The HTTP proxy has an equivalent step.
    Step(HttpStep),
    /// Redirects requests to HTTPS, which the HTTP proxy does anyway.
    ToHttps,
    /// Compresses responses.
    Compress,
    /// Ignored without harm; the text is a note for the user.
    Nothing(String),
}

/// The middlewares of all services of a file, by name. Any service may use any of them.
#[derive(Debug, Default)]
pub(in super::super) struct Middlewares {
    known: BTreeMap<String, Options>,
    /// The address of each service that the labels define: `http://NAME:PORT`.
    services: BTreeMap<String, String>,
}

impl Middlewares {
    /// Collects the middlewares that these services define.
    pub(in super::super) fn of<'s>(
        services: impl Iterator<Item = (&'s ServiceKey, &'s ServiceSpec)>,
    ) -> Self {
        let mut all = Self::default();
        for (service, spec) in services {
            all.known.extend(options_of(&spec.labels, "middlewares"));
            let declared = || spec.ports.first().map(|port| port.target.to_string());
            for (name, options) in options_of(&spec.labels, "services") {
                let port = options.get("loadbalancer.server.port").cloned();
                let port = port.or_else(declared).unwrap_or_else(|| "80".to_owned());
                let address = format!("http://{}:{port}", service.name());
                all.services.insert(name, address);
            }
        }
        all
    }

    /// Adds the middlewares that only services of other projects define. Returns the service that defines each. A name
    /// that several namespaces define is not borrowed, because one of the definitions may allow all clients.
    pub(in super::super) fn borrow<'s>(
        &mut self,
        others: impl Iterator<Item = (&'s ServiceKey, &'s ServiceSpec)>,
    ) -> BTreeMap<String, ServiceKey> {
        let mut found: BTreeMap<String, Vec<(&ServiceKey, Options)>> = BTreeMap::new();
        for (service, spec) in others {
            for (name, options) in options_of(&spec.labels, "middlewares") {
                found.entry(name).or_default().push((service, options));
            }
        }
        let mut owners = BTreeMap::new();
        for (name, definitions) in found {
            let [(service, options)] = definitions.as_slice() else {
                continue;
            };
            if !self.known.contains_key(&name) {
                let mut options = options.clone();
                if let Some(address) = options.get_mut("forwardauth.address") {
                    *address = in_namespace(address, service.namespace());
                }
                self.known.insert(name.clone(), options);
                owners.insert(name, (*service).clone());
            }
        }
        owners
    }

    /// Translates a middleware. Fails if it is unsupported and may restrict access.
    pub(super) fn meaning(&self, name: &str) -> Result<Vec<Meaning>, String> {
        self.follow(name, 0)
    }

    /// Whether one of these middlewares, or of those in their chains, is not defined.
    pub(super) fn lacks(&self, mut names: Vec<String>) -> bool {
        let mut seen = BTreeSet::new();
        while let Some(name) = names.pop() {
            let Some(options) = self.find(&name) else {
                return true;
            };
            if seen.insert(name) {
                names.extend(list(options, "chain.middlewares"));
            }
        }
        false
    }

    fn find(&self, name: &str) -> Option<&Options> {
        let (bare, provider) = name.split_once('@').unwrap_or((name, "docker"));
        self.known
            .get(bare)
            .filter(|_| matches!(provider, "docker" | "swarm"))
    }

    fn follow(&self, name: &str, depth: usize) -> Result<Vec<Meaning>, String> {
        let Some(options) = self.find(name) else {
            return Err(format!(
                "the middleware '{name}' is not defined in this file, and may restrict access"
            ));
        };
        let mut kinds: Vec<&str> = options.keys().map(|key| kind_of(key)).collect();
        kinds.dedup();
        let mut all = Vec::new();
        for kind in kinds {
            let own: Options = options
                .iter()
                .filter(|(key, _)| kind_of(key) == kind)
                .map(|(key, value)| {
                    let option = key[kind.len()..].trim_start_matches('.');
                    (option.to_owned(), value.clone())
                })
                .collect();
            if kind != "chain" {
                all.extend(self.read(name, kind, &own)?);
                continue;
            }
            if depth == MAX_CHAIN {
                return Err(format!("the chain of middlewares '{name}' is too long"));
            }
            for next in list(&own, "middlewares") {
                all.extend(self.follow(&next, depth + 1)?);
            }
        }
        Ok(all)
    }

    /// Translates one middleware of the given kind with its options.
    fn read(&self, name: &str, kind: &str, options: &Options) -> Result<Vec<Meaning>, String> {
        let text = |option: &str| options.get(option).cloned().unwrap_or_default();
        let is_true = |option: &str| {
            let word = options.get(option);
            word.is_some_and(|word| flag(word) == Some(true))
        };
        let step = match kind {
            "redirectscheme" if text("scheme") == "https" => return Ok(vec![Meaning::ToHttps]),
            "redirectregex" => HttpStep::Redirect {
                regex: text("regex"),
                replacement: text("replacement"),
                permanent: is_true("permanent"),
            },
            "stripprefix" => HttpStep::StripPrefix {
                prefixes: list(options, "prefixes"),
            },
            "stripprefixregex" => strip_regex(name, options)?,
            "addprefix" => HttpStep::AddPrefix {
                prefix: text("prefix"),
            },
            "replacepath" => HttpStep::ReplacePath {
                regex: "^.*$".to_owned(),
                replacement: text("path").replace('$', "$$"),
            },
            "replacepathregex" => HttpStep::ReplacePath {
                regex: text("regex"),
                replacement: text("replacement"),
            },
            "headers" => return Ok(headers(name, options)),
            "basicauth" if options.contains_key("usersfile") => {
                return Err(format!(
                    "the users of '{name}' are in a file; write them as a label"
                ));
            }
            "basicauth" => HttpStep::BasicAuth {
                users: list(options, "users"),
                realm: options.get("realm").cloned(),
                remove_header: is_true("removeheader"),
            },
            "forwardauth" => forward_auth(name, options)?,
            "ipallowlist" | "ipwhitelist" => allow_clients(name, options)?,
            "errors" => return Ok(vec![self.error_page(name, options)]),
            "compress" if flag(&text("")) == Some(false) => return Ok(Vec::new()),
            "compress" => return Ok(vec![Meaning::Compress]),
            "ratelimit" | "inflightreq" | "buffering" => return limit(name, kind, options),
            // The HTTP proxy does these anyway: it retries on another replica the requests that can be resent, and
            // avoids replicas that fail.
            "retry" | "circuitbreaker" | "contenttype" => return Ok(Vec::new()),
            "grpcweb" | "redirectscheme" => {
                let text = format!("the middleware '{name}' ({kind}) was ignored");
                return Ok(vec![Meaning::Nothing(text)]);
            }
            _ => {
                return Err(format!(
                    "the middleware '{name}' ({kind}) may restrict access, and the HTTP proxy does not support it"
                ));
            }
        };
        Ok(vec![Meaning::Step(step)])
    }

    fn error_page(&self, name: &str, options: &Options) -> Meaning {
        let service = options.get("service").map_or("", String::as_str);
        let service = service.split('@').next().unwrap_or_default();
        let Some(address) = self.services.get(service) else {
            return Meaning::Nothing(format!(
                "the middleware '{name}' (errors) was ignored: no label of this file defines its service '{service}'"
            ));
        };
        let query = options.get("query").map_or("/", String::as_str);
        Meaning::Step(HttpStep::ErrorPage {
            statuses: list(options, "status"),
            address: format!("{address}{}", query.replace("{url}", "")),
        })
    }
}

fn forward_auth(name: &str, options: &Options) -> Result<HttpStep, String> {
    let address = options.get("address").cloned().unwrap_or_default();
    if HttpAddress::parse(&address).is_none() {
        return Err(format!(
            "the address of '{name}' is not one that the HTTP proxy can call: '{address}'"
        ));
    }
    Ok(HttpStep::ForwardAuth {
        address,
        request_headers: list(options, "authrequestheaders"),
        response_headers: list(options, "authresponseheaders"),
        response_headers_regex: options.get("authresponseheadersregex").cloned(),
    })
}

fn allow_clients(name: &str, options: &Options) -> Result<HttpStep, String> {
    let is_strategy = |(option, value): &(&String, &String)| {
        option.starts_with("ipstrategy.") && value.as_str() != "0"
    };
    if let Some((option, _)) = options.iter().find(is_strategy) {
        return Err(format!(
            "'{option}' of '{name}' is not supported; name the proxies in front by `dunlin up --http-trusted-proxies`"
        ));
    }
    let networks = list(options, "sourcerange");
    let networks = networks.iter().map(|text| text.parse::<Cidr>());
    let networks: Result<Vec<Cidr>, _> = networks.collect();
    Ok(HttpStep::AllowClients {
        networks: networks.map_err(|error| error.to_string())?,
    })
}

fn strip_regex(name: &str, options: &Options) -> Result<HttpStep, String> {
    let parts: Vec<String> = list(options, "regex");
    let regex = format!("^(?:{})/*", parts.join("|").replace('^', ""));
    match http_regex(&regex) {
        Some(_) => Ok(HttpStep::ReplacePath {
            regex,
            replacement: "/".to_owned(),
        }),
        None => Err(format!("the expression of '{name}' cannot be read")),
    }
}

fn limit(name: &str, kind: &str, options: &Options) -> Result<Vec<Meaning>, String> {
    let number = |option: &str| -> Result<u64, String> {
        let text = options.get(option).map_or("0", String::as_str);
        let number = text.parse::<i64>();
        let number =
            number.map_err(|_none| format!("'{option}' of '{name}' is not a number: '{text}'"))?;
        Ok(u64::try_from(number).unwrap_or_default())
    };
    let small = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
    let of = |option: &str| options.keys().any(|key| key.starts_with(option));
    let mut all = Vec::new();
    match kind {
        "ratelimit" => {
            let period = options.get("period").map_or("1s", String::as_str);
            let step = HttpStep::RateLimit {
                average: small(number("average")?),
                // Traefik reads a number without a unit as seconds.
                period_ms: duration_ms(period).or_else(|_| duration_ms(&format!("{period}s")))?,
                burst: small(number("burst")?).max(1),
            };
            // For Traefik, an average of 0 means no limit.
            if number("average")? > 0 {
                all.push(Meaning::Step(step));
            }
            if of("sourcecriterion.requestheadername") || of("sourcecriterion.requesthost") {
                all.push(Meaning::Nothing(format!(
                    "'{name}' counts by the client's address here, and not by 'sourcecriterion'"
                )));
            }
        }
        "inflightreq" => {
            let amount = small(number("amount")?);
            let by_client = of("sourcecriterion.ipstrategy");
            if amount > 0 {
                all.push(Meaning::Step(HttpStep::InFlight { amount, by_client }));
            }
        }
        _ => {
            let bytes = number("maxrequestbodybytes")?;
            if bytes > 0 {
                all.push(Meaning::Step(HttpStep::MaxBody { bytes }));
            }
            if number("maxresponsebodybytes")? > 0 {
                all.push(Meaning::Nothing(format!(
                    "'maxresponsebodybytes' of the middleware '{name}' was ignored"
                )));
            }
        }
    }
    Ok(all)
}

/// Qualifies the address of a service with its namespace, for use from other namespaces.
fn in_namespace(address: &str, namespace: &str) -> String {
    match HttpAddress::parse(address) {
        Some(parsed) if !parsed.host.contains('.') => {
            let (bare, whole) = (format!("://{}", parsed.host), parsed.host);
            address.replacen(&bare, &format!("://{whole}.{namespace}"), 1)
        }
        _ => address.to_owned(),
    }
}

fn kind_of(key: &str) -> &str {
    key.split('.').next().unwrap_or(key)
}
