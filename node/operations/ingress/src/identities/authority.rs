//! The X.509 certificates of identities, in the form of SPIFFE's X509-SVID.

use std::ops::Range;
use std::time::Duration;

use dunlin_core::secrets::identities::dns_names;
use dunlin_state::model::ServiceKey;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm, date_time_ymd,
};
use serde::{Deserialize, Serialize};

/// Tolerated clock lag of peers.
const SLOW_MS: u64 = 3_600_000;

/// The authority of one admin's node. It signs nothing but identities.
#[derive(Serialize, Deserialize)]
pub(super) struct Authority {
    key: String,
    pub(super) certificate: String,
    cluster: String,
    pub(super) suffix: String,
}

struct Point<'a>(&'a [u8]);

impl PublicKeyData for Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

/// Signers accept this curve only, whatever the library's default is.
pub(super) fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

impl Authority {
    pub(super) fn new(cluster: &str, suffix: &str) -> Result<Self, Error> {
        let key = new_key()?;
        Ok(Self {
            certificate: of_authority(&key, cluster, suffix)?
                .self_signed(&key)?
                .pem(),
            key: key.serialize_pem(),
            cluster: cluster.to_owned(),
            suffix: suffix.to_owned(),
        })
    }

    /// The requester chooses only the key. `valid` is in milliseconds since the Unix epoch.
    pub(super) fn sign(
        &self,
        service: &ServiceKey,
        public_key: &[u8],
        valid: Range<u64>,
    ) -> Result<String, Error> {
        if public_key.len() != 65 || public_key[0] != 4 {
            return Err(Error::CouldNotParseKeyPair);
        }
        let path = format!("{}/{}", service.namespace(), service.name());
        let mut params = CertificateParams::new(dns_names(service, &self.suffix))?;
        let spiffe = format!("spiffe://{}/{path}", self.cluster);
        params
            .subject_alt_names
            .push(SanType::URI(spiffe.try_into()?));
        // Not cut to the usual 64 characters, since two services could then share it.
        params.distinguished_name = common_name(&path);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        params.use_authority_key_identifier_extension = true;
        let at = |millis| date_time_ymd(1970, 1, 1) + Duration::from_millis(millis);
        (params.not_before, params.not_after) =
            (at(valid.start.saturating_sub(SLOW_MS)), at(valid.end));
        let key = KeyPair::from_pem(&self.key)?;
        let issuer = Issuer::new(of_authority(&key, &self.cluster, &self.suffix)?, key);
        Ok(params.signed_by(&Point(public_key), &issuer)?.pem())
    }
}

/// Deterministic, so that signing need not parse the authority's certificate.
fn of_authority(key: &KeyPair, cluster: &str, suffix: &str) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    // Some programs pick an authority from the bundle by its name alone.
    let hash = blake3::hash(key.public_key_raw()).to_hex();
    params.distinguished_name = common_name(&format!("Dunlin identities {:.16}", hash.as_str()));
    params.subject_alt_names = vec![SanType::URI(format!("spiffe://{cluster}").try_into()?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName(suffix.to_owned())],
        excluded_subtrees: Vec::new(),
    });
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2060, 1, 1));
    Ok(params)
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

#[cfg(test)]
mod tests {
    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};

    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn is_accepted(authority: &Authority, certificate: &str, host: &str, at: u64) -> bool {
        let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(der(&authority.certificate)).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.into())
            .build()
            .unwrap();
        let (name, at) = (
            ServerName::try_from(host).unwrap(),
            UnixTime::since_unix_epoch(Duration::from_millis(at)),
        );
        verifier
            .verify_server_cert(&der(certificate), &[], &name, &[], at)
            .is_ok()
    }

    #[test]
    fn a_certificate_has_the_full_names_of_one_service_for_its_lifetime() {
        let [authority, other] =
            [(); 2].map(|()| Authority::new("abc", "dunlin.internal").unwrap());
        let (service, key) = (ServiceKey::new("shop", "db").unwrap(), new_key().unwrap());
        let signed = authority
            .sign(&service, key.public_key_raw(), NOW..NOW + 60_000)
            .unwrap();
        let own = "db.shop.dunlin.internal";
        for host in [
            own,
            "0.db.shop.dunlin.internal",
            "tasks.db.shop.dunlin.internal",
        ] {
            assert!(is_accepted(&authority, &signed, host, NOW), "{host}");
        }
        for host in [
            "db",
            "db.shop",
            "web.shop.dunlin.internal",
            "db.blog.dunlin.internal",
        ] {
            assert!(!is_accepted(&authority, &signed, host, NOW), "{host}");
        }
        assert!(!is_accepted(&authority, &signed, own, NOW + 61_000));
        assert!(!is_accepted(&other, &signed, own, NOW));
        for bad in [&[][..], &[4; 64], &[3; 65], &[4; 9_000]] {
            assert!(authority.sign(&service, bad, NOW..NOW + 1).is_err());
        }
    }

    #[test]
    fn a_stolen_authority_cannot_forge_a_public_site() {
        let mut authority = Authority::new("abc", "dunlin.internal").unwrap();
        authority.suffix = "example.org".to_owned();
        let (service, key) = (ServiceKey::new("bank", "www").unwrap(), new_key().unwrap());
        let signed = authority
            .sign(&service, key.public_key_raw(), NOW..NOW + 60_000)
            .unwrap();
        assert!(!is_accepted(
            &authority,
            &signed,
            "www.bank.example.org",
            NOW
        ));
    }
}
