//! Connects a call of a virtual address straight to a container on another host of a private network.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dunlin_model::{NodeId, Protocol};
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use super::header::header;
use super::{Path, Pool, Shared};
use crate::balance::Target;

/// After this time the connection uses QUIC, since probes need seconds to notice that the path has failed.
const PATIENCE: Duration = Duration::from_millis(500);
/// A path also ends with its node's last container, whose last bytes may still be on their way.
const GRACE: Duration = Duration::from_secs(1);

/// `None` if the connection has to use the node link.
pub(super) async fn dial(
    shared: &Shared,
    pool: &Pool,
    target: &Target,
    (from, to): (SocketAddr, SocketAddr),
) -> Option<Path> {
    let node_link = shared.link_to(target.node)?;
    let is_tcp = pool.key.protocol == Protocol::Tcp;
    let transparent = is_tcp.then_some(&shared.transparent)?;
    let source = transparent.direct_source(target.node, target.address, to)?;
    let dialing = async {
        let hold = node_link.hold(target, &pool.key.service).await?;
        let stream = transparent.connect_directly(source, target.address);
        let mut stream = stream.await.ok()?;
        if let Some(version) = pool.policy().proxy_protocol {
            stream.write_all(&header(version, from, to)).await.ok()?;
        }
        Some(Path::Direct(stream, hold))
    };
    // Boxed, since it would add kilobytes to every connection.
    Box::pin(timeout(PATIENCE, dialing)).await.ok()?
}

/// Returns when the connections on the direct path to a node can no longer work. QUIC cannot take them over.
pub(super) async fn lost(shared: &Shared, node: NodeId) -> io::Error {
    shared.transparent.direct().lost(node).await;
    sleep(GRACE).await;
    io::Error::other("the direct path to its node has ended")
}
