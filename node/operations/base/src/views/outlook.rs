//! A service's progress towards its desired state, and the obstacles.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{NodeState, PortProblem, ServiceProgress};
use dunlin_core::data::with_short_names;
use dunlin_core::engine::Engine;
use dunlin_core::services::is_restarting;
use dunlin_state::desired::Service;
use dunlin_state::model::{
    Claim, Health, Mode, NodeId, NodeRegister, Phase, ServiceKey, Slot, SlotId, Trial,
};

use super::{Claims, jobs, rollouts};

const MAX_UNHEALTHY: usize = 3;

const ALONE: &str = "this node has lost the others while it tried the update, and may go back after 60 s without contact";

/// The post-deploy and pre-deploy hooks; `None` for a hook that is neither pending nor failed.
type Unended = [Option<Result<String, String>>; 2];

pub(crate) fn progress(
    engine: &Engine,
    claims: &Claims<'_>,
    key: &ServiceKey,
    service: &Service,
    states: &BTreeMap<NodeId, NodeState>,
) -> ServiceProgress {
    if service.is_template() {
        let each = super::sites::present(engine, key)
            .map(|(key, instance)| progress(engine, claims, key, instance, states));
        return super::sites::progress(engine, key, service, &Vec::from_iter(each));
    }
    let mut progress = of_job(engine, key, service)
        .unwrap_or_else(|| of_replicas(engine, claims, key, service, states));
    super::sites::explain_instance(engine, service, &mut progress);
    for text in [
        &mut progress.reason,
        &mut progress.halted,
        &mut progress.stuck,
    ] {
        *text = text.take().map(|text| with_short_names(engine, text));
    }
    if engine.is_out_of_sight(key, service) && !service.is_job() {
        (
            progress.converged,
            progress.settled,
            progress.halted,
            progress.stuck,
        ) = (false, false, None, None);
        progress.reason =
            Some("its site does not answer, and gets the change when it returns".to_owned());
    }
    progress
}

fn of_replicas(
    engine: &Engine,
    claims: &Claims<'_>,
    key: &ServiceKey,
    service: &Service,
    states: &BTreeMap<NodeId, NodeState>,
) -> ServiceProgress {
    // Lazy, because it evaluates every node.
    let explained = LazyCell::new(|| engine.explain(key));
    let living: Vec<(&NodeRegister, &Claim)> = living(claims, key, states).collect();
    let tally = Tally::of(service, living.iter().map(|(_, claim)| *claim));
    let wanted = match service.spec.mode {
        Mode::Replicated => service.wanted_replicas(),
        Mode::Global => explained.as_ref().map_or(0, |e| e.wanted),
    };
    let closed_ports = match wanted {
        0 => Vec::new(),
        _ => engine.closed_ports(key, service),
    };
    let unreachable = closed_ports.iter().find(|problem| problem.everywhere);
    let hooks = [jobs::after_deploy(service), jobs::before_deploy(service)];
    let away = engine.away(key).len();
    let deserted = untried(service, wanted, away, &living)
        .or_else(|| engine.lacks_witness(key).then(|| ALONE.to_owned()));
    let runs =
        tally.ready >= wanted && deserted.is_none() && tally.updated >= wanted && !tally.surplus;
    let settled = runs && unreachable.is_none();
    let pause = pause(engine, key, service, &living);
    let converged = settled && pause.is_none() && hooks.iter().all(Option::is_none);
    let unreachable = unreachable.filter(|_| runs).map(PortProblem::line);
    let stuck = match runs {
        true => None,
        false => match engine.waits_for(key) {
            Some(wait) => wait.in_vain.then(|| format!("it {}", wait.text)),
            None => explained.as_ref().and_then(|e| e.unstartable.clone()),
        },
    };
    ServiceProgress {
        per_site: None,
        service: key.clone(),
        revision: service.revision.clone(),
        wanted,
        ready: tally.ready,
        idle: service.running && wanted == 0 && service.spec.mode == Mode::Replicated,
        updated: tally.updated,
        converged,
        settled,
        proven: tally.proven >= wanted,
        reason: match converged {
            true => None,
            false => {
                let cause = explained.as_ref().and_then(|e| e.cause.clone());
                deserted
                    .or(cause)
                    .or_else(|| pending(&hooks))
                    .or(unreachable)
            }
        },
        halted: match converged {
            true => None,
            false => halted(pause, hooks).or_else(|| stuck.clone()),
        },
        stuck,
        undone: rollouts::undone(service),
        notes: notes(service, &living, &closed_ports, away),
        closed_ports,
        unconfirmed: None,
        is_canary: service.rollout.canary.is_some(),
    }
}

/// A pause concerns a site only if it has failed itself, or the pause keeps one of its replicas from changing.
fn pause(
    engine: &Engine,
    key: &ServiceKey,
    service: &Service,
    living: &[(&NodeRegister, &Claim)],
) -> Option<String> {
    let is_concerned = |claim: &Claim| match service.allows(claim.slot.slot, &claim.revision) {
        true => matches!(claim.trial, Trial::Failed(_)),
        false => claim.ready && !is_restarting(service, claim, engine.desired()),
    };
    rollouts::halted(service)
        .filter(|_| !key.is_instance() || living.iter().any(|(_, claim)| is_concerned(claim)))
}

/// Why nothing shows that the change works, although no replica is waited for.
fn untried(
    service: &Service,
    wanted: u32,
    away: usize,
    living: &[(&NodeRegister, &Claim)],
) -> Option<String> {
    let rollout = &service.rollout;
    if wanted == 0 {
        return (away > 0)
            .then(|| "all of its nodes are away, and get the change when they return".to_owned());
    }
    let is_tried = rollout.groups.is_empty()
        || living
            .iter()
            .any(|(_, claim)| rollout.reached.contains(&claim.slot.slot));
    (!is_tried).then(|| {
        "no live node of the canary has a replica; `dunlin rollout promote --to` adds nodes"
            .to_owned()
    })
}

/// How many replicas are wanted, and how many are ready.
pub(crate) fn count(
    engine: &Engine,
    claims: &Claims<'_>,
    key: &ServiceKey,
    service: &Service,
    states: &BTreeMap<NodeId, NodeState>,
) -> (u32, u32) {
    if service.is_template() {
        let each = super::sites::present(engine, key)
            .map(|(key, instance)| count(engine, claims, key, instance, states));
        return each.fold((0, 0), |sum, site| (sum.0 + site.0, sum.1 + site.1));
    }
    if let Some((wanted, done, _)) = jobs::progress(service) {
        return (wanted, done);
    }
    let wanted = match service.spec.mode {
        Mode::Replicated => service.wanted_replicas(),
        Mode::Global => engine.explain(key).map_or(0, |e| e.wanted),
    };
    let living = living(claims, key, states);
    (
        wanted,
        Tally::of(service, living.map(|(_, claim)| claim)).ready,
    )
}

fn living<'a>(
    claims: &Claims<'a>,
    key: &ServiceKey,
    states: &BTreeMap<NodeId, NodeState>,
) -> impl Iterator<Item = (&'a NodeRegister, &'a Claim)> {
    let alive = |register: &NodeRegister| states.get(&register.node) == Some(&NodeState::Alive);
    claims
        .of_service(key)
        .filter(move |(register, _)| alive(register))
}

fn of_job(engine: &Engine, key: &ServiceKey, service: &Service) -> Option<ServiceProgress> {
    let (wanted, done, failed) = jobs::progress(service)?;
    Some(ServiceProgress {
        per_site: None,
        service: key.clone(),
        revision: service.revision.clone(),
        wanted,
        ready: done,
        idle: service.running && wanted == 0,
        updated: done,
        converged: done >= wanted,
        settled: done >= wanted,
        proven: done >= wanted,
        reason: match done >= wanted {
            true => None,
            false => engine.explain(key).and_then(|e| e.cause),
        },
        stuck: failed.clone(),
        halted: failed.or_else(|| jobs::impossible_gang(engine, key).filter(|_| done < wanted)),
        undone: None,
        closed_ports: Vec::new(),
        notes: Vec::new(),
        unconfirmed: None,
        is_canary: false,
    })
}

struct Tally {
    ready: u32,
    updated: u32,
    proven: u32,
    surplus: bool,
}

impl Tally {
    fn of<'a>(service: &Service, claims: impl Iterator<Item = &'a Claim>) -> Self {
        let is_wanted = |slot: &SlotId| match (service.spec.mode, slot.slot) {
            (Mode::Replicated, Slot::Replica(index)) => index < service.wanted_replicas(),
            (Mode::Global, Slot::Node(_)) => service.running,
            (Mode::Replicated, Slot::Node(_)) | (Mode::Global, Slot::Replica(_)) => false,
        };
        let (mut surplus, mut spare) = (false, 0);
        // A slot that has completed its work no longer needs a node.
        let slots = (0..service.wanted_replicas()).map(Slot::Replica);
        let ended = slots.filter(|slot| service.has_ended(*slot));
        let ended: BTreeSet<Slot> = ended.collect();
        let [mut ready, mut updated, mut proven] = [ended.clone(), ended.clone(), ended];
        for claim in claims {
            let ended = claim.phase == Phase::Completed;
            if !is_wanted(&claim.slot) {
                surplus = true;
                spare += u32::from(claim.ready);
            } else if (claim.ready || ended)
                && ready.insert(claim.slot.slot)
                && (claim.revision == service.target(claim.slot.slot).0
                    || claim.slot.service.is_instance()
                        && service.allows(claim.slot.slot, &claim.revision))
            {
                updated.insert(claim.slot.slot);
                if ended || claim.trial == Trial::Proven {
                    proven.insert(claim.slot.slot);
                }
            }
        }
        let count = |slots: BTreeSet<Slot>| u32::try_from(slots.len()).unwrap_or(u32::MAX);
        // In a start-first update, an extra replica serves in place of the one that is being replaced.
        let ready = count(ready);
        let spare = spare.min(service.wanted_replicas().saturating_sub(ready));
        Self {
            ready: ready + spare,
            updated: count(updated),
            proven: count(proven),
            surplus,
        }
    }
}

fn notes(
    service: &Service,
    living: &[(&NodeRegister, &Claim)],
    closed: &[PortProblem],
    away: usize,
) -> Vec<String> {
    let none = service.replicas == 0 && service.spec.mode == Mode::Replicated && !service.wakes();
    let none = none.then(|| "it has no replicas; `dunlin scale` gives it some".to_owned());
    let unwell = living.iter().filter(|(_, claim)| {
        claim.ready && claim.phase == Phase::Running && claim.health == Some(Health::Unhealthy)
    });
    let unwell = unwell.take(MAX_UNHEALTHY).map(|(register, claim)| {
        let why = claim.message.as_deref().unwrap_or("its health check fails");
        let (slot, node) = (claim.slot.slot, &register.report.name);
        format!("slot {slot} on {node} is unhealthy: {why}")
    });
    let closed = closed.iter().map(PortProblem::line);
    let updated = living
        .iter()
        .filter(|(_, claim)| claim.revision == service.revision)
        .count();
    let reach = match (away, service.rollout.canary.is_none()) {
        (0, true) => None,
        (_, true) => Some(format!("{updated} updated, {away} away")),
        (0, false) if service.rollout.groups.is_empty() => Some(format!(
            "only its canary has the new version; {} of {} replicas wait for `dunlin rollout promote`",
            living.len() - updated,
            living.len()
        )),
        (_, false) => Some(format!(
            "{updated} updated, {} wait for `dunlin rollout promote`, {away} away",
            living.len() - updated
        )),
    };
    none.into_iter()
        .chain(reach)
        .chain(unwell)
        .chain(closed)
        .collect()
}

/// The hook that must finish before a change of the service is complete.
fn pending(hooks: &Unended) -> Option<String> {
    let mut hooks = hooks.iter().flatten();
    hooks.find_map(|hook| hook.as_ref().ok().cloned())
}

/// Why a service cannot reach its desired state without user action.
fn halted(pause: Option<String>, [after, before]: Unended) -> Option<String> {
    after
        .and_then(Result::err)
        .or(pause)
        .or_else(|| before?.err())
}
