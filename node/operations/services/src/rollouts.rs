//! Rollouts: their progress, their controls, and the revisions available for a rollback.

pub(crate) mod holds;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use dunlin_api::{
    ChangeReport, ErrorBody, ErrorCode, HistoryEntry as Change, RevisionEntry, RevisionList,
    RolloutStatus, RolloutStep, op,
};
use dunlin_base::views::rollouts::BY;
use dunlin_base::{Answer, Call, Caller, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{
    Aspect, Command, HistoryEntry, Previous, RolloutChange, read_spec, revision_of,
};
use dunlin_state::model::{
    Claim, Mode, Outcome, Phase, RunId, ServiceKey, ServiceSpec, Slot, Trial,
};

use crate::projects::configs::Restoration;
use crate::{Services, mounts};

/// Undoing a rollback deploys the undone revision again, with its hook and without a backup.
async fn check_hook(context: &Services, service: &ServiceKey) -> Answer<()> {
    let asked = service.clone();
    let repeats = context.engine.ask(move |engine| {
        let known = engine.desired().services.get(&asked)?;
        let update = known.rollout.last_update();
        let undone = update.previous.as_ref().filter(|_| update.is_rollback)?;
        undone.spec.hooks.as_ref()?.pre_deploy.as_ref()?;
        let has_worked = known.jobs.runs.iter().any(|(run, state)| {
            matches!(run, RunId::Pre(revision, _) if *revision == undone.revision)
                && state
                    .result
                    .as_ref()
                    .is_some_and(|end| end.outcome == Outcome::Succeeded)
        });
        Some(!has_worked)
    });
    match repeats.await? {
        Some(true) => Err(Failure::new(
            ErrorCode::Refused,
            format!(
                "{service} is rolled back already, and going back again would repeat the pre_deploy hook of the undone revision; deploy that file if you mean it"
            ),
        )),
        _ => Ok(()),
    }
}

pub async fn steer(context: &Services, call: Call<op::Steer>) -> Answer<ChangeReport> {
    let (caller, service, request) = (call.caller, call.target, call.body);
    let caller = caller.accepting(&request.accept, false);
    let by = Some(format!("{BY}{}", caller.author()));
    if service.is_instance() {
        return holds::steer(context, &caller, &service, request.step).await;
    }
    let is_restart = |engine: &Engine, key: &ServiceKey| {
        Some(engine.desired().services.get(key)?.rollout.is_restart())
    };
    // The end of a restart changes no version, and so needs no checks.
    let ends_restart = request.aborts && context.about(service.clone(), is_restart).await?;
    let change = match request.step {
        RolloutStep::Pause => RolloutChange::Pause { reason: by },
        RolloutStep::Resume => RolloutChange::Resume,
        RolloutStep::Promote if request.to.is_empty() => RolloutChange::Promote,
        RolloutStep::Promote | RolloutStep::Widen => RolloutChange::Widen(request.to),
        RolloutStep::Rollback if ends_restart => RolloutChange::Rollback { reason: by },
        RolloutStep::Rollback => return Box::pin(undo(context, &caller, service, false)).await,
    };
    let command = Command::Rollout {
        service,
        revision: None,
        change,
    };
    context.change_with_notes(&caller, vec![command]).await
}

/// Returns a service to the version before its last update.
pub(crate) async fn undo(
    context: &Services,
    caller: &Caller,
    service: ServiceKey,
    keeps_passwords: bool,
) -> Answer<ChangeReport> {
    if service.is_instance() {
        return holds::steer(context, caller, &service, RolloutStep::Rollback).await;
    }
    if is_undone(context, &service).await? {
        return Ok(ChangeReport {
            changed: false,
            notes: vec![format!("{service} is rolled back already")],
        });
    }
    check_hook(context, &service).await?;
    check_secrets(context, &service).await?;
    let notes = Box::pin(mounts::check_rollback(context, caller, &service, None)).await?;
    let reason = Some(format!("{BY}{}", caller.author()));
    // Otherwise the next member would take the bad version as soon as this one is well again.
    let asked = service.clone();
    let waiting = move |engine: &Engine| engine.waiting_members(&asked);
    let mut commands = Vec::new();
    for member in context.engine.ask(waiting).await? {
        commands.extend(keeps_passwords.then(|| keep_passwords(member.clone())));
        commands.push(Command::Rollout {
            service: member,
            revision: None,
            change: RolloutChange::Rollback {
                reason: reason.clone(),
            },
        });
    }
    let restoration = Box::pin(Restoration::plan(context, caller, &service, None)).await?;
    commands.extend(keeps_passwords.then(|| keep_passwords(service.clone())));
    commands.push(Command::Rollout {
        service,
        revision: None,
        change: RolloutChange::Undo { reason },
    });
    let mut report = restoration.write_with(context, caller, commands).await?;
    report.notes.extend(notes);
    Ok(report)
}

pub(crate) fn keep_passwords(service: ServiceKey) -> Command {
    Command::Rollout {
        service,
        revision: None,
        change: RolloutChange::KeepPasswords,
    }
}

/// Whether the service has gone back by itself. Its previous revision is then the one that has failed.
async fn is_undone(context: &Services, service: &ServiceKey) -> Answer<bool> {
    let find = |engine: &Engine, key: &ServiceKey| {
        Some(engine.desired().services.get(key)?.rollout.clone())
    };
    let rollout = context.about(service.clone(), find).await?;
    let update = rollout.last_update();
    let what = if update.unattended && update.is_rollback {
        "an automatic update that failed"
    } else if update.is_undone_automatically() && update.paused {
        "the update that failed, and the way back from it has failed too"
    } else {
        return Ok(update.is_undone_automatically());
    };
    Err(Failure::new(
        ErrorCode::Refused,
        format!(
            "the previous revision of {service} is {what}; choose one of `dunlin diff {service} --list` with --to"
        ),
    ))
}

/// A revision that the service has had.
pub(crate) async fn revision(
    context: &Services,
    key: &ServiceKey,
    revision: &str,
) -> Answer<Previous> {
    let asked = key.clone();
    let list = move |engine: &Engine| trace(engine.history(&asked), None);
    let mut list = context.engine.ask(list).await?.into_iter();
    let earlier = list
        .find(|entry| entry.revision == revision)
        .ok_or_else(|| {
            let body = ErrorBody::new(ErrorCode::Refused, "this revision is not kept any more");
            Failure(body.with_hint(format!("`dunlin diff {key} --list` shows those that are")))
        })?;
    Ok(Previous {
        spec: earlier.spec.into(),
        revision: earlier.revision,
    })
}

/// Refuses a rollback to a revision whose secret was removed. The running replicas would stay, but none could replace them.
async fn check_secrets(context: &Services, key: &ServiceKey) -> Answer<()> {
    let asked = key.clone();
    let removed = move |engine: &Engine| {
        let desired = engine.desired();
        // Sites may have secrets of their own.
        let now = (desired.services.get(&asked.template())).filter(|now| !now.is_template())?;
        let earlier = now
            .rollout
            .last_update()
            .previous
            .as_ref()?
            .spec
            .secrets
            .iter();
        earlier
            .filter(|old| now.spec.secrets.iter().all(|new| new.source != old.source))
            .filter_map(|old| old.item(asked.namespace()).ok())
            .find(|secret| !desired.items.secrets.contains_key(secret))
    };
    let Some(secret) = context.engine.ask(removed).await? else {
        return Ok(());
    };
    let text = format!(
        "the previous revision of {key} needs the secret {secret}, which does not exist; nothing was changed"
    );
    let hint =
        format!("create it with `dunlin secret create {secret} FILE`, or deploy another file");
    Err(Failure(
        Failure::new(ErrorCode::Refused, text).0.with_hint(hint),
    ))
}

pub async fn status(context: &Services, call: Call<op::Rollout>) -> Answer<RolloutStatus> {
    context.about(call.target, look).await
}

pub async fn revisions(context: &Services, call: Call<op::Revisions>) -> Answer<RevisionList> {
    let service = call.target;
    let asked = service.clone();
    let mut revisions = context
        .engine
        .ask(move |engine| {
            let current = engine.desired().services.get(&asked);
            let current = current.map(|s| s.revision.clone());
            trace(engine.history(&asked), current.as_deref())
        })
        .await?;
    if revisions.is_empty() {
        return Err(Failure::no_such_service(&service));
    }
    for revision in &mut revisions {
        call.caller.redact(&service, &mut revision.spec);
    }
    Ok(RevisionList { revisions })
}

/// State of a slot, taken from its best claim.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SlotState {
    Outdated,
    Failed,
    Pending,
    Proven,
}

fn look(engine: &Engine, key: &ServiceKey) -> Option<RolloutStatus> {
    let service = engine.desired().services.get(key)?;
    let round = service.rollout.round;
    let state = |claim: &Claim| {
        let failed = claim.failed_update.as_ref();
        if failed.is_some_and(|f| f.revision == service.revision && f.round == round) {
            return SlotState::Failed;
        }
        let done = claim.trial == Trial::Proven || claim.phase == Phase::Completed;
        match claim.trial {
            _ if claim.revision != service.revision => SlotState::Outdated,
            _ if done => SlotState::Proven,
            Trial::Failed(of) if of == round => SlotState::Failed,
            Trial::Pending | Trial::Failed(_) | Trial::Proven => SlotState::Pending,
        }
    };
    let mut slots: BTreeMap<Slot, SlotState> = BTreeMap::new();
    let registers = engine.observed();
    let living = registers.filter(|r| engine.health(r.node).holds_claims());
    for claim in living.flat_map(|r| &r.report.claims) {
        if claim.slot.service == *key {
            let known = slots.entry(claim.slot.slot).or_insert(SlotState::Outdated);
            *known = state(claim).max(*known);
        }
    }
    let stranded = engine.stranded(key);
    let away = engine
        .away(key)
        .into_iter()
        .filter(|node| !stranded.contains(node))
        .count();
    for node in stranded {
        slots.insert(Slot::Node(node), SlotState::Failed);
    }
    let count = |which| {
        let all = slots.values().filter(|s| **s == which).count();
        u32::try_from(all).unwrap_or(u32::MAX)
    };
    let rollout = &service.rollout;
    Some(counting_sites(RolloutStatus {
        service: key.clone(),
        revision: service.revision.clone(),
        previous: rollout.previous.as_ref().map(|p| p.revision.clone()),
        paused: rollout.paused,
        canary: rollout.canary,
        rollback: rollout.is_rollback && !rollout.is_held,
        held: rollout.is_held,
        stays: engine.why_stays(key).map(|stay| stay.to_string()),
        reason: rollout.reason.clone(),
        wanted: match service.spec.mode {
            Mode::Replicated => service.wanted_replicas(),
            Mode::Global => u32::try_from(slots.len()).unwrap_or(u32::MAX),
        },
        proven: count(SlotState::Proven),
        pending: count(SlotState::Pending),
        failed: count(SlotState::Failed),
        outdated: count(SlotState::Outdated),
        away: u32::try_from(away).unwrap_or(u32::MAX),
        groups: rollout.groups.iter().map(ToString::to_string).collect(),
        sites: dunlin_base::views::sites::groups(engine, key, service),
    }))
}

/// Changes of a service, newest first.
pub(crate) fn history(engine: &Engine, key: &ServiceKey) -> Vec<Change> {
    let mut entries = engine.history(key);
    entries.sort_by_key(|e| Reverse((e.counter, e.time)));
    // For each change, the revision that resulted from it.
    let made: BTreeMap<(u64, u64), String> = specs(entries.clone())
        .into_iter()
        .map(|(entry, spec)| ((entry.counter, entry.time), revision_of(&spec)))
        .collect();
    let revision = |entry: &HistoryEntry| match entry.aspect {
        Aspect::Spec | Aspect::Image if !entry.lost => {
            made.get(&(entry.counter, entry.time)).cloned()
        }
        Aspect::Spec
        | Aspect::Image
        | Aspect::Scale
        | Aspect::Run
        | Aspect::Rollout
        | Aspect::Done
        | Aspect::Jobs
        | Aspect::Ended
        | Aspect::Restarts
        | Aspect::Hold => None,
    };
    entries
        .into_iter()
        .map(|entry| Change {
            revision: revision(&entry),
            aspect: entry.aspect.to_string(),
            at: entry.time,
            author: entry.author,
            summary: entry.summary,
            current: entry.current,
            lost: entry.lost,
        })
        .collect()
}

/// Rebuilds the past specifications from the stored versions of the spec and image aspects, oldest first. Each comes
/// with the entry that produced it.
fn specs(mut entries: Vec<HistoryEntry>) -> Vec<(HistoryEntry, ServiceSpec)> {
    entries.retain(|e| matches!(e.aspect, Aspect::Spec | Aspect::Image) && !e.lost);
    // Within one change, apply the specification before the image.
    entries.sort_by_key(|e| (e.counter, e.aspect));
    let mut list = Vec::new();
    let mut spec: Option<ServiceSpec> = None;
    for entry in entries {
        match (entry.aspect, &entry.value) {
            (_, None) => spec = None,
            (Aspect::Image, Some(value)) => {
                if let (Some(spec), Some(image)) = (&mut spec, value.as_str()) {
                    image.clone_into(&mut spec.image);
                }
            }
            (_, Some(value)) => spec = read_spec(value.clone()).ok(),
        }
        list.extend(spec.clone().map(|spec| (entry, spec)));
    }
    list
}

/// A service's past specifications, which are its rollback targets, and its current one.
pub(crate) fn past_specs(entries: Vec<HistoryEntry>) -> Vec<ServiceSpec> {
    let specs = specs(entries).into_iter();
    specs.map(|(_, spec)| spec).collect()
}

/// When a service last returned to one of these revisions, and has left it again since.
pub(crate) fn last_return(entries: Vec<HistoryEntry>, revisions: &[String]) -> Option<u64> {
    let all = specs(entries).into_iter();
    let mut all: Vec<(u64, String)> = all
        .map(|(entry, spec)| (entry.time, revision_of(&spec)))
        .collect();
    // One change writes the specification and then its image.
    all.reverse();
    all.dedup_by_key(|(at, _)| *at);
    all.reverse();
    all.dedup_by(|(_, later), (_, earlier)| later == earlier);
    all.pop();
    all.retain(|(_, revision)| revisions.contains(revision));
    let (at, _) = all.iter().skip(1).next_back()?;
    Some(*at)
}

/// Past revisions of a service, newest first.
pub(crate) fn trace(entries: Vec<HistoryEntry>, current: Option<&str>) -> Vec<RevisionEntry> {
    let mut list: Vec<RevisionEntry> = Vec::new();
    for (entry, spec) in specs(entries) {
        let revision = revision_of(&spec);
        let entry = RevisionEntry {
            current: Some(revision.as_str()) == current,
            revision,
            at: entry.time,
            author: entry.author,
            spec,
        };
        match list.last_mut() {
            Some(last) if last.at == entry.at || last.revision == entry.revision => *last = entry,
            Some(_) | None => list.push(entry),
        }
    }
    list.reverse();
    list
}

fn counting_sites(status: RolloutStatus) -> RolloutStatus {
    let count = |stages: &[&str]| {
        status
            .sites
            .iter()
            .filter(|group| stages.contains(&group.stage.as_str()))
            .map(|group| group.sites.len() as u32)
            .sum::<u32>()
    };
    let [proven, pending, failed, outdated, away] = [
        &["updated"][..],
        &["updating"],
        &["failed", "went back"],
        &["waiting", "busy", "held", "blocked", "stopped"],
        &["away"],
    ]
    .map(count);
    match status.sites.is_empty() {
        true => status,
        false => RolloutStatus {
            wanted: proven + pending + failed + outdated,
            proven,
            pending,
            failed,
            outdated,
            away,
            ..status
        },
    }
}
