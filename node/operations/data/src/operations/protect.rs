//! Gives the default copies and backups to the projects from before them.

use dunlin_api::{ErrorCode, Protected, op};
use dunlin_base::handle::Assumed;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::data::defaults;
use dunlin_state::desired::Command;

use crate::Data;

/// Services in one change.
const AT_ONCE: usize = 50;

pub async fn protect(context: &Data, call: Call<op::ProtectData>) -> Answer<Protected> {
    let desired = context
        .engine
        .ask(|engine| engine.desired().clone())
        .await?;
    let namespace = call.body.namespace.as_deref();
    let is_known = |name: &str| desired.services.keys().any(|key| key.namespace() == name);
    if let Some(name) = namespace.filter(|name| !is_known(name)) {
        let text = format!("there is no project '{name:.80}'");
        return Err(Failure::new(ErrorCode::NoSuchItem, text));
    }
    let commands = defaults::protect(&desired, namespace);
    let mut services = Vec::new();
    for part in commands.chunks(AT_ONCE) {
        let keys = part.iter().filter_map(Command::service).cloned();
        let revisions = keys.clone().map(|key| {
            let revision = desired
                .services
                .get(&key)
                .map(|known| known.revision.clone());
            (key, revision)
        });
        let assumed = Assumed {
            revisions: revisions.collect(),
            ..Assumed::default()
        };
        context
            .engine
            .propose_on(&call.caller, part.to_vec(), assumed)
            .await?;
        services.extend(keys);
    }
    Ok(Protected { services })
}
