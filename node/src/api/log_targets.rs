//! Log shipping targets.

use axum::Json;
use axum::extract::State;
use dunlin_api::{ChangeResponse, ErrorCode};
use dunlin_runtime::{LogLine, LogStream};
use dunlin_state::model::{ServiceKey, Slot, SlotId};

use super::Context;
use super::failure::{Answer, Failure};
use super::outside::{NamePath, Purpose};
use crate::daemon::clock::wall_millis;
use crate::shipping;

/// Sends a test line from this node.
pub(super) async fn test(State(context): State<Context>, path: NamePath) -> Answer<ChangeResponse> {
    let (name, target, _) = Purpose::Logs.find(&context, path).await?;
    let service = ServiceKey::new(target.namespace(), "test")?;
    let slot = SlotId {
        service,
        slot: Slot::Replica(0),
    };
    let line = LogLine {
        at: wall_millis(),
        stream: LogStream::Out,
        text: b"This is a test of `dunlin ship test`.".to_vec(),
        partial: false,
    };
    match shipping::send(&context, &target, &[(slot, line)]).await {
        Ok(()) => Ok(Json(ChangeResponse { changed: true })),
        Err(undelivered) => {
            let text = format!("the line has not reached {name}: {}", undelivered.reason);
            Err(Failure::new(ErrorCode::Refused, text))
        }
    }
}
