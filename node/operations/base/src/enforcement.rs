//! Finds the nodes whose containers do not run under the present rules for calls and bandwidth.

use std::collections::BTreeMap;
use std::time::Duration;

use dunlin_api::{NodeState, ServiceProgress, UnconfirmedRules};
use dunlin_core::engine::Engine;
use dunlin_core::hosts::loose_rules::LooseRules;
use dunlin_state::model::{NodeRegister, Phase, ServiceKey};
use futures::StreamExt as _;

use crate::clock::wall_millis;
use crate::questions::Question;
use crate::streams::Destination;
use crate::{Answer, Context, views};

const PATIENCE: Duration = Duration::from_secs(2);
const AT_ONCE: usize = 32;

/// Services with the digests of their rules.
pub type Expected = Vec<(ServiceKey, String)>;

/// The services with rules that a node runs.
fn expected(
    engine: &Engine,
    register: &NodeRegister,
    is_meant: impl Fn(&ServiceKey) -> bool,
) -> Option<(Destination, Expected)> {
    let claims = register.report.claims.iter();
    let running = claims.filter(|one| matches!(one.phase, Phase::Starting | Phase::Running));
    let services = running.map(|claim| &claim.slot.service);
    let digests = services
        .filter(|service| is_meant(service))
        .filter_map(|service| Some((service.clone(), engine.desired().rules_digest(service)?)));
    let digests = BTreeMap::from_iter(digests);
    (!digests.is_empty()).then(|| (Destination::of(register), Vec::from_iter(digests)))
}

/// What to ask the nodes that answer.
pub fn of_reachable(
    engine: &Engine,
    is_meant: impl Fn(&ServiceKey) -> bool,
) -> Vec<(Destination, Expected)> {
    let registers = engine.reachable();
    Vec::from_iter(registers.filter_map(|register| expected(engine, register, &is_meant)))
}

/// What to ask all members. Containers outlive a daemon, so a node that is down counts.
pub fn of_members(
    engine: &Engine,
    is_meant: impl Fn(&ServiceKey) -> bool,
) -> Vec<(Destination, Expected)> {
    let members = views::nodes(engine).into_iter();
    let members = members.filter(|node| node.state != NodeState::Left);
    let registers = members.filter_map(|node| engine.register(node.id));
    Vec::from_iter(registers.filter_map(|register| expected(engine, register, &is_meant)))
}

/// The nodes that are down with looser rules, if there are any.
pub fn unconfirmed(loose: &LooseRules) -> Option<UnconfirmedRules> {
    (!loose.absent.is_empty()).then(|| UnconfirmedRules {
        nodes: Vec::from_iter(loose.absent.iter().cloned()),
        tightened_ms_ago: (loose.tightened_at).map(|at| wall_millis().saturating_sub(at)),
        holds_back: loose.holds_back,
    })
}

/// Keeps a service from converging while nodes have looser rules for it, or adds a note if they do not hold it back.
pub fn hold_back(progress: &mut ServiceProgress, loose: &LooseRules) {
    if !progress.converged {
        return;
    }
    if let Some(node) = loose.present.first().filter(|_| loose.holds_back) {
        progress.converged = false;
        progress.reason = Some(format!("{node} has not confirmed its rules"));
    } else if let Some(found) = unconfirmed(loose) {
        match found.holds_back {
            true => (progress.converged, progress.reason) = (false, Some(found.to_string())),
            false => progress.notes.push(found.to_string()),
        }
        progress.unconfirmed = Some(found);
    }
}

impl Context {
    /// The services whose expected rules this node does not enforce.
    pub async fn unenforced(&self, expected: Expected) -> Answer<Vec<ServiceKey>> {
        let desired = self.engine.ask(|engine| engine.desired().clone()).await?;
        let lacking = expected.into_iter().filter(|(service, digest)| {
            desired.rules_digest(service).as_ref() != Some(digest)
                || !self.runtimes.enforces(service)
        });
        Ok(lacking.map(|(service, _)| service).collect())
    }

    /// Asks the nodes, and returns those that do not confirm, each with what it lacks.
    pub async fn lacking_rules(
        &self,
        nodes: Vec<(Destination, Expected)>,
    ) -> Vec<(Destination, Expected)> {
        let answers = futures::stream::iter(nodes).map(|(to, mut expected)| async move {
            let lacking: Option<Vec<ServiceKey>> = match to.node == self.node {
                true => self.unenforced(expected.clone()).await.ok(),
                false => (self.streams)
                    .ask(to.node, to.address, Question::Rules, &expected, PATIENCE)
                    .await
                    .ok(),
            };
            expected.retain(|(key, _)| lacking.as_ref().is_none_or(|all| all.contains(key)));
            (to, expected)
        });
        let mut answers: Vec<_> = answers.buffered(AT_ONCE).collect().await;
        answers.retain(|(_, lacking)| !lacking.is_empty());
        answers
    }
}
