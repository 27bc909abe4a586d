//! An HTTPS client that keeps connections alive as browsers do. It blocks, so each caller in a lab is a thread.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use dunlin_api::tls::provider;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};

use super::net::LabError;

/// Response timeout. It is long, because the tests check only that a response arrives.
const PATIENCE: Duration = Duration::from_secs(30);

const MAX_HEAD: usize = 64 * 1024;

#[derive(Debug, Clone)]
pub(super) struct Https(Arc<ClientConfig>);

impl Https {
    /// Trusts only the certificates in this PEM text.
    pub(super) fn trusting(pem: &str) -> Result<Self, LabError> {
        let bad = |e: &dyn std::fmt::Display| LabError::new("trust an authority", e);
        let mut roots = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(pem.as_bytes()) {
            let root = root.map_err(|e| bad(&e))?;
            roots.add(root).map_err(|e| bad(&e))?;
        }
        let config = ClientConfig::builder_with_provider(provider());
        let config = config.with_safe_default_protocol_versions();
        let config = config.map_err(|e| bad(&e))?;
        let config = config.with_root_certificates(roots).with_no_client_auth();
        Ok(Self(Arc::new(config)))
    }

    pub(super) fn connect(&self, address: SocketAddr, host: &str) -> io::Result<Kept> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::clone(&self.0), name);
        let session = session.map_err(io::Error::other)?;
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let mut stream = StreamOwned::new(session, stream);
        // The certificate is checked here, not by the first request.
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(Kept {
            stream,
            host: host.to_owned(),
            ends: false,
        })
    }
}

/// A connection that may carry another request.
pub(super) struct Kept {
    stream: StreamOwned<ClientConnection, TcpStream>,
    host: String,
    ends: bool,
}

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    body: Vec<u8>,
}

impl Answer {
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

impl Kept {
    /// Whether the server has neither sent data nor closed the connection since the last response.
    pub(super) fn is_open(&self) -> bool {
        let socket = &self.stream.sock;
        let looked = socket
            .set_nonblocking(true)
            .and_then(|()| socket.peek(&mut [0]));
        let silent = looked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        !self.ends && socket.set_nonblocking(false).is_ok() && silent
    }

    /// Sends a request and reads the whole response.
    pub(super) fn ask(&mut self, method: &str, path: &str, body: &[u8]) -> io::Result<Answer> {
        let (host, length) = (&self.host, body.len());
        let mut request = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\n").into_bytes();
        if length > 0 || method != "GET" {
            write!(request, "Content-Length: {length}\r\n")?;
        }
        request.extend_from_slice(b"\r\n");
        request.extend_from_slice(body);
        self.stream.write_all(&request)?;
        self.stream.flush()?;
        let mut read = Vec::new();
        let head = loop {
            if let Some(end) = read.windows(4).position(|end| end == b"\r\n\r\n") {
                break end + 4;
            }
            self.more(&mut read)?;
        };
        let text = String::from_utf8_lossy(&read[..head]).to_ascii_lowercase();
        let value = |name: &str| {
            let mut lines = text.lines();
            lines.find_map(|line| Some(line.strip_prefix(name)?.trim().to_owned()))
        };
        self.ends = value("connection:").is_some_and(|value| value == "close");
        let status = text
            .split(' ')
            .nth(1)
            .and_then(|status| status.parse().ok());
        let length = value("content-length:").and_then(|length| length.parse::<usize>().ok());
        let known = status.zip(length);
        let (status, length) =
            known.ok_or_else(|| io::Error::other(format!("no answer: {text}")))?;
        while read.len() < head + length {
            self.more(&mut read)?;
        }
        Ok(Answer {
            status,
            body: read.split_off(head),
        })
    }

    fn more(&mut self, read: &mut Vec<u8>) -> io::Result<()> {
        let mut piece = [0; 4096];
        let count = self.stream.read(&mut piece)?;
        if count == 0 || read.len() > MAX_HEAD {
            let text = format!("it ended after {} bytes", read.len());
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
        }
        read.extend_from_slice(&piece[..count]);
        Ok(())
    }
}
