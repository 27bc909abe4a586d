//! Lists, cordons, drains and labels nodes.

use dunlin_api::{ChangeResponse, NodeList, op};
use dunlin_base::nodes::resolve;
use dunlin_base::{Answer, Call, Failure, views};
use dunlin_monitor::operations::usage;
use dunlin_state::desired::Command;

use crate::{Members, paths};

pub async fn list(context: &Members, call: Call<op::Nodes>) -> Answer<NodeList> {
    let query = call.query;
    let mut nodes = context.engine.ask(views::nodes).await?;
    if query.paths {
        paths::measure(context, &mut nodes).await?;
    }
    if query.usage {
        usage::ask(&context.monitor, &mut nodes).await?;
    }
    Ok(NodeList { nodes })
}

pub async fn set_availability(
    context: &Members,
    call: Call<op::Availability>,
) -> Answer<ChangeResponse> {
    let (caller, node, request) = (call.caller, call.target, call.body);
    let node = context
        .engine
        .ask(move |engine| resolve(engine, &node))
        .await??;
    let command = Command::SetAvailability {
        node,
        availability: request.availability,
    };
    context.change(&caller, command).await
}

pub async fn set_labels(context: &Members, call: Call<op::Labels>) -> Answer<ChangeResponse> {
    let (caller, node, request) = (call.caller, call.target, call.body);
    let (node, mut labels) = context
        .engine
        .ask(move |engine| {
            let node = resolve(engine, &node)?;
            let intent = engine.desired().nodes.get(&node);
            Ok::<_, Failure>((node, intent.map(|i| i.labels.clone()).unwrap_or_default()))
        })
        .await??;
    labels.extend(request.set);
    for key in &request.remove {
        labels.remove(key);
    }
    let command = Command::SetLabels { node, labels };
    context.change(&caller, command).await
}
