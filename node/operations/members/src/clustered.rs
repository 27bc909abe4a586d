//! The checks of `doctor` for clustered software.

use std::collections::BTreeSet;

use dunlin_api::{Check, CheckStatus};
use dunlin_core::engine::Engine;

/// Most nodes that the check names.
const SHOWN: usize = 5;

pub(crate) fn checks(engine: &Engine) -> Vec<Check> {
    let gathered = engine.gathered_quorums().into_iter().take(SHOWN).map(|(key, node)| {
crate::node::check("quorum", CheckStatus::Warn, false, "",
&format!("the quorum of {key} has its majority on {node}"),
&format!("`dunlin volume move` a member to another node, or `dunlin drain {node}` and `dunlin uncordon {node}`"))
});
    addresses(engine).into_iter().chain(gathered).collect()
}

/// `None` if the cluster has no containers.
fn addresses(engine: &Engine) -> Option<Check> {
    let services = &engine.desired().services;
    services
        .iter()
        .find(|(key, service)| !service.spec.attachments(key).is_empty())?;
    let local = engine.local_addresses();
    let first = engine
        .live_peers()
        .find_map(|register| register.report.facts.packets.as_ref());
    let (mut faults, mut fixes) = (Vec::new(), BTreeSet::new());
    for register in engine.live_peers() {
        let facts = &register.report.facts;
        let namespaces = local
            .iter()
            .filter(|(_, nodes)| nodes.contains(&register.node));
        let namespaces: BTreeSet<&str> = namespaces.map(|(key, _)| key.namespace()).collect();
        let (why, fix) = if let Some(why) = facts.packet_obstacle() {
            (
                why.to_owned(),
                "run the daemon as root beside an engine of the host, or keep clustered software away by a constraint",
            )
        } else if facts
            .packets
            .as_ref()
            .zip(first)
            .is_some_and(|(own, first)| own.pools != first.pools)
        {
            (
                "its container engine has other address pools".to_owned(),
                "give all engines the same default-address-pools",
            )
        } else if !namespaces.is_empty() {
            (
                format!(
                    "containers of {} are on a bridge of that host alone",
                    Vec::from_iter(namespaces).join(", ")
                ),
                "`dunlin stop` and `dunlin start` the project if it is clustered software; the node's log says if its subnet is taken",
            )
        } else {
            continue;
        };
        faults.push(format!("{}: {why}", register.report.name));
        fixes.insert(fix);
    }
    faults.truncate(SHOWN);
    Some(crate::node::check(
        "own addresses",
        CheckStatus::Warn,
        faults.is_empty(),
        "all containers have addresses for the whole cluster",
        &faults.join("; "),
        &Vec::from_iter(fixes).join("; "),
    ))
}
