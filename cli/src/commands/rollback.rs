//! `dunlin rollback`

mod migration;

use std::io::{IsTerminal as _, stdin};

use clap::Args;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{ErrorCode, Exit, RollbackReport, RollbackRequest, UndoneOperation};
use dunlin_state::model::RiskKind;

use super::sharing::{self, AcceptArgs, Accepted};
use super::{deploy, diff, operation, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};
use crate::prompt;

/// Arguments of `dunlin rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// A project, a service, or a volume as NAMESPACE/VOLUME; also a removed one
    pub name: String,
    /// Also replace the present data: undo a restore, or restore the backup from before a deploy
    #[arg(long, conflicts_with = "to")]
    pub data: bool,
    /// Keep the present passwords, if the earlier version had others
    #[arg(long, conflicts_with = "data")]
    pub keep_passwords: bool,
    /// Only say what would return
    #[arg(long)]
    pub dry_run: bool,
    /// Return to this revision from `dunlin diff SERVICE --list`; a unique prefix is enough
    #[arg(long, value_name = "REVISION")]
    pub to: Option<String>,
    /// Bring back the copy of a volume with this id from `dunlin volume history`
    #[arg(long, value_name = "ID", conflicts_with = "to")]
    pub at: Option<String>,
    /// The accepted risks.
    #[command(flatten)]
    pub risks: AcceptArgs,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

pub async fn run(args: &RollbackArgs, context: &mut Context) -> Result<Exit, Failure> {
    let mut request = RollbackRequest {
        name: args.name.clone(),
        namespace: context.namespace.clone(),
        here: deploy::namespace_here(),
        copy: args.at.clone(),
        dry_run: args.dry_run,
        data: args.data,
        keep_passwords: args.keep_passwords,
        accept: args.risks.list(),
        ..RollbackRequest::default()
    };
    let mut no_service = None;
    if args.at.is_some() {
        let volume = super::volume::history::volume(&args.name, context).await?;
        request.name = volume.to_string();
    } else if let Some(to) = &args.to {
        let key = context.service(&args.name).await?;
        let list = context.client.revisions(&key.template()).await?.revisions;
        request.revision = Some(diff::find(&list, to)?.revision.clone());
        request.service = Some(key);
    } else {
        // Only the command line knows spellings such as `deploy/web` and `shop_web`.
        match context.service(&args.name).await {
            Ok(key) => request.service = Some(key),
            Err(_) if args.name.contains('/') && context.exact_volume(&args.name).is_ok() => {}
            Err(failure) => no_service = Some(failure),
        }
    }
    match send(request, &args.wait, context).await {
        Err(unknown) if unknown.body().code == ErrorCode::NoSuchService => {
            Err(no_service.unwrap_or(unknown))
        }
        ended => ended,
    }
}

/// Says what returns, asks what has to be asked, and then has the daemon do exactly that.
pub(super) async fn send(
    mut request: RollbackRequest,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let question = RollbackRequest {
        dry_run: true,
        ..request.clone()
    };
    let plan = match operation::patient(&context.client)
        .roll_back(&question)
        .await
    {
        Err(ClientError::Answered(body)) if migration::can_stand_in(&body, &request) => {
            let report = migration::roll_back(&request, &context.client).await?;
            return conclude(report, wait, context).await;
        }
        plan => plan?,
    };
    announce(&plan, context).await?;
    if request.dry_run {
        if context.json {
            context.out.json(&plan)?;
        }
        return Ok(Exit::Ok);
    }
    // Without a terminal, the daemon's refusal names the flags.
    if !context.json && stdin().is_terminal() {
        ask(&plan, &mut request)?;
    }
    request.basis = Some(plan.basis);
    let send = async |client: &Client, accepted: Accepted| {
        let request = RollbackRequest {
            accept: accepted.risks,
            ..request.clone()
        };
        operation::patient(client).roll_back(&request).await
    };
    let accepted = Accepted::new(false, request.accept.clone());
    let report = sharing::send(accepted, context, send).await?;
    let notes = report
        .notes
        .iter()
        .filter(|note| !plan.notes.contains(note));
    let notes = notes.cloned().collect();
    conclude(RollbackReport { notes, ..report }, wait, context).await
}

async fn announce(plan: &RollbackReport, context: &mut Context) -> Result<(), Failure> {
    if context.json {
        return Ok(());
    }
    context.note_of_data(plan.headline()).await?;
    for line in &plan.returns {
        context.note_of_data(format!("  {line}")).await?;
    }
    for note in &plan.notes {
        context.out.note(note)?;
    }
    if !plan.passwords.is_empty() {
        let names = plan.passwords.join(", ");
        let text = format!("The earlier version has another password in {names}.");
        context.out.note(text)?;
    }
    Ok(())
}

fn ask(plan: &RollbackReport, request: &mut RollbackRequest) -> Result<(), Failure> {
    if !plan.replaces.is_empty() && !request.data {
        prompt::confirm("Replace the present data? It is kept for a day.")?;
        request.data = true;
        // The rollback of data changes no service's version.
        request.keep_passwords = false;
    }
    if plan.passwords.is_empty() {
        return Ok(());
    }
    let question = "Keep the present passwords? [y/n] ";
    let answer = prompt::line(question, "use --keep-passwords in scripts")?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => request.keep_passwords = true,
        "n" | "no" => request.accept += &format!(",{}", RiskKind::ChangedPassword.name()),
        _ => {
            return Err(Failure::Refused {
                message: "nothing was changed".to_owned(),
                hint: None,
            });
        }
    }
    Ok(())
}

async fn conclude(
    report: RollbackReport,
    wait: &WaitArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let is_text = !context.json;
    let is_of_versions = matches!(
        report.operation,
        UndoneOperation::Deploy | UndoneOperation::Update
    );
    for volume in report.volumes.iter().filter(|_| is_text) {
        let text = format!("volume {volume} has its data again");
        context.line_of_data(text).await?;
    }
    for note in report.notes.iter().filter(|_| is_text || is_of_versions) {
        context.note_of_data(note).await?;
    }
    for item in report.items.iter().filter(|_| is_text) {
        context.out.line(format!("{item} is back"))?;
    }
    if report.services.is_empty() {
        if context.json {
            context.out.json(&report)?;
        }
        return Ok(Exit::Ok);
    }
    if let [only] = &report.services[..]
        && report.operation == UndoneOperation::Update
        && is_text
        && !context
            .client
            .rollout(&only.service)
            .await?
            .sites
            .is_empty()
    {
        // An update that some sites had not proven is skipped, so the target may be older than the user expects.
        let image = context
            .client
            .inspect(&only.service)
            .await?
            .spec
            .image
            .clone();
        let revision = show::short(&only.revision);
        let text = format!("all sites return to revision {revision} {image}");
        context.out.note(text.trim_end())?;
    }
    let targets = report.services.into_iter().map(|one| {
        let target = Target::new(one.service);
        if is_of_versions {
            target.of_revision(one.revision).of_rollback()
        } else {
            target
        }
    });
    progress::wait(&targets.collect::<Vec<_>>(), wait, context).await
}
