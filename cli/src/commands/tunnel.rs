//! Connections to a node's front for Docker's API, through any context.

use bytes::{Bytes, BytesMut};
use dunlin_api::client::{Client, ClientError, ExecReply};
use dunlin_api::{ErrorBody, ErrorCode, ExecFrame, MAX_FRAME, NodeState, PING_EVERY, Replica};
use dunlin_state::model::{Phase, ServiceKey};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};

use super::end::answers;
use crate::failure::Failure;

/// More than the description of any container.
const MAX_ANSWER: usize = 4 << 20;

pub(super) fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::Ended(format!("the connection has broken: {error}"))
}

/// Opens a connection, and returns the work that joins it to `local` until either side has ended.
pub(super) async fn open<S: AsyncRead + AsyncWrite>(
    client: &Client,
    local: S,
) -> Result<impl Future<Output = Result<(), Failure>> + use<S>, Failure> {
    let ((mut input, mut output), (mut from, mut to)) = (client.docker_api().await?, split(local));
    let feeding = async move {
        loop {
            let mut piece = BytesMut::with_capacity(MAX_FRAME);
            let frame = match tokio::time::timeout(PING_EVERY, from.read_buf(&mut piece)).await {
                Ok(Ok(1..)) => ExecFrame::Input(piece.freeze()),
                Ok(_) => break,
                Err(_silent) => ExecFrame::Ping,
            };
            input.send(&frame).await;
        }
        input.send(&ExecFrame::InputEnd).await;
        loop {
            // A proxy on the way closes a request that is silent.
            tokio::time::sleep(PING_EVERY).await;
            input.send(&ExecFrame::Ping).await;
        }
    };
    let printing = async move {
        loop {
            let written = match output.reply().await? {
                ExecReply::Output(bytes) => to.write_all(&bytes).await,
                // An empty write fails once nothing reads.
                ExecReply::Alive | ExecReply::Error(_) => to.write(&[]).await.map(drop),
                ExecReply::Exit(_) => return Ok(()),
            };
            if written.is_err() {
                return Ok(());
            }
        }
    };
    Ok(async {
        tokio::select! {
            ended = printing => ended,
            never = feeding => never,
        }
    })
}

/// Sends a request without a body, and returns as soon as the head of a successful answer is there.
pub(super) async fn request(
    client: &Client,
    method: &str,
    path: &str,
) -> Result<Response<Incoming>, Failure> {
    let (near, far) = duplex(MAX_FRAME);
    // Both tasks end when the answer is dropped.
    tokio::spawn(open(client, far).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near))
        .await
        .map_err(broken)?;
    tokio::spawn(connection.with_upgrades());
    let head = Request::builder()
        .method(method)
        .uri(path)
        .header("connection", "Upgrade")
        .header("upgrade", "tcp");
    let answer = sender
        .send_request(head.body(Empty::<Bytes>::new()).map_err(broken)?)
        .await
        .map_err(broken)?;
    let code = match answer.status() {
        status if status.as_u16() < 400 => return Ok(answer),
        StatusCode::FORBIDDEN => ErrorCode::Forbidden,
        StatusCode::NOT_FOUND => ErrorCode::NoSuchSlot,
        StatusCode::SERVICE_UNAVAILABLE => ErrorCode::PeerUnreachable,
        _ => ErrorCode::Refused,
    };
    Err(ClientError::Answered(ErrorBody::new(
        code,
        json(answer).await?["message"].as_str().unwrap_or_default(),
    ))
    .into())
}

pub(super) async fn json(answer: Response<Incoming>) -> Result<Value, Failure> {
    let body = Limited::new(answer.into_body(), MAX_ANSWER)
        .collect()
        .await
        .map_err(broken)?;
    serde_json::from_slice(&body.to_bytes()).map_err(broken)
}

pub(super) async fn upgrade(client: &Client, path: &str) -> Result<TokioIo<Upgraded>, Failure> {
    let answer = request(client, "POST", path).await?;
    Ok(TokioIo::new(
        hyper::upgrade::on(answer).await.map_err(broken)?,
    ))
}

/// The running replica in a slot or on a node, or else the first that is ready.
pub(super) async fn replica(
    client: &Client,
    service: &ServiceKey,
    slot: Option<&str>,
) -> Result<Replica, Failure> {
    let all = client.inspect(service).await?.replicas;
    choose(all, slot).ok_or_else(|| Failure::Refused {
        message: format!(
            "{service}{} does not run now",
            slot.map(|slot| format!(".{slot}")).unwrap_or_default()
        ),
        hint: Some(format!("`dunlin ps {service}` shows its state")),
    })
}

/// A busy node is often suspected for a moment, and still answers.
fn choose(all: Vec<Replica>, slot: Option<&str>) -> Option<Replica> {
    let named = all.into_iter().filter(|one| {
        slot.is_none_or(|slot| slot == one.slot.to_string() || slot == one.node_name)
    });
    let running = named.filter(|one| one.phase == Phase::Running && answers(one.node_state));
    running.min_by_key(|one| {
        let is_suspect = one.node_state != NodeState::Alive;
        (is_suspect, !one.ready, one.superseded, one.slot)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn a_replica_on_a_suspected_node_is_the_second_choice() {
        let on = |slot, node_state| Replica {
            node_state,
            ..testing::replica(slot, &testing::node("n1", 1))
        };
        let chosen = |all| choose(all, None).map(|one| one.node_state);
        let suspect = || on(0, NodeState::Suspect);
        assert_eq!(chosen(vec![suspect()]), Some(NodeState::Suspect));
        assert_eq!(
            chosen(vec![suspect(), on(1, NodeState::Alive)]),
            Some(NodeState::Alive)
        );
        assert_eq!(chosen(vec![on(0, NodeState::Down)]), None);
    }
}
