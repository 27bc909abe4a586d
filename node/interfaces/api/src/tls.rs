//! Mutual authentication for remote connections.
//!
//! Each side presents an X.509 certificate that it generates on the spot and signs with its own ed25519 key. The
//! certificate only lets TLS 1.3 prove that the peer holds the key. Authorisation comes from an extension, which holds
//! the cluster's root key and the `dunlin-trust` [`Chain`] from the root key to this key. X.509 certificate
//! authorities, host names and dates are not used.
//!
//! ```text
//! extension  2.25.<a UUID>:  version (1) | root key (32) | chain      or   version (1)
//! ```
//!
//! A client that has a ticket but no certificate yet uses the short form.

use std::fmt;
use std::sync::Arc;

use dunlin_trust::{Chain, ChainError, ClusterId, MAX_CHAIN, Power, PublicKey, Role, SecretKey};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, aws_lc_rs, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, SignatureScheme,
};

mod der;
#[cfg(test)]
mod tests;

const VERSION: u8 = 1;
/// Size limit of a presented certificate, in bytes.
const MAX_PRESENTED: usize = MAX_CHAIN + 1024;

/// The crypto provider of both sides, which the node's QUIC stack already depends on.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    pub root: PublicKey,
    /// The certificates from the root key to the presenter's key.
    pub chain: Chain,
}

/// The peer's presented identity. TLS has proven only that the peer holds the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Presented {
    pub key: PublicKey,
    pub proof: Option<Proof>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a dunlin daemon or client: {0}")]
pub struct NotOurs(pub &'static str);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Distrust {
    #[error(transparent)]
    NotOurs(#[from] NotOurs),
    #[error("it belongs to the cluster {theirs}, and {ours} was expected")]
    Foreign { ours: ClusterId, theirs: ClusterId },
    #[error("its certificate is not valid: {0}")]
    Chain(#[from] ChainError),
    /// The peer has a certificate, but not a node's.
    #[error("its certificate is for the role '{0}', and only nodes serve the API")]
    NoNode(String),
    #[error("its certificate is for another key")]
    NotItsOwn,
}

/// Builds the key and certificate to present.
///
/// # Errors
/// If the crypto provider rejects the key, which never happens for a 32-byte key.
pub fn certified(key: &SecretKey, proof: Option<&Proof>) -> Result<CertifiedKey, rustls::Error> {
    let mut extension = vec![VERSION];
    if let Some(proof) = proof {
        extension.extend_from_slice(&proof.root.0);
        extension.extend_from_slice(&proof.chain.encode());
    }
    let certificate = der::certificate(key, &extension);
    let private = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(der::private_key(key)));
    let signer = provider().key_provider.load_private_key(private)?;
    Ok(CertifiedKey::new(
        vec![CertificateDer::from(certificate)],
        signer,
    ))
}

impl Presented {
    pub fn read(certificate: &CertificateDer<'_>) -> Result<Self, NotOurs> {
        if certificate.len() > MAX_PRESENTED {
            return Err(NotOurs("its certificate is too long"));
        }
        let (key, extension) = der::read(certificate)?;
        let (version, rest) = extension
            .split_first()
            .ok_or(NotOurs("its certificate is empty"))?;
        if *version != VERSION {
            return Err(NotOurs("its certificate is of a later version"));
        }
        let proof = match rest.split_first_chunk::<32>() {
            None if rest.is_empty() => None,
            None => return Err(NotOurs("its certificate is cut off")),
            Some((root, chain)) => Some(Proof {
                root: PublicKey(*root),
                chain: Chain::decode(chain).map_err(|bad| NotOurs(bad.0))?,
            }),
        };
        Ok(Self { key, proof })
    }
}

/// The identity that the client expects of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// The root key, from the client's context.
    Root(PublicKey),
    /// The cluster, from a ticket.
    Cluster(ClusterId),
}

impl Expected {
    fn cluster(self) -> ClusterId {
        match self {
            Self::Root(root) => ClusterId::of(&root),
            Self::Cluster(cluster) => cluster,
        }
    }

    pub fn check(self, server: &Presented, now: u64) -> Result<Proof, Distrust> {
        let proof = server.proof.clone();
        let proof = proof.ok_or(NotOurs("it presents no chain of certificates"))?;
        let (ours, theirs) = (self.cluster(), ClusterId::of(&proof.root));
        if ours != theirs {
            return Err(Distrust::Foreign { ours, theirs });
        }
        let verified = proof.chain.verify_at(&proof.root, now)?;
        if verified.subject != server.key {
            return Err(Distrust::NotItsOwn);
        }
        match verified.power {
            Power::Role(Role::Node) => Ok(proof),
            other => Err(Distrust::NoNode(other.to_string())),
        }
    }
}

/// The client's check of the server. It fails the handshake, so that no request reaches an untrusted server.
pub struct ServerCheck {
    expected: Expected,
    provider: Arc<CryptoProvider>,
}

impl ServerCheck {
    pub fn new(expected: Expected) -> Self {
        Self {
            expected,
            provider: provider(),
        }
    }
}

impl fmt::Debug for ServerCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerCheck").field(&self.expected).finish()
    }
}

impl ServerCertVerifier for ServerCheck {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let presented = Presented::read(end_entity).map_err(Distrust::from);
        let checked = presented.and_then(|p| self.expected.check(&p, now.as_secs()));
        checked.map_err(refusal)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        older_tls()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signed(message, cert, dss, &self.provider)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}

/// Only TLS 1.3 is supported, so older handshake signatures are always rejected.
fn older_tls() -> Result<HandshakeSignatureValid, rustls::Error> {
    Err(rustls::Error::General("only TLS 1.3 is spoken".to_owned()))
}

/// Verifies that the peer holds the key in its certificate.
fn signed(
    message: &[u8],
    cert: &CertificateDer<'_>,
    dss: &DigitallySignedStruct,
    provider: &CryptoProvider,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let algorithms = &provider.signature_verification_algorithms;
    verify_tls13_signature(message, cert, dss, algorithms)
}

fn refusal(distrust: Distrust) -> rustls::Error {
    let other = OtherError(Arc::new(distrust));
    rustls::Error::InvalidCertificate(CertificateError::Other(other))
}

/// The server's check that the client holds the key that it presents. Authorisation happens per request, so that a
/// client learns why it is refused. A health probe presents no key.
pub struct ClientCheck {
    provider: Arc<CryptoProvider>,
}

impl ClientCheck {
    /// Accepts every ed25519 key.
    #[expect(clippy::new_without_default, reason = "the provider is chosen here")]
    pub fn new() -> Self {
        Self {
            provider: provider(),
        }
    }
}

impl fmt::Debug for ClientCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientCheck")
    }
}

impl ClientCertVerifier for ClientCheck {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Presented::read(end_entity).map_err(|e| refusal(e.into()))?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _cert: &CertificateDer<'_>,
        _dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        older_tls()
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        signed(message, cert, dss, &self.provider)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
