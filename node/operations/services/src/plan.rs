//! Dry runs of deploys.

use std::collections::BTreeSet;

use dunlin_api::{
    DeployPlan, ErrorBody, NodeVerdict, OustedReplica, PlannedChange, PlannedService, PlannedSlot,
    PlannedStep, PlannedVolume, Verdict, op,
};
use dunlin_base::handle::Unanswered;
use dunlin_base::handle::risks;
use dunlin_base::{Answer, Call, Caller, Failure, views};
use dunlin_core::comparison::{Comparer, Comparison};
use dunlin_core::data::with_short_names;
use dunlin_core::engine::Engine;
use dunlin_core::plan::{ServicePlan, SlotPlan, Step, VolumePlan};
use dunlin_data::operations::backups;
use dunlin_state::desired::Command;
use dunlin_state::model::NodeId;
use dunlin_state::model::ServiceKey;

use crate::projects::objects;
use crate::{Services, changes};

/// Answers like a deploy, but changes nothing.
pub async fn plan(context: &Services, call: Call<op::Plan>) -> Answer<DeployPlan> {
    let (caller, request) = (call.caller, call.body);
    let commands = changes::commands(&request, &caller)?;
    let plan = ask(context, &caller, commands, &[]).await;
    let is_own = request
        .project
        .iter()
        .any(|project| caller.sees(&project.namespace));
    if is_own && !matches!(&plan, Ok(plan) if plan.question.is_none()) {
        objects::check_basis(context, &request).await?;
    }
    plan
}

/// The plan with all questions and warnings, whatever the caller has accepted.
pub(crate) async fn ask(
    context: &Services,
    caller: &Caller,
    commands: Vec<Command>,
    orphans: &[ServiceKey],
) -> Answer<DeployPlan> {
    ask_with(context, caller, commands, orphans, &[]).await
}

/// Like [`ask`], with further risks that the commands do not show.
pub(crate) async fn ask_with(
    context: &Services,
    caller: &Caller,
    commands: Vec<Command>,
    orphans: &[ServiceKey],
    further: &[dunlin_state::model::Risk],
) -> Answer<DeployPlan> {
    let mut plan = plan_of(context, caller, commands.clone()).await?;
    let mut caller = caller.clone();
    caller.consent = Default::default();
    let (mut found, adoptions) = changes::assess(context, &caller, commands, orphans).await?;
    found.refused.extend(further.iter().cloned());
    let refused = std::mem::take(&mut found.refused);
    plan.question = (!refused.is_empty()).then(|| ErrorBody::of_risks(&refused));
    plan.notes.extend(risks::notes(&found)?);
    plan.notes.extend(adoptions.iter().map(ToString::to_string));
    Ok(plan)
}

/// Predicts the effect of these commands.
pub(crate) async fn plan_of(
    context: &Services,
    caller: &Caller,
    commands: Vec<Command>,
) -> Result<DeployPlan, Failure> {
    if backups::check_deploy(&context.data, &commands, &[])
        .await
        .is_err()
    {
        // An engine may have newer data than the backup.
        let adoptions =
            dunlin_data::adoption::plan(context, caller, commands.clone(), &mut Default::default())
                .await?;
        backups::check_deploy(&context.data, &commands, &adoptions).await?;
    }

    let mut notes = context.engine.admit(caller, &commands, true).await?.notes;
    let bounds = caller.bounds();
    let (services, canaries): (_, Vec<_>) = context
        .engine
        .ask(move |engine| {
            if let Some(bounds) = bounds {
                bounds.check(engine.desired(), &commands)?;
            }
            let plan = engine.plan(&commands)?;
            let canaries = plan.services.iter().filter_map(open_canary).collect();
            let keys = BTreeSet::from_iter(plan.services.iter().map(|one| one.service.clone()));
            let comparer = engine.comparer(|key| keys.contains(key));
            let services = plan.services.into_iter();
            Ok((
                services.map(|one| show(engine, &comparer, one)).collect(),
                canaries,
            ))
        })
        .await?
        .map_err(Unanswered::Rejected)?;
    notes.extend(canaries);
    Ok(DeployPlan {
        services,
        question: None,
        notes,
    })
}

fn open_canary(plan: &ServicePlan) -> Option<String> {
    let key = &plan.service;
    plan.before
        .as_ref()?
        .rollout
        .canary
        .and(plan.after.rollout.canary)
        .map(|_| {
            format!(
                "{key} has a canary, and its other replicas wait for `dunlin rollout promote {key}`"
            )
        })
}

fn show(engine: &Engine, comparer: &Comparer<'_>, plan: ServicePlan) -> PlannedService {
    let ServicePlan {
        service,
        before,
        after,
        slots,
        refusals,
    } = plan;
    let change = match &before {
        None => PlannedChange::Create,
        Some(b) if b.spec == after.spec && b.replicas == after.replicas => PlannedChange::Unchanged,
        Some(_) => PlannedChange::Update,
    };
    let refusals = refusals.into_iter();
    let refusals = refusals.filter(|(node, _)| !views::is_removed(engine, *node));
    let refusals = refusals.map(|(node, reasons)| NodeVerdict {
        node,
        name: name(engine, node),
        verdict: Verdict::Refused,
        score: None,
        load: None,
        reasons: reasons.iter().map(views::refusal).collect(),
    });
    let found = before.as_ref().map(|now| comparer.compare(&service, now));
    let obstacle = found.as_ref().and_then(Comparison::obstacle);
    PlannedService {
        obstacle: obstacle.map(|gap| with_short_names(engine, gap.to_string())),
        change,
        scale_before: before.as_ref().map(|b| b.replicas),
        before: before.map(|b| (*b.spec).clone()),
        scale_after: after.replicas,
        after: (*after.spec).clone(),
        revision: after.revision,
        slots: slots.iter().map(|slot| show_slot(engine, slot)).collect(),
        refusals: refusals.collect(),
        service,
    }
}

fn show_slot(engine: &Engine, plan: &SlotPlan) -> PlannedSlot {
    let ousts = plan.ousts.iter().map(|slot| OustedReplica {
        service: slot.service.clone(),
        slot: slot.slot,
    });
    PlannedSlot {
        slot: plan.slot,
        step: match plan.step {
            Step::Keep => PlannedStep::Keep,
            Step::Start => PlannedStep::Start,
            Step::Update | Step::Resize => PlannedStep::Update,
            Step::Move => PlannedStep::Move,
            Step::Stop => PlannedStep::Stop,
            Step::Nowhere => PlannedStep::Nowhere,
        },
        node: plan.node,
        node_name: plan.node.map(|node| name(engine, node)),
        from: plan.from.map(|node| name(engine, node)),
        ousts: ousts.collect(),
        resizes: plan.step == Step::Resize,
        data: plan.data.iter().map(show_volume).collect(),
    }
}

fn show_volume(plan: &VolumePlan) -> PlannedVolume {
    PlannedVolume {
        volume: plan.volume.clone(),
        node_name: plan.name.clone(),
        begins: plan.begins,
        unused: plan.unused.clone(),
    }
}

fn name(engine: &Engine, node: NodeId) -> String {
    let register = engine.register(node);
    register.map_or_else(|| node.short(), |r| r.report.name.clone())
}
