//! Lets a plugin choose among the bids for a service's slots.
//!
//! An offer reserves nothing at the bidders, and an answer only narrows the next round. So capacity, constraints, data
//! and shares bind as without a scheduler, and no answer can break an invariant.

use std::collections::BTreeMap;

use dunlin_state::desired::Desired;
use dunlin_state::model::{NodeId, PluginApproval, PluginKind, ServiceKey, ServiceSpec};

pub use crate::io::schedulers::{Answer, Offer};
use crate::io::{Effect, Event, Outbox};

/// Milliseconds until a slot that was declined, or got no answer, is offered again.
const AGAIN_MS: u64 = 1_000;
/// Milliseconds for which a choice holds: longer than the slowest round.
const CHOICE_MS: u64 = 3_000;
/// Least milliseconds between two offers for one service, in case the chosen node keeps refusing.
const PACE_MS: u64 = 50;
/// Milliseconds without a vacancy after which a scheduler's silence is forgotten.
const FORGET_MS: u64 = 60_000;
/// Most unanswered offers to one scheduler.
const MAX_OPEN: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Choice {
    Undecided,
    Declined,
    Node(NodeId),
    AnyNode,
}

/// The enabled scheduler that a specification names.
pub fn scheduler_of<'a>(spec: &ServiceSpec, desired: &'a Desired) -> Option<&'a PluginApproval> {
    desired
        .trust
        .settings
        .plugin(spec.policy.scheduler.as_ref()?)
        .filter(|approval| approval.plugin.kind == PluginKind::Scheduler)
}

/// The open offers of an auctioneer or dispatcher, and the recent answers.
#[derive(Debug, Default)]
pub(crate) struct Schedulers {
    next_id: u64,
    services: BTreeMap<ServiceKey, Exchange>,
    /// By job or service: a scheduler may fail on one of them only, and not every run should wait anew.
    silences: BTreeMap<ServiceKey, Silence>,
}

#[derive(Debug)]
struct Exchange {
    scheduler: ServiceKey,
    job: ServiceKey,
    open: Option<(u64, Offer)>,
    /// The deadline of the open offer, or else the earliest time of the next.
    until: u64,
    /// Each with its expiry.
    choices: BTreeMap<u32, (Choice, u64)>,
}

#[derive(Debug)]
struct Silence {
    takeover: u64,
    forget: u64,
    is_reported: bool,
}

impl Schedulers {
    pub(crate) fn choice(&self, service: &ServiceKey, slot: u32) -> Choice {
        let known = self
            .services
            .get(service)
            .and_then(|exchange| exchange.choices.get(&slot));
        known.map_or(Choice::Undecided, |(choice, _)| *choice)
    }

    pub(crate) fn chosen_nodes(&self, service: &ServiceKey) -> impl Iterator<Item = NodeId> {
        let choices = self
            .services
            .get(service)
            .into_iter()
            .flat_map(|exchange| exchange.choices.values());
        choices.filter_map(|(choice, _)| match choice {
            Choice::Node(node) => Some(*node),
            _ => None,
        })
    }

    /// Forgets the choices that a round has used.
    pub(crate) fn spend(&mut self, service: &ServiceKey, slots: &[u32]) {
        if let Some(exchange) = self.services.get_mut(service) {
            exchange.choices.retain(|slot, _| !slots.contains(slot));
        }
    }

    /// Makes the offer, unless one for that service is open or too recent.
    pub(crate) fn offer(&mut self, offer: Offer, desired: &Desired, now: u64, out: &mut Outbox) {
        let Some((
            known,
            PluginApproval {
                service: scheduler,
                plugin,
            },
        )) = desired
            .services
            .get(&offer.service)
            .and_then(|known| Some((known, scheduler_of(&known.spec, desired)?)))
        else {
            return;
        };
        let job = known
            .jobs
            .run
            .as_ref()
            .map_or(&offer.service, |run| &run.job);
        let open = self
            .services
            .values()
            .filter(|other| other.open.is_some() && other.scheduler == *scheduler)
            .count();
        let exchange = self
            .services
            .entry(offer.service.clone())
            .or_insert_with(|| Exchange {
                scheduler: scheduler.clone(),
                job: job.clone(),
                open: None,
                until: now,
                choices: BTreeMap::new(),
            });
        if exchange.open.is_some() || now < exchange.until {
            return;
        }
        let silence = self.silences.entry(job.clone()).or_insert(Silence {
            takeover: now.saturating_add(plugin.takeover_ms),
            forget: 0,
            is_reported: false,
        });
        silence.forget = now + FORGET_MS;
        // Later offers get their whole time limit again, to find out whether the scheduler is back.
        let is_due = (silence.takeover..silence.takeover.saturating_add(AGAIN_MS)).contains(&now);
        if open >= MAX_OPEN || is_due {
            exchange.until = now + PACE_MS;
            if silence.takeover <= now {
                exchange.fail(&offer.slots, silence, now, out);
            }
            return;
        }
        exchange.until = now.saturating_add(plugin.timeout_ms);
        if now < silence.takeover {
            exchange.until = exchange.until.min(silence.takeover);
        }
        self.next_id += 1;
        exchange.scheduler.clone_from(scheduler);
        exchange.open = Some((self.next_id, offer.clone()));
        out.effect(Effect::Offer(self.next_id, Box::new(offer)));
    }

    /// Returns whether the answer was awaited.
    pub(crate) fn answer(&mut self, answer: &Answer, now: u64, out: &mut Outbox) -> bool {
        let Some(exchange) = self.services.get_mut(&answer.service) else {
            return false;
        };
        let Some((_, offer)) = exchange.open.take_if(|(id, _)| *id == answer.id) else {
            return false;
        };
        exchange.until = now + PACE_MS;
        if let Some(accepted) = answer
            .accepted
            .as_ref()
            .filter(|accepted| offer.allows(accepted))
        {
            self.silences.remove(&exchange.job);
            exchange.choices.extend(offer.slots.iter().map(|slot| {
                (
                    *slot,
                    accepted
                        .get(slot)
                        .map_or((Choice::Declined, now + AGAIN_MS), |node| {
                            (Choice::Node(*node), now + CHOICE_MS)
                        }),
                )
            }));
        } else if let Some(silence) = self.silences.get_mut(&exchange.job) {
            exchange.fail(&offer.slots, silence, now, out);
        }
        true
    }

    /// Ends overdue offers and choices. Call this before reading choices.
    pub(crate) fn expire(&mut self, now: u64, out: &mut Outbox) {
        self.silences.retain(|_, silence| now < silence.forget);
        self.services.retain(|_, exchange| {
            exchange.choices.retain(|_, (_, until)| now < *until);
            if let Some((_, offer)) = exchange.open.take_if(|_| exchange.until <= now)
                && let Some(silence) = self.silences.get_mut(&exchange.job)
            {
                exchange.fail(&offer.slots, silence, now, out);
            }
            now < exchange.until || !exchange.choices.is_empty()
        });
    }

    /// When a service that waits for its scheduler should be looked at again.
    pub(crate) fn next_look(&self, service: &ServiceKey, now: u64) -> u64 {
        let times = self.services.get(service).into_iter().flat_map(|exchange| {
            exchange
                .choices
                .values()
                .map(|(_, until)| *until)
                .chain([exchange.until])
        });
        times.filter(|at| *at > now).fold(now + AGAIN_MS, u64::min)
    }
}

impl Exchange {
    fn fail(&mut self, slots: &[u32], silence: &mut Silence, now: u64, out: &mut Outbox) {
        let choice = if now < silence.takeover {
            (Choice::Declined, silence.takeover.min(now + AGAIN_MS))
        } else {
            if !std::mem::replace(&mut silence.is_reported, true) {
                let text = format!(
                    "the scheduler {} gives no valid answer, so the auction places {}",
                    self.scheduler.name(),
                    self.job
                );
                out.effect(Effect::Event(Event::general(true, text)));
            }
            (Choice::AnyNode, now + CHOICE_MS)
        };
        self.choices
            .extend(slots.iter().map(|slot| (*slot, choice)));
    }
}
