//! Starts the job of a one-off run: like the deployed service if there is one, and otherwise as the file says.

use std::collections::BTreeSet;

use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, Exit, KnownService, OneOff};
use dunlin_compose::{Project, ProjectService};
use dunlin_deploy::{Kind, Options};
use dunlin_state::model::{ImageRef, ServiceKey};

use super::RunArgs;
use crate::commands::deploy::{self, Draft, FileArgs, FileOptions};
use crate::commands::docker::compose::{of_file, project};
use crate::commands::docker::selection::{self, With, select};
use crate::commands::docker::{Words, run_as, words};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Returns the job, or the exit code with which a dependency has failed to start.
pub(super) async fn run(
    args: &RunArgs,
    once: OneOff,
    options: &FileOptions,
    context: &mut Context,
) -> Result<Result<ServiceKey, Exit>, Failure> {
    let (named, file) = (
        std::slice::from_ref(&args.service),
        FileArgs {
            options: options.clone(),
            ..FileArgs::default()
        },
    );
    let written = file
        .exist()
        .then(|| deploy::look_at_names(options, context))
        .transpose()?;
    let (name, given) = (project(options, context)?, context.namespace.clone());
    context.namespace = Some(
        written
            .as_ref()
            .map(|read| read.namespace.clone())
            .or(given.clone())
            .unwrap_or_else(|| ServiceKey::namespace_of(&name)),
    );
    let mut all = selection::deployed(context).await?;
    all.retain(|one| one.project() == Some(&name));
    context.namespace = given;
    let deployed = select(&all, named, With::Nothing)
        .ok()
        .and_then(|mut found| found.pop());
    let own = written
        .iter()
        .flat_map(|read| &read.services)
        .find(|one| deployed.is_some_and(|known| known.service == one.key));
    let deployed = deployed
        .filter(|known| !args.build && own.is_none_or(|own| !names_other_image(own, known)));
    if deployed.is_none() && written.is_none() {
        return Err(unknown(&args.service, &name));
    }
    let steps = match deployed {
        _ if args.no_deps => Vec::new(),
        Some(known) => {
            let needed = select(&all, named, With::Dependencies)
                .unwrap_or_default()
                .into_iter();
            start(needed.filter(|one| one.service != known.service))
        }
        None => dependencies(
            &deploy::look(&file.only(named, true), context)?,
            (&args.service, options),
            &all,
        ),
    };
    let exit = run_as(steps, context).await?;
    if exit != Exit::Ok {
        return Ok(Err(exit));
    }
    if let Some(known) = deployed {
        match context.client.run_one_off(&known.service, &once).await {
            // A role that may not read the deployed variables can still bring its own file.
            Err(ClientError::Answered(body))
                if own.is_some() && body.code == ErrorCode::Forbidden => {}
            job => {
                own.map_or(Ok(()), |own| note_differences(own, known, context))?;
                return Ok(Ok(job?.service));
            }
        }
    }
    of_file_alone(&file.only(named, false), once, context)
        .await
        .map(Ok)
}

fn unknown(service: &str, project: &str) -> Failure {
    Failure::Usage {
        message: format!(
            "this node knows no service '{service}' of the project {project} that you may use, and there is no Compose file here"
        ),
        hint: Some("`dunlin ls` lists the services; `-f FILE` names a file".to_owned()),
    }
}

/// A migration often runs before the deploy of its version, and must not get the earlier image then.
fn names_other_image(own: &ProjectService, known: &KnownService) -> bool {
    own.build.is_none()
        && !ImageRef::is_same_tag(&own.spec.image, &known.spec.image)
        && own.spec.image != known.spec.image
}

fn note_differences(
    own: &ProjectService,
    known: &KnownService,
    context: &mut Context,
) -> Result<(), Failure> {
    let variables = own.spec.environment.iter();
    let other = variables.filter(|(name, value)| known.spec.environment.get(*name) != Some(value));
    let other = Vec::from_iter(other.map(|(name, _)| name.as_str())).join(", ");
    if !other.is_empty() {
        context.out.note(format!("warning: the command uses the deployed value of {other}, which differs from this file; pass --build to use the file"))?;
    } else if own.build.is_some() {
        context
            .out
            .note("the command runs in the deployed image; --build builds one from this folder")?;
    }
    Ok(())
}

/// Starts those that are stopped. The steps of `pre_start` do not run for a one-off command.
fn start<'a>(needed: impl Iterator<Item = &'a KnownService>) -> Vec<Words> {
    let stopped = needed.filter(|one| !one.running && one.service.served_by_job().is_none());
    let names = Vec::from_iter(stopped.map(|one| one.service.to_string()));
    Vec::from_iter((!names.is_empty()).then(|| words(["start"], &names)))
}

/// Deploys only the dependencies that the cluster lacks. `needed` has them all, and the service itself.
fn dependencies(
    needed: &Project,
    (service, options): (&str, &FileOptions),
    all: &[KnownService],
) -> Vec<Words> {
    let others = needed
        .services
        .iter()
        .filter(|one| one.written.step_of.is_none() && !is_named(one, service));
    let keys = BTreeSet::from_iter(others.clone().map(|one| &one.key));
    let mut steps = start(all.iter().filter(|known| keys.contains(&known.service)));
    let lacking = others.filter(|one| all.iter().all(|known| known.service != one.key));
    let only = Vec::from_iter(lacking.map(|one| format!("--only={}", one.written.name)));
    steps.extend(
        (!only.is_empty())
            .then(|| [words(["deploy", "--no-deps"], &of_file(options)), only].concat()),
    );
    steps
}

fn is_named(one: &ProjectService, name: &str) -> bool {
    one.written.name == name || dunlin_compose::label(name).as_deref() == Some(one.key.name())
}

async fn of_file_alone(
    file: &FileArgs,
    once: OneOff,
    context: &mut Context,
) -> Result<ServiceKey, Failure> {
    let service = file
        .choice
        .iter()
        .flat_map(|choice| choice.names.first())
        .next()
        .cloned()
        .unwrap_or_default();
    if !deploy::look(file, context)?
        .services
        .iter()
        .any(|one| is_named(one, &service))
    {
        return Err(Failure::usage(format!(
            "'{service}' is a sidecar; run the command in it with `dunlin exec -c {service}`"
        )));
    }
    let options = Options {
        kind: Kind::Once(once),
        number: context.out.now(),
        ..Options::default()
    };
    let mut draft = Draft::of_file(file.clone(), options, context)?;
    let decision = draft.decide(context).await?;
    let job = draft
        .finish(&decision, &WaitArgs::default(), context)
        .await?
        .services
        .pop();
    job.map(|job| job.service)
        .ok_or_else(|| Failure::usage("the cluster did not accept the job"))
}
