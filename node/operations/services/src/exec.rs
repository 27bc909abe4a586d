//! Runs commands in a replica on any node.

pub mod replica;
pub(crate) mod stdio;

use std::time::Duration;

use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, ExecStart, op};
use dunlin_base::streams::relay::{Input, converse};
use dunlin_base::streams::{Destination, StreamRequest};
use dunlin_base::{Answer, ByteStream, Failure, Upload};
use dunlin_core::engine::Engine;
use dunlin_core::liveness::NodeHealth;
use dunlin_state::desired::Extent;
use dunlin_state::model::{Claim, NodeRegister, Phase, ServiceKey, SlotId};
use tokio::time::timeout;

use crate::Services;

/// Time limit for the first frame of a request.
const FIRST: Duration = Duration::from_secs(10);

pub async fn exec(context: &Services, call: Upload<op::Exec>) -> Answer<ByteStream> {
    let (caller, service, request) = (call.caller, call.target, call.body);
    let mut input = Input::from(request);
    let start = first_frame(&mut input).await?;
    let wanted = start.slot.clone();
    let asked = service.clone();
    let find = move |engine: &Engine| find(engine, &asked, wanted.as_deref());
    let (slot, to) = context.engine.ask(find).await??;
    let extent = context
        .authority
        .directory
        .view()
        .extent(&caller, service.namespace());
    let start = Box::new(start);
    let request = StreamRequest::Exec {
        slot,
        start,
        confined: extent < Extent::Host,
        has_cluster: extent == Extent::Cluster,
    };
    converse(context, &caller, input, to, request).await
}

pub(crate) async fn first_frame(input: &mut Input) -> Answer<ExecStart> {
    match timeout(FIRST, input.next()).await {
        Ok(Ok(Some(ExecFrame::Start(start)))) => Ok(*start),
        Ok(Ok(_)) => Err(bad("the request does not begin with the command to run")),
        Ok(Err(error)) => Err(bad(&error)),
        Err(_elapsed) => Err(bad("the request does not say what to run")),
    }
}

fn bad(reason: &(impl std::fmt::Display + ?Sized)) -> Failure {
    Failure::new(ErrorCode::BadRequest, reason.to_string())
}

/// Finds the requested replica and its node.
fn find(
    engine: &Engine,
    service: &ServiceKey,
    slot: Option<&str>,
) -> Answer<(SlotId, Destination)> {
    if !engine.desired().services.contains_key(service) {
        return Err(Failure::no_such_service(service));
    }
    dunlin_base::views::sites::require_instance(engine, service)?;
    let me = engine.me().node;
    let mut found: Vec<(&NodeRegister, &Claim)> = Vec::new();
    for register in engine.observed() {
        let claims = register.report.claims.iter();
        let named = claims.filter(|claim| {
            let text = claim.slot.slot.to_string();
            let is = |wanted| wanted == text || wanted == register.report.name;
            claim.slot.service == *service && slot.is_none_or(is)
        });
        found.extend(named.map(|claim| (&**register, claim)));
    }
    let wanted = slot.map_or_else(String::new, |slot| format!(".{}", short(slot)));
    if found.is_empty() {
        let text = format!("{service} has no replica{}", wanted.replace('.', " "));
        return Err(Failure::new(ErrorCode::NoSuchSlot, text));
    }
    // Prefer a node that answers, a ready replica, one on this node, the first slot, and its newest holder.
    let best = found
        .into_iter()
        .filter(|(_, claim)| claim.phase == Phase::Running)
        .min_by_key(|(register, claim)| {
            let far = register.node != me;
            let newest = std::cmp::Reverse(claim.epoch);
            let is_lost = engine.health(register.node) != NodeHealth::Alive;
            (
                is_lost,
                !claim.ready,
                far,
                claim.slot.slot,
                newest,
                register.node,
            )
        });
    let Some((register, claim)) = best else {
        let text = format!("{service}{wanted} does not run now");
        let hint = format!("`dunlin ps {service}` shows its state");
        let body = ErrorBody::new(ErrorCode::Refused, text).with_hint(hint);
        return Err(Failure(body));
    };
    let to = Destination::of(register);
    Ok((claim.slot.clone(), to))
}

fn short(slot: &str) -> String {
    slot.chars().take(80).collect()
}
