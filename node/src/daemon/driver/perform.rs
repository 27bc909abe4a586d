//! Performs the engine's effects.

use std::collections::VecDeque;

use dunlin_base::clock::wall_millis;
use dunlin_base::events::record_event;
use dunlin_core::io::{Effect, Input, Write};
use dunlin_core::wire::encode;
use dunlin_gossip::replication::PersistId;
use tokio::sync::mpsc;

use super::{Driver, DriverError};
use crate::daemon::measuring;

impl Driver {
    /// Performs effects. A write that fails at once becomes an input, and the resulting effects join the queue. This
    /// terminates because the engine abandons a failed change instead of retrying it.
    pub(super) fn perform(&mut self, effects: Vec<Effect>) -> Result<(), DriverError> {
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front() {
            let input = match effect {
                Effect::Persist { id, writes } => match self.persist(id, writes) {
                    Err(reason) => Some(Input::PersistFailed { id, reason }),
                    Ok(()) => None,
                },
                Effect::Secret(order) => {
                    let vault = &self.outbox.vault;
                    vault.set_desired(self.engine.desired());
                    let answer = vault.perform(order);
                    if let Some(keys) = answer
                        .as_ref()
                        .and_then(|answer| vault.variable_keys(answer))
                    {
                        queue.extend(
                            self.engine
                                .handle(Input::VariableKeys(keys), self.clock.now()),
                        );
                    }
                    answer.map(Input::Secret)
                }
                other => {
                    self.perform_one(other)?;
                    None
                }
            };
            if let Some(input) = input {
                queue.extend(self.engine.handle(input, self.clock.now()));
            }
        }
        Ok(())
    }

    fn persist(&self, id: PersistId, writes: Vec<Write>) -> Result<(), String> {
        self.outbox.store.persist(id, writes)
    }

    /// While no service asks for an identity, the task that gets them sleeps.
    fn wake_identities(&self, has_new_desired: bool) {
        self.outbox.identities.send_if_modified(|used| {
            let before = *used;
            if has_new_desired {
                *used = dunlin_ingress::identities::are_used(self.engine.desired());
            }
            before || *used
        });
    }

    fn perform_one(&mut self, effect: Effect) -> Result<(), DriverError> {
        let out = &self.outbox;
        match effect {
            Effect::SendDatagram { to, bytes } => out.datagrams.send(to, bytes),
            Effect::SendMessage {
                to,
                address,
                message,
            } => match encode(&message) {
                Ok(bytes) => out.control.send(to, address, bytes),
                Err(error) => tracing::error!(node = %to, %error, "a message cannot be sent"),
            },
            Effect::Connect { node, address } => out.control.connect(node, address),
            Effect::Hail(node, address) => {
                out.tunnel.hail(self.engine.me().address, (node, address))
            }
            Effect::Disconnect(node) => out.control.disconnect(node),
            Effect::TurnAway(node) => {
                self.trust_manager.turn_away(node, wall_millis() / 1_000);
                out.control.expel(node);
            }
            Effect::Probe { node, address } => {
                let control = out.control.clone();
                // The engine has at most two probes in flight for each node.
                self.probes
                    .spawn(async move { (node, control.probe(node, address).await) });
            }
            Effect::Persist { .. } | Effect::Secret(_) => {}
            Effect::Proposed { id, result } => {
                // A removed user must be refused by the time that the command returns.
                out.authority.directory.follow(self.engine.desired());
                for mut event in self.proposals.answer(id, result) {
                    event.at = wall_millis();
                    out.events.push(event);
                }
            }
            Effect::Runtime(command) => {
                // Update the vault first: a start or a refresh is about to read it.
                out.vault.set_desired(self.engine.desired());
                let stuck = out.runtime.max_capacity();
                out.runtime
                    .try_send(command)
                    .map_err(|_full| DriverError::Stuck(stuck))?;
            }
            Effect::Handover(task) => {
                if out.handovers.try_send(task).is_err() {
                    // The engine either times the move out or orders it again.
                    tracing::warn!("too many moves of volumes are under way");
                }
            }
            Effect::Changed(changed) => {
                self.look |= changed.desired;
                if changed.members {
                    self.sources.note_boots(&self.engine, &out.control);
                }
                if changed.desired {
                    // The HTTP proxy reads its settings from the vault.
                    out.vault.set_desired(self.engine.desired());
                    let followed = measuring::followed(&self.engine);
                    out.followed.send_if_modified(|old| {
                        let differs = *old != followed;
                        if differs {
                            *old = followed;
                        }
                        differs
                    });
                }
                self.wake_identities(changed.desired);
                self.publish_routes();
            }
            Effect::Notify(message) => enqueue(self.alerts.as_ref(), *message, "alerts"),
            Effect::Offer(id, offer) => enqueue(self.offers.as_ref(), (id, offer), "offers"),
            Effect::Event(event) => record_event(&out.events, event),
        }
        Ok(())
    }
}

/// The engine times out a message that is dropped here.
fn enqueue<T>(queue: Option<&mpsc::Sender<T>>, message: T, what: &str) {
    if let Some(Err(error)) = queue.map(|queue| queue.try_send(message)) {
        tracing::warn!(%error, "too many {what} are waiting to be sent");
    }
}
