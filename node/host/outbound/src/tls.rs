use std::env::var_os;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dunlin_clients::unverified::accept_any_certificate;
use openssl_probe::{ENV_CERT_DIR, ENV_CERT_FILE, probe};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use rustls_native_certs::{load_certs_from_paths, load_native_certs};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::spawn_blocking;
use tokio_rustls::TlsConnector;

use crate::Error;

/// A connection, with or without TLS.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Starts TLS on a connection to `host`, trusting the system's CA certificates.
pub async fn secure(host: &str, stream: Box<dyn Connection>) -> Result<Box<dyn Connection>, Error> {
    handshake(config(roots(None).await?)?, host, stream).await
}

/// Like [`secure`], but accepts any certificate.
pub async fn secure_unverified(
    host: &str,
    stream: Box<dyn Connection>,
) -> Result<Box<dyn Connection>, Error> {
    let mut config = config(RootCertStore::empty())?;
    accept_any_certificate(&mut config);
    handshake(config, host, stream).await
}

async fn handshake(
    config: ClientConfig,
    host: &str,
    stream: Box<dyn Connection>,
) -> Result<Box<dyn Connection>, Error> {
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|error| Error::Invalid(error.to_string()))?;
    let connector = TlsConnector::from(Arc::new(config));
    Ok(Box::new(connector.connect(name, stream).await?))
}

pub(crate) fn config(roots: RootCertStore) -> Result<ClientConfig, Error> {
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?;
    Ok(config.with_root_certificates(roots).with_no_client_auth())
}

/// The certificates in `file`, or else the system's. They are not cached, so a new one needs no restart.
pub(crate) async fn roots(file: Option<PathBuf>) -> Result<RootCertStore, Error> {
    let load = || {
        // The system's directory repeats its bundle in hundreds of files.
        let is_default = var_os(ENV_CERT_FILE).or(var_os(ENV_CERT_DIR)).is_none();
        let file = file.or_else(|| probe().cert_file.filter(|_| is_default));
        let found = match &file {
            Some(file) => load_certs_from_paths(Some(file), None),
            None => load_native_certs(),
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        if !roots.is_empty() {
            return Ok(roots);
        }
        Err(Error::NoRoots(match (found.errors.first(), file) {
            (Some(error), _) => error.to_string(),
            (None, Some(file)) => format!("{} has none", file.display()),
            (None, None) if is_default => "install the package ca-certificates".to_owned(),
            (None, None) => format!("check {ENV_CERT_FILE} and {ENV_CERT_DIR}"),
        }))
    };
    spawn_blocking(load).await.map_err(io::Error::other)?
}
