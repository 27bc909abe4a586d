//! `dunlin restart`: new starts of what runs, one after the other as in an update.
//!
//! A tag that was pushed again gets its new content. What is unchanged keeps its containers, with their files.

use clap::Args;
use dunlin_api::{
    DeployRequest, DeployService, ErrorBody, ErrorCode, Exit, ImageContent, ImageLook,
    ImageQuestion,
};
use dunlin_state::model::{ImageRef, RuntimeKind, ServiceKey, ServiceSpec};

use super::deploy::{self, images};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Words of `dunlin restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    /// The services; the name of a project means all of its
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Start the same images again, and ask no registry whether their tags mean others now
    #[arg(long)]
    pub no_pull: bool,
    /// Waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Restarts services, those that are stopped too, and waits until they are as wanted.
pub async fn run(args: &RestartArgs, context: &mut Context) -> Result<Exit, Failure> {
    let names = context.with_projects(&args.services, false).await?;
    let keys = context.services(&names).await?;
    let mut services = Vec::with_capacity(keys.len());
    for key in keys {
        let mut spec = context.client.inspect(&key).await?.spec;
        if spec.job.is_some() {
            let name = context.display(&key);
            let text = format!("{name} is a job, which ends by itself; nothing was restarted");
            let hint = format!("`dunlin job run {name}` runs it again");
            let body = ErrorBody::new(ErrorCode::Refused, text).with_hint(hint);
            return Err(dunlin_api::client::ClientError::Answered(body).into());
        }
        if !args.no_pull {
            renew(&key, &mut spec, context).await?;
        }
        spec.restarts = spec.restarts.saturating_add(1);
        services.push(DeployService {
            service: key,
            spec,
            replicas: None,
            canary: None,
            stopped: false,
            runs_on: false,
        });
    }
    let request = DeployRequest {
        services,
        ..DeployRequest::default()
    };
    deploy::send(&request, &args.wait, context).await
}

/// Pins the image to the digest that its tag now has.
async fn renew(
    key: &ServiceKey,
    spec: &mut ServiceSpec,
    context: &mut Context,
) -> Result<(), Failure> {
    let tag = ImageRef::shown(&spec.image).to_owned();
    let parts = ImageRef::new(&tag);
    // Without a tag there is nothing that could mean something else.
    if spec.image.is_empty() || spec.runtime == RuntimeKind::Process || parts.digest.is_some() {
        return Ok(());
    }
    let before = ImageRef::new(&spec.image).digest.map(str::to_owned);
    let ask = |look| ImageQuestion {
        image: tag.clone(),
        look,
        known: before.clone(),
    };
    let questions = vec![ask(ImageLook::RegistryFirst), ask(ImageLook::Node)];
    let mut answers = images::ask(key.namespace(), questions, context)
        .await?
        .into_iter();
    let (newest, here) = (answers.next(), answers.next());
    let Some(newest) = newest else {
        return Ok(());
    };
    let name = context.display(key);
    // What runs without a named content runs what the node has.
    let runs = before.clone().or_else(|| here.and_then(|here| here.digest));
    match newest {
        ImageContent {
            digest: Some(digest),
            archs,
            ..
        } if runs.as_ref() != Some(&digest) => {
            dunlin_deploy::pin(spec, &digest, &archs);
            context
                .out
                .note(format!("{name}: {tag} now points to another image"))?;
        }
        ImageContent {
            digest: Some(_), ..
        } => {}
        ImageContent { reason, .. } => {
            let reason = reason.unwrap_or_default();
            let text = format!(
                "{name} keeps its image, since the present content of {tag} is unknown: {reason}"
            );
            context.out.note(text)?;
        }
    }
    Ok(())
}
