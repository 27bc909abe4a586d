//! `dunlin compose up`

use std::time::Duration;

use clap::Parser as _;
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{Exit, KnownService, ServiceChange};
use dunlin_deploy::reruns::{awaited, runs_at_deploy};
use dunlin_state::model::ServiceKey;

use super::compose::{UpArgs, of_file, project};
use super::selection::{self, With, select};
use super::{enter, run_as, words};
use crate::args::{Cli, Command};
use crate::commands::deploy::{self, FileOptions};
use crate::commands::{end, logs};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn run(
    up: &UpArgs,
    file: &FileOptions,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let name = project(file, context)?;
    let given = context.namespace.clone();
    enter(&name, context).await?;
    let before = selection::deployed(context).await?;
    let entered = std::mem::replace(&mut context.namespace, given);
    let exit = run_as(vec![up.deploy(&of_file(file))], context).await?;
    if exit != Exit::Ok {
        return Ok(exit);
    }
    context.namespace = entered;
    if !up.scale.is_empty() {
        let exit = run_as(
            vec![[words(["scale"], &up.scale), up.share.words()].concat()],
            context,
        )
        .await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
    }
    let all = selection::deployed(context).await?;
    if up.force_recreate {
        let mut chosen = recreated(&all, up);
        chosen.retain(|one| {
            before
                .iter()
                .any(|old| old.service == one.service && old.revision == one.revision)
        });
        let exit = recreate(&chosen, context).await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
    }
    match up.detach || context.json {
        true => Ok(Exit::Ok),
        false => {
            attach(
                &select(&all, &up.services, With::Nothing).unwrap_or_default(),
                context,
            )
            .await
        }
    }
}

/// The named services, and the jobs that have to run before their new containers.
fn recreated<'a>(all: &'a [KnownService], up: &UpArgs) -> Vec<&'a KnownService> {
    let mut chosen = select(all, &up.services, With::Steps).unwrap_or_default();
    let is_awaited = |job: &KnownService, by: &KnownService| {
        runs_at_deploy(&job.spec) && awaited(&by.service, &by.spec).any(|key| *key == job.service)
    };
    chosen.retain(|one| one.spec.job.is_none() || all.iter().any(|by| is_awaited(one, by)));
    while !up.no_deps
        && let Some(job) = all
            .iter()
            .find(|job| !chosen.contains(job) && chosen.iter().any(|by| is_awaited(job, by)))
    {
        chosen.push(job);
    }
    chosen
}

async fn recreate(unchanged: &[&KnownService], context: &mut Context) -> Result<Exit, Failure> {
    if unchanged.is_empty() {
        return Ok(Exit::Ok);
    }
    let keys = unchanged.iter().map(|one| one.service.clone()).collect();
    deploy::update(
        keys,
        ServiceChange::Recreate,
        Default::default(),
        &WaitArgs::default(),
        context,
    )
    .await
}

/// Shows the logs until all programs have ended.
async fn attach(services: &[&KnownService], context: &mut Context) -> Result<Exit, Failure> {
    let (keys, client) = (
        Vec::from_iter(services.iter().map(|one| one.service.clone())),
        context.client.clone(),
    );
    let names = Vec::from_iter(keys.iter().map(|key| key.name().to_owned()));
    let parsed = Cli::try_parse_from(words(["dunlin", "logs", "--tail=10"], &names));
    let Ok(Command::Logs(mut args)) = parsed.map(|cli| cli.command) else {
        return Ok(Exit::Ok);
    };
    (args.follow, args.keeps_streams) = (!have_ended(&keys, &client).await?, true);
    if !args.follow {
        return logs::run(&args, context).await;
    }
    context.out.note("Ctrl-C ends the logs and not the services; `dunlin compose down` removes them. With -d no logs are shown.")?;
    let end = async {
        // Twice in a row, since the last lines may be in transit, and a replica may be on its way to another node.
        let mut looks = 0;
        while looks < 2 {
            tokio::time::sleep(LOOK_EVERY).await;
            looks = if have_ended(&keys, &client).await.unwrap_or(false) {
                looks + 1
            } else {
                0
            };
        }
    };
    tokio::select! {
        ended = logs::run(&args, context) => ended,
        () = end => Ok(Exit::Ok),
    }
}

async fn have_ended(services: &[ServiceKey], client: &Client) -> Result<bool, ClientError> {
    Ok(end::listed(services, client).await?.is_empty())
}
