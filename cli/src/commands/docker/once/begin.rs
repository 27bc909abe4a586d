//! Creates the job of a one-off run: as the file says if there is one, and otherwise like the deployed service.

use std::hash::{BuildHasher as _, RandomState};

use dunlin_api::{Exit, KnownService, OneOff};
use dunlin_compose::{Project, ProjectService};
use dunlin_deploy::builds::BuildWhen;
use dunlin_deploy::{Kind, Options};
use dunlin_state::model::ServiceKey;

use super::unset::Unset;
use super::{RunArgs, dependencies};
use crate::commands::deploy::{self, Draft, FileArgs, FileOptions};
use crate::commands::docker::compose::project;
use crate::commands::docker::selection::{self, With, select};
use crate::commands::docker::{pull, run_as};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// The service in its file.
pub(super) struct Written {
    pub(super) file: FileArgs,
    /// The service and, without `--no-deps`, those that it needs.
    pub(super) project: Project,
    pub(super) own: ProjectService,
    pub(super) unset: Unset,
}

/// The job, or the exit code with which a dependency has failed to start.
type Begun = Result<ServiceKey, Exit>;

pub(super) async fn run(
    args: &RunArgs,
    once: OneOff,
    options: &FileOptions,
    context: &mut Context,
) -> Result<Begun, Failure> {
    let file = FileArgs {
        options: options.clone(),
        ..FileArgs::default()
    };
    let names = file
        .exist()
        .then(|| deploy::look_at_names(options, context));
    let names = names.transpose()?;
    let name = match &names {
        Some(read) => read.name.clone(),
        None => project(options, context)?,
    };
    let all = deployed_services(&name, names.as_ref(), context).await?;
    let named = std::slice::from_ref(&args.service);
    let deployed = select(&all, named, With::Nothing).ok();
    let deployed = deployed.and_then(|mut found| found.pop());
    let needs_file = args.build || args.pull.pull.is_some() || !args.volume.is_empty();
    // What the run is like if the file cannot say.
    let substitute = deployed.filter(|_| !needs_file);
    let Some(names) = names else {
        return match (substitute, deployed) {
            (Some(known), _) => like_deployed(args, &once, known, &all, context).await,
            (None, Some(_)) => Err(Failure::usage(
                "--build, --pull and --volume need the Compose file, and there is none here",
            )),
            (None, None) => Err(unknown(&args.service, &name)),
        };
    };
    // Naming a service activates its profile.
    let is_written = |key: &ServiceKey| {
        names.origin.profiles.contains_key(key) || names.services.iter().any(|one| one.key == *key)
    };
    if let Some(known) = substitute.filter(|known| !is_written(&known.service)) {
        return like_deployed(args, &once, known, &all, context).await;
    }
    let written = read(args, file, context).await;
    let why = match &written {
        Ok(written) if written.unset.affects_image_or_data(&written.own) => {
            Some("its image or volumes depend on variables that are not set here")
        }
        Ok(_) => None,
        Err(_) => Some("the file cannot be read completely here"),
    };
    if let Some((known, why)) = substitute.zip(why) {
        let text = format!(
            "warning: the command runs like the deployed {}",
            args.service
        );
        context.out.note(format!("{text}, since {why}"))?;
        return like_deployed(args, &once, known, &all, context).await;
    }
    let written = written?;
    let once = keep_unset(once, &written, deployed, context)?;
    as_written(args, once, &written, &all, context).await
}

/// Runs work whose notes and faults the user does not need to see.
pub(super) async fn silently<T>(
    context: &mut Context,
    work: impl AsyncFnOnce(&mut Context) -> T,
) -> T {
    let silent = context.out.silent();
    let own = std::mem::replace(&mut context.out, silent);
    let result = work(context).await;
    context.out = own;
    result
}

async fn deployed_services(
    project: &str,
    written: Option<&Project>,
    context: &mut Context,
) -> Result<Vec<KnownService>, Failure> {
    let namespace = written.map(|read| read.namespace.clone());
    let namespace = namespace.or_else(|| context.namespace.clone());
    let namespace = namespace.unwrap_or_else(|| ServiceKey::namespace_of(project));
    let given = context.namespace.replace(namespace);
    let all = selection::deployed(context).await;
    context.namespace = given;
    let mut all = all?;
    all.retain(|one| one.project().is_some_and(|own| own == project));
    Ok(all)
}

fn unknown(service: &str, project: &str) -> Failure {
    Failure::Usage {
        message: format!(
            "this node knows no service '{service}' of the project {project} that you may use, and there is no Compose file here"
        ),
        hint: Some("`dunlin ls` lists the services; `-f FILE` names a file".to_owned()),
    }
}

fn is_named(one: &ProjectService, name: &str) -> bool {
    one.written.name == name || dunlin_compose::label(name).as_deref() == Some(one.key.name())
}

async fn read(args: &RunArgs, file: FileArgs, context: &mut Context) -> Result<Written, Failure> {
    let service = &args.service;
    let chosen = file.only(std::slice::from_ref(service), !args.no_deps);
    let project = deploy::look(&chosen, context)?;
    let Some(own) = project.services.iter().find(|one| is_named(one, service)) else {
        return Err(Failure::usage(format!(
            "'{service}' is a sidecar; run the command in it with `dunlin exec -c {service}`"
        )));
    };
    // Only a deploy reads the files of secrets, which a checkout may lack too.
    let options = Options {
        kind: Kind::Once(OneOff::default()),
        ..Options::default()
    };
    Draft::of_file(
        file.only(std::slice::from_ref(service), false),
        options,
        context,
    )?;
    Ok(Written {
        own: own.clone(),
        unset: Unset::of(&project, &chosen, context).await,
        project,
        file,
    })
}

/// A variable that is not set here must not take the database's address or password from the command.
fn keep_unset(
    mut once: OneOff,
    written: &Written,
    deployed: Option<&KnownService>,
    context: &mut Context,
) -> Result<OneOff, Failure> {
    let kept = deployed.map(|known| written.unset.kept(&written.own, &known.spec));
    let mut kept = kept.unwrap_or_default();
    kept.retain(|name, _| !once.environment.contains_key(name));
    if !kept.is_empty() {
        let names: Vec<&str> = kept.keys().map(String::as_str).collect();
        context.out.note(format!(
            "the command gets the deployed value of {}, since variables are not set here",
            names.join(", ")
        ))?;
    }
    once.environment.append(&mut kept);
    Ok(once)
}

async fn like_deployed(
    args: &RunArgs,
    once: &OneOff,
    known: &KnownService,
    all: &[KnownService],
    context: &mut Context,
) -> Result<Begun, Failure> {
    if !args.no_deps {
        let exit = run_as(dependencies::of_deployed(known, all), context).await?;
        if exit != Exit::Ok {
            return Ok(Err(exit));
        }
    }
    let job = context.client.run_one_off(&known.service, once).await?;
    Ok(Ok(job.service))
}

async fn as_written(
    args: &RunArgs,
    once: OneOff,
    written: &Written,
    all: &[KnownService],
    context: &mut Context,
) -> Result<Begun, Failure> {
    let name = &written.own.written.name;
    let overlay = (!args.volume.is_empty()).then(|| args.overlay(name));
    let overlay = overlay.transpose().map_err(|source| Failure::System {
        message: "cannot write the volumes into a temporary file".to_owned(),
        source,
    })?;
    let file = FileArgs {
        overlay: overlay.as_ref().map(|file| file.path().to_owned()),
        ..written.file.only(std::slice::from_ref(name), false)
    };
    let options = Options {
        kind: Kind::Once(once),
        // Scripts start several runs in one millisecond.
        number: RandomState::new().hash_one(()),
        pull: args.pull.when(),
        build: args.build.then_some(BuildWhen::Always),
        ..Options::default()
    };
    // Faults of the file are found before a dependency starts.
    let mut draft = Draft::of_file(file, options, context)?;
    let steps = dependencies::of_written(args, written, all, context).await?;
    let exit = run_as(steps, context).await?;
    if exit != Exit::Ok {
        return Ok(Err(exit));
    }
    let own = Project {
        services: vec![written.own.clone()],
        ..written.project.clone()
    };
    let others: Vec<&KnownService> = all.iter().collect();
    Box::pin(pull::for_others(&own, args.pull.when(), &others, context)).await;
    let decision = draft.decide(context).await?;
    let mut project = draft
        .finish(&decision, &WaitArgs::default(), context)
        .await?;
    let job = project.services.pop();
    let job = job.ok_or_else(|| Failure::usage("the cluster did not accept the job"))?;
    Ok(Ok(job.service))
}
