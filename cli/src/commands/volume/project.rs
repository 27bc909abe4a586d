//! `dunlin volume copy`, and the export and import of a whole project.

use std::io::{IsTerminal as _, stdin};

use clap::Args;
use dunlin_api::{
    DataCopyOrder, DataCopyReport, DataImportOrder, Exit, OtherPassword, ProjectKey, VolumeQuery,
};
use dunlin_state::model::ServiceKey;
use tokio::io::AsyncRead;

use super::{ExportArgs, ImportArgs, while_sending};
use crate::commands::backup::answer;
use crate::commands::project::find;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Own, Target, WaitArgs};

const INTERRUPTED: &str =
    "Not waiting any longer; the copy goes on, and `dunlin status` lists it until it ends.";

/// Arguments of `dunlin volume copy`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// The project whose data is copied; it keeps running
    #[arg(value_name = "FROM")]
    pub from: String,
    /// The project that gets the data; it is stopped while its volumes are exchanged
    #[arg(value_name = "TO")]
    pub to: String,
    /// Replace existing data without asking
    #[arg(short, long, alias = "yes", short_alias = 'y')]
    pub force: bool,
    /// Only say what would be replaced
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub(super) async fn copy(args: &CopyArgs, context: &mut Context) -> Result<Exit, Failure> {
    let from = find(&args.from, context).await?;
    let to = find(&args.to, context).await?;
    let mut order = DataCopyOrder {
        from: format!("{}/{}", from.namespace, from.name),
        dry_run: true,
        ..DataCopyOrder::default()
    };
    let (_input, output) = context.client.copy_data(&to, &order).await?;
    let plan: DataCopyReport = answer(output, context).await?;
    if args.dry_run && context.json {
        context.out.json(&plan)?;
        return Ok(Exit::Ok);
    }
    announce(&plan, &to, context).await?;
    if args.dry_run {
        warn_of_passwords(&plan.passwords, &from.to_string(), context)?;
        return Ok(Exit::Ok);
    }
    order.force = args.force;
    // Without a terminal the node refuses, and names the flag.
    if !args.force && stdin().is_terminal() && plan.volumes.iter().any(|one| one.replaces) {
        crate::prompt::confirm(&format!("Replace the data of {to}?"))?;
        order.force = true;
    }
    order.dry_run = false;
    order.basis = Some(plan.basis);
    let (_input, output) = context.client.copy_data(&to, &order).await?;
    let report = tokio::select! {
        report = answer::<DataCopyReport>(output, context) => Some(report?),
        _ = tokio::signal::ctrl_c() => None,
    };
    let Some(report) = report else {
        context.out.note(INTERRUPTED)?;
        return Ok(Exit::Interrupted);
    };
    finish(&report, &from.to_string(), &to, &args.wait, context).await
}

async fn announce(
    plan: &DataCopyReport,
    to: &ProjectKey,
    context: &mut Context,
) -> Result<(), Failure> {
    list(plan, context).await?;
    if !plan.services.is_empty() {
        let names: Vec<_> = plan.services.iter().map(|one| one.service.name()).collect();
        let names = names.join(", ");
        context
            .out
            .note(format!("the exchange will stop {to} for a moment: {names}"))?;
    }
    Ok(())
}

async fn list(report: &DataCopyReport, context: &mut Context) -> Result<(), Failure> {
    for one in &report.volumes {
        let verb = if one.replaces { "replaces" } else { "fills" };
        let text = format!("{} {verb} {} on {}", one.from, one.to, one.node_name);
        context.note_of_data(text).await?;
    }
    for text in &report.left_out {
        context.note_of_data(format!("warning: {text}")).await?;
    }
    Ok(())
}

/// The project that `volume export` means. The name of a volume wins.
pub(super) async fn exported(
    args: &ExportArgs,
    context: &mut Context,
) -> Result<Option<ProjectKey>, Failure> {
    if args.project {
        return find(&args.volume, context).await.map(Some);
    }
    if args.node.is_some() || args.at.is_some() {
        return Ok(None);
    }
    let Ok(project) = find(&args.volume, context).await else {
        return Ok(None);
    };
    let projects = context.client.projects().await?.projects;
    let mut deployed = projects.iter().filter(|one| one.removed_at.is_none());
    if !deployed.any(|one| one.project == project) {
        return Ok(None);
    }
    let known = context.client.volumes(&VolumeQuery::default()).await?;
    let volume = context.volume(&args.volume).await?;
    if known.iter().all(|one| one.volume != volume) {
        return Ok(Some(project));
    }
    let text = format!(
        "this is the volume {volume}; with --project, the name means all data of {project}"
    );
    context.note_of_data(text).await?;
    Ok(None)
}

pub(super) async fn import(
    args: &ImportArgs,
    archive: &mut (impl AsyncRead + Unpin),
    context: &mut Context,
) -> Result<Exit, Failure> {
    if args.node.is_some() {
        let text =
            "this is the archive of a project, whose volumes stay on their nodes: leave out --node";
        return Err(Failure::usage(text));
    }
    let to = find(&args.volume, context).await?;
    let projects = context.client.projects().await?.projects;
    if args.volume.contains('/') && projects.iter().all(|one| one.project != to) {
        let text = format!(
            "this is the archive of a whole project, and '{}' is none: name a deployed project",
            args.volume
        );
        return Err(Failure::usage(text));
    }
    let order = DataImportOrder { force: args.force };
    let (mut input, output) = context.client.import_data(&to, &order).await?;
    let report: DataCopyReport =
        while_sending(archive, &mut input, answer(output, context)).await?;
    list(&report, context).await?;
    finish(&report, "the archive", &to, &args.wait, context).await
}

async fn finish(
    report: &DataCopyReport,
    source: &str,
    to: &ProjectKey,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    if !context.json {
        context.out.line(format!("{to} has the data of {source}"))?;
    }
    if report.volumes.iter().any(|one| one.replaces) {
        context.out.note(format!(
            "the previous data is kept for a day: `dunlin rollback {to} --data` brings it back"
        ))?;
    }
    warn_of_passwords(&report.passwords, source, context)?;
    // The clients of a database cannot become ready before a person has changed its password.
    let is_awaited = |service: &ServiceKey| {
        report.passwords.is_empty() || report.passwords.iter().any(|one| one.service == *service)
    };
    let awaited = report
        .services
        .iter()
        .filter(|one| is_awaited(&one.service));
    let targets: Vec<_> = awaited
        .map(|one| Target::new(one.service.clone()))
        .collect();
    if !context.json {
        return progress::wait(&targets, wait, context).await;
    }
    let mut exit = Exit::Ok;
    if !wait.detach {
        exit = progress::wait_with(Own::Result, &targets, wait, context).await?;
    }
    context.out.json(report)?;
    Ok(exit)
}

fn warn_of_passwords(
    passwords: &[OtherPassword],
    source: &str,
    context: &mut Context,
) -> Result<(), Failure> {
    for OtherPassword {
        service,
        name,
        is_compared,
    } in passwords
    {
        let differs = if *is_compared {
            "differs"
        } else {
            "may differ"
        };
        context.out.note(format!(
            "warning: the data of {service} comes with the password of {source}, and {name} {differs}. \
             Set it in the database with `dunlin exec {service} ...`; until then its clients cannot log in"
        ))?;
    }
    Ok(())
}
