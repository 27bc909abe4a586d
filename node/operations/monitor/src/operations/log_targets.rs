//! Log shipping targets.

use dunlin_api::{ChangeResponse, ErrorCode, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure};
use dunlin_runtime::{LogLine, LogStream};
use dunlin_state::model::{ServiceKey, Slot, SlotId};

use super::outside::Purpose;
use crate::{Monitor, shipping};

/// Sends a test line from this node.
pub async fn test(context: &Monitor, call: Call<op::TestLogTarget>) -> Answer<ChangeResponse> {
    let path = call.target;
    let (name, target, _) = Purpose::Logs.find(context, path).await?;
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
    match shipping::send(context, &target, &[(slot, line)]).await {
        Ok(()) => Ok(ChangeResponse { changed: true }),
        Err(undelivered) => {
            let text = format!("the line has not reached {name}: {}", undelivered.reason);
            Err(Failure::new(ErrorCode::Refused, text))
        }
    }
}
