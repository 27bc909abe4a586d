//! The cluster's own certificate authority, for names on a local network.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    NameConstraints, date_time_ymd,
};

use super::bundle::Bundle;

/// The name under which the authority is stored. No host can have this name.
pub(super) const AUTHORITY: &str = "(authority)";

/// The name of the authority for public names, used if the first authority is limited to local names.
pub(super) const WIDE_AUTHORITY: &str = "(authority for all names)";

/// Prefix of the name under which a host's certificate from a cluster authority is stored.
pub(super) const SIGNED: &str = "(internal) ";

pub(super) const BY: &str = "internal";

/// Lifetime of an issued certificate, in seconds. Browsers accept at most 398 days.
const LIFETIME: u64 = 90 * 86_400;

/// Tolerated clock lag of clients, in seconds.
const SLOW: u64 = 86_400;

/// Top-level domains of local networks (RFC 2606, 6762, 8375 and common use). No public authority signs them.
const LOCAL: [&str; 12] = [
    "arpa",
    "corp",
    "example",
    "home",
    "internal",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "private",
    "test",
];

/// Address ranges of local networks (RFC 1918, 3927, 4193, 4291, 6598).
const LOCAL_V4: [([u8; 4], u8); 6] = [
    ([10, 0, 0, 0], 8),
    ([100, 64, 0, 0], 10),
    ([127, 0, 0, 0], 8),
    ([169, 254, 0, 0], 16),
    ([172, 16, 0, 0], 12),
    ([192, 168, 0, 0], 16),
];
const LOCAL_V6: [(u128, u8); 3] = [(1, 128), (0xfc00 << 112, 7), (0xfe80 << 112, 10)];

/// Whether a name belongs to a local network, so that the local authority can sign it.
pub(super) fn is_local(host: &str) -> bool {
    let last = host.rsplit('.').next().unwrap_or_default();
    match host.parse() {
        Ok(IpAddr::V4(address)) => LOCAL_V4.iter().any(|(network, length)| {
            let differs = u32::from(address) ^ u32::from_be_bytes(*network);
            differs.leading_zeros() >= u32::from(*length)
        }),
        Ok(IpAddr::V6(address)) => LOCAL_V6.iter().any(|(network, length)| {
            let differs = u128::from(address) ^ network;
            differs.leading_zeros() >= u32::from(*length)
        }),
        Err(_name) => LOCAL.contains(&last),
    }
}

/// Creates a certificate authority for the cluster; `generation` is the number of its predecessors. A local authority
/// cannot certify public names, even if its key is stolen.
pub(super) fn found(
    cluster: &str,
    (generation, is_local): (u32, bool),
    now: u64,
) -> Result<Bundle, rcgen::Error> {
    let key = KeyPair::generate()?;
    let mut authority = Bundle {
        key: key.serialize_pem(),
        made: now,
        by: BY.to_owned(),
        generation,
        is_local,
        ..Bundle::default()
    };
    authority.chain = of_authority(cluster, &authority).self_signed(&key)?.pem();
    Ok(authority)
}

/// The parameters of the authority's certificate. They are deterministic, so signing does not need to parse that
/// certificate.
fn of_authority(cluster: &str, authority: &Bundle) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&match (authority.generation, authority.is_local) {
        // Stored authorities have these names, so none may change.
        (0, false) => format!("Dunlin cluster {cluster}"),
        (0, true) => format!("Dunlin cluster, local names: {cluster}"),
        (n, false) => format!("Dunlin cluster ({}): {cluster}", n.saturating_add(1)),
        (n, true) => format!(
            "Dunlin cluster, local names ({}): {cluster}",
            n.saturating_add(1)
        ),
    });
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if authority.is_local {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let names = LOCAL.map(|name| GeneralSubtree::DnsName(name.to_owned()));
        let v4 = LOCAL_V4.map(|(network, length)| CidrSubnet::from_v4_prefix(network, length));
        let v6 = LOCAL_V6
            .map(|(network, length)| CidrSubnet::from_v6_prefix(network.to_be_bytes(), length));
        let addresses = v4.into_iter().chain(v6).map(GeneralSubtree::IpAddress);
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: names.into_iter().chain(addresses).collect(),
            excluded_subtrees: Vec::new(),
        });
    }
    // Users install it by hand, so it must outlive their hosts.
    params.not_before = date_time_ymd(2020, 1, 1);
    params.not_after = date_time_ymd(2060, 1, 1);
    params
}

pub(super) fn sign(
    (authority, cluster): (&Bundle, &str),
    host: &str,
    now: u64,
) -> Result<Bundle, rcgen::Error> {
    let signer = KeyPair::from_pem(&authority.key)?;
    let issuer = Issuer::new(of_authority(cluster, authority), signer);
    let key = KeyPair::generate()?;
    let certificate = params(vec![host.to_owned()], host, now)?.signed_by(&key, &issuer)?;
    Ok(Bundle {
        chain: certificate.pem() + &authority.chain,
        key: key.serialize_pem(),
        made: now,
        by: BY.to_owned(),
        ..Bundle::default()
    })
}

/// Whether this authority signed the certificate.
pub(super) fn has_signed(authority: &Bundle, certificate: &Bundle) -> bool {
    certificate.chain.ends_with(&authority.chain)
}

/// A certificate without any host name, for clients that request an unknown host.
pub(super) fn fallback(now: u64) -> Result<Bundle, rcgen::Error> {
    let key = KeyPair::generate()?;
    let certificate = params(Vec::new(), "no such host", now)?.self_signed(&key)?;
    Ok(Bundle {
        chain: certificate.pem(),
        key: key.serialize_pem(),
        made: now,
        by: "nobody".to_owned(),
        ..Bundle::default()
    })
}

fn params(names: Vec<String>, common: &str, now: u64) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name = name(common);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let at = |seconds| date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    // Strict clients, such as Python 3.13 and later, reject a certificate without this extension (RFC 5280, 4.2.1.1).
    params.use_authority_key_identifier_extension = true;
    params.not_before = at(now.saturating_sub(SLOW));
    params.not_after = at(now + LIFETIME);
    Ok(params)
}

fn name(common: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    // A common name has at most 64 characters (RFC 5280). Host names go in the subject alternative name.
    name.push(
        DnType::CommonName,
        common.chars().take(64).collect::<String>(),
    );
    name
}

#[cfg(test)]
mod tests {
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
    use rustls::{RootCertStore, crypto::aws_lc_rs};

    use super::*;

    const NOW: u64 = 1_800_000_000;

    /// Whether a client that trusts `authority` accepts a certificate for `host`.
    fn is_taken(authority: &Bundle, bundle: &Bundle, host: &str) -> bool {
        let provider = std::sync::Arc::new(aws_lc_rs::default_provider());
        let mut roots = RootCertStore::empty();
        let root = CertificateDer::from_pem_slice(authority.chain.as_bytes()).unwrap();
        roots.add(root).unwrap();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let chain = bundle.ready(&provider).unwrap().key.cert.clone();
        let name = ServerName::try_from(host.to_owned()).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(NOW));
        let verifier = verifier.build().unwrap();
        let checked = verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], now);
        checked.is_ok()
    }

    #[test]
    fn trust_in_the_authority_covers_its_hosts_and_no_other_name() {
        let provider = aws_lc_rs::default_provider();
        for kind in [(0, false), (0, true), (3, true)] {
            let authority = found("nest", kind, NOW).unwrap();
            let signed = sign((&authority, "nest"), "shop.lan", NOW).unwrap();
            let ready = signed.ready(&provider).unwrap();
            assert!(ready.until > NOW + 80 * 86_400 && ready.renew() < ready.until);
            assert!(is_taken(&authority, &signed, "shop.lan"));
            assert!(!is_taken(&authority, &signed, "other.lan"));
            assert!(!is_taken(&authority, &fallback(NOW).unwrap(), "shop.lan"));
            let wild = sign((&authority, "nest"), "*.b.lan", NOW).unwrap();
            assert!(is_taken(&authority, &wild, "x.b.lan"));
            let address = sign((&authority, "nest"), "192.168.7.1", NOW).unwrap();
            assert!(is_taken(&authority, &address, "192.168.7.1"));
            assert!(has_signed(&authority, &wild));
            assert!(!has_signed(&found("nest", kind, NOW).unwrap(), &wild));
            // Look for the DER encoding of the authority key identifier extension.
            let names_key = |bundle: &Bundle| {
                let leaf = CertificateDer::from_pem_slice(bundle.chain.as_bytes()).unwrap();
                leaf.windows(5)
                    .any(|bytes| bytes == [6, 3, 0x55, 0x1d, 0x23])
            };
            assert!(names_key(&signed) && !names_key(&authority));
        }
    }

    // docs/operate/security.md: keys of certificates
    #[test]
    fn the_key_of_a_local_authority_cannot_forge_a_public_site() {
        let [wide, local] = [false, true].map(|kind| found("nest", (0, kind), NOW).unwrap());
        for host in ["bank.example.org", "nas", "1.1.1.1"] {
            assert!(!is_local(host), "{host}");
            let by = |authority: &Bundle| {
                let signed = sign((authority, "nest"), host, NOW).unwrap();
                is_taken(authority, &signed, host)
            };
            assert!(by(&wide) && !by(&local), "{host}");
        }
        for host in ["a.lan", "*.home.arpa", "172.31.0.9", "fd00::1", "::1"] {
            assert!(is_local(host), "{host}");
        }
    }
}
