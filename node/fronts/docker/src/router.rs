//! Sends each request to the cluster, to a replica's node, or to this node's engine.

use dunlin_api::Right;
use dunlin_api::Verb;
use dunlin_base::Answer;
use dunlin_state::model::ItemKind;
use dunlin_swarm::invalid;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::header::HeaderValue;

use crate::connection::Origin;
use crate::engine::{OLDEST, USUAL};
use crate::exchange::{Exchange, Reply, failed, not_found};
use crate::{
    containers, events, forward, logs, networks, objects, prune, replicas, services, system,
    volumes,
};

pub(crate) async fn answer(mut exchange: Exchange) -> Reply {
    let about = exchange.front.about().await.ok();
    let (announced, newest) = about.map_or((USUAL, u32::MAX - 1), |about| {
        (about.announced(), about.newest)
    });
    let (method, path) = (exchange.request.method().clone(), exchange.path.clone());
    let segments: Vec<&str> = path
        .split('/')
        .filter(|segment| !segment.is_empty())
        .collect();
    let answer = async {
        if let Origin::Peer(node) = exchange.access.origin {
            replicas::identify(&mut exchange, node).await?;
            return of_peer(&mut exchange, method.as_str(), &segments).await;
        }
        exchange.access.caller.check(Right::Read, None)?;
        match segments[..] {
            [_, _, "logs"] => exchange.access.caller.require(Verb::Logs)?,
            ["secrets" | "configs", ..] => {
                exchange.access.caller = exchange.access.caller.to(Verb::Secrets)
            }
            _ => {}
        }
        match exchange.version {
            Some(..OLDEST) => Err(invalid(format!(
                "client version is too old. Minimum supported API version is 1.{OLDEST}"
            ))
            .into()),
            Some(version) if version > newest => Err(invalid(format!(
                "client version is too new. Maximum supported API version is 1.{announced}"
            ))
            .into()),
            _ => of_client(&mut exchange, method.as_str(), &segments).await,
        }
    };
    let mut reply = answer.await.unwrap_or_else(failed);
    exchange.drain().await;
    if let Ok(version) = HeaderValue::try_from(format!("1.{announced}")) {
        reply.headers_mut().insert("api-version", version);
    }
    reply
}

fn of_client<'a>(
    exchange: &'a mut Exchange,
    method: &'a str,
    segments: &'a [&'a str],
) -> BoxFuture<'a, Answer<Reply>> {
    match (method, segments) {
        ("GET" | "HEAD", ["_ping"]) => system::ping(exchange).boxed(),
        ("GET", ["version"]) => system::version(exchange).boxed(),
        ("GET", ["info"]) => system::info(exchange).boxed(),
        ("GET", ["events"]) => events::follow(exchange).boxed(),
        (_, ["swarm", rest @ ..]) => system::swarm(exchange, rest).boxed(),
        (_, ["nodes", rest @ ..]) => objects::nodes(exchange, method, rest).boxed(),
        (_, ["secrets", rest @ ..]) => {
            objects::items(exchange, ItemKind::Secret, method, rest).boxed()
        }
        (_, ["configs", rest @ ..]) => {
            objects::items(exchange, ItemKind::Config, method, rest).boxed()
        }
        ("GET", [kind @ ("services" | "tasks"), name, "logs"]) => {
            logs::follow(exchange, kind, name).boxed()
        }
        (_, ["services", rest @ ..]) => services::answer(exchange, method, rest).boxed(),
        ("GET", ["tasks", rest @ ..]) => services::tasks(exchange, rest).boxed(),
        (
            "POST",
            [
                kind @ ("containers" | "images" | "networks" | "volumes"),
                "prune",
            ],
        ) => prune::prune(exchange, kind).boxed(),
        ("DELETE", ["images", name @ ..]) => prune::remove_image(exchange, name).boxed(),
        (_, ["networks", rest @ ..]) => networks::answer(exchange, method, rest).boxed(),
        (_, ["volumes", rest @ ..]) => volumes::answer(exchange, method, rest).boxed(),
        ("GET", ["containers", "json"]) => containers::list(exchange).boxed(),
        ("POST", ["containers", "create"]) => containers::create(exchange).boxed(),
        (_, ["containers", name, rest @ ..]) => containers::one(exchange, name, rest).boxed(),
        (_, ["exec", id, verb]) if id.len() > replicas::ID_DIGITS => {
            replicas::exec(exchange, id, verb).boxed()
        }
        ("POST", ["dunlin", "forward", rest @ ..]) => forward::connect(exchange, rest).boxed(),
        // `docker inspect` tries each kind of object, and goes on only after a 404.
        ("GET", ["images" | "plugins", _, .., "json"]) => async {
            match exchange.has_engine().await {
                true => exchange.pass().await,
                false => Err(not_found(
                    "No such object that this caller may see".to_owned(),
                )),
            }
        }
        .boxed(),
        _ => exchange.pass().boxed(),
    }
}

/// Another node reaches only this node's replicas.
async fn of_peer(exchange: &mut Exchange, method: &str, segments: &[&str]) -> Answer<Reply> {
    match (method, segments) {
        (_, ["containers", id, rest @ ..]) => replicas::answer(exchange, id, rest).await,
        (_, ["exec", id, verb]) => replicas::exec(exchange, id, verb).await,
        ("POST", ["dunlin", "forward", rest @ ..]) => forward::connect(exchange, rest).await,
        ("GET", ["dunlin", "events"]) => {
            events::of_replicas(
                &exchange.front,
                exchange.text("since"),
                exchange.text("until"),
            )
            .await
        }
        _ => Err(not_found("page not found".to_owned())),
    }
}
