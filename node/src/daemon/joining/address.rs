//! Tracks this host's address, which may appear after the daemon has started and change while it runs.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use dunlin_base::handle::EngineHandle;
use dunlin_base::host::addresses::{Changes, find};
use dunlin_core::engine::Engine;
use dunlin_gossip::membership::MemberState;
use dunlin_gossip::net::Control;
use tokio_util::sync::CancellationToken;

/// Check interval when the network reports no change.
const LOOK: Duration = Duration::from_secs(30);

/// Reports this node's address to the engine whenever it changes, and again when a link comes back up.
pub(super) async fn follow(engine: &EngineHandle, control: &Control, stop: CancellationToken) {
    let mut changes = Changes::watch();
    let mut was_linked = true;
    loop {
        if let Ok((own, members)) = engine.ask(places).await {
            let found = find(Some(own.ip()), &members).await;
            let is_linked = found.is_some_and(|found| found.linked);
            if let Some(found) = found
                && (found.ip != own.ip() || (is_linked && !was_linked))
            {
                announce(engine, control, own, found.ip);
            }
            was_linked = is_linked;
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = changes.next() => {}
            // Membership may have changed, and with it the best source address.
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

/// This node's address, and those of the live members. If none is alive, returns all known member addresses instead.
fn places(engine: &Engine) -> (SocketAddr, Vec<IpAddr>) {
    let own = engine.me().address;
    let mut members = engine.members();
    members.retain(|member| engine.is_leaf() || engine.is_peer(member.id.node));
    let alive = members
        .iter()
        .filter(|m| m.id.address != own && m.state == MemberState::Alive);
    let mut others: Vec<IpAddr> = alive.map(|member| member.id.address.ip()).collect();
    if others.is_empty() {
        let missed = members.iter().map(|member| member.id.address);
        let known = missed.chain(engine.known_addresses());
        others.extend(known.filter(|known| *known != own).map(|known| known.ip()));
    }
    (own, others)
}

fn announce(engine: &EngineHandle, control: &Control, before: SocketAddr, ip: IpAddr) {
    if before.ip() != ip && !is_own(before.ip()) {
        control.renew();
    }
    if let Err(error) = engine.moved(SocketAddr::new(ip, before.port())) {
        tracing::warn!(%error, %ip, "cannot announce this node's new address");
    }
}

fn is_own(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}
