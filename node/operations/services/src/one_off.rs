//! Runs a command once, as a job that is derived from a deployed service.
//!
//! An attended run starts its program only when a client has attached to it, on the node that has won its slot. So the
//! client misses no output, and a slot that is placed a second time runs nothing.

mod holder;
pub mod leftovers;
pub mod replica;

use std::time::Duration;

use dunlin_api::{ChangeResponse, DeployRequest, DeployedService, Verb, op};
use dunlin_base::clock::wall_millis;
use dunlin_base::streams::frames::Frames;
use dunlin_base::streams::relay::{Input, converse};
use dunlin_base::streams::{OneOffAct, StreamRequest};
use dunlin_base::{Answer, ByteStream, Call, Caller, Failure, Upload};
use dunlin_core::engine::Engine;
use dunlin_state::desired::Extent;
use dunlin_state::model::{ServiceKey, ServiceSpec, SlotId};

use crate::replace::ReplaceRequest;
use crate::{Services, changes, exec, replace};

/// Time for the run's node to pass a signal on.
const SIGNAL_LIMIT: Duration = Duration::from_secs(15);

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

pub async fn attach(context: &Services, call: Upload<op::AttachOneOff>) -> Answer<ByteStream> {
    let mut input = Input::from(call.body);
    let start = exec::first_frame(&mut input).await?;
    let holder = holder::wait_for(context, &call.target).await?;
    let act = OneOffAct::Attach {
        stdin: start.stdin,
        terminal: start.terminal,
    };
    let request = request(context, &call.caller, holder.slot, act);
    converse(context, &call.caller, input, holder.node, request).await
}

pub async fn signal(context: &Services, call: Call<op::SignalOneOff>) -> Answer<ChangeResponse> {
    let holder = holder::wait_for(context, &call.target).await?;
    let act = OneOffAct::Signal(call.body.signal);
    let request = request(context, &call.caller, holder.slot, act);
    let opened = context
        .streams
        .open_for(&call.caller, &holder.node, request);
    let mut answer = Frames::new(opened.await?);
    answer.output(&holder.node, SIGNAL_LIMIT).await?;
    Ok(ChangeResponse { changed: true })
}

fn request(context: &Services, caller: &Caller, slot: SlotId, act: OneOffAct) -> StreamRequest {
    let directory = context.authority.directory.view();
    let extent = directory.extent(caller, slot.service.namespace());
    StreamRequest::OneOff {
        slot,
        act,
        confined: extent < Extent::Host,
        has_cluster: extent == Extent::Cluster,
    }
}
