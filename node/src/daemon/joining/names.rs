//! Resolves the DNS names at which this node looks for its cluster. An answer only says where to knock: members prove
//! themselves with their certificates.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_base::handle::EngineHandle;
use dunlin_core::engine::Engine;
use dunlin_state::model::{HUBS_LABEL, hub_names};
use tokio::net::lookup_host;
use tokio::time::timeout;

use super::MAX_CONTACTS;

const PATIENCE: Duration = Duration::from_secs(5);

/// A name without a port gets `usual_port`.
pub(super) async fn resolve(engine: &EngineHandle, usual_port: u16) -> BTreeSet<SocketAddr> {
    let label = |engine: &Engine| {
        let mut labels = engine
            .desired()
            .labels_of(engine.me().node, &engine.config().labels);
        labels.remove(HUBS_LABEL)
    };
    let names = engine.ask(label).await.ok().flatten().unwrap_or_default();
    let mut found = BTreeSet::new();
    for (name, port) in Vec::from_iter(hub_names(&names).flatten()) {
        match timeout(PATIENCE, lookup_host((name, port.unwrap_or(usual_port)))).await {
            Ok(Ok(addresses)) => found.extend(addresses.take(MAX_CONTACTS)),
            Ok(Err(error)) => tracing::debug!(name, %error, "the name of a hub has no address"),
            Err(_late) => tracing::debug!(name, "no DNS server answers for the name of a hub"),
        }
    }
    found
}
