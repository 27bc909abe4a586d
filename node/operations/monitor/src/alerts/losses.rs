//! Keeps a node whose own link was down from reporting the other nodes as lost.
//!
//! When the link returns, the receiver is reachable some seconds before membership has found the peers again. So a node
//! that is cut off first connects to the receiver, and waits for its peers if that has only just become possible.

use std::time::Duration;

use dunlin_api::Url;
use dunlin_core::cluster::liveness::NodeHealth;
use dunlin_outbound::{Error, Reach};
use dunlin_state::model::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::TRY;
use crate::Monitor;
use crate::post::Undelivered;

/// A connection that takes this long may have lost packets to a link that was still down.
const SLOW: Duration = Duration::from_millis(900);

/// Longer than the interval at which a node probes its lost peers.
const REJOIN: Duration = Duration::from_secs(13);

/// Fails unless all these nodes are still lost. The engine then writes the message anew.
pub(super) async fn confirm(
    context: &Monitor,
    lost: &[NodeId],
    (reach, url): (&Reach, &Url),
    follows_failure: bool,
) -> Result<(), Undelivered> {
    if lost.is_empty() {
        return Ok(());
    }
    let is_cut_off = context.engine.ask(|engine| {
        let gone = engine.observed().filter(|known| {
            engine.is_peer(known.node) && engine.health(known.node) == NodeHealth::Gone
        });
        gone.count() >= engine.reachable().count()
    });
    if is_cut_off.await.unwrap_or_default() && !has_proxy() {
        let began = Instant::now();
        connect(reach, url).await?;
        if follows_failure || began.elapsed() >= SLOW {
            sleep(REJOIN).await;
        }
    }
    let lost = lost.to_vec();
    let is_back = context
        .engine
        .ask(move |engine| lost.iter().any(|node| engine.health(*node).holds_claims()));
    match is_back.await {
        Ok(true) => Err(Undelivered::permanent(
            "it was withdrawn, since the node answers again",
        )),
        _ => Ok(()),
    }
}

/// Behind a proxy, a direct connection may never succeed.
fn has_proxy() -> bool {
    let names = ["http_proxy", "https_proxy", "all_proxy"];
    std::env::vars_os().any(|(name, _)| names.iter().any(|proxy| name.eq_ignore_ascii_case(proxy)))
}

async fn connect(reach: &Reach, url: &Url) -> Result<(), Undelivered> {
    let usual = match url.scheme.as_str() {
        "http" => 80,
        "smtp" => 587,
        "smtps" => 465,
        _ => 443,
    };
    let port = url.port().unwrap_or(usual);
    let connected = timeout(TRY, reach.connect(url.host(), port))
        .await
        .unwrap_or(Err(Error::Timeout));
    connected
        .map(drop)
        .map_err(|error| Undelivered::unreachable(url.authority(), &error))
}
