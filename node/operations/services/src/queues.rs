//! Lists queues and changes their settings.

use dunlin_api::{ChangeResponse, QueueList, op};
use dunlin_base::{Answer, Call};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, Setting, TrustCommand};
use dunlin_state::model::Queue;
use dunlin_state::model::names_namespace;

use crate::Services;

pub async fn list(context: &Services, call: Call<op::Queues>) -> Answer<QueueList> {
    let queues = context.engine.ask(move |engine: &Engine| {
        let mut queues = engine.queues();
        if let Some(own) = call.caller.confined() {
            queues.retain_mut(|queue| {
                let settings = engine.desired().trust.settings.queue(&queue.name);
                queue
                    .places
                    .retain(|place| names_namespace(own, place.service.namespace()));
                queue
                    .settings
                    .namespaces
                    .retain(|namespace| own.contains(namespace));
                own.iter().any(|own| {
                    *own == queue.name || settings.is_some_and(|settings| settings.admits(own))
                })
            });
        }
        QueueList { queues }
    });
    Ok(queues.await?)
}

pub async fn set(context: &Services, call: Call<op::SetQueue>) -> Answer<ChangeResponse> {
    context
        .change(&call.caller, setting(call.target, Some(call.body)))
        .await
}

pub async fn remove(context: &Services, call: Call<op::RemoveQueue>) -> Answer<ChangeResponse> {
    context
        .change(&call.caller, setting(call.target, None))
        .await
}

fn setting(name: String, queue: Option<Queue>) -> Command {
    Command::Trust(TrustCommand::Set(Setting::Queue(name, queue)))
}
