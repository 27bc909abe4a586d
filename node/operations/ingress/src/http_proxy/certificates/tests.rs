//! Tests of the certificates that a single node presents.

use dunlin_base::events::EventLog;
use dunlin_state::model::{HttpRoute, NodeId};
use dunlin_state::route::ServiceRoute;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::*;

fn table(host: &str, certificate: &str) -> RouteTable {
    let mut route = ServiceRoute::default();
    route.traffic.http = vec![HttpRoute {
        host: host.to_owned(),
        certificate: certificate.to_owned(),
        ..HttpRoute::default()
    }];
    let mut table = RouteTable::default();
    table.services.insert("web".parse().unwrap(), route);
    table
}

impl Members for Membership {
    fn membership(&self) -> Membership {
        self.clone()
    }
}

fn open(dir: &std::path::Path, table: RouteTable) -> Arc<Certificates> {
    open_with(dir, table, &[])
}

fn open_with(dir: &std::path::Path, table: RouteTable, others: &[NodeId]) -> Arc<Certificates> {
    let own = SecretKey::from_seed([7; 32]);
    let members = Membership {
        admins: others
            .iter()
            .copied()
            .chain([NodeId::from_bytes(own.public().0)])
            .collect(),
        ..Membership::default()
    };
    let (_, routes) = watch::channel(Arc::new(table));
    let setup = Setup {
        vault: SecretVault::in_memory(SecretKey::from_seed([7; 32])),
        own,
        dir: dir.to_owned(),
        cluster: "nest".to_owned(),
        acme: None,
        routes,
        acme_dns: None,
    };
    let certificates = Certificates::open(setup).unwrap();
    certificates.ask_about_members(Arc::new(members));
    certificates
}

/// Whether a browser that trusts the cluster's authority accepts this node's certificate for a host.
async fn is_trusted(certificates: &Arc<Certificates>, host: &str) -> bool {
    let authority = certificates.authority().unwrap();
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(authority.as_bytes()).unwrap();
    roots.add(root).unwrap();
    let config = ClientConfig::builder_with_provider(provider());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let mut config = config.with_root_certificates(roots).with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap());
    let (client, accepted) = tokio::join!(client, listener.accept());
    let name = ServerName::try_from(host.to_owned()).unwrap();
    let connecting = TlsConnector::from(Arc::new(config)).connect(name, client.unwrap());
    let accepting = certificates.accept(accepted.unwrap().0, None);
    let (connected, accepted) = tokio::join!(connecting, accepting);
    let is_http_2 =
        |stream: &TlsStream<TcpStream>| stream.get_ref().1.alpn_protocol() == Some(b"h2");
    connected.is_ok() && accepted.as_ref().is_some_and(is_http_2)
}

#[tokio::test]
async fn a_node_alone_vouches_for_its_hosts_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut authority = None;
    for _start in 0..2 {
        let certificates = open(dir.path(), table("shop.lan", "internal"));
        certificates.set_ports(Some(443), true);
        let stop = CancellationToken::new();
        let manager = CertificateManager {
            certificates: Arc::clone(&certificates),
            events: EventLog::in_memory(),
        };
        let running = tokio::spawn(manager.run(stop.clone()));
        while certificates.shown("shop.lan").is_none() {
            tokio::task::yield_now().await;
        }
        assert!(is_trusted(&certificates, "shop.lan").await);
        assert!(!is_trusted(&certificates, "other.lan").await);
        assert_eq!(Tls::port(&*certificates, "shop.lan"), Some(443));
        let known = authority.get_or_insert(certificates.authority());
        assert_eq!(
            *known,
            certificates.authority(),
            "devices trust it for years"
        );
        stop.cancel();
        running.await.unwrap();
    }
}

// docs/operate/security.md: keys of certificates
#[tokio::test]
async fn only_admins_nodes_get_the_key_of_the_authority() {
    let dir = tempfile::tempdir().unwrap();
    let [admin, worker] = [1, 2].map(|n| NodeId::from_bytes([n; 32]));
    let certificates = open_with(dir.path(), table("shop.lan", "internal"), &[admin]);
    let stop = CancellationToken::new();
    let manager = CertificateManager {
        certificates: Arc::clone(&certificates),
        events: EventLog::in_memory(),
    };
    let running = tokio::spawn(manager.run(stop.clone()));
    while certificates.shown("shop.lan").is_none() {
        tokio::task::yield_now().await;
    }
    let given = async |asker| {
        let (served, mut asking) = tokio::io::duplex(1 << 16);
        let asked =
            dunlin_base::streams::CertificateRequest::Certificate(authority::AUTHORITY.to_owned());
        serve(&certificates, (Box::new(served), asker), asked).await;
        let mut text = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut asking, &mut text)
            .await
            .unwrap();
        serde_json::from_slice::<peers::Reply>(&text).unwrap()
    };
    for (asker, has_key) in [(Some(admin), true), (Some(worker), false), (None, false)] {
        let bundle = given(asker).await.bundle.unwrap();
        assert_eq!(!bundle.key.is_empty(), has_key, "{asker:?}");
        assert_eq!(Some(bundle.chain), certificates.authority());
    }
    // Other nodes get signed certificates, and only for the cluster's hosts.
    let signed = certificates.signed_for("shop.lan").bundle.unwrap();
    assert!(authority::has_signed(
        &given(None).await.bundle.unwrap(),
        &signed
    ));
    assert_eq!(certificates.signed_for("bank.example.org").bundle, None);
    assert!(certificates.has_key_of_authority(admin) && !certificates.has_key_of_authority(worker));
    stop.cancel();
    running.await.unwrap();
}

#[tokio::test]
async fn clients_stay_with_http_where_most_would_be_warned_of_the_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let certificates = open(dir.path(), table("shop.lan", ""));
    certificates.set_ports(Some(443), true);
    let stop = CancellationToken::new();
    let manager = CertificateManager {
        certificates: Arc::clone(&certificates),
        events: EventLog::in_memory(),
    };
    let running = tokio::spawn(manager.run(stop.clone()));
    while certificates.shown("shop.lan").is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(Tls::port(&*certificates, "shop.lan"), None);
    assert!(is_trusted(&certificates, "shop.lan").await);
    stop.cancel();
    running.await.unwrap();
}

/// The authority uses a special ALPN protocol and expects the proof in a certificate.
#[tokio::test]
async fn a_name_is_proven_by_tls() {
    let dir = tempfile::tempdir().unwrap();
    let certificates = open(dir.path(), table("shop.example.org", ""));
    let digest = data_encoding::BASE64URL_NOPAD.encode(&[7; 32]);
    let key = alpn::key("shop.example.org");
    certificates.with_state(|state| state.challenges.insert(key, digest));
    for (host, is_proven) in [("shop.example.org", true), ("other.example.org", false)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap());
        let (client, accepted) = tokio::join!(client, listener.accept());
        let config = ClientConfig::builder_with_provider(provider());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let seen = Arc::new(Seen::default());
        let config = config.dangerous();
        let config = config.with_custom_certificate_verifier(Arc::clone(&seen) as _);
        let mut config = config.with_no_client_auth();
        config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
        let name = ServerName::try_from(host).unwrap();
        let connecting = TlsConnector::from(Arc::new(config)).connect(name, client.unwrap());
        let accepting = certificates.accept(accepted.unwrap().0, None);
        let (connected, served) = tokio::join!(connecting, accepting);
        assert!(served.is_none(), "it is there for the proof alone");
        assert_eq!(connected.is_ok(), is_proven, "{host}");
        let shown = seen.0.lock().unwrap().take();
        let has_proof = shown.is_some_and(|der| der.windows(32).any(|part| part == [7; 32]));
        assert_eq!(has_proof, is_proven);
    }
}

#[tokio::test]
async fn a_staging_certificate_is_a_fault_whose_next_step_fits_the_last_order() {
    let (dir, host) = (tempfile::tempdir().unwrap(), "shop.example.org");
    let certificates = open(dir.path(), table(host, ""));
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    params
        .distinguished_name
        .push(rcgen::DnType::OrganizationName, "(STAGING) Let's Encrypt");
    let text = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
    certificates
        .with_state(|state| state.put(host.to_owned(), bundle::Bundle::of_text(&text, acme::BY)));
    let needs = Arc::new(wanted::needs(&table(host, "")));
    certificates.follow(&needs);
    certificates.show(&needs);
    let route = HttpRoute {
        host: host.to_owned(),
        ..HttpRoute::default()
    };
    for (reason, step) in [
        (None, "production authority"),
        (Some("cannot be reached"), "can connect"),
        (Some("urn:ietf:params:acme:error:rateLimited"), "wait until"),
        (Some("urn:ietf:params:acme:error:connection"), "point shop"),
    ] {
        certificates.with_state(|state| {
            state.troubles.entry(host.to_owned()).or_default().reason = reason.map(str::to_owned)
        });
        let fault = certificates.fault(&route).unwrap();
        assert!(
            !fault.is_valid && fault.text.contains("staging") && fault.next.contains(step),
            "{fault:?}"
        );
    }
}

/// A verifier that accepts any certificate and records it.
#[derive(Debug, Default)]
struct Seen(std::sync::Mutex<Option<Vec<u8>>>);

impl ServerCertVerifier for Seen {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _chain: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        *self.0.lock().unwrap() = Some(shown.to_vec());
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _shown: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _shown: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
