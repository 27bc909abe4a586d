//! HTTP/3: the same HTTP proxy over QUIC. Clients switch to it after an HTTP/2 response has advertised the port.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use h3::error::Code;
use h3::server::{RequestResolver, RequestStream};
use http_body_util::BodyExt as _;
use hyper::body::Frame;
use hyper::header::CONTENT_LENGTH;
use hyper::{Method, Response};
use quinn::crypto::rustls::QuicServerConfig;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::rustls::ServerConfig;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::body::{BodyError, Source, Upload};
use super::{Arrival, FINISH, HEAD, HttpProxy, MAX_HEAD, STREAMS};

/// How long a client may take for the handshake.
const HANDSHAKE: Duration = Duration::from_secs(10);

/// Time for the last packets of closed connections.
const CLOSING: Duration = Duration::from_secs(3);

/// From this many clients on, a new one must validate its address first, since forged addresses could fake many
/// clients.
const CROWD: usize = 256;

/// Flow control window of a request's body, in bytes. With more, one unread body could make quinn close the client's
/// connection. 1 MiB suits distant clients better, and can return when [`dunlin_flow`] is no longer needed.
const STREAM_WINDOW: u32 = dunlin_flow::SAFE_WINDOW;

/// Flow control window of a connection, in bytes. quinn renews it in eighths, so an eighth must be left when no body is
/// read.
const WINDOW: u32 = (STREAMS * STREAM_WINDOW).div_ceil(7) * 8;

type Resolver = RequestResolver<h3_quinn::Connection, Bytes>;

/// The rest of a request's body.
pub(super) struct Received {
    stream: RequestStream<h3_quinn::RecvStream, Bytes>,
    first: Option<Bytes>,
}

impl Received {
    pub(super) fn poll_frame(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        Poll::Ready(match ready!(self.stream.poll_recv_data(cx)) {
            Ok(Some(mut data)) => Some(Ok(Frame::data(data.copy_to_bytes(data.remaining())))),
            Ok(None) => None,
            Err(error) => Some(Err(error.into())),
        })
    }
}

impl HttpProxy {
    /// Serves HTTP/3 on this socket until `stop` is cancelled.
    ///
    /// # Errors
    /// When the socket is unusable, or `tls` is unsuitable for QUIC.
    pub async fn serve_quic(
        self: &Arc<Self>,
        socket: UdpSocket,
        tls: Arc<ServerConfig>,
        stop: CancellationToken,
    ) -> io::Result<()> {
        let to = socket.local_addr()?;
        let crypto = QuicServerConfig::try_from(tls).map_err(io::Error::other)?;
        let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        let mut transport = quinn::TransportConfig::default();
        transport
            .max_concurrent_bidi_streams(STREAMS.into())
            .stream_receive_window(STREAM_WINDOW.into())
            .receive_window(WINDOW.into())
            .max_idle_timeout(Some(
                quinn::VarInt::from_u32(HEAD.as_millis() as u32).into(),
            ));
        config.transport_config(Arc::new(transport));
        let runtime = Arc::new(quinn::TokioRuntime);
        let endpoint = quinn::Endpoint::new(Default::default(), Some(config), socket, runtime)?;
        let mut clients = JoinSet::new();
        loop {
            let place = tokio::select! {
                () = stop.cancelled() => break,
                place = self.place() => place,
            };
            tokio::select! {
                () = stop.cancelled() => break,
                incoming = endpoint.accept() => match incoming {
                    Some(incoming) if clients.len() >= CROWD && !incoming.remote_address_validated() => {
                        // A failure does not matter: the client is gone.
                        let _gone = incoming.retry();
                    }
                    Some(incoming) => {
                        let (proxy, stop) = (Arc::clone(self), stop.clone());
                        clients.spawn(async move {
                            proxy.client(incoming, to, stop).await;
                            drop(place);
                        });
                    }
                    None => break,
                },
                Some(_ended) = clients.join_next() => {}
            }
        }
        // New clients fall back to TCP.
        endpoint.set_server_config(None);
        while clients.join_next().await.is_some() {}
        endpoint.close(0_u32.into(), b"");
        let _late = timeout(CLOSING, endpoint.wait_idle()).await;
        Ok(())
    }

    async fn client(
        self: Arc<Self>,
        incoming: quinn::Incoming,
        to: SocketAddr,
        stop: CancellationToken,
    ) {
        let Ok(Ok(connection)) = timeout(HANDSHAKE, async { incoming.await }).await else {
            return;
        };
        let from = connection.remote_address();
        let arrival = Arrival {
            from: SocketAddr::new(from.ip().to_canonical(), from.port()),
            to: SocketAddr::new(to.ip().to_canonical(), to.port()),
            secure: true,
        };
        let mut builder = h3::server::builder();
        builder.max_field_section_size(MAX_HEAD as u64);
        let connection = h3_quinn::Connection::new(connection);
        let Ok(mut requests) = builder.build::<_, Bytes>(connection).await else {
            return;
        };
        let mut answering = JoinSet::new();
        loop {
            tokio::select! {
                accepted = requests.accept() => match accepted {
                    Ok(Some(request)) => {
                        answering.spawn(Arc::clone(&self).request(request, arrival));
                    }
                    Ok(None) => break,
                    Err(error) => {
                        debug!(%error, client = %from, "a client's connection broke");
                        break;
                    }
                },
                Some(_ended) = answering.join_next() => {}
                () = stop.cancelled() => {
                    let _gone = requests.shutdown(0).await;
                    break;
                }
            }
        }
        let rest = async { while answering.join_next().await.is_some() {} };
        let _late = timeout(FINISH, rest).await;
    }

    async fn request(self: Arc<Self>, request: Resolver, arrival: Arrival) {
        let Ok(Ok((request, stream))) = timeout(HEAD, request.resolve_request()).await else {
            return;
        };
        let (mut send, mut stream) = stream.split();
        // Only the end of the stream shows whether there is a body. Requests without one end at once.
        let may_have = [Method::POST, Method::PUT, Method::PATCH].contains(request.method())
            && request
                .headers()
                .get(CONTENT_LENGTH)
                .is_none_or(|length| length != "0");
        let first = match may_have {
            true => Some(Bytes::new()),
            false => match timeout(HEAD, stream.recv_data()).await {
                Ok(Ok(data)) => data.map(|mut data| data.copy_to_bytes(data.remaining())),
                Ok(Err(_)) | Err(_) => return,
            },
        };
        let body = match first {
            Some(first) => {
                let first = Some(first).filter(|first| !first.is_empty());
                Upload::of(Source::Three(Box::new(Received { stream, first })))
            }
            None => Upload::Nothing,
        };
        let answer = self.answer(&mut request.map(|()| body), &arrival).await;
        let (head, mut body) = answer.into_parts();
        let sent = async {
            send.send_response(Response::from_parts(head, ())).await?;
            while let Some(frame) = body.frame().await {
                let Ok(frame) = frame else {
                    // The client must not mistake a partial body for a complete one.
                    send.stop_stream(Code::H3_INTERNAL_ERROR);
                    return Ok(());
                };
                match frame.into_data() {
                    Ok(data) => send.send_data(data).await?,
                    Err(frame) => {
                        if let Ok(trailers) = frame.into_trailers() {
                            send.send_trailers(trailers).await?;
                        }
                    }
                }
            }
            send.finish().await
        };
        if let Err(error) = sent.await {
            debug!(%error, client = %arrival.from, "an answer by HTTP/3 broke off");
        }
    }
}
