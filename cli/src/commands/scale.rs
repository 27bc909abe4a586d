//! `dunlin scale`

use clap::Args;
use dunlin_api::client::Client;
use dunlin_api::{Exit, ScaleRequest};

use super::end;
use super::sharing::{self, ShareArgs};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::{self, Target, WaitArgs};

/// Arguments of `dunlin scale`.
#[derive(Debug, Args)]
pub struct ScaleArgs {
    /// The services with their new numbers of replicas
    #[arg(required = true, value_name = "SERVICE=N", value_parser = parse_scale)]
    pub services: Vec<(String, Option<u32>)>,
    /// The number for the services that are named without one, as in `deploy/web --replicas 3`
    #[arg(long, value_name = "N")]
    pub replicas: Option<u32>,
    /// Confirmation of shared volumes.
    #[command(flatten)]
    pub share: ShareArgs,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

impl ScaleArgs {
    /// Each service with its number, which may come from `--replicas`.
    pub(crate) fn counts(&self) -> Result<Vec<(String, u32)>, Failure> {
        let counted = self.services.iter().map(|(name, count)| {
            let count = count
                .or(self.replicas)
                .ok_or_else(|| Failure::usage(format!("'{name}' is not SERVICE=N")))?;
            Ok((name.clone(), count))
        });
        counted.collect()
    }
}

/// Scales services and waits until the new replicas are ready and the surplus ones have stopped.
pub async fn run(args: &ScaleArgs, context: &mut Context) -> Result<Exit, Failure> {
    let services = args.counts()?;
    let names: Vec<String> = services.iter().map(|(name, _)| name.clone()).collect();
    let keys = context.services(&names).await?;
    let known = context.client.services(&Default::default()).await?;
    let mut targets = Vec::new();
    for (key, (_, replicas)) in keys.iter().zip(&services) {
        let scale = async |client: &Client, sharing::Accepted { share_data, .. }| {
            let replicas = *replicas;
            let request = ScaleRequest {
                replicas,
                share_data,
            };
            client.scale_as(key, &request).await
        };
        sharing::send(args.share.accepted(), context, scale).await?;
        if known.iter().any(|one| one.service == *key && !one.running) {
            context.out.note(format!(
                "{key} stays stopped; `dunlin start {key}` starts it"
            ))?;
            continue;
        }
        targets.push(Target::new(key.clone()).of_scale(*replicas));
    }
    let exit = progress::wait(&targets, &args.wait, context).await?;
    if exit != Exit::Ok || args.wait.detach {
        return Ok(exit);
    }
    let mut left = Vec::new();
    for (key, (_, replicas)) in keys.iter().zip(&services) {
        left.extend(end::unheard(key, *replicas, args.wait.timeout(), &context.client).await?);
    }
    end::report(&left, context)
}

fn parse_scale(text: &str) -> Result<(String, Option<u32>), String> {
    let bad = || format!("'{text}' is not SERVICE=N");
    let (service, replicas) = match text.split_once('=') {
        Some((service, count)) => (service, Some(count.parse().map_err(|_not_a_number| bad())?)),
        None => (text, None),
    };
    if service.is_empty() {
        return Err(bad());
    }
    Ok((service.to_owned(), replicas))
}
