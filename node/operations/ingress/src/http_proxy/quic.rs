//! HTTP/3, on the UDP port with the same number as the HTTPS port. It is optional: if the port is unavailable, clients
//! keep using HTTP/2.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use dunlin_lb::http::HttpProxy;
use dunlin_state::model::Protocol;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Certificates, holder};

/// Delay before retrying the port.
const RETRY: Duration = Duration::from_secs(5);

/// Serves HTTP/3 whenever no service publishes the port, until `stop` is cancelled.
pub(super) async fn run(
    address: SocketAddr,
    proxy: Arc<HttpProxy>,
    certificates: Arc<Certificates>,
    stop: CancellationToken,
) {
    let mut routes = certificates.routes();
    let is_taken = |table: &_| holder(table, (address, Protocol::Udp), |_| true).is_some();
    loop {
        let taken = is_taken(&routes.borrow_and_update());
        let socket = (!taken).then(|| UdpSocket::bind(address));
        if let Some(Ok(socket)) = socket {
            let closing = stop.child_token();
            proxy.set_quic(Some(address.port()));
            let serving = proxy.serve_quic(socket, certificates.for_quic(), closing.clone());
            let mut serving = std::pin::pin!(serving);
            let taken = async { drop(routes.wait_for(|table| is_taken(table)).await) };
            let ended = tokio::select! {
                ended = &mut serving => ended,
                () = taken => {
                    closing.cancel();
                    serving.await
                }
            };
            proxy.set_quic(None);
            if let Err(error) = ended {
                tracing::warn!(%error, %address, "the HTTP proxy cannot answer HTTP/3");
                return;
            }
        }
        tokio::select! {
            () = stop.cancelled() => return,
            () = sleep(RETRY) => {}
        }
    }
}
