//! Services and tasks.

use std::collections::BTreeMap;

use data_encoding::{BASE64, BASE64URL_NOPAD};
use dunlin_api::{
    DeployService, Empty, ErrorCode, ImageLook, ImageQuestion, ItemRequest, Right, RolloutRequest,
    RolloutStep,
};
use dunlin_base::handle::Unanswered;
use dunlin_base::{Answer, Call, Failure};
use dunlin_core::engine::Engine;
use dunlin_core::placement::Verdict;
use dunlin_deploy::PROJECT_LABEL;
use dunlin_images::operations::look_up_all;
use dunlin_services::{rollouts, services, update};
use dunlin_state::desired::Command;
use dunlin_state::model::{
    DockerRecord, ImageRef, ItemKind, Mode, RegistryLogin, RiskKind, ServiceKey,
};
use dunlin_swarm::{
    Change, Cluster, Found, Json, Listed, Outlook, Plan, id_of, insert_defaults, invalid,
};
use serde_json::{Value, json};

use crate::exchange::{Exchange, Reply, empty, not_found, ok, reply};
use crate::{objects, volumes};

pub(crate) async fn answer(exchange: &mut Exchange, method: &str, rest: &[&str]) -> Answer<Reply> {
    let (sent, mut cluster) = (exchange.json().await?, exchange.look().await?);
    match (method, rest) {
        ("GET", []) => {
            let (chosen, with_status) = (
                cluster.choose_services(&exchange.filters()?)?,
                exchange.flag("status"),
            );
            let global = chosen
                .iter()
                .filter(|listed| with_status && listed.service.spec.mode == Mode::Global);
            let global: Vec<Listed> = global.cloned().collect();
            explain(exchange, &mut cluster, &global).await?;
            ok(cluster.list_services(&chosen, with_status))
        }
        ("GET", [name]) => {
            let mut shown = cluster.show_service(&cluster.service(name)?, &cluster.overlays());
            if exchange.flag("insertDefaults") {
                insert_defaults(&mut shown["Spec"]);
            }
            ok(shown)
        }
        ("POST", ["create"]) => {
            let mut seed = [0; 16];
            getrandom::fill(&mut seed)
                .map_err(|error| Failure::new(ErrorCode::Internal, error.to_string()))?;
            let (id, warnings) =
                write(exchange, &cluster, Change::Create { id: id_of(seed) }, sent).await?;
            Ok(reply(201, &json!({"ID": id, "Warnings": warnings})))
        }
        ("POST", [name, "update"]) => {
            let rollback = match exchange.text("rollback") {
                "" | "none" => false,
                "previous" => true,
                other => {
                    return Err(invalid(format!("unrecognized rollback option {other}")).into());
                }
            };
            let change = Change::Update {
                service: (*name).to_owned(),
                version: exchange.text("version").to_owned(),
                rollback,
            };
            let warnings = match cluster.foreign_rollback(&change)? {
                Some(key) => roll_back(exchange, key).await?,
                None => match cluster.scaled_instance(&change, &sent)? {
                    Some((key, replicas)) => scale(exchange, key, replicas).await.map(|()| None)?,
                    None => write(exchange, &cluster, change, sent).await?.1,
                },
            };
            ok(json!({"Warnings": warnings}))
        }
        ("DELETE", [name]) => {
            let call = Call::new(
                exchange.access.caller.clone(),
                cluster.service(name)?.key,
                Empty {},
                Empty {},
            )?;
            services::remove(&exchange.front.services, call).await?;
            Ok(empty(200))
        }
        _ => Err(not_found("page not found".to_owned())),
    }
}

pub(crate) async fn tasks(exchange: &mut Exchange, rest: &[&str]) -> Answer<Reply> {
    let (mut cluster, filters) = (exchange.look().await?, exchange.filters()?);
    let owners = cluster.owners(&filters)?;
    explain(exchange, &mut cluster, &owners).await?;
    if rest.is_empty() {
        let mut removed = Vec::new();
        if cluster.has_ending_tasks(&filters) {
            let all = exchange.front.services.engine.ask(Engine::removed).await?;
            removed = cluster.removed_owners(all.services, &filters);
        }
        return ok(cluster.list_tasks(&owners, &removed, &filters)?);
    }
    let (task, overlays) = (cluster.task(&owners, &rest.join("/"))?, cluster.overlays());
    ok(cluster.show_task(&task, cluster.template(&task, &overlays), &overlays))
}

/// One turn of the engine for each service, so that a long list does not hold it up.
async fn explain(exchange: &Exchange, cluster: &mut Cluster, services: &[Listed]) -> Answer<()> {
    for key in cluster.unplaced(services) {
        let outlook = move |engine: &Engine| {
            let found = engine.explain(&key)?;
            // Without a task for a host that the update has cut off, Docker's client would report success.
            let stranded = engine.stranded(&key);
            let fitting = found
                .nodes
                .iter()
                .filter(|node| matches!(node.verdict, Verdict::Fit { .. }));
            Some((
                key,
                Outlook {
                    wanted: found.wanted,
                    fitting: fitting.map(|node| node.node).chain(stranded).collect(),
                    cause: found.cause,
                },
            ))
        };
        cluster
            .outlooks
            .extend(exchange.front.services.engine.ask(outlook).await?);
    }
    Ok(())
}

/// Plans twice: first to learn what to look up, which may take seconds, then in turn with other writes.
async fn write(
    exchange: &Exchange,
    cluster: &Cluster,
    change: Change,
    sent: Value,
) -> Answer<(String, Option<Vec<String>>)> {
    let (front, caller) = (exchange.front.clone(), exchange.access.caller.clone());
    caller.check(Right::Write, None)?;
    let first = cluster.plan(&change, &sent, &Found::default())?;
    caller.may_write(first.key.namespace())?;
    let mut found = volumes::find(&front, &first.unknown_volumes).await?;
    if let Some(login) = login(exchange.header("x-registry-auth")) {
        keep_login(
            exchange,
            cluster,
            cluster.plan(&change, &sent, &found)?,
            &login,
        )
        .await?;
    }
    if first.resolves {
        found.image = resolve(exchange, &first).await?;
    }
    let named = named_risks(cluster, &first.key, &sent);
    let writing = async move {
        let _turn = front.writing.lock().await;
        let mut plan = front.look(&caller).await?.plan(&change, &sent, &found)?;
        let marked = move |engine: &Engine| {
            for one in &mut plan.request.services {
                if plan.request.accept.is_empty() {
                    plan.warnings.extend(inherit_rules(engine, one));
                }
                one.spec.policy.co_writers =
                    dunlin_core::risks::co_writers(engine, &one.service, &one.spec);
            }
            plan
        };
        let plan = front.services.engine.ask(marked).await?;
        let is_rollback = matches!(change, Change::Update { rollback: true, .. });
        let caller = caller.accepting(&named, false);
        let deployed = update::write(&front.services, &caller, plan.request, is_rollback).await;
        let deployed = deployed.map_err(|failure| with_way_out(failure, &plan.key, is_rollback))?;
        let mut warnings = plan.warnings;
        warnings.extend(deployed.notes);
        Ok((plan.id, Some(warnings).filter(|all| !all.is_empty())))
    };
    exchange
        .front
        .services
        .tasks
        .finish(Box::pin(writing))
        .await
}

/// The risks that `docker service update` accepts by naming its change, as with `--publish-rm` or `--env-add`. It sends
/// back the specification that it has read, with the runtime that `docker stack deploy` never names.
fn named_risks(cluster: &Cluster, key: &ServiceKey, sent: &Value) -> String {
    let is_of_file = sent["Labels"][DockerRecord::STACK].is_string()
        && sent["TaskTemplate"]["Runtime"].text().is_empty();
    let Some(known) = cluster.desired.services.get(key).filter(|_| !is_of_file) else {
        return String::new();
    };
    let kinds = [
        RiskKind::ClosedRoute,
        RiskKind::ChangedPassword,
        RiskKind::FewerCopies,
        RiskKind::Unenforced,
    ];
    let mounts = known.spec.volumes.iter();
    let folders = mounts.filter(|mount| mount.kind().is_bind());
    let risks: Vec<String> = folders
        .map(|folder| RiskKind::OtherData.about(&folder.source))
        .chain([RiskKind::OpenRoute.about(key.name())])
        .chain(kinds.map(|kind| kind.name().to_owned()))
        .collect();
    risks.join(",")
}

/// Docker's API cannot name rules, so a service that is created again gets those that it had. Returns a warning.
fn inherit_rules(engine: &Engine, new: &mut DeployService) -> Option<String> {
    let DeployService { service, spec, .. } = new;
    if engine.desired().services.contains_key(service) {
        return None;
    }
    let mut removed = engine.removed().services.into_iter();
    let old = removed.find(|old| old.service == *service && old.spec.traffic.has_rules())?;
    spec.take_rules(&old.spec);
    Some(format!(
        "{service} keeps the callers, egress and bandwidth from before its removal; `dunlin deploy` changes them"
    ))
}

async fn scale(exchange: &Exchange, service: ServiceKey, replicas: u32) -> Answer<()> {
    let command = Command::Scale { service, replicas };
    exchange
        .front
        .services
        .change(&exchange.access.caller, command)
        .await
        .map(drop)
}

async fn roll_back(exchange: &Exchange, key: ServiceKey) -> Answer<Option<Vec<String>>> {
    let request = RolloutRequest {
        to: String::new(),
        step: RolloutStep::Rollback,
        aborts: false,
        accept: String::new(),
    };
    let call = Call::new(
        exchange.access.caller.clone(),
        key.clone(),
        Empty {},
        request,
    )?;
    let report = rollouts::steer(&exchange.front.services, call)
        .await
        .map_err(|failure| with_way_out(failure, &key, true))?;
    Ok(Some(report.notes).filter(|all| !all.is_empty()))
}

/// Docker's clients have no flags for consent, and a rollback sends no labels either.
fn with_way_out(Failure(body): Failure, key: &ServiceKey, is_rollback: bool) -> Failure {
    let Some(risks) = body.risks() else {
        return Failure(body);
    };
    let label = match body.code {
        ErrorCode::SharedData => "dunlin.share-data=true".to_owned(),
        _ => format!("dunlin.accept={risks}"),
    };
    let hint = match is_rollback {
        true => format!(
            "to go back anyway, deploy the earlier settings of {key} with the label {label}"
        ),
        false => {
            // Other hints name a flag of Dunlin's command line.
            let fix = body
                .hint
                .as_deref()
                .filter(|_| body.code == ErrorCode::SharedData);
            let fix = fix
                .or(body.fix())
                .unwrap_or("deploy the earlier file again");
            format!("{fix}; or, if you mean the change, give the service the label {label}")
        }
    };
    Failure(body.with_hint(hint))
}

/// An image that was built here travels to other nodes. Any other tag means what its registry has now, as on Swarm.
async fn resolve(exchange: &Exchange, plan: &Plan) -> Answer<Option<(String, Vec<String>)>> {
    let mut found = None;
    for look in [ImageLook::Node, ImageLook::RegistryFirst] {
        let question = ImageQuestion {
            image: plan.image.clone(),
            look,
            known: None,
            updates_of: None,
        };
        let answer = look_up_all(
            &exchange.front.services.images,
            plan.key.namespace(),
            vec![question],
        )
        .await?
        .pop()
        .unwrap_or_default();
        found = answer.digest.map(|digest| (digest, answer.archs)).or(found);
        if answer.local {
            break;
        }
    }
    Ok(found)
}

fn login(header: &str) -> Option<RegistryLogin> {
    let encoded = header
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    let fields: Value =
        serde_json::from_slice(&BASE64URL_NOPAD.decode(encoded.as_bytes()).ok()?).ok()?;
    let field = |wanted| {
        fields
            .pairs()
            .into_iter()
            .find_map(|(name, value)| name.eq_ignore_ascii_case(wanted).then_some(value))
    };
    let [username, password, identity_token] =
        ["username", "password", "identitytoken"].map(|name| field(name).unwrap_or_default());
    (!password.is_empty() || !identity_token.is_empty()).then_some(RegistryLogin {
        username,
        password,
        identity_token,
    })
}

/// Stores the login as `dunlin deploy` does: one of `dunlin login` takes precedence.
async fn keep_login(
    exchange: &Exchange,
    cluster: &Cluster,
    plan: Plan,
    login: &RegistryLogin,
) -> Answer<()> {
    let commands = plan
        .request
        .services
        .into_iter()
        .map(|one| Command::Deploy {
            service: one.service,
            spec: Box::new(one.spec),
            replicas: one.replicas,
        });
    let commands: Vec<Command> = commands.collect();
    // A service that is refused leaves no login behind.
    let engine = &exchange.front.services.engine;
    engine
        .assess(&exchange.access.caller.consent, commands.clone())
        .await?;
    exchange
        .access
        .caller
        .check_bounds(&cluster.desired, &commands)
        .map_err(Unanswered::from)?;
    let keys: Vec<_> = RegistryLogin::keys_for(&plan.image, plan.key.namespace()).collect();
    let is_given = keys
        .iter()
        .filter_map(|key| cluster.desired.items.secrets.get(key))
        .any(|item| !item.labels.contains_key(PROJECT_LABEL));
    let Some(key) = keys.into_iter().next().filter(|_| !is_given) else {
        return Ok(());
    };
    let labels = BTreeMap::from([
        (
            RegistryLogin::LABEL.to_owned(),
            ImageRef::new(&plan.image).registry(),
        ),
        (PROJECT_LABEL.to_owned(), key.namespace().to_owned()),
    ]);
    let value = BASE64.encode(json!(login).to_string().as_bytes());
    objects::put(
        exchange,
        ItemKind::Secret,
        key,
        ItemRequest {
            value,
            labels: Some(labels),
            existing: None,
        },
    )
    .await
}
