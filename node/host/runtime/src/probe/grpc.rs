//! One call of `grpc.health.v1.Health/Check`. Its two messages have one field each, so they are written by hand.

use std::error::Error;
use std::net::SocketAddr;

use hyper::Request;

/// An uncompressed frame whose message has the status `SERVING`.
const SERVING: [u8; 7] = [0, 0, 0, 0, 2, 0x08, 1];

pub(super) async fn check(port: super::Port, service: &str) -> Result<(), String> {
    let (address, stream) = (port.address, super::connect(port).await?);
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
    while frame.len() <= SERVING.len()
        && let Some(piece) = body.data().await
    {
        frame.extend(piece?);
    }
    if frame != SERVING {
        return Ok(false);
    }
    // As for any gRPC client, the trailers decide whether the call has succeeded.
    let trailers = body.trailers().await?.unwrap_or_default();
    Ok(trailers.get("grpc-status").is_some_and(|code| code == "0"))
}

#[cfg(test)]
mod tests {
    use hyper::{HeaderMap, Response};
    use tokio::net::TcpListener;

    use super::*;

    async fn passes(frame: &'static [u8], status: &'static str) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut connection = h2::server::handshake(stream).await.unwrap();
            let (_request, mut answer) = connection.accept().await.unwrap().unwrap();
            let mut body = answer.send_response(Response::new(()), false).unwrap();
            body.send_data(frame.into(), false).unwrap();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", status.parse().unwrap());
            body.send_trailers(trailers).unwrap();
            let _closed = connection.accept().await;
        };
        tokio::join!(check(address.into(), ""), server).0.is_ok()
    }

    #[tokio::test]
    async fn a_check_needs_the_answer_serving_and_a_successful_call() {
        assert!(passes(&SERVING, "0").await);
        assert!(!passes(&SERVING, "13").await);
        assert!(!passes(&[0, 0, 0, 0, 2, 0x08, 2], "0").await);
    }
}
