//! `POST /dunlin/forward/NAMESPACE/SERVICE/SLOT/PORT` joins the connection to a TCP port of a replica.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::os::fd::AsFd;

use dunlin_base::Answer;
use dunlin_state::model::Protocol;
use dunlin_swarm::{Json, Task, conflict, invalid};
use hyper::header::{CONNECTION, HeaderValue, UPGRADE};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::engine::PATIENCE;
use crate::exchange::{Exchange, Reply, empty, not_found};
use crate::replicas;

pub(crate) async fn connect(exchange: &mut Exchange, rest: &[&str]) -> Answer<Reply> {
    let [namespace, service, slot, port] = rest else {
        return Err(not_found("page not found".to_owned()));
    };
    let port: u16 = port
        .parse()
        .map_err(|_text| invalid(format!("'{port}' is not a port")))?;
    let (cluster, slot) = (
        replicas::look(exchange).await?,
        format!("{namespace}/{service}.{slot}"),
    );
    let services = Vec::from_iter(cluster.services());
    let task = cluster
        .tasks(&services)
        .into_iter()
        .find(|task| task.runs() && task.slot.to_string() == slot);
    let task = task.ok_or_else(|| not_found(format!("{slot} does not run now")))?;
    replicas::check_entry(exchange, &task).await?;
    if let Some(answer) = replicas::pass_on(exchange, &cluster, &task).await? {
        return Ok(answer);
    }
    let stream = dial(exchange, &task, port).await;
    let stream = stream
        .map_err(|error| conflict(format!("cannot connect to port {port} of {slot}: {error}")))?;
    replicas::record(exchange, &task, &format!("forward port {port}"));
    exchange.lead_to(Box::new(stream));
    let mut reply = empty(101);
    reply.headers_mut().extend(
        [(CONNECTION, "Upgrade"), (UPGRADE, "tcp")]
            .map(|(name, value)| (name, HeaderValue::from_static(value))),
    );
    Ok(reply)
}

async fn dial(
    exchange: &Exchange,
    task: &Task<'_>,
    port: u16,
) -> io::Result<tokio::net::TcpStream> {
    let known = task
        .claim
        .iter()
        .flat_map(|claim| &claim.endpoints)
        .find_map(|end| end.at(Protocol::Tcp, port));
    let mut stream = Err(io::Error::other("the replica does not listen there"));
    if let Some(address) = known {
        stream = tokio::time::timeout(PATIENCE, tokio::net::TcpStream::connect(address)).await?;
    }
    if let Some(id) = task.container().filter(|_| stream.is_err()) {
        let found = exchange
            .front
            .get(&format!("/containers/{id}/json"))
            .await
            .map_err(|failure| io::Error::other(failure.0))?;
        let (done, connected) = tokio::sync::oneshot::channel();
        // The thread stays in the container's network, so it must not be one of a pool.
        std::thread::Builder::new().spawn(move || {
            done.send(inside(found["NetworkSettings"]["SandboxKey"].text(), port))
                .is_ok()
        })?;
        stream = tokio::net::TcpStream::from_std(connected.await.map_err(io::Error::other)??);
    }
    stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
}

/// Admin interfaces and debuggers listen only on their container's loopback.
fn inside(network: &str, port: u16) -> io::Result<TcpStream> {
    move_into_link_name_space(
        std::fs::File::open(network)?.as_fd(),
        Some(LinkNameSpaceType::Network),
    )?;
    let connect = |address: IpAddr| TcpStream::connect_timeout(&(address, port).into(), PATIENCE);
    let stream = connect(Ipv4Addr::LOCALHOST.into())
        .or_else(|error| connect(Ipv6Addr::LOCALHOST.into()).or(Err(error)))?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
