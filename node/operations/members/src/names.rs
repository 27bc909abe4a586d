//! Binds the names of nodes, and lets an admin change them.

use std::time::Duration;

use dunlin_api::{ChangeResponse, ErrorCode, op};
use dunlin_base::{Answer, Call, Caller, Failure, nodes};
use dunlin_core::engine::Engine;
use dunlin_core::hosts::names::unbound;
use dunlin_state::desired::{Binding, Command, MAX_COMMANDS, Setting, TrustCommand};
use dunlin_state::model::{NodeId, NodeReport};
use dunlin_trust::Role;

use crate::Members;

const LOOK: Duration = Duration::from_secs(3);

fn others(engine: &Engine) -> impl Iterator<Item = (NodeId, &NodeReport)> {
    let members = engine.roster().iter().filter(|(_, entry)| !entry.left);
    members.map(|(node, entry)| (*node, &entry.host))
}

fn due(engine: &Engine) -> Vec<Setting> {
    let me = engine.me().node;
    let own = engine
        .register(me)
        .filter(|_| *engine.desired().trust.role_of(me) == Role::Admin);
    own.map_or_else(Vec::new, |own| {
        let has_data = |node| {
            engine
                .register(node)
                .is_some_and(|known| known.report.has_data())
        };
        unbound(
            engine.desired(),
            others(engine).chain([(me, &own.report)]),
            has_data,
        )
    })
}

/// A ticket is redeemed before the node has said its name, so an admin's node binds the first one that it hears.
pub(crate) async fn run(context: &Members) {
    loop {
        tokio::time::sleep(LOOK).await;
        let due = context
            .engine
            .ask(due)
            .await
            .unwrap_or_default()
            .into_iter();
        let commands = Vec::from_iter(
            due.take(MAX_COMMANDS)
                .map(|one| Command::Trust(TrustCommand::Set(one))),
        );
        let caller = Caller::local(format!("the daemon on {}", context.name));
        if !commands.is_empty()
            && let Err(error) = context.engine.propose(&caller, commands).await
        {
            tracing::debug!(%error, "the names of new nodes are not bound yet");
        }
    }
}

pub async fn accept(context: &Members, call: Call<op::AcceptName>) -> Answer<ChangeResponse> {
    let word = call.target;
    let rebound = context.engine.ask(move |engine| {
        let (node, desired) = (nodes::resolve(engine, &word)?, engine.desired());
        let host = others(engine).find(|(other, _)| *other == node);
        let Some(((_, host), bound)) = host.zip(desired.trust.settings.binding(node)) else {
            return Ok(None);
        };
        let name = host.name.clone();
        if others(engine).any(|(other, known)| other != node && desired.name_of(other, known) == name) {
            let text = format!("another member is called {name}, and {} would get its secrets and backups; remove that member first", bound.name);
            return Err(Failure::new(ErrorCode::Conflict, text));
        }
        let zone = bound.zone.clone();
        Ok(Some(Setting::Binding(node, Binding { name, zone })))
    });
    match rebound.await?? {
        Some(setting) => {
            context
                .change(&call.caller, Command::Trust(TrustCommand::Set(setting)))
                .await
        }
        None => Ok(ChangeResponse { changed: false }),
    }
}
