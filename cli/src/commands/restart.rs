//! `dunlin restart`: restarts replicas one at a time, as in an update.
//!
//! A tag that was pushed again gets its new image. Unchanged services keep their containers, with their files.

use clap::Args;
use dunlin_api::{
    DeployRequest, ErrorBody, ErrorCode, Exit, ImageContent, ImageLook, ImageQuestion,
    ServiceDetail,
};
use dunlin_state::model::{ImageRef, RuntimeKind, ServiceKey, ServiceSpec};

use super::deploy::{self, images};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Arguments of `dunlin restart`.
#[derive(Debug, Args)]
pub struct RestartArgs {
    /// The services; a project's name selects all its services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
    /// Restart with the same images, without checking registries for newer ones
    #[arg(long)]
    pub no_pull: bool,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// Restarts services, including stopped ones, and waits until they are up to date.
pub async fn run(args: &RestartArgs, context: &mut Context) -> Result<Exit, Failure> {
    let names = context.with_projects(&args.services, false).await?;
    let keys = context.services(&names).await?;
    let mut request = DeployRequest::default();
    for key in keys {
        let ServiceDetail {
            mut spec, revision, ..
        } = context.client.inspect(&key).await?;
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
        request = request.replacing(key, revision, spec);
    }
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
    // Without an image tag there is nothing to resolve again.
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
    // A service without a pinned digest runs the image that the node has.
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
