//! Routes that deploy, change, list and inspect services.

use dunlin_api::{
    ChangeResponse, Convergence, DeployRequest, DeployResponse, DeployService, DeployedService,
    ErrorCode, Explanation, History, ReplicaList, ServiceDetail, ServiceList, op,
};
use dunlin_base::handle::Assumed;
use dunlin_base::views::{self, rollouts};
use dunlin_base::{Answer, Call, Caller, Failure, nodes};
use dunlin_core::engine::Engine;
use dunlin_data::operations::backups;
use dunlin_state::desired::{Command, RolloutChange};
use dunlin_state::model::ServiceKey;

use crate::{Services, scaling};

/// Maximum services in one request. A request is one change of the desired state.
const MAX_SERVICES: usize = 500;

pub async fn deploy(context: &Services, call: Call<op::Deploy>) -> Answer<DeployResponse> {
    let (caller, request) = (call.caller, call.body);
    let keys: Vec<ServiceKey> = request.services.iter().map(|s| s.service.clone()).collect();
    let (share_data, decided_on) = (request.share_data, Assumed::by(&request));
    let commands = commands(request, &caller)?;
    if !share_data {
        scaling::keep_apart(context, &commands).await?;
    }
    backups::check_deploy(&context.data, &commands).await?;
    let changed = context
        .engine
        .propose_on(&caller, commands, decided_on)
        .await?;
    let services = after_deploy(context, caller, keys).await?;
    Ok(DeployResponse { changed, services })
}

/// Resumes failed rollouts of these services, and returns their revisions.
pub(crate) async fn after_deploy(
    context: &Services,
    caller: Caller,
    keys: Vec<ServiceKey>,
) -> Result<Vec<DeployedService>, Failure> {
    retry(context, caller, keys.clone()).await?;
    let revisions = move |engine: &Engine| {
        let known = &engine.desired().services;
        let keys = keys.into_iter();
        let deployed = keys.filter_map(|service| {
            let revision = known.get(&service)?.revision.clone();
            Some(DeployedService { service, revision })
        });
        deployed.collect()
    };
    Ok(context.engine.ask(revisions).await?)
}

/// Resumes failed rollouts when the same specification is deployed again. The cause of the failure may have been
/// outside the specification.
async fn retry(
    context: &Services,
    caller: Caller,
    mut services: Vec<ServiceKey>,
) -> Result<(), Failure> {
    let failed = move |engine: &Engine| {
        let known = &engine.desired().services;
        services.retain(|key| known.get(key).is_some_and(rollouts::has_failed));
        services
    };
    let failed = context.engine.ask(failed).await?.into_iter();
    let resume = failed.map(|service| Command::Rollout {
        service,
        revision: None,
        change: RolloutChange::Resume,
    });
    let resume: Vec<Command> = resume.collect();
    if !resume.is_empty() {
        context.engine.propose(&caller, resume).await?;
    }
    Ok(())
}

fn check_count(what: &str, count: usize) -> Result<(), Failure> {
    match (1..=MAX_SERVICES).contains(&count) {
        true => Ok(()),
        false => Err(Failure::new(
            ErrorCode::BadRequest,
            format!("{what} names 1 to {MAX_SERVICES} services, not {count}"),
        )),
    }
}

/// Commands of a deploy; fails if the caller lacks the rights.
pub(crate) fn commands(request: DeployRequest, caller: &Caller) -> Result<Vec<Command>, Failure> {
    check_count("a deploy", request.services.len())?;
    for named in &request.services {
        caller.may_write(named.service.namespace())?;
    }
    Ok(request.services.into_iter().flat_map(commands_of).collect())
}

/// Commands of a deploy of one service.
pub(crate) fn commands_of(s: DeployService) -> impl Iterator<Item = Command> {
    let canary = s.canary.map(|slots| Command::Rollout {
        service: s.service.clone(),
        revision: None,
        change: RolloutChange::Canary(slots),
    });
    // A deploy starts a stopped service, unless the file says otherwise.
    let run = Command::SetRunning {
        service: s.service.clone(),
        running: !s.stopped,
    };
    let runs_on = s.runs_on.then(|| Command::RunsOn {
        service: s.service.clone(),
    });
    let deploy = Command::Deploy {
        service: s.service,
        spec: Box::new(s.spec),
        replicas: s.replicas,
    };
    let all = [runs_on, Some(deploy), canary, Some(run)];
    all.into_iter().flatten()
}

pub async fn list(context: &Services, call: Call<op::Services>) -> Answer<ServiceList> {
    let (caller, query) = (call.caller, call.query);
    if let Some(namespace) = &query.namespace {
        caller.may_read(namespace)?;
    }
    let mut services = context
        .engine
        .ask(move |engine| views::services(engine, |key| query.has(key)))
        .await?;
    services.retain(|s| caller.sees(s.service.namespace()));
    Ok(ServiceList { services })
}

pub async fn inspect(context: &Services, call: Call<op::Inspect>) -> Answer<ServiceDetail> {
    let service = call.target;
    let asked = service.clone();
    let detail = context
        .engine
        .ask(move |engine| views::detail(engine, &asked))
        .await?;
    detail.ok_or_else(|| Failure::no_such_service(&service))
}

pub async fn scale(context: &Services, call: Call<op::Scale>) -> Answer<ChangeResponse> {
    let (caller, service, request) = (call.caller, call.target, call.body);
    let command = Command::Scale {
        service,
        replicas: request.replicas,
    };
    if !request.share_data {
        scaling::keep_apart(context, std::slice::from_ref(&command)).await?;
    }
    context.change(&caller, command).await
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
    let command = Command::SetRunning {
        service,
        running: true,
    };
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
    let services = context
        .engine
        .ask(move |engine| {
            views::progress(engine, |key| {
                caller.sees(key.namespace())
                    && query
                        .namespace
                        .as_deref()
                        .is_none_or(|n| n == key.namespace())
                    && query.service.as_ref().is_none_or(|s| s == key)
            })
        })
        .await?;
    Ok(Convergence { services })
}

pub async fn explain(context: &Services, call: Call<op::Explain>) -> Answer<Explanation> {
    let service = call.target;
    let asked = service.clone();
    let explanation = context
        .engine
        .ask(move |engine| views::explain(engine, &asked))
        .await?;
    explanation.ok_or_else(|| Failure::no_such_service(&service))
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
