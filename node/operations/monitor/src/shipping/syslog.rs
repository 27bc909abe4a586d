//! Sends syslog messages over UDP (RFC 5426), TCP (RFC 6587, with octet counting) and TLS (RFC 5425).

use std::io::ErrorKind;
use std::time::Duration;

use dunlin_api::Url;
use dunlin_outbound::{Connection, Error, Reach, secure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::post::Undelivered;

/// The datagram size that receivers should accept.
const MAX_DATAGRAM: usize = 2_048;

/// Time to wait for the server to close the connection after us. Some servers keep it open.
const GOODBYE: Duration = Duration::from_secs(1);

pub(super) async fn send(reach: &Reach, url: &Url, messages: &[String]) -> Result<(), Undelivered> {
    let is_secure = url.scheme == "tls";
    let host = url.host();
    let port = url.port().unwrap_or(if is_secure { 6514 } else { 514 });
    let lost = |error| Undelivered::unreachable(&format!("{host}:{port}"), &error);
    if url.scheme == "udp" {
        return datagrams(reach, host, port, messages).await.map_err(lost);
    }
    let stream = reach.connect(host, port).await.map_err(lost)?;
    let mut stream: Box<dyn Connection> = match is_secure {
        true => secure(host, Box::new(stream)).await.map_err(lost)?,
        false => Box::new(stream),
    };
    let mut framed = String::new();
    for message in messages {
        framed.push_str(&format!("{} {message}", message.len()));
    }
    let sent = write(&mut stream, framed.as_bytes()).await;
    sent.map_err(|error| Undelivered::transient(format!("{host}:{port}: {error}")))
}

async fn write(stream: &mut impl Connection, bytes: &[u8]) -> std::io::Result<()> {
    stream.write_all(bytes).await?;
    stream.shutdown().await?;
    // Syslog has no acknowledgement. A server that closes after us has read everything; one that went away earlier
    // resets the connection.
    match timeout(GOODBYE, stream.read(&mut [0; 64])).await {
        // Many servers close without a TLS `close_notify`.
        Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) | Err(_) => Ok(()),
    }
}

async fn datagrams(reach: &Reach, host: &str, port: u16, messages: &[String]) -> Result<(), Error> {
    let to = reach.resolve(host, port).await?[0];
    let own = match to.is_ipv4() {
        true => "0.0.0.0:0",
        false => "[::]:0",
    };
    let socket = UdpSocket::bind(own).await?;
    socket.connect(to).await?;
    for message in messages {
        let end = message.floor_char_boundary(MAX_DATAGRAM);
        socket.send(&message.as_bytes()[..end]).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Error;
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

    use super::*;

    /// A stream that accepts all writes and fails reads with this error.
    struct Ends(ErrorKind);

    impl AsyncRead for Ends {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<std::io::Result<()>> {
            Poll::Ready(Err(Error::from(self.0)))
        }
    }

    impl AsyncWrite for Ends {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<std::io::Result<usize>> {
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    #[tokio::test]
    async fn who_ends_tls_without_a_goodbye_has_read_all() {
        for (kind, taken) in [
            (ErrorKind::UnexpectedEof, true),
            (ErrorKind::ConnectionReset, false),
        ] {
            assert_eq!(write(&mut Ends(kind), b"x").await.is_ok(), taken, "{kind}");
        }
    }
}
