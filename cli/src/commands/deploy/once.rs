//! Runs a one-off command in an additional replica of a service of the file.

use dunlin_compose::ProjectService;
use dunlin_deploy::{Kind, Once, Options};
use dunlin_state::model::ServiceKey;

use super::file::{self, FileArgs};
use super::{Decider, send_all};
use crate::context::Context;
use crate::failure::Failure;

/// The dependencies of a service, by their names in the file.
pub(in crate::commands) fn needed(
    file: &FileArgs,
    service: &str,
    context: &mut Context,
) -> Result<Vec<String>, Failure> {
    let file = file.only(&[service.to_owned()], true);
    let project = file::look(&file, context)?;
    if !project.services.iter().any(|one| {
        one.written.name == service
            || dunlin_compose::label(service).as_deref() == Some(one.key.name())
    }) {
        return Err(Failure::usage(format!(
            "'{service}' is a sidecar; run the command in it with `dunlin exec -c {service}`"
        )));
    }
    let others = project.services.iter().filter(|one| is_whole(one));
    let others = others.map(|one| &one.written.name);
    let others = others.filter(|name| *name != service);
    Ok(others.cloned().collect())
}

/// Whether this is a full service, not a step that runs before another service starts. One-off commands run no steps.
fn is_whole(service: &ProjectService) -> bool {
    service.written.step_of.is_none()
}

/// Starts the command in the cluster. Returns the name of the job.
pub(in crate::commands) async fn begin(
    service: &str,
    once: Once,
    file: &FileArgs,
    context: &mut Context,
) -> Result<ServiceKey, Failure> {
    let file = file.only(&[service.to_owned()], false);
    let options = Options {
        kind: Kind::Once(Once {
            number: context.out.now(),
            ..once
        }),
        ..Options::default()
    };
    let mut decider = Decider::of_file(file, options, context).await?;
    let deployment = decider.decide(context).await?;
    let deployment = decider.prepare(deployment, context).await?;
    let deployed = send_all(&deployment.request, context).await?;
    let job = deployed.into_iter().next().map(|job| job.service);
    job.ok_or_else(|| Failure::usage("the cluster did not accept the job"))
}
