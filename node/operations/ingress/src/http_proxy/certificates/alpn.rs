//! Validation of a name over TLS (RFC 8737, `tls-alpn-01`), for hosts that are reachable only on port 443.

use std::sync::Arc;

use data_encoding::BASE64URL_NOPAD;
use dunlin_api::tls::provider;
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::ClientHello;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

/// ALPN protocol that a certificate authority offers during validation.
const PROTOCOL: &[u8] = b"acme-tls/1";

/// Key under which the host's challenge is stored.
pub(super) fn key(host: &str) -> String {
    format!("tls {host}")
}

/// The host to validate, if the client is a certificate authority.
pub(super) fn asked(hello: &ClientHello<'_>) -> Option<String> {
    let mut protocols = hello.alpn()?;
    let is_it = protocols.any(|protocol| protocol == PROTOCOL);
    let name = hello.server_name().filter(|_| is_it)?;
    Some(name.to_ascii_lowercase())
}

/// A TLS configuration with the challenge certificate, which holds the proof and has no other use.
pub(super) fn config(host: &str, proof: &str) -> Option<Arc<ServerConfig>> {
    let digest = BASE64URL_NOPAD.decode(proof.as_bytes()).ok();
    let digest = digest.filter(|digest| digest.len() == 32)?;
    let mut params = CertificateParams::new(vec![host.to_owned()]).ok()?;
    params.custom_extensions = vec![CustomExtension::new_acme_identifier(&digest)];
    let key = KeyPair::generate().ok()?;
    let certificate = params.self_signed(&key).ok()?;
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let provider = provider();
    let key = provider.key_provider.load_private_key(key).ok()?;
    // Avoid `with_single_cert`: it parses the certificate and does not know the extension with the proof.
    let shown = CertifiedKey::new(vec![certificate.der().clone()], key);
    let config = ServerConfig::builder_with_provider(provider);
    let config = config.with_safe_default_protocol_versions().ok()?;
    let config = config.with_no_client_auth();
    let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(shown)));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    Some(Arc::new(config))
}
