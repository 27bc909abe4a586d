//! Routes that deploy, change, list and inspect services.

use axum::Json;
use axum::extract::{Path, State};
use axum::{Extension, extract::rejection::PathRejection};
use dunlin_api::{
    ChangeResponse, Convergence, ConvergenceQuery, DeployRequest, DeployResponse, DeployService,
    DeployedService, ErrorCode, Explanation, History, RemoveRequest, ReplicaList, ReplicaQuery,
    ScaleRequest, ServiceDetail, ServiceList, ServiceQuery,
};
use dunlin_core::engine::Engine;
use dunlin_state::desired::{Command, RolloutChange, check_commands};
use dunlin_state::model::ServiceKey;

use super::body::Body;
use super::failure::{Answer, Failure, Query};
use super::{Caller, Context, backups, nodes, rollouts, scaling, views};
use crate::daemon::handle::{Assumed, Unanswered};

/// Namespace and service name from the URL path.
pub(super) type ServicePath = Result<Path<(String, String)>, PathRejection>;

/// Maximum services in one request. A request is one change of the desired state.
const MAX_SERVICES: usize = 500;

pub(super) async fn deploy(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<DeployRequest>,
) -> Answer<DeployResponse> {
    let keys: Vec<ServiceKey> = request.services.iter().map(|s| s.service.clone()).collect();
    let (share_data, decided_on) = (request.share_data, Assumed::by(&request));
    let commands = commands(request, &caller)?;
    if !share_data {
        scaling::keep_apart(&context, &commands).await?;
    }
    backups::check_deploy(&context, &commands).await?;
    let changed = propose(&context, caller.clone(), commands, decided_on).await?;
    let services = after_deploy(&context, caller, keys).await?;
    Ok(Json(DeployResponse { changed, services }))
}

/// Resumes failed rollouts of these services, and returns their revisions.
pub(super) async fn after_deploy(
    context: &Context,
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
    context: &Context,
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
        propose(context, caller, resume, Assumed::default()).await?;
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
pub(super) fn commands(request: DeployRequest, caller: &Caller) -> Result<Vec<Command>, Failure> {
    check_count("a deploy", request.services.len())?;
    for named in &request.services {
        caller.may_write(named.service.namespace())?;
    }
    Ok(request.services.into_iter().flat_map(commands_of).collect())
}

/// Commands of a deploy of one service.
pub(super) fn commands_of(s: DeployService) -> impl Iterator<Item = Command> {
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

pub(super) async fn list(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ServiceQuery>,
) -> Answer<ServiceList> {
    if let Some(namespace) = &query.namespace {
        caller.may_read(namespace)?;
    }
    let mut services = context
        .engine
        .ask(move |engine| views::services(engine, |key| query.has(key)))
        .await?;
    services.retain(|s| caller.sees(s.service.namespace()));
    Ok(Json(ServiceList { services }))
}

pub(super) async fn inspect(
    State(context): State<Context>,
    path: ServicePath,
) -> Answer<ServiceDetail> {
    let service = key(path)?;
    let asked = service.clone();
    let detail = context
        .engine
        .ask(move |engine| views::detail(engine, &asked))
        .await?;
    detail
        .map(Json)
        .ok_or_else(|| Failure::no_such_service(&service))
}

pub(super) async fn scale(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    path: ServicePath,
    Body(request): Body<ScaleRequest>,
) -> Answer<ChangeResponse> {
    let command = Command::Scale {
        service: key(path)?,
        replicas: request.replicas,
    };
    if !request.share_data {
        scaling::keep_apart(&context, std::slice::from_ref(&command)).await?;
    }
    change(&context, caller, command).await
}

pub(super) async fn stop(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    path: ServicePath,
) -> Answer<ChangeResponse> {
    let command = Command::SetRunning {
        service: key(path)?,
        running: false,
    };
    change(&context, caller, command).await
}

pub(super) async fn start(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    path: ServicePath,
) -> Answer<ChangeResponse> {
    let command = Command::SetRunning {
        service: key(path)?,
        running: true,
    };
    change(&context, caller, command).await
}

pub(super) async fn remove(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    path: ServicePath,
) -> Answer<ChangeResponse> {
    let command = Command::Remove {
        service: key(path)?,
    };
    change(&context, caller, command).await
}

/// Removes several services, all or none.
pub(super) async fn remove_all(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<RemoveRequest>,
) -> Answer<ChangeResponse> {
    check_count("a removal", request.services.len())?;
    for service in &request.services {
        caller.may_write(service.namespace())?;
    }
    let services = request.services.into_iter();
    let commands = services
        .map(|service| Command::Remove { service })
        .collect();
    let changed = context.engine.propose(commands, caller.author()).await?;
    Ok(Json(ChangeResponse { changed }))
}

pub(super) async fn replicas(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ReplicaQuery>,
) -> Answer<ReplicaList> {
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
    Ok(Json(list))
}

pub(super) async fn convergence(
    State(context): State<Context>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<ConvergenceQuery>,
) -> Answer<Convergence> {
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
    Ok(Json(Convergence { services }))
}

pub(super) async fn explain(
    State(context): State<Context>,
    path: ServicePath,
) -> Answer<Explanation> {
    let service = key(path)?;
    let asked = service.clone();
    let explanation = context
        .engine
        .ask(move |engine| views::explain(engine, &asked))
        .await?;
    explanation
        .map(Json)
        .ok_or_else(|| Failure::no_such_service(&service))
}

pub(super) async fn history(State(context): State<Context>, path: ServicePath) -> Answer<History> {
    let service = key(path)?;
    let asked = service.clone();
    let entries = context
        .engine
        .ask(move |engine| rollouts::history(engine, &asked))
        .await?;
    if entries.is_empty() {
        return Err(Failure::no_such_service(&service));
    }
    Ok(Json(History { service, entries }))
}

pub(super) async fn change(
    context: &Context,
    caller: Caller,
    command: Command,
) -> Answer<ChangeResponse> {
    let changed = propose(context, caller, vec![command], Assumed::default()).await?;
    Ok(Json(ChangeResponse { changed }))
}

/// Proposes a change. This node signs it and may have more rights than the caller, so the restrictions on callers that
/// are confined to namespaces are enforced here. The change is refused if the state is no longer as in
/// `decided_on`.
pub(super) async fn propose(
    context: &Context,
    caller: Caller,
    commands: Vec<Command>,
    decided_on: Assumed,
) -> Result<bool, Unanswered> {
    if caller.confined().is_some() {
        let asked = commands.clone();
        let check = move |engine: &Engine| check_commands(engine.desired(), &asked);
        let checked = context.engine.ask(check).await?;
        checked.map_err(Unanswered::Rejected)?;
    }
    let proposed = context
        .engine
        .propose_on(decided_on, commands, caller.author());
    proposed.await
}

pub(super) fn key(path: ServicePath) -> Result<ServiceKey, Failure> {
    let Path((namespace, name)) = path?;
    Ok(ServiceKey::new(&namespace, &name)?)
}
