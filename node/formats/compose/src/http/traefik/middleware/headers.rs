//! The middleware `headers`.

use std::collections::BTreeMap;

use dunlin_state::model::HttpStep;

use super::super::{Options, flag, list};
use super::Meaning;

/// Translates custom headers, and the named options that set specific headers.
pub(super) fn headers(name: &str, options: &Options) -> Vec<Meaning> {
    let (mut request, mut response) = (BTreeMap::new(), BTreeMap::new());
    let mut notes = Vec::new();
    notes.extend(cors(options).map(Meaning::Step));
    let is_true = |value: &str| flag(value) == Some(true);
    let mut sts = String::new();
    for (option, value) in options {
        if let Some(header) = option.strip_prefix("customrequestheaders.") {
            request.insert(header.to_owned(), value.clone());
        } else if let Some(header) = option.strip_prefix("customresponseheaders.") {
            response.insert(header.to_owned(), value.clone());
        } else if !option.starts_with("accesscontrol") && option != "addvaryheader" {
            let set = match option.as_str() {
                "contentsecuritypolicy" => Some(("content-security-policy", value.as_str())),
                "customframeoptionsvalue" => Some(("x-frame-options", value.as_str())),
                "permissionspolicy" => Some(("permissions-policy", value.as_str())),
                "referrerpolicy" => Some(("referrer-policy", value.as_str())),
                "browserxssfilter" if is_true(value) => Some(("x-xss-protection", "1; mode=block")),
                "contenttypenosniff" if is_true(value) => {
                    Some(("x-content-type-options", "nosniff"))
                }
                "framedeny" if is_true(value) => Some(("x-frame-options", "DENY")),
                "stsseconds" => {
                    sts = format!("max-age={value}{sts}");
                    None
                }
                "stsincludesubdomains" if is_true(value) => {
                    sts.push_str("; includeSubDomains");
                    None
                }
                "stspreload" if is_true(value) => {
                    sts.push_str("; preload");
                    None
                }
                // The HTTP proxy does this anyway.
                "forcestsheader" | "sslredirect" | "sslforcehost" => None,
                _ if flag(value) == Some(false) => None,
                other => {
                    notes.push(Meaning::Nothing(format!(
                        "'{other}' of the middleware '{name}' was ignored"
                    )));
                    None
                }
            };
            if let Some((header, value)) = set {
                response
                    .entry(header.to_owned())
                    .or_insert(value.to_owned());
            }
        }
    }
    if sts.starts_with("max-age") {
        response.insert("strict-transport-security".to_owned(), sts);
    }
    if !(request.is_empty() && response.is_empty()) {
        notes.push(Meaning::Step(HttpStep::Headers { request, response }));
    }
    notes
}

/// The CORS step, if the options configure one.
fn cors(options: &Options) -> Option<HttpStep> {
    let (mut preflight, mut response) = (BTreeMap::new(), BTreeMap::new());
    let joined =
        |option: &str| Some(list(options, option).join(", ")).filter(|text| !text.is_empty());
    for (option, header) in [
        ("accesscontrolallowmethods", "access-control-allow-methods"),
        ("accesscontrolallowheaders", "access-control-allow-headers"),
        ("accesscontrolmaxage", "access-control-max-age"),
    ] {
        preflight.extend(joined(option).map(|value| (header.to_owned(), value)));
    }
    let exposed = joined("accesscontrolexposeheaders");
    response.extend(exposed.map(|value| ("access-control-expose-headers".to_owned(), value)));
    if options
        .get("accesscontrolallowcredentials")
        .is_some_and(|word| flag(word) == Some(true))
    {
        let header = "access-control-allow-credentials".to_owned();
        response.insert(header, "true".to_owned());
    }
    let origins = list(options, "accesscontrolalloworiginlist");
    let origins_regex = list(options, "accesscontrolalloworiginlistregex");
    let any = !(origins.is_empty()
        && origins_regex.is_empty()
        && preflight.is_empty()
        && response.is_empty());
    any.then_some(HttpStep::Cors {
        origins,
        origins_regex,
        preflight,
        response,
    })
}
