//! Routes that deploy, change, list and inspect services.

use std::collections::BTreeSet;

use dunlin_api::{
    ChangeResponse, ClusterStatus, Convergence, DeployResponse, ErrorBody, Explanation, History,
    ReplicaList, ServiceDetail, ServiceList, op,
};
use dunlin_base::clock::wall_millis;
use dunlin_base::{Answer, Call, Failure, enforcement, nodes, views};
use dunlin_core::hosts::loose_rules;
use dunlin_core::risks::Assessment;
use dunlin_data::adoption;
use dunlin_data::operations::backups;
use dunlin_state::desired::Command;
use dunlin_state::model::ServiceKey;

use crate::changes::{check_count, commands};
use crate::replace::ReplaceRequest;
use crate::{Services, replace, reruns};

pub async fn deploy(context: &Services, call: Call<op::Deploy>) -> Answer<DeployResponse> {
    let mut deploy = call.body;
    // A client that has decided on a whole project has chosen its jobs.
    if deploy.project.is_none() {
        deploy = reruns::include(context, deploy).await?;
    }
    // One unit, because this route writes all services or none.
    let unit = commands(&deploy, &call.caller)?;
    let request = ReplaceRequest {
        deploy,
        ..ReplaceRequest::default()
    };
    let report = replace::write(context, &call.caller, &request, &[unit]).await?;
    Ok(DeployResponse {
        changed: report.changed,
        services: report.services,
        notes: report.notes,
    })
}

pub async fn list(context: &Services, call: Call<op::Services>) -> Answer<ServiceList> {
    let (caller, query) = (call.caller, call.query);
    if let Some(namespace) = &query.namespace {
        caller.may_read(namespace)?;
    }
    let services = context
        .engine
        .ask(move |engine| {
            views::services(engine, |key| query.has(key) && caller.sees(key.namespace()))
        })
        .await?;
    Ok(ServiceList { services })
}

pub async fn inspect(context: &Services, call: Call<op::Inspect>) -> Answer<ServiceDetail> {
    let mut detail = context.about(call.target, views::detail).await?;
    call.caller.redact(&detail.service, &mut detail.spec);
    Ok(detail)
}

pub async fn scale(context: &Services, call: Call<op::Scale>) -> Answer<ChangeResponse> {
    let (caller, service, request) = (call.caller, call.target, call.body);
    let command = Command::Scale {
        service,
        replicas: request.replicas,
    };
    let mut found = Assessment::default();
    adoption::plan(context, &caller, vec![command.clone()], &mut found).await?;
    if !found.refused.is_empty() {
        let refusal = ErrorBody::of_risks(&found.refused);
        let fix = refusal.fix().unwrap_or_default();
        let hint = format!("{fix}; or give the service the label dunlin.accept=other-data");
        return Err(Failure(
            ErrorBody::new(refusal.code, refusal.message).with_hint(hint),
        ));
    }
    context
        .change(&caller.accepting("", request.share_data), command)
        .await
}

pub async fn stop(context: &Services, call: Call<op::Stop>) -> Answer<ChangeResponse> {
    let (caller, service) = (call.caller, call.target);
    let command = Command::SetRunning {
        service,
        running: false,
    };
    context.change(&caller, command).await
}

pub async fn start(context: &Services, call: Call<op::Start>) -> Answer<ChangeResponse> {
    let (caller, service) = (call.caller, call.target);

    backups::check_start(&context.data, service.clone()).await?;
    let command = Command::SetRunning {
        service: service.clone(),
        running: true,
    };
    // A refused start must not end a teardown.
    context
        .engine
        .warnings(&caller, vec![command.clone()])
        .await?;
    context.operations.supersede(&[service]);
    context.change(&caller, command).await
}

pub async fn remove(context: &Services, call: Call<op::Remove>) -> Answer<ChangeResponse> {
    let (caller, service) = (call.caller, call.target);
    let command = Command::Remove { service };
    context.change(&caller, command).await
}

/// Removes several services, all or none.
pub async fn remove_all(
    context: &Services,
    call: Call<op::RemoveServices>,
) -> Answer<ChangeResponse> {
    let (caller, request) = (call.caller, call.body);
    check_count("a removal", request.services.len())?;
    for service in &request.services {
        caller.may_write(service.namespace())?;
    }
    let services = request.services.into_iter();
    let commands = services
        .map(|service| Command::Remove { service })
        .collect();
    let changed = context.engine.propose(&caller, commands).await?;
    Ok(ChangeResponse { changed })
}

pub async fn replicas(context: &Services, call: Call<op::Replicas>) -> Answer<ReplicaList> {
    let (caller, query) = (call.caller, call.query);
    let service = query.service.as_ref().map(ServiceKey::namespace);
    for namespace in query.namespace.as_deref().into_iter().chain(service) {
        caller.may_read(namespace)?;
    }
    let sees = caller.confined().cloned();
    let list = context
        .engine
        .ask(move |engine| {
            let node = match &query.node {
                Some(text) => Some(nodes::resolve(engine, text)?),
                None => None,
            };
            if let Some(service) = &query.service
                && !engine.desired().services.contains_key(service)
            {
                return Err(Failure::no_such_service(service));
            }
            let wanted = views::Wanted {
                namespace: query.namespace,
                service: query.service,
                node,
                sees,
            };
            Ok(views::replicas(engine, &wanted))
        })
        .await??;
    Ok(list)
}

pub async fn convergence(context: &Services, call: Call<op::Convergence>) -> Answer<Convergence> {
    let (caller, query) = (call.caller, call.query);
    let service = query.service.as_ref().map(ServiceKey::namespace);
    for namespace in query.namespace.as_deref().into_iter().chain(service) {
        caller.may_read(namespace)?;
    }
    // A view of the whole cluster would ask every node.
    let is_scoped = query.namespace.is_some() || query.service.is_some();
    let (mut services, nodes, loose) = context
        .engine
        .ask(move |engine| {
            let services = views::progress(engine, |key| {
                caller.sees(key.namespace())
                    && query
                        .namespace
                        .as_deref()
                        .is_none_or(|n| n == key.namespace())
                    && query.service.as_ref().is_none_or(|s| s == key)
            });
            let settled = services.iter().filter(|one| is_scoped && one.settled);
            let settled = BTreeSet::from_iter(settled.map(|one| &one.service));
            let nodes = enforcement::of_reachable(engine, |key| settled.contains(key));
            let converged = services.iter().filter(|one| one.converged);
            let converged = BTreeSet::from_iter(converged.map(|one| one.service.template()));
            let loose = loose_rules::find(engine, |key| converged.contains(key));
            (services, nodes, loose)
        })
        .await?;
    // Rules change in place, so the revisions do not show whether a node has them.
    for (node, lacking) in context.lacking_rules(nodes).await {
        let lacks = |service: &ServiceKey| lacking.iter().any(|(key, _)| key == service);
        for one in services.iter_mut().filter(|one| lacks(&one.service)) {
            (one.converged, one.settled) = (false, false);
            one.reason = Some(format!("{} has not confirmed its rules", node.name));
        }
    }
    for one in &mut services {
        if let Some(loose) = loose.get(&one.service.template()) {
            enforcement::hold_back(one, loose);
        }
    }
    Ok(Convergence { services })
}

pub async fn status(context: &Services, call: Call<op::Status>) -> Answer<ClusterStatus> {
    let (caller, service) = (call.caller, call.query.service);
    let namespace = service
        .as_ref()
        .map(|key| key.namespace().to_owned())
        .or(call.query.namespace);
    namespace
        .iter()
        .try_for_each(|namespace| caller.may_read(namespace))?;
    let scope = namespace
        .map(|namespace| [namespace].into())
        .or_else(|| caller.confined().cloned());
    let mut status = context
        .engine
        .ask(move |engine| engine.status(scope.as_ref(), wall_millis()))
        .await?;
    if let Some(key) = service {
        status.services.retain(|verdict| verdict.service == key);
        status
            .incidents
            .retain(|incident| incident.services.contains(&key) || incident.affects.contains(&key));
        status.level = status
            .services
            .first()
            .ok_or_else(|| Failure::no_such_service(&key))?
            .level;
    }
    Ok(status)
}

pub async fn explain(context: &Services, call: Call<op::Explain>) -> Answer<Explanation> {
    context.about(call.target, views::explain).await
}

pub async fn history(context: &Services, call: Call<op::History>) -> Answer<History> {
    let service = call.target;
    let asked = service.clone();
    let entries = context
        .engine
        .ask(move |engine| crate::rollouts::history(engine, &asked))
        .await?;
    if entries.is_empty() {
        return Err(Failure::no_such_service(&service));
    }
    Ok(History { service, entries })
}
