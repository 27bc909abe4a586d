//! What the node says about itself and its swarm.

use dunlin_api::ErrorCode;
use dunlin_base::{Answer, Failure};
use dunlin_swarm::{Json, invalid, time};
use http_body_util::BodyExt;
use hyper::header::HeaderValue;
use serde_json::json;

use crate::engine::{OLDEST, PATIENCE, USUAL, entries};
use crate::exchange::{Exchange, Reply, full, ok};

pub(crate) async fn ping(exchange: &mut Exchange) -> Answer<Reply> {
    let mut reply = Reply::new(full("OK").boxed_unsync());
    let headers = reply.headers_mut();
    if let Ok(about) = exchange.front.about().await {
        headers.extend(about.ping.clone());
        headers.remove("date");
    }
    let is_manager = exchange
        .front
        .services
        .engine
        .ask(|engine| engine.desired().is_manager(engine.me().node))
        .await?;
    headers.insert("ostype", HeaderValue::from_static("linux"));
    headers.insert(
        "swarm",
        HeaderValue::from_static(if is_manager {
            "active/manager"
        } else {
            "active/worker"
        }),
    );
    Ok(reply)
}

pub(crate) async fn version(exchange: &mut Exchange) -> Answer<Reply> {
    let own = &exchange.front.services.info.version;
    let (mut said, api) = match exchange.front.about().await {
        Ok(about) => (about.version.clone(), about.announced()),
        Err(_absent) => (
            json!({"Version": own, "Os": "linux", "Platform": {"Name": "Dunlin"}}),
            USUAL,
        ),
    };
    said.set(&["ApiVersion"], format!("1.{api}"));
    said.set(&["MinAPIVersion"], format!("1.{OLDEST}"));
    let components = entries(said["Components"].take()).into_iter();
    said["Components"] = components
        .chain([json!({"Name": "Dunlin", "Version": own})])
        .collect();
    ok(said)
}

pub(crate) async fn info(exchange: &mut Exchange) -> Answer<Reply> {
    let cluster = exchange.look().await?;
    let facts = &cluster.node(&cluster.me.to_string())?.register.report.facts;
    // `docker stack deploy` begins with this request.
    let mut info = match tokio::time::timeout(PATIENCE, exchange.local_part()).await {
        Ok(Ok(info)) if info.is_object() => info,
        _ => json!({
            "ID": cluster.me, "Name": cluster.node_name(cluster.me), "OSType": facts.os, "Architecture": facts.arch,
            "OperatingSystem": facts.distribution, "KernelVersion": facts.kernel, "NCPU": facts.cpus,
            "MemTotal": facts.memory, "ServerVersion": facts.engine, "SystemTime": time(cluster.now),
        }),
    };
    info["Swarm"] = cluster.membership();
    ok(info)
}

/// These never reach the engine, which may still be in the swarm that the user is leaving.
pub(crate) async fn swarm(exchange: &mut Exchange, rest: &[&str]) -> Answer<Reply> {
    let refusal = match rest {
        [] => return ok(exchange.look().await?.swarm()),
        ["unlockkey"] => return ok(json!({"UnlockKey": ""})),
        ["init" | "join"] => {
            let text = "This node is already part of a swarm: its Dunlin cluster. `dunlin ticket` and `dunlin join` add a host";
            return Err(Failure::new(ErrorCode::Unavailable, text));
        }
        ["leave"] => "`dunlin leave` takes this node out of its cluster",
        _ => {
            "a Dunlin cluster has neither a lock nor Swarm's settings; `dunlin ticket` replaces join tokens"
        }
    };
    Err(invalid(refusal).into())
}
