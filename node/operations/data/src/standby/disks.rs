//! Ends transfers that a disk keeps from making progress. Both ends would go on sending pings.

use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode};
use dunlin_base::handle::EngineHandle;
use dunlin_base::streams::CopyAct;
use dunlin_core::engine::Engine;
use dunlin_state::model::{DiskCause, NodeId, VolumeId};

use super::Order;
use crate::Data;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Returns once a disk ends a transfer to this node. A handover is never left half done.
pub(super) async fn ends(server: &Data, order: &Order) -> ErrorBody {
    if matches!(order.act, CopyAct::Take { .. }) {
        return std::future::pending().await;
    }
    let volumes = std::slice::from_ref(&order.volume);
    broken(&server.engine, (order.from, Some(server.node)), volumes).await
}

/// Returns once the receiver's disk fails or hangs, or the sender's hangs. A sender whose disk only refuses writes can
/// still hand over its last data.
pub(super) async fn broken(
    engine: &EngineHandle,
    (from, to): (NodeId, Option<NodeId>),
    volumes: &[VolumeId],
) -> ErrorBody {
    loop {
        let volumes = volumes.to_vec();
        let found = engine.ask(move |engine| {
            volumes.iter().find_map(|volume| {
                to.and_then(|to| obstacle(engine, to, volume, true))
                    .or_else(|| obstacle(engine, from, volume, false))
            })
        });
        if let Ok(Some(text)) = found.await {
            return ErrorBody::new(ErrorCode::Refused, text);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn obstacle(engine: &Engine, node: NodeId, volume: &VolumeId, writes: bool) -> Option<String> {
    let report = &engine.register(node)?.report;
    let disk = report.disk_fault(volume)?;
    let how = match disk.cause {
        DiskCause::Hangs => "hangs",
        DiskCause::Fails if writes => "refuses writes",
        DiskCause::Fails | DiskCause::Full => return None,
    };
    Some(format!(
        "the disk of {} on {} {how}",
        disk.path, report.name
    ))
}
