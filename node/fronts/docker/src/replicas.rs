//! Requests about a replica. The node that the client asks checks the caller; the replica's node checks that node.

use std::time::Duration;

use dunlin_api::ErrorCode;
use dunlin_api::Verb;
use dunlin_base::{Answer, Failure, streams};
use dunlin_state::desired::Extent;

use dunlin_state::model::{NodeId, RestartCondition};
use dunlin_swarm::{Cluster, Json, Task, conflict};
use futures::StreamExt;
use hyper::Method;
use hyper::header::HeaderValue;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::connection::Origin;
use crate::engine::{encode, read};
use crate::exchange::{Exchange, Reply, empty, not_found, ok, reply, streamed};

pub(crate) const ID_DIGITS: usize = 64;
pub(crate) const SHORT_DIGITS: usize = 12;

/// Longer than Dunlin pauses a container. After that, the engine says that a person has paused it.
const THAW_LIMIT: Duration = Duration::from_secs(15);
const THAW_POLL: Duration = Duration::from_millis(50);

/// Headers with which a node describes its caller.
const AUTHOR: &str = "dunlin-author";
const CONFINED: &str = "dunlin-confined";
const HAS_CLUSTER: &str = "dunlin-has-cluster";
/// Characters of an author or a command in an event.
const MAX_SHOWN: usize = 200;

/// A link outlives changes of its node's role, so each request looks the role up.
pub(crate) async fn identify(exchange: &mut Exchange, node: NodeId) -> Answer<()> {
    let author = percent_encoding::percent_decode_str(exchange.header(AUTHOR)).decode_utf8_lossy();
    let author = author.chars().take(MAX_SHOWN).collect();
    exchange.access.caller = streams::peer(&exchange.front.services, node, None)
        .await?
        .named(author);
    Ok(())
}

fn is_peer(exchange: &Exchange) -> bool {
    matches!(exchange.access.origin, Origin::Peer(_))
}

fn extent(exchange: &Exchange, task: &Task<'_>) -> Extent {
    let (caller, view) = (
        &exchange.access.caller,
        exchange.front.services.authority.directory.view(),
    );
    let said = Extent::of_flags(
        exchange.header(CONFINED) == "true",
        exchange.header(HAS_CLUSTER) == "true",
    );
    match is_peer(exchange) && caller.confined().is_none() {
        true => said,
        false => said.min(view.extent(caller, task.slot.service.namespace())),
    }
}

/// A member may read the logs and specifications of its pool. It gets this node's replicas only.
pub(crate) async fn look(exchange: &Exchange) -> Answer<Cluster> {
    let mut cluster = exchange.look().await?;
    if let Origin::Peer(node) = exchange.access.origin {
        let known = cluster
            .desired
            .namespaces()
            .into_iter()
            .filter(|namespace| cluster.desired.trust.may_know(node, namespace));
        cluster.confined = cluster
            .desired
            .trust
            .settings
            .is_tight()
            .then(|| known.map(str::to_owned).collect());
        cluster.members.retain(|node, _| *node == cluster.me);
    }
    Ok(cluster)
}

/// Checks that the caller may enter the replica, as for `dunlin exec`.
pub(crate) async fn check_entry(exchange: &Exchange, task: &Task<'_>) -> Answer<()> {
    let (services, slot) = (&exchange.front.services, task.slot.clone());
    exchange
        .access
        .caller
        .to(Verb::Exec)
        .may_write(slot.service.namespace())?;
    let extent = extent(exchange, task);
    if task.node != Some(services.node) {
        return Ok(());
    }
    let Some(why) = services
        .engine
        .ask(move |engine| engine.escape_from(&slot, extent))
        .await?
    else {
        return Ok(());
    };
    Err(Failure::new(
        ErrorCode::Forbidden,
        format!(
            "roles without access to hosts may not enter {}: {why}",
            task.slot
        ),
    ))
}

/// Passes the request to the replica's node, unless that is this one.
pub(crate) async fn pass_on(
    exchange: &mut Exchange,
    cluster: &Cluster,
    task: &Task<'_>,
) -> Answer<Option<Reply>> {
    let Some(node) = task.node.filter(|node| *node != cluster.me) else {
        return Ok(None);
    };
    for (name, value) in [
        (AUTHOR, encode(&exchange.access.caller.author())),
        (
            CONFINED,
            (extent(exchange, task) < Extent::Host).to_string(),
        ),
        (
            HAS_CLUSTER,
            (extent(exchange, task) == Extent::Cluster).to_string(),
        ),
    ] {
        exchange.request.headers_mut().insert(
            name,
            HeaderValue::try_from(value).map_err(crate::engine::broken)?,
        );
    }
    let stream = exchange.front.link(cluster, node).await?;
    let lost = |_| {
        Failure::new(
            ErrorCode::PeerUnreachable,
            format!("the connection to node {} broke", cluster.node_name(node)),
        )
    };
    exchange.relay(stream).await.map(Some).map_err(lost)
}

pub(crate) fn record(exchange: &Exchange, task: &Task<'_>, deed: &str) {
    let (services, deed) = (
        &exchange.front.services,
        String::from_iter(deed.escape_debug().take(MAX_SHOWN)),
    );
    let text = format!(
        "{} uses Docker's API on {}: {deed}",
        exchange.access.caller.author(),
        task.slot
    );
    let event = dunlin_core::io::Event {
        warning: false,
        text,
        slot: Some(task.slot.clone()),
        node: Some(services.node),
    };
    dunlin_base::events::record_event(&services.events, event);
}

pub(crate) async fn answer(exchange: &mut Exchange, name: &str, rest: &[&str]) -> Answer<Reply> {
    let (cluster, method) = (look(exchange).await?, exchange.request.method().clone());
    let services = Vec::from_iter(cluster.services());
    let task = cluster.replica(&services, name)?;
    let (id, service) = (task.container().unwrap_or_default(), &task.listed.name);
    let enters = match (method.as_str(), rest) {
        ("GET", ["json" | "logs" | "stats" | "changes"]) | ("POST", ["wait"]) => false,
        // `ps e` shows variables, and a pod's arguments may hold secrets.
        ("GET", ["top"]) => task.spec().is_of_kubernetes() || !exchange.request.uri().query().unwrap_or_default().is_empty(),
        ("GET" | "HEAD" | "PUT", ["archive"]) | ("GET", ["export"] | ["attach", "ws"]) | ("POST", ["exec" | "attach" | "resize" | "kill" | "stop" | "restart"]) => true,
        ("DELETE", []) if exchange.flag("force") => true,
        ("POST", ["start"]) if task.runs() => return Ok(empty(304)),
        _ => return Err(conflict(format!("container {name} is a task of the service {service}: update, scale or remove the service")).into()),
    };
    if enters {
        check_entry(exchange, &task).await?;
    }
    if rest == ["exec"] {
        check_exec(exchange).await?;
    }
    let rest = if rest == ["restart"] {
        restart(&task)?
    } else {
        rest
    };
    exchange.path = [&["/containers", id], rest].concat().join("/");
    let answer = match pass_on(exchange, &cluster, &task).await? {
        Some(answer) => answer,
        None => ask_engine(exchange, &task, rest, enters).await?,
    };
    match rest {
        ["json"] if !is_peer(exchange) => {
            let mut shown = read(answer).await?;
            cluster.inspected(&task, &mut shown);
            ok(shown)
        }
        // The asking node may have no right to the secrets.
        ["json"] if answer.status().is_success() => {
            let mut shown = read(answer).await?;
            task.hide_secrets(&mut shown);
            ok(shown)
        }
        ["stats"] if !is_peer(exchange) && answer.status().is_success() => {
            let name = format!("/{}", task.name());
            let named = crate::events::parse(answer).map(move |mut sample| {
                sample.set(&["name"], name.as_str());
                Ok(dunlin_base::events::line(&sample))
            });
            streamed("application/json", Box::pin(named))
        }
        // The id names its container, so that no node has to remember where the command is.
        ["exec"] if !is_peer(exchange) => {
            let created = read(answer).await?;
            Ok(reply(
                201,
                &json!({"Id": format!("{}{id:.SHORT_DIGITS$}", created["Id"].text())}),
            ))
        }
        _ => Ok(answer),
    }
}

/// Only Dunlin starts replicas: one that the engine restarts would lack its secrets, and run unseen.
fn restart(task: &Task<'_>) -> Answer<&'static [&'static str]> {
    let (spec, service) = (task.spec(), &task.listed.name);
    let returns =
        spec.restart.condition == RestartCondition::Any && spec.restart.max_attempts.is_none();
    match returns && spec.job.is_none() {
true => Ok(&["stop"]),
false => Err(conflict(format!("its restart policy may keep the task down; use `docker service update --force {service}`")).into()),
}
}

/// A privileged command gives root on the host.
async fn check_exec(exchange: &mut Exchange) -> Answer<()> {
    let sent = exchange.json().await?;
    let mut fields = sent.as_object().into_iter().flatten();
    // Go matches names without regard to case, also beyond ASCII, and reads a repeated one in its own way.
    if fields.any(|(name, value)| {
        (name.eq_ignore_ascii_case("privileged") || !name.is_ascii()) && !value.is_blank()
    }) {
        exchange.check_engine().await?;
    }
    exchange.replace_body(sent.to_string());
    Ok(())
}

async fn ask_engine(
    exchange: &mut Exchange,
    task: &Task<'_>,
    rest: &[&str],
    enters: bool,
) -> Answer<Reply> {
    if enters && rest != ["resize"] && exchange.request.method() != Method::HEAD {
        let command = if rest == ["exec"] {
            exchange.json().await?
        } else {
            Value::Null
        };
        let details = command["Cmd"].texts().join(" ") + exchange.text("path");
        record(
            exchange,
            task,
            format!("{} {details}", rest.first().unwrap_or(&"rm")).trim_end(),
        );
    }
    if let (["stop"], Some(container)) = (rest, task.container()) {
        // As in Swarm, a task that is stopped restarts by its policy.
        exchange.front.services.runtimes.expect_stop(container);
    }
    if rest == ["exec"] {
        wait_until_thawed(exchange, task).await?;
    }
    if !rest.is_empty() {
        return exchange.pass_unchecked().await;
    }
    // `rm -f` ends the attempt, and its files stay.
    match task.runs() {
        true => {
            exchange
                .front
                .open("POST", &format!("{}/kill", exchange.path), None)
                .await
        }
        false => Err(conflict(format!(
            "the container keeps the files of a task; Dunlin removes it with the service {}",
            task.listed.name
        ))
        .into()),
    }
}

/// Each backup and refresh of a standby copy pauses the container for a moment, in which the engine refuses commands.
async fn wait_until_thawed(exchange: &mut Exchange, task: &Task<'_>) -> Answer<()> {
    let path = format!("/containers/{}/json", task.container().unwrap_or_default());
    let until = Instant::now() + THAW_LIMIT;
    while exchange.front.get(&path).await?["State"]["Paused"] == true && Instant::now() < until {
        sleep(THAW_POLL).await;
    }
    Ok(())
}

pub(crate) async fn exec(exchange: &mut Exchange, id: &str, verb: &str) -> Answer<Reply> {
    let unknown = || not_found(format!("No such exec instance: {id}"));
    let is_valid = id.bytes().all(|digit| digit.is_ascii_hexdigit())
        && ["start", "resize", "json"].contains(&verb);
    let (command, container) = id
        .split_at_checked(ID_DIGITS)
        .filter(|_| is_valid)
        .ok_or_else(unknown)?;
    let cluster = look(exchange).await?;
    let services = Vec::from_iter(cluster.services());
    let task = cluster.replica(&services, container)?;
    check_entry(exchange, &task).await?;
    if let Some(answer) = pass_on(exchange, &cluster, &task).await? {
        return Ok(answer);
    }
    if verb == "start" {
        wait_until_thawed(exchange, &task).await?;
    }
    let mut found = exchange.front.get(&format!("/exec/{command}/json")).await?;
    if found["ContainerID"].as_str() != task.container() {
        return Err(unknown());
    }
    if found["ProcessConfig"]["privileged"] == true && extent(exchange, &task) < Extent::Host {
        return Err(unknown());
    }
    if verb == "json" {
        found.set(&["ID"], id);
        return ok(found);
    }
    exchange.path = format!("/exec/{command}/{verb}");
    exchange.pass_unchecked().await
}
