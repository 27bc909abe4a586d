//! One call of `grpc.health.v1.Health/Check`. Its two messages have one field each, so they are written by hand.

use std::error::Error;
use std::net::SocketAddr;

use hyper::Request;

/// An uncompressed frame whose message has the status `SERVING`.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 0x08, 1];

pub(super) async fn check(address: SocketAddr, service: &str) -> Result<(), String> {
    let stream = super::connect(address).await?;
    let call = async {
        let (sender, connection) = h2::client::handshake(stream).await?;
        let driven = async {
            // The call reports a broken connection.
            let _ended = connection.await;
            std::future::pending().await
        };
        tokio::select! {
            answer = ask(sender, address, service) => answer,
            never = driven => never,
        }
    };
    match call
        .await
        .map_err(|error| format!("no gRPC answer from {address}: {error}"))?
    {
        true => Ok(()),
        false if service.is_empty() => {
            Err("the server is not serving, or has no health service".to_owned())
        }
        false => Err(format!("gRPC service '{service}' is not serving")),
    }
}

async fn ask(
    sender: h2::client::SendRequest<bytes::Bytes>,
    address: SocketAddr,
    service: &str,
) -> Result<bool, Box<dyn Error + Send + Sync>> {
    let request = Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let mut sender = sender.ready().await?;
    let (answer, mut body) = sender.send_request(request.body(())?, false)?;
    // The length is a varint of two bytes, which is enough for any path of a check.
    let length = u16::try_from(service.len())?;
    let field = [0x0a, (length & 0x7f) as u8 | 0x80, (length >> 7) as u8];
    let frame = [
        &[0][..],
        &(u32::from(length) + 3).to_be_bytes(),
        &field,
        service.as_bytes(),
    ]
    .concat();
    body.send_data(frame.into(), true)?;
    let (mut body, mut frame) = (answer.await?.into_body(), Vec::new());
    while frame.len() < SERVING.len()
        && let Some(piece) = body.data().await
    {
        frame.extend(piece?);
    }
    Ok(frame == SERVING)
}
