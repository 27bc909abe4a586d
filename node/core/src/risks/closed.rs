//! Published ports and HTTP routes that end, as they do in a deploy that forgets an override file.

use std::collections::BTreeSet;

use dunlin_state::desired::Desired;
use dunlin_state::model::{HttpRoute, Protocol, Risk, RiskKind, ServiceSpec};

use super::{Change, Named, routes};

/// A range of ports would fill the screen.
const SHOWN: usize = 5;

pub(super) fn risk(change: &Change<'_>, (old_key, old): Named<'_>) -> Option<Risk> {
    let key = change.key;
    let new = &*change.new.spec;
    // A removed service has no clients any more, and the user has asked for a stopped one to have none.
    if key.is_instance() || !change.new.running || !change.before.services.contains_key(old_key) {
        return None;
    }
    let is_covered = |route: &&HttpRoute| {
        let mut wider = new.traffic.http.iter();
        wider.any(|wide| !routes::is_same(wide, route) && routes::covers(wide, route))
    };
    let covered: BTreeSet<String> = old
        .traffic
        .http
        .iter()
        .filter(is_covered)
        .map(shown)
        .collect();
    let mut ended = &(&ways_in(old) - &ways_in(new)) - &covered;
    if ended.is_empty() {
        return None;
    }
    let served = of_namespace(change, change.after);
    ended.retain(|way| !served.contains(way));
    // A change that replaces one port or route with another does so on purpose. What the service's neighbours gain is
    // their own affair, unless they are new, like a proxy in front of it.
    let newcomers = change.after.services.iter().filter(|(other, _)| {
        other.namespace() == key.namespace() && !change.before.services.contains_key(other)
    });
    let brought: BTreeSet<String> = newcomers.flat_map(|(_, one)| ways_in(&one.spec)).collect();
    let added =
        &(&brought - &of_namespace(change, change.before)) | &(&ways_in(new) - &ways_in(old));
    if ended.len() <= added.len() {
        return None;
    }
    let mut ended: Vec<&str> = ended.iter().map(String::as_str).collect();
    if ended.len() > SHOWN {
        ended.splice(SHOWN.., ["and others"]);
    }
    let message = format!("{key} no longer answers at {}", ended.join(", "));
    let fix = "keep its ports and routes";
    Some(Risk::new(RiskKind::ClosedRoute, key.name(), message, fix))
}

/// The ports and routes of all services that could take one over.
fn of_namespace(change: &Change<'_>, state: &Desired) -> BTreeSet<String> {
    let services = state.services.iter();
    let near = services.filter(|(key, _)| key.namespace() == change.key.namespace());
    near.flat_map(|(_, known)| ways_in(&known.spec)).collect()
}

fn ways_in(spec: &ServiceSpec) -> BTreeSet<String> {
    let ports = spec.ports.iter().flat_map(|port| {
        let udp = if port.protocol == Protocol::Udp {
            "/udp"
        } else {
            ""
        };
        let places = port.publications();
        places.map(move |place| format!("port {}{udp}", place.port))
    });
    ports.chain(spec.traffic.http.iter().map(shown)).collect()
}

fn shown(route: &HttpRoute) -> String {
    let host = if route.host.is_empty() {
        "*"
    } else {
        &route.host
    };
    format!("{host}{}", route.path)
}
