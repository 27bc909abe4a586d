//! `dunlin down`

use std::collections::BTreeSet;
use std::io::{BufRead, IsTerminal as _, stdin};

use clap::Args;
use dunlin_api::client::ClientError;
use dunlin_api::{
    ErrorBody, ErrorCode, Exit, ItemQuery, Replica, ServiceQuery, TeardownRequest, VolumeQuery,
};
use dunlin_deploy::ProjectParts;
use dunlin_state::model::{ItemKind, ServiceKey, VolumeId};

use super::deploy::{self, FileOptions};
use super::end;
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Arguments of `dunlin down`.
#[derive(Debug, Args)]
pub struct DownArgs {
    /// The project; by default that of the Compose file in this folder
    #[arg(value_name = "PROJECT", conflicts_with_all = ["file", "project_name", "env_file"])]
    pub project: Option<String>,
    /// The Compose file options.
    #[command(flatten)]
    pub file: FileOptions,
    /// Also remove the project's volumes and their data
    #[arg(short, long)]
    pub volumes: bool,
    /// Free the volumes' space at once; otherwise the data is kept for a day, and `dunlin rollback PROJECT` brings
    /// everything back
    #[arg(long, requires = "volumes")]
    pub now: bool,
    /// Do not ask before data is deleted
    #[arg(short, long)]
    pub yes: bool,
    /// Has no effect: all services of the project are removed, including those no longer in its file
    #[arg(long, hide = true)]
    pub remove_orphans: bool,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Removes a project: its services, secrets and configs, and on request its data.
pub async fn run(args: &DownArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (name, namespaces) = project(args, context)?;
    if let Some((template, _)) = name.split_once(dunlin_state::model::INSTANCE_MARK) {
        return Err(Failure::usage(format!(
            "an instance goes only with its project: `dunlin stop {name}`, or `dunlin down {template}` for all sites"
        )));
    }
    let listed = context.client.services(&ServiceQuery::default()).await?;
    let all = ItemQuery::default();
    let secrets = context.client.items(ItemKind::Secret, &all).await?;
    let configs = context.client.items(ItemKind::Config, &all).await?;
    let data = match args.volumes {
        true => context.client.volume_list(&VolumeQuery::default()).await?,
        false => dunlin_api::VolumeList::default(),
    };
    let items = [&secrets[..], &configs];
    let parts = ProjectParts::find(&name, &namespaces, &listed, items, &data.volumes);
    if parts.services.is_empty()
        && parts.secrets.is_empty()
        && parts.configs.is_empty()
        && parts.volumes.is_empty()
    {
        report_kept(&parts, context)?;
        let existing = Vec::from_iter(listed.into_iter().map(|one| one.service));
        let mut left = Vec::new();
        for namespace in BTreeSet::from_iter(&namespaces) {
            left.extend(end::orphans(namespace, &existing, &context.client).await?);
        }
        return nothing(&name, &left, args, context);
    }
    if !args.yes && !parts.volumes.is_empty() {
        ask(&name, &parts.volumes, args.now, context)?;
    }
    let request = TeardownRequest {
        secrets: parts.secrets.clone(),
        configs: parts.configs.clone(),
        volumes: parts.volumes.clone(),
        now: args.now,
        ..end::removal(&parts.services, &args.wait)
    };
    let (removed, left) = end::tear_down(&request, &context.client).await?;
    report_removed("service", &parts.services, context)?;
    report_removed("secret", &removed.secrets, context)?;
    report_removed("config", &removed.configs, context)?;
    report_removed("volume", &removed.volumes, context)?;
    for note in [removed.notes, data.left_alone(&parts.services)].concat() {
        context.out.note(note)?;
    }
    let mut exit = end::report(&left, context)?;
    if removed.volumes.len() < parts.volumes.len() {
        exit = Exit::Unreachable;
    }
    if !args.now {
        // The bare name would mean another project's service.
        let is_taken = |other: &ServiceKey| other.name() == name && !parts.services.contains(other);
        let place = match parts.services.first() {
            Some(own) if listed.iter().any(|one| is_taken(&one.service)) => {
                format!("-n {} ", own.namespace())
            }
            _ => String::new(),
        };
        context
            .out
            .note(format!("`dunlin {place}rollback {name}` brings it back"))?;
    }
    report_kept(&parts, context)?;
    if context.json {
        context.out.json(&parts)?;
    }
    Ok(exit)
}

fn report_kept(parts: &ProjectParts, context: &mut Context) -> Result<(), Failure> {
    for (volume, reason) in &parts.kept {
        let text = format!(
            "volume {volume} is kept, since {reason}; `dunlin volume rm {volume}` deletes it"
        );
        context.out.note(text)?;
    }
    Ok(())
}

/// The project's name, and the namespaces that may hold parts of it.
fn project(args: &DownArgs, context: &mut Context) -> Result<(String, Vec<String>), Failure> {
    let given = context.namespace.clone();
    let (name, own) = match &args.project {
        Some(name) => (name.clone(), given.clone()),
        None => {
            let project = deploy::look_at_names(&args.file, context)?;
            let own = project.origin.has_namespace.then_some(project.namespace);
            (project.name, own)
        }
    };
    let namespaces = match own {
        Some(namespace) => vec![namespace],
        // A project without a namespace of its own, such as a chart, is in the default one.
        None => vec![
            ServiceKey::namespace_of(&name),
            ServiceKey::DEFAULT_NAMESPACE.to_owned(),
        ],
    };
    Ok((name, namespaces))
}

/// Reports that the project is empty, and the replicas that an earlier removal has `left`. Fails if the project was
/// named explicitly.
fn nothing(
    name: &str,
    left: &[Replica],
    args: &DownArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let exit = end::report(left, context)?;
    let mut text = format!("project '{name}' does not exist");
    if !left.is_empty() {
        text += ", but the removed replicas above have not ended yet";
    }
    if args.project.is_some() {
        let body = ErrorBody::new(ErrorCode::NoSuchService, text)
            .with_hint("`dunlin ls` shows which projects there are");
        return Err(ClientError::Answered(body).into());
    }
    context.out.note(text)?;
    Ok(exit)
}

/// Asks the user to confirm the deletion of data.
fn ask(name: &str, volumes: &[VolumeId], now: bool, context: &mut Context) -> Result<(), Failure> {
    let names: Vec<String> = volumes.iter().map(ToString::to_string).collect();
    let names = names.join(", ");
    let when = if now { "for good" } else { "in a day" };
    let refused = |message: String| Failure::Refused {
        message,
        hint: Some("--yes deletes it without asking".to_owned()),
    };
    if !stdin().is_terminal() {
        let message = format!("the data of {names} would be deleted {when}; nothing was changed");
        return Err(refused(message));
    }
    let question = format!("Remove project '{name}' and delete the data of {names} {when}? [y/N]");
    context.out.note(question)?;
    let mut answer = String::new();
    stdin().lock().read_line(&mut answer)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(refused("nothing was changed".to_owned())),
    }
}

pub(super) fn report_removed<K: ToString>(
    what: &str,
    keys: &[K],
    context: &mut Context,
) -> Result<(), Failure> {
    for key in keys.iter().filter(|_| !context.json) {
        let key = key.to_string();
        context.out.line(format!("removed {what} {key}"))?;
    }
    Ok(())
}
