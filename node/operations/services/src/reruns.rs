//! Repeats the jobs that a service waits for when it is updated without its file.

use dunlin_api::DeployRequest;
use dunlin_base::handle::Unanswered;
use dunlin_deploy::reruns;

use crate::{Services, snapshot};

pub(crate) async fn include(
    context: &Services,
    mut request: DeployRequest,
) -> Result<DeployRequest, Unanswered> {
    let mut services = request.services.iter();
    if !services.any(|one| reruns::awaited(&one.service, &one.spec).next().is_some()) {
        return Ok(request);
    }
    let namespaces = request
        .services
        .iter()
        .map(|one| one.service.namespace().to_owned())
        .collect();
    let known = context
        .engine
        .ask(move |engine| snapshot::of_services(engine, &namespaces))
        .await?;
    reruns::include(&mut request, &known);
    Ok(request)
}
