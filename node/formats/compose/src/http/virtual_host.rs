//! Variables of nginx-proxy: `VIRTUAL_HOST`, `VIRTUAL_PORT`, `VIRTUAL_PATH`, `VIRTUAL_DEST`, `NETWORK_ACCESS`.

use std::collections::BTreeMap;

use dunlin_state::model::{Cidr, HttpRoute, HttpStep, is_host};

use super::order::Ranked;
use super::{Said, as_sent, whole};

/// The clients that `NETWORK_ACCESS=internal` allows.
const INTERNAL: [&str; 4] = [
    "127.0.0.0/8",
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
];

/// Unsupported variables that would change what is served.
const UNKNOWN: [&str; 1] = ["VIRTUAL_HOST_MULTIPORTS"];

const LABEL: &str = "com.github.nginx-proxy.nginx-proxy.";

/// Labels of nginx-proxy that do not decide who may connect.
const HARMLESS: [&str; 7] = [
    "debug-endpoint",
    "http2.enable",
    "http3.enable",
    "keepalive",
    "loadbalance",
    "non-get-redirect",
    "trust-default-cert",
];

/// Reads routes from the variables of nginx-proxy, such as `VIRTUAL_HOST`.
pub(super) fn routes(
    environment: &BTreeMap<String, String>,
    labels: &BTreeMap<String, String>,
) -> Said {
    let of = |name: &str| environment.get(name).map_or("", |value| value.trim());
    let mut said = Said::default();
    for name in UNKNOWN {
        if !of(name).is_empty() {
            let text = format!("{name} has no meaning for the HTTP proxy and was ignored");
            said.notes.push(text);
        }
    }
    if of("VIRTUAL_HOST").is_empty() {
        return said;
    }
    let access = match unrestricted(labels).and_then(|()| access(of("NETWORK_ACCESS"))) {
        Ok(access) => access,
        Err(reason) => {
            said.notes
                .push(format!("VIRTUAL_HOST was ignored: {reason}"));
            return said;
        }
    };
    let named = of("VIRTUAL_PORT");
    let port = named.parse::<u16>().ok().filter(|port| *port != 0);
    if port.is_none() && !named.is_empty() {
        let text = format!("VIRTUAL_PORT was ignored: '{named}' is not a port");
        said.notes.push(text);
    }
    let path = whole(of("VIRTUAL_PATH"));
    if !path.is_empty() && !path.starts_with('/') {
        let text = format!("VIRTUAL_HOST was ignored: the path '{path}' is a regular expression");
        said.notes.push(text);
        return said;
    }
    let secure = match of("VIRTUAL_PROTO") {
        "" | "http" => None,
        "https" => Some(HttpStep::Secure),
        other => {
            let text = format!("VIRTUAL_HOST was ignored: the protocol '{other}' is not supported");
            said.notes.push(text);
            return said;
        }
    };
    let mut steps: Vec<HttpStep> = access.into_iter().collect();
    steps.extend(replaced(&path, of("VIRTUAL_DEST")));
    steps.extend(secure);
    let hosts = of("VIRTUAL_HOST").split(',').map(str::trim);
    for host in hosts.filter(|host| !host.is_empty()) {
        let name = as_sent(host);
        if !is_host(&name) {
            let text = format!("VIRTUAL_HOST: '{host}' is not a host name and was ignored");
            said.notes.push(text);
            continue;
        }
        if name.starts_with("*.") {
            let text = format!(
                "VIRTUAL_HOST: '{host}' covers one more label here, and any number with nginx"
            );
            said.notes.push(text);
        }
        said.routes.push(Ranked::unordered(HttpRoute {
            host: name,
            path: path.clone(),
            port,
            steps: steps.clone(),
            plain: matches!(of("HTTPS_METHOD"), "noredirect" | "nohttps"),
            https_only: of("HTTPS_METHOD") == "nohttp",
            yields: true,
            ..HttpRoute::default()
        }));
    }
    said
}

/// Fails if a label may restrict access, as `ssl_verify_client` does.
fn unrestricted(labels: &BTreeMap<String, String>) -> Result<(), String> {
    let restricts = |(label, value): &(&String, &String)| match label.strip_prefix(LABEL) {
        Some("ssl_verify_client") => *value != "off",
        Some(name) => !HARMLESS.contains(&name),
        None => false,
    };
    match labels.iter().find(restricts) {
        Some((label, _)) => Err(format!("the label {label} may restrict access")),
        None => Ok(()),
    }
}

/// The step that restricts a service's clients, if `NETWORK_ACCESS` asks for one.
fn access(word: &str) -> Result<Option<HttpStep>, String> {
    match word.to_ascii_lowercase().as_str() {
        "" | "external" => Ok(None),
        "internal" => {
            let networks = INTERNAL.iter().filter_map(|text| text.parse::<Cidr>().ok());
            let networks = networks.collect();
            Ok(Some(HttpStep::AllowClients { networks }))
        }
        _ => Err(format!(
            "NETWORK_ACCESS is '{word}', which may restrict access; use 'internal' or 'external'"
        )),
    }
}

/// The steps that replace the prefix `path` with `by`.
fn replaced(path: &str, by: &str) -> Vec<HttpStep> {
    if by.is_empty() {
        return Vec::new();
    }
    let strip = HttpStep::StripPrefix {
        prefixes: vec![path.to_owned()],
    };
    let add = (by != "/").then(|| HttpStep::AddPrefix {
        prefix: by.to_owned(),
    });
    [Some(strip), add].into_iter().flatten().collect()
}
