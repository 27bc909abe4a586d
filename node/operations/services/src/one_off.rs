//! Runs a command once, as a job that is derived from a deployed service.

use dunlin_api::{DeployRequest, DeployedService, Verb, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_state::model::{ServiceKey, ServiceSpec};

use crate::replace::ReplaceRequest;
use crate::{Services, changes, replace};

/// The command can print the service's variables, so its caller needs that verb as well as the one to deploy.
pub async fn run(context: &Services, call: Call<op::RunOneOff>) -> Answer<DeployedService> {
    let (caller, service) = (call.caller.to(Verb::Deploy), call.target);
    let find = |engine: &Engine, key: &ServiceKey| {
        Some(ServiceSpec::clone(
            &engine.desired().services.get(key)?.spec,
        ))
    };
    let spec = context.about(service.clone(), find).await?;
    let job = dunlin_deploy::one_off(&service, spec, &call.body, wall_millis())
        .map_err(|refusal| refusal.body())?;
    let deploy = DeployRequest {
        decided_on: [(job.service.clone(), None)].into(),
        services: vec![job],
        ..DeployRequest::default()
    };
    let units = changes::units(&deploy, &caller)?;
    let request = ReplaceRequest {
        deploy,
        ..ReplaceRequest::default()
    };
    let mut report = replace::write(context, &caller, &request, &units).await?;
    report
        .services
        .pop()
        .ok_or_else(|| Failure::no_such_service(&service))
}
