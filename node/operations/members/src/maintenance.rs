//! Maintenance windows of nodes.

use dunlin_api::{ChangeResponse, ErrorCode, MaintenanceRequest, op};
use dunlin_base::nodes::resolve;
use dunlin_base::{Answer, Call, Failure};
use dunlin_state::desired::Command;
use dunlin_state::model::Window;

use crate::Members;

/// Adds or removes maintenance windows of a node.
pub async fn set(context: &Members, call: Call<op::Maintenance>) -> Answer<ChangeResponse> {
    let (caller, node, request) = (call.caller, call.target, call.body);
    let (node, known) = context
        .engine
        .ask(move |engine| {
            let node = resolve(engine, &node)?;
            let intent = engine.desired().nodes.get(&node);
            Ok::<_, Failure>((node, intent.map(|i| i.windows.clone()).unwrap_or_default()))
        })
        .await??;
    let windows = merged(known, request)?;
    let command = Command::SetWindows { node, windows };
    context.change(&caller, command).await
}

fn merged(mut windows: Vec<Window>, request: MaintenanceRequest) -> Result<Vec<Window>, Failure> {
    for id in &request.remove {
        let before = windows.len();
        windows.retain(|window| window.id() != *id);
        if windows.len() == before {
            let shown: String = id.chars().take(40).collect();
            let text = format!("the node has no window '{shown}'");
            let mut failure = Failure::new(ErrorCode::BadRequest, text);
            failure.0 = failure.0.with_hint("`dunlin maintenance ls` lists them");
            return Err(failure);
        }
    }
    windows.extend(request.add);
    Ok(windows)
}
