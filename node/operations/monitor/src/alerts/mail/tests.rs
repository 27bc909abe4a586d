use std::sync::Arc;

use dunlin_outbound::Connection;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;

use super::*;

async fn self_signed(stream: Box<dyn Connection>) -> Option<Box<dyn Connection>> {
    let own = rcgen::generate_simple_self_signed(["relay".to_owned()]).unwrap();
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let key = own.signing_key.serialize_der().try_into().unwrap();
    let config = config
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key);
    let accepted = TlsAcceptor::from(Arc::new(config.unwrap())).accept(stream);
    Some(Box::new(accepted.await.ok()?))
}

/// Returns the lines that a relay has received, or `None` if the client refused its certificate.
async fn relay(listener: TcpListener, mut is_encrypted: bool) -> Option<String> {
    let mut stream: Box<dyn Connection> = Box::new(listener.accept().await.unwrap().0);
    if is_encrypted {
        stream = self_signed(stream).await?;
    }
    stream.write_all(b"220 relay\r\n").await.unwrap();
    let (mut stream, mut heard) = (BufReader::new(stream), String::new());
    loop {
        let mut line = String::new();
        assert_ne!(stream.read_line(&mut line).await.unwrap(), 0, "{heard}");
        heard.push_str(&line);
        let answer = match line.split_whitespace().next().unwrap_or_default() {
            "EHLO" if is_encrypted => "250-relay\r\n250 AUTH PLAIN\r\n",
            "EHLO" => "250-relay\r\n250 STARTTLS\r\n",
            "STARTTLS" => "220 go on\r\n554 injected\r\n",
            "AUTH" => "235 fine\r\n",
            "RCPT" if line.contains("gone@") => "550 no such mailbox\r\n",
            "RCPT" if line.contains("grey@") => "451 try later\r\n",
            "MAIL" | "RCPT" | "." => "250 fine\r\n",
            "DATA" => "354 go on\r\n",
            "QUIT" => return Some(heard),
            _ => "",
        };
        stream.write_all(answer.as_bytes()).await.unwrap();
        if line == "STARTTLS\r\n" {
            stream = BufReader::new(self_signed(stream.into_inner()).await?);
            is_encrypted = true;
        }
    }
}

async fn deliver(server: &str, query: &str) -> (Result<(), Undelivered>, Option<String>) {
    deliver_to(server, query, Vec::new()).await
}

async fn deliver_to(
    server: &str,
    query: &str,
    only: Vec<String>,
) -> (Result<(), Undelivered>, Option<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let address = format!("{server}:{port}/?{query}").parse().unwrap();
    let mut letter = Letter::test("c", 0);
    letter.only = only;
    let relay = relay(listener, server.starts_with("smtps"));
    tokio::join!(send(&Reach::Loopback, &address, &letter), relay)
}

#[tokio::test]
async fn a_relay_may_have_its_own_certificate_only_on_this_host_or_if_the_address_says_so() {
    // The resolver takes `LOCALHOST` for loopback, but it counts as any other name.
    for (server, option, arrives) in [
        ("smtp://u:p@127.0.0.1", "", true),
        ("smtps://u:p@127.0.0.1", "", true),
        ("smtp://u:p@LOCALHOST", "", false),
        ("smtp://u:p@LOCALHOST", "&tls=unverified", true),
    ] {
        let (sent, heard) = deliver(server, &format!("to=a@b.test&helo=c.test{option}")).await;
        assert_eq!(
            (sent.is_ok(), heard.is_some()),
            (arrives, arrives),
            "{server}: {sent:?}"
        );
        assert!(heard.is_none_or(|heard| heard.contains("EHLO c.test\r\nAUTH PLAIN")));
        if let Err(refusal) = sent {
            assert!(refusal.reason.contains("certificate"), "{refusal:?}");
        }
    }
}

#[tokio::test]
async fn a_closed_mailbox_is_reported_and_the_others_get_the_mail_once() {
    for (to, arrives) in [("gone@b.test,a@b.test", true), ("gone@b.test", false)] {
        let (sent, heard) = deliver("smtp://127.0.0.1", &format!("to={to}")).await;
        let (fault, heard) = (sent.unwrap_err(), heard.unwrap());
        assert!(
            fault.permanent && fault.reason.contains("gone@b.test"),
            "{fault:?}"
        );
        assert_eq!(
            (fault.partial, heard.contains("Subject: Dunlin")),
            (arrives, arrives)
        );
        assert!(!heard.contains(".invalid"), "{heard}");
    }
}

#[tokio::test]
async fn every_to_counts_and_only_a_deferred_recipient_is_tried_again() {
    let (server, query) = (
        "smtp://127.0.0.1",
        "to=a@b.test&to=grey@b.test&to=gone@b.test",
    );
    let (sent, heard) = deliver(server, query).await;
    let fault = sent.unwrap_err();
    assert_eq!(
        (fault.partial, heard.unwrap().matches("RCPT").count()),
        (true, 3)
    );
    assert_eq!(fault.deferred, ["grey@b.test"]);
    let (sent, heard) = deliver_to(server, query, fault.deferred).await;
    assert_eq!(
        (
            sent.unwrap_err().permanent,
            heard.unwrap().matches("RCPT").count()
        ),
        (false, 1)
    );
}
