//! Makes up for what Podman does not do through its Docker API.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bollard::errors::Error;
use bollard::models::{IpamConfig, NetworkCreateRequest};
use bytes::Bytes;
use dunlin_state::model::Cidr;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_util::either::Either;

use super::Engine;
use super::bridges::{DEVICE, MTU};
use super::execute::INSPECT_LIMIT;
use super::start::message;
use crate::network::iptables;

const MAX_ANSWER_BYTES: usize = 4 << 20;

/// The metric of the default route through a sealed bridge. Other bridges have 100.
const SEALED_METRIC: &str = "200";

/// Keeps bridges apart. With iptables, netavark removes its one jump to the isolation rules of all bridges when any
/// bridge loses its last container. It leaves this copy alone, which outlives the daemon as the containers do.
pub(super) async fn keep_isolation(engine: &Engine) {
    static ONE: Mutex<()> = Mutex::const_new(());
    if !engine.is_podman || engine.remote || engine.rootless {
        return;
    }
    let comment = ["-m", "comment", "--comment", "dunlin: networks stay apart"];
    let jump = |verb| [[verb, "FORWARD", "-j", "NETAVARK_ISOLATION_1"], comment].concat();
    let _one = ONE.lock().await;
    for program in ["iptables", "ip6tables"] {
        if iptables::run_with(program, &jump("-C")).await.is_none() {
            // With nftables there is no such chain.
            let _no_chain = iptables::run_with(program, &jump("-I")).await;
        }
    }
}

/// Whether a client of the engine stopped or signalled the container in its last run. Podman's events name no signal,
/// and a stop has no event before the exit.
pub(super) async fn was_signalled(engine: &Engine, container: &str) -> bool {
    let path = format!("containers/{container}/json");
    let found = timeout(INSPECT_LIMIT, ask(engine, Method::GET, &path, Bytes::new())).await;
    matches!(found, Ok(Ok(found)) if found["State"]["StoppedByUser"] == true)
}

/// Creates a bridge that a container routes through only if it has no other. Podman adds a default route for every
/// bridge, in random order, and a sealed one leads nowhere.
pub(super) async fn create_sealed(
    engine: &Engine,
    request: &NetworkCreateRequest,
) -> Result<(), Error> {
    let option = |name: &str| request.options.as_ref()?.get(name);
    let mut options = json!({"isolate": "true", "metric": SEALED_METRIC});
    if let Some(mtu) = option(MTU) {
        options["mtu"] = json!(mtu);
    }
    let subnets = request
        .ipam
        .iter()
        .flat_map(|ipam| ipam.config.iter().flatten());
    let network = json!({
        "name": request.name,
        "driver": request.driver,
        "labels": request.labels,
        "network_interface": option(DEVICE),
        "subnets": Vec::from_iter(subnets.map(subnet)),
        "ipv6_enabled": request.enable_ipv6,
        "dns_enabled": true,
        "options": options,
    });
    let asked = ask(
        engine,
        Method::POST,
        "networks/create",
        network.to_string().into(),
    );
    match timeout(engine.client.timeout(), asked).await {
        // Early releases of Podman 4 have no metrics.
        Ok(Err(error)) if message(&error).contains("unsupported") => engine
            .client
            .create_network(request.clone())
            .await
            .map(drop),
        Ok(created) => created.map(drop),
        Err(_elapsed) => Err(Error::RequestTimeoutError),
    }
}

fn subnet(config: &IpamConfig) -> Value {
    let range = config.ip_range.as_ref().and_then(|text| text.parse().ok());
    let range = range
        .map(ends)
        .map(|[first, last]| json!({"start_ip": first, "end_ip": last}));
    json!({"subnet": config.subnet, "gateway": config.gateway, "lease_range": range})
}

/// The first and the last address that Podman may give out of a range.
fn ends(range: Cidr) -> [IpAddr; 2] {
    let first = match range.address() {
        only if only == range.last() => only,
        IpAddr::V4(base) => Ipv4Addr::from_bits(base.to_bits() + 1).into(),
        IpAddr::V6(base) => Ipv6Addr::from_bits(base.to_bits() + 1).into(),
    };
    [first, range.last()]
}

async fn ask(engine: &Engine, method: Method, path: &str, body: Bytes) -> Result<Value, Error> {
    let place = engine
        .place
        .split_once("://")
        .map_or(&*engine.place, |(_, rest)| rest);
    let stream = match engine.remote {
        true => Either::Left(TcpStream::connect(place.trim_end_matches('/')).await?),
        false => Either::Right(UnixStream::connect(place).await?),
    };
    let request = Request::builder()
        .method(method)
        .uri(format!("/v4.0.0/libpod/{path}"))
        .header("host", "podman")
        .header("content-type", "application/json")
        .header("connection", "close")
        .body(Full::new(body))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let answer = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await;
        let body: Value = serde_json::from_slice(&body.map_err(io::Error::other)?.to_bytes())?;
        match head.status.is_success() {
            true => Ok(body),
            false => Err(Error::DockerResponseServerError {
                status_code: head.status.as_u16(),
                message: body["message"].as_str().unwrap_or_default().to_owned(),
            }),
        }
    };
    tokio::join!(answer, connection).0
}
