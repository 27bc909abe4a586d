//! Runs the hooks of a chart that must succeed before the rest of a deploy is written.

use std::ops::ControlFlow;

use dunlin_api::{Exit, ReplaceRequest};
use dunlin_deploy::Deployment;

use super::{Decider, DeployArgs, operation, status, submit, targets};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress;

/// Returns the rest of the deploy, or the exit code if a hook has not succeeded. As in Helm, this waits in any case.
pub(super) async fn run(
    deployment: Deployment,
    decider: &mut Decider,
    args: &DeployArgs,
    context: &mut Context,
) -> Result<ControlFlow<Exit, Deployment>, Failure> {
    if deployment.hooks.is_none() {
        return Ok(ControlFlow::Continue(deployment));
    }
    let mut written = Vec::new();
    if let Some(hooks) = decider.prepare_hooks(&deployment, context).await? {
        let names = hooks.names();
        context.out.note(format!(
            "the deploy waits for the hook {names} before it changes anything else"
        ))?;
        let request = ReplaceRequest {
            fresh: args.takeover.fresh,
            deploy: hooks.request,
            copies: hooks.copies,
            timeout_ms: Some(operation::millis(args.wait.timeout)),
            ..ReplaceRequest::default()
        };
        written = submit(&request, context).await?;
        let exit =
            progress::wait_for_step(&targets(written.clone()), args.wait.timeout, context).await?;
        if exit != Exit::Ok {
            let exit = status::report(&request.deploy, Some(exit), context).await?;
            context.out.note(format!("only the hook {names} is deployed, and nothing else was changed; deploy again to go on"))?;
            return Ok(ControlFlow::Break(exit));
        }
    }
    decider
        .after_hooks(written, context)
        .await
        .map(ControlFlow::Continue)
}
