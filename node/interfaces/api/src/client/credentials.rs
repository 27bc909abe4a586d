//! The client's TLS credentials, and its verification of remote nodes.

use std::fmt;
use std::sync::Arc;

use dunlin_trust::{Chain, PublicKey, SecretKey, Token};
use hyper::header::HeaderValue;
use rustls::ClientConfig;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use tokio_rustls::TlsConnector;

use super::ClientError;
use crate::tls::{Expected, Proof, ServerCheck, certified, provider};

/// A user's key and certificate, and the cluster to expect. Cheap to clone.
#[derive(Clone)]
pub struct Credentials {
    key: SecretKey,
    connector: TlsConnector,
    /// Absent for a certified key, which is never sent.
    token: Option<Token>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials")
            .field(&self.key.public())
            .finish()
    }
}

impl Credentials {
    /// Credentials for a key that the cluster with this root key has certified.
    pub fn certified(key: SecretKey, root: PublicKey, chain: Chain) -> Result<Self, ClientError> {
        let proof = Proof { root, chain };
        Self::new(key, Some(&proof), Expected::Root(root))
    }

    /// Credentials for a key without a certificate: a token, a login, or a new key that redeems a ticket.
    pub fn bare(key: SecretKey, cluster: dunlin_trust::ClusterId) -> Result<Self, ClientError> {
        let token = Some(Token {
            cluster,
            key: key.clone(),
        });
        Ok(Self {
            token,
            ..Self::new(key, None, Expected::Cluster(cluster))?
        })
    }

    fn new(key: SecretKey, proof: Option<&Proof>, expected: Expected) -> Result<Self, ClientError> {
        let bad = |error: rustls::Error| ClientError::BadCredentials(error.to_string());
        let own = Arc::new(certified(&key, proof).map_err(bad)?);
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(bad)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerCheck::new(expected)))
            .with_client_cert_resolver(Arc::new(Own(own)));
        // The certificate identifies the server. Host names are only used to reach it.
        config.enable_sni = false;
        config.resumption = Resumption::disabled();
        Ok(Self {
            key,
            token: None,
            connector: TlsConnector::from(Arc::new(config)),
        })
    }

    pub fn public(&self) -> PublicKey {
        self.key.public()
    }

    pub(super) fn bearer(&self) -> Option<HeaderValue> {
        let mut value =
            HeaderValue::try_from(format!("Bearer {}", self.token.as_ref()?.reveal())).ok()?;
        value.set_sensitive(true);
        Some(value)
    }

    pub(super) fn connector(&self) -> &TlsConnector {
        &self.connector
    }
}

#[derive(Debug)]
struct Own(Arc<CertifiedKey>);

impl ResolvesClientCert for Own {
    fn resolve(
        &self,
        _hints: &[&[u8]],
        _schemes: &[rustls::SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0))
    }

    fn has_certs(&self) -> bool {
        true
    }
}
