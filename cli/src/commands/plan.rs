//! `dunlin plan`

use clap::Args;
use dunlin_api::{
    DeployPlan, DeployedItem, Exit, PlannedChange, PlannedService, PlannedSlot, PlannedStep,
};
use dunlin_deploy::Options;
use dunlin_state::desired::mounted_items;

use super::deploy::ScopeArgs;
use super::{diff, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, counted};
use crate::progress::printable;

/// Arguments of `dunlin plan`.
#[derive(Debug, Args)]
pub struct PlanArgs {
    /// The file and its services.
    #[command(flatten)]
    pub scope: ScopeArgs,
}

/// Shows what a deploy of the file would change, and where replicas would go, without doing it.
pub async fn run(args: &PlanArgs, context: &mut Context) -> Result<Exit, Failure> {
    let options = Options {
        is_look: true,
        ..Options::default()
    };
    let mut project = args
        .scope
        .draft(options, context)
        .await?
        .decide(context)
        .await?
        .project;
    let mut plan = project
        .plan
        .take()
        .ok_or_else(|| Failure::Ended("the node's answer has no plan".to_owned()))?;
    if context.json {
        context.out.json(&plan)?;
        return Ok(Exit::Ok);
    }
    plan.services.iter_mut().for_each(pass_over_project);
    for item in &project.items {
        print_item(item, context)?;
        plan.services
            .iter_mut()
            .for_each(|service| pass_over_item(service, item));
    }
    for (index, service) in plan.services.iter().enumerate() {
        if index > 0 {
            context.out.line("")?;
        }
        print(service, context)?;
    }
    for orphan in project.orphans.iter().filter(|_| args.scope.remove_orphans) {
        let name = context.display(orphan);
        context.out.line(format!("{name}: would be removed"))?;
    }
    context.out.line(summary(&plan))?;
    for note in &plan.notes {
        context.out.note(note)?;
    }
    if let Some(question) = plan.question {
        context
            .out
            .line(format!("the deploy would ask first: {question}"))?;
    }
    Ok(Exit::Ok)
}

fn print_item(item: &DeployedItem, context: &mut Context) -> Result<(), Failure> {
    let change = match (&item.replaces, item.is_new, item.changed) {
        (Some(old), ..) => format!("would replace {}", old.name()),
        (None, true, _) => "would be created".to_owned(),
        (None, false, true) => "would change".to_owned(),
        (None, false, false) => "unchanged".to_owned(),
    };
    context
        .out
        .line(format!("{} {}: {change}", item.kind, item.name))?;
    for line in &item.lines {
        context.out.line(format!(
            "  {}",
            printable(line.strip_prefix('@').unwrap_or(line))
        ))?;
    }
    Ok(())
}

/// Hides the hashes by which a specification follows a changed file, since the file's own lines say more.
fn pass_over_item(plan: &mut PlannedService, item: &DeployedItem) {
    let Some(before) = plan.before.as_mut().filter(|_| item.changed) else {
        return;
    };
    if mounted_items(&plan.after, plan.service.namespace(), item.kind).all(|key| key != item.name) {
        return;
    }
    before.edition.clone_from(&plan.after.edition);
    for mount in &mut before.configs {
        if item
            .replaces
            .as_ref()
            .is_some_and(|old| old.name() == mount.source)
        {
            item.name.name().clone_into(&mut mount.source);
        }
    }
}

/// Shows a service as unchanged if only its project name changes.
fn pass_over_project(plan: &mut PlannedService) {
    let Some(before) = &mut plan.before else {
        return;
    };
    before.policy.project.clone_from(&plan.after.policy.project);
    if *before == plan.after && plan.scale_before == Some(plan.scale_after) {
        plan.change = PlannedChange::Unchanged;
    }
}

fn print(plan: &PlannedService, context: &mut Context) -> Result<(), Failure> {
    let name = context.display(&plan.service);
    let change = match plan.change {
        PlannedChange::Create => "would be created",
        PlannedChange::Update => "would change",
        PlannedChange::Unchanged => "unchanged",
    };
    context.out.line(format!("{name}: {change}"))?;
    if let Some(why) = plan.obstacle.as_deref().map(printable) {
        context
            .out
            .line(format!("  it does not run as deployed: {why}"))?;
    }
    if let Some(before) = &plan.before {
        diff::print(before, &plan.after, context)?;
    }
    if let Some(scale) = plan.scale_before.filter(|scale| *scale != plan.scale_after) {
        context.out.line(format!("- replicas: {scale}"))?;
        context
            .out
            .line(format!("+ replicas: {}", plan.scale_after))?;
    }
    let mut table = Table::new(["NAME", "STEP", "NODE", "FROM"]);
    for slot in plan.slots.iter().filter(|s| s.step != PlannedStep::Keep) {
        table.row([
            Cell::from(show::slot_name(&name, slot.slot)),
            step(slot),
            Cell::from(slot.node_name.as_deref().unwrap_or_default()),
            Cell::from(slot.from.as_deref().unwrap_or_default()),
        ]);
    }
    if plan.slots.iter().any(|s| s.step != PlannedStep::Keep) {
        context.out.table(&table)?;
    }
    if let Some(text) = parts(plan, &name) {
        context.out.line(text)?;
    }
    print_data(plan, &name, context)?;
    print_ousted(plan, &name, context)?;
    if !plan.refusals.is_empty() && plan.slots.iter().any(|s| s.step == PlannedStep::Nowhere) {
        let mut table = Table::new(["NODE", "TAKES NO MORE BECAUSE IT", "WHAT WOULD HELP"])
            .prose(&["TAKES NO MORE BECAUSE IT", "WHAT WOULD HELP"]);
        for refusal in &plan.refusals {
            for reason in &refusal.reasons {
                table.row([
                    Cell::from(&refusal.name),
                    Cell::from(&reason.text),
                    Cell::from(reason.fix.as_deref().unwrap_or_default()),
                ]);
            }
        }
        context.out.table(&table)?;
    }
    Ok(())
}

/// Explains what a job's parts wait for if the deploy does not place them.
fn parts(plan: &PlannedService, name: &str) -> Option<String> {
    let job = plan.after.job.as_deref()?;
    let wait = match (&job.schedule, job.manual) {
        (Some(_), _) => "its schedule begins a run".to_owned(),
        (None, true) => format!("`dunlin job run {name}` begins a run"),
        (None, false) if plan.slots.is_empty() || job.at_once() == job.completions => return None,
        (None, false) => {
            let (most, all) = (job.at_once(), job.completions);
            return Some(format!(
                "{most} of its {all} parts run at a time; the others get nodes when their turn comes"
            ));
        }
    };
    Some(format!("its replicas get their nodes when {wait}"))
}

/// Prints the volume copies that determine where replicas are placed.
fn print_data(plan: &PlannedService, name: &str, context: &mut Context) -> Result<(), Failure> {
    let mut table = Table::new(["NAME", "GOES WHERE THE DATA IS OF", "NODE", "WHAT DECIDES"])
        .prose(&["WHAT DECIDES"]);
    let moving = |slot: &&PlannedSlot| match slot.step {
        PlannedStep::Start | PlannedStep::Update | PlannedStep::Move | PlannedStep::Nowhere => true,
        PlannedStep::Keep | PlannedStep::Stop => false,
    };
    let slots = plan.slots.iter().filter(moving);
    let bound: Vec<_> = slots
        .flat_map(|slot| slot.data.iter().map(|data| (slot.slot, data)))
        .collect();
    for (slot, data) in &bound {
        let why = match (data.begins, data.unused.is_empty()) {
            (true, _) => "the cluster does not have it yet".to_owned(),
            (false, true) => "it has the data".to_owned(),
            (false, false) => {
                let others = data.unused.join(", ");
                format!("its copy is the current one; those on {others} are not used")
            }
        };
        table.row([
            Cell::from(show::slot_name(name, *slot)),
            Cell::from(data.volume.to_string()),
            Cell::from(&data.node_name),
            Cell::from(why),
        ]);
    }
    if !bound.is_empty() {
        context.out.table(&table)?;
    }
    Ok(())
}

/// Prints which replicas would be evicted, and for which new ones.
fn print_ousted(plan: &PlannedService, name: &str, context: &mut Context) -> Result<(), Failure> {
    let mut table = Table::new(["WOULD GIVE WAY", "TO", "ON"]);
    let slots = plan.slots.iter().filter(|s| !s.ousts.is_empty());
    for slot in slots.clone() {
        for ousted in &slot.ousts {
            let service = context.display(&ousted.service);
            table.row([
                Cell::toned(show::slot_name(&service, ousted.slot), Tone::Bad),
                Cell::from(show::slot_name(name, slot.slot)),
                Cell::from(slot.node_name.as_deref().unwrap_or_default()),
            ]);
        }
    }
    if slots.count() > 0 {
        context.out.table(&table)?;
    }
    Ok(())
}

fn step(slot: &PlannedSlot) -> Cell {
    match slot.step {
        PlannedStep::Keep => Cell::from("stays"),
        PlannedStep::Start => Cell::toned("start", Tone::Good),
        PlannedStep::Update if slot.resizes => Cell::from("resize"),
        PlannedStep::Update => Cell::from("update"),
        PlannedStep::Move => Cell::from("move"),
        PlannedStep::Stop => Cell::from("stop"),
        PlannedStep::Nowhere => Cell::toned("no node", Tone::Bad),
    }
}

fn summary(plan: &DeployPlan) -> String {
    let services = |change| plan.services.iter().filter(|s| s.change == change).count();
    let slots = plan.services.iter().flat_map(|s| &s.slots);
    let steps = |step| slots.clone().filter(|s| s.step == step).count();
    let mut text = format!(
        "{} to create, {} to change, {} unchanged; replicas: {} to start, {} to update, {} to \
         move, {} to stop",
        counted(services(PlannedChange::Create), "service"),
        services(PlannedChange::Update),
        services(PlannedChange::Unchanged),
        steps(PlannedStep::Start),
        steps(PlannedStep::Update),
        steps(PlannedStep::Move),
        steps(PlannedStep::Stop),
    );
    let ousted: usize = slots.clone().map(|s| s.ousts.len()).sum();
    if ousted > 0 {
        text.push_str(&format!("; {ousted} of lower priority would be preempted"));
    }
    let nowhere = steps(PlannedStep::Nowhere);
    if nowhere > 0 {
        text.push_str(&format!("; {nowhere} would find no node"));
    }
    text
}
