//! Brings up what a one-off run needs. A run never updates a service that keeps running.

use std::collections::BTreeSet;

use dunlin_api::KnownService;
use dunlin_compose::ProjectService;
use dunlin_deploy::builds::name_of;
use dunlin_deploy::{Options, Pull};
use dunlin_state::model::{ImageRef, ServiceKey};

use super::RunArgs;
use super::begin::{Written, silently};
use crate::commands::deploy::{Draft, FileArgs, build};
use crate::commands::docker::compose::of_file;
use crate::commands::docker::selection::{With, select};
use crate::commands::docker::{Words, words};
use crate::context::Context;
use crate::failure::Failure;

/// The commands for a run like a deployed service.
pub(super) fn of_deployed(known: &KnownService, all: &[KnownService]) -> Vec<Words> {
    let named = [known.service.name().to_owned()];
    let needed = select(all, &named, With::Dependencies).unwrap_or_default();
    let others = needed
        .into_iter()
        .filter(|one| one.service != known.service);
    start(others).into_iter().collect()
}

/// The commands for a run as the file says: they deploy what the cluster lacks, and the jobs that the service waits for.
pub(super) async fn of_written(
    args: &RunArgs,
    written: &Written,
    all: &[KnownService],
    context: &mut Context,
) -> Result<Vec<Words>, Failure> {
    let needed = written.project.services.iter();
    let needed = needed.filter(|one| one.written.step_of.is_none() && one.key != written.own.key);
    let mut deployed = Vec::new();
    let mut compared = Vec::new();
    for one in needed.clone() {
        if all.iter().all(|known| known.service != one.key) {
            deployed.push(one);
        } else if args.no_recreate || written.unset.affects(one) {
            continue;
        } else if one.written.is_awaited {
            deployed.push(one);
        } else {
            compared.push(one);
        }
    }
    if args.build {
        Box::pin(build_images(&compared, written, context)).await?;
    }
    let pull = args.pull.when().filter(|when| *when == Pull::Always);
    check_unchanged(&compared, &written.file, pull, all, context).await?;

    let keys: BTreeSet<&ServiceKey> = needed.map(|one| &one.key).collect();
    let is_deployed = |key: &ServiceKey| deployed.iter().any(|one| one.key == *key);
    let stay = all
        .iter()
        .filter(|known| keys.contains(&known.service) && !is_deployed(&known.service));
    let starting = start(stay);
    let mut steps = Vec::new();
    if !deployed.is_empty() {
        // A stopped service may wait for a job of this deploy, and the job for a stopped service.
        steps.extend(
            starting
                .iter()
                .map(|line| words(["start", "--detach"], &line[1..])),
        );
        let build = if args.build {
            "--build"
        } else {
            "--build-missing"
        };
        let file = of_file(&written.file.options);
        let mut line = words(["deploy", "--no-deps", build], &file);
        line.extend(pull.map(|_| "--pull=always".to_owned()));
        line.extend(
            deployed
                .iter()
                .map(|one| format!("--only={}", one.written.name)),
        );
        steps.push(line);
    }
    steps.extend(starting);
    Ok(steps)
}

/// Starts those that are stopped. The steps of `pre_start` do not run for a one-off command.
fn start<'a>(needed: impl Iterator<Item = &'a KnownService>) -> Option<Words> {
    let stopped = needed.filter(|one| !one.running && one.service.served_by_job().is_none());
    let names: Vec<String> = stopped.map(|one| one.service.to_string()).collect();
    (!names.is_empty()).then(|| words(["start"], &names))
}

/// As under Compose, `--build` covers the images of dependencies, whichever service builds them.
async fn build_images(
    dependencies: &[&ProjectService],
    written: &Written,
    context: &mut Context,
) -> Result<(), Failure> {
    let project = &written.project;
    let is_needed = |builder: &&ProjectService| {
        let built = name_of(project, builder);
        let is_same = |one: &&ProjectService| ImageRef::is_same_tag(&built, &name_of(project, one));
        builder.build.is_some() && dependencies.iter().any(is_same)
    };
    let builders = project.services.iter().filter(is_needed);
    let names: Vec<String> = builders.map(|one| one.written.name.clone()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let file = written.file.only(&names, false);
    build::only(&file, &build::Overrides::default(), context).await
}

/// Compose would replace a dependency whose settings or image have changed. In a cluster that is a deploy, which the user must ask for.
async fn check_unchanged(
    services: &[&ProjectService],
    file: &FileArgs,
    pull: Option<Pull>,
    all: &[KnownService],
    context: &mut Context,
) -> Result<(), Failure> {
    if services.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = services
        .iter()
        .map(|one| one.written.name.clone())
        .collect();
    let options = Options {
        is_look: true,
        pull,
        ..Options::default()
    };
    let planning = async |context: &mut Context| {
        let mut draft = Draft::of_file(file.only(&names, false), options, context)?;
        draft.decide(context).await
    };
    let plan = match silently(context, planning).await {
        Ok(decision) => decision.project.plan.map(|plan| plan.services),
        Err(failure) => {
            let text =
                "the dependencies stay as they are, since the file could not deploy them from here";
            return Ok(context.out.note(format!("warning: {text}: {failure}"))?);
        }
    };
    let is_changed = |key: &ServiceKey| {
        let planned = plan.iter().flatten().find(|one| one.service == *key);
        let known = all.iter().find(|one| one.service == *key);
        planned
            .zip(known)
            .is_some_and(|(planned, known)| planned.revision != known.revision)
    };
    let comparing =
        async |context: &mut Context| build::outdated(services, file, pull, context).await;
    let outdated = Box::pin(silently(context, comparing)).await?;
    let changed = services.iter();
    let changed = changed.filter(|one| is_changed(&one.key) || outdated.contains(&one.key));
    let changed: Vec<&str> = changed.map(|one| one.written.name.as_str()).collect();
    if changed.is_empty() {
        return Ok(());
    }
    Err(Failure::Refused {
        message: format!(
            "the command needs {}, whose settings or image have changed since its deploy; nothing was run",
            changed.join(" and ")
        ),
        hint: Some(format!(
            "`dunlin compose up -d {}` deploys the change; with --no-recreate the command uses what is deployed",
            changed.join(" ")
        )),
    })
}
