//! A minimal SMTP client (RFC 5321) that sends mail to a few recipients through their own server.

use chrono::DateTime;
use data_encoding::BASE64;
use dunlin_api::AlertAddress;
use dunlin_outbound::{Connection, Reach, secure};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufStream};

use super::formats::Letter;
use crate::post::{Undelivered, host_and_port};

/// Maximum length of a reply line. The protocol allows 512 bytes.
const MAX_LINE: u64 = 2_048;

/// Maximum lines in one reply.
const MAX_LINES: usize = 64;

/// Bytes of text in one encoded word of a header, which may have 75 characters (RFC 2047).
const WORD: usize = 45;

struct Session {
    host: String,
    stream: BufStream<Box<dyn Connection>>,
}

pub(super) async fn send(
    reach: &Reach,
    address: &AlertAddress,
    letter: &Letter,
) -> Result<(), Undelivered> {
    let is_secure = address.url.scheme == "smtps";
    let (host, port) = host_and_port(&address.url.host, if is_secure { 465 } else { 587 })?;
    let lost = |error| Undelivered::unreachable(&format!("{host}:{port}"), &error);
    let stream = reach.connect(&host, port).await.map_err(lost)?;
    let is_local = stream.peer_addr().is_ok_and(|peer| peer.ip().is_loopback());
    let stream: Box<dyn Connection> = match is_secure {
        true => secure(&host, Box::new(stream)).await.map_err(lost)?,
        false => Box::new(stream),
    };
    let mut session = Session::new(&host, stream);
    session.answer(220).await?;
    let mut offers = session.greet().await?;
    let mut is_private = is_secure || is_local;
    if !is_secure
        && offers
            .iter()
            .any(|offer| offer.eq_ignore_ascii_case("STARTTLS"))
    {
        session.ask("STARTTLS", 220).await?;
        // Plaintext received before the TLS handshake must be ignored, so the buffer is dropped with the old session.
        let plain = session.stream.into_inner();
        session = Session::new(&host, secure(&host, plain).await.map_err(lost)?);
        offers = session.greet().await?;
        is_private = true;
    }
    if let Some((user, password)) = address.url.login() {
        if !is_private {
            let reason = format!("{host} offers no encryption, so that its password is not sent");
            return Err(Undelivered::permanent(reason));
        }
        session.log_in(&offers, &user, &password).await?;
    }
    let sender = address.sender();
    session.ask(&format!("MAIL FROM:<{sender}>"), 250).await?;
    let recipients = address.recipients();
    for recipient in &recipients {
        session.ask(&format!("RCPT TO:<{recipient}>"), 250).await?;
    }
    session.ask("DATA", 354).await?;
    session
        .ask(&mail(&sender, &recipients, letter), 250)
        .await?;
    // The server has accepted the mail, so its reply to `QUIT` does not matter.
    let _gone = session.ask("QUIT", 221).await;
    Ok(())
}

impl Session {
    fn new(host: &str, stream: Box<dyn Connection>) -> Self {
        Self {
            host: host.to_owned(),
            stream: BufStream::new(stream),
        }
    }

    /// Returns the extensions that the server supports.
    async fn greet(&mut self) -> Result<Vec<String>, Undelivered> {
        self.ask("EHLO dunlin.invalid", 250).await
    }

    async fn log_in(
        &mut self,
        offers: &[String],
        user: &str,
        password: &str,
    ) -> Result<(), Undelivered> {
        let ways = offers
            .iter()
            .find(|offer| offer.to_ascii_uppercase().starts_with("AUTH"));
        let ways = ways
            .map(|ways| ways.to_ascii_uppercase())
            .unwrap_or_default();
        if !ways.contains("PLAIN") && ways.contains("LOGIN") {
            self.ask("AUTH LOGIN", 334).await?;
            self.ask(&BASE64.encode(user.as_bytes()), 334).await?;
            self.ask(&BASE64.encode(password.as_bytes()), 235).await?;
            return Ok(());
        }
        let login = BASE64.encode(format!("\0{user}\0{password}").as_bytes());
        self.ask(&format!("AUTH PLAIN {login}"), 235).await?;
        Ok(())
    }

    async fn ask(&mut self, command: &str, wanted: u16) -> Result<Vec<String>, Undelivered> {
        let written = async {
            self.stream.write_all(command.as_bytes()).await?;
            self.stream.write_all(b"\r\n").await?;
            self.stream.flush().await
        };
        let written: std::io::Result<()> = written.await;
        written.map_err(|error| Undelivered::transient(format!("{}: {error}", self.host)))?;
        self.answer(wanted).await
    }

    /// Reads a reply. Returns the text of its lines if it has the code `wanted`.
    async fn answer(&mut self, wanted: u16) -> Result<Vec<String>, Undelivered> {
        let mut texts = Vec::new();
        while texts.len() < MAX_LINES {
            let mut line = Vec::new();
            let read = (&mut self.stream)
                .take(MAX_LINE)
                .read_until(b'\n', &mut line)
                .await;
            read.map_err(|error| Undelivered::transient(format!("{}: {error}", self.host)))?;
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            let code = line.get(..3).and_then(|code| code.parse::<u16>().ok());
            let Some(code) = code else {
                let reason = format!("{} ends the connection, or does not speak SMTP", self.host);
                return Err(Undelivered::transient(reason));
            };
            texts.push(line.get(4..).unwrap_or_default().to_owned());
            if line.as_bytes().get(3) == Some(&b'-') {
                continue;
            }
            // 251: the recipient is not local, and the server forwards the mail.
            if code == wanted || (wanted == 250 && code == 251) {
                return Ok(texts);
            }
            let reason = format!("{} answers {line}", self.host);
            return Err(match code {
                500.. => Undelivered::permanent(reason),
                _ => Undelivered::transient(reason),
            });
        }
        Err(Undelivered::permanent(format!(
            "{} never ends its answer",
            self.host
        )))
    }
}

/// The mail, including the terminating dot. All text is encoded, so no line of it can begin with a dot or act as a
/// header.
fn mail(sender: &str, recipients: &[String], letter: &Letter) -> String {
    let body = BASE64.encode(letter.text().as_bytes());
    let lines: Vec<&str> = body
        .as_bytes()
        .chunks(76)
        .filter_map(|line| std::str::from_utf8(line).ok())
        .collect();
    let host = sender.rsplit('@').next().unwrap_or("dunlin.invalid");
    format!(
        "From: Dunlin <{sender}>\r\nTo: {}\r\nSubject: {}\r\nDate: {}\r\nMessage-ID: <{}@{host}>\r\n\
         Auto-Submitted: auto-generated\r\nMIME-Version: 1.0\r\nContent-Type: text/plain; charset=utf-8\r\n\
         Content-Transfer-Encoding: base64\r\n\r\n{}\r\n.",
        recipients.join(", "),
        header(&letter.title),
        date(letter.at),
        letter.id,
        lines.join("\r\n"),
    )
}

/// Encodes arbitrary text for a header (RFC 2047).
fn header(text: &str) -> String {
    let mut words = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (word, more) = rest.split_at(rest.floor_char_boundary(WORD));
        words.push(format!("=?utf-8?B?{}?=", BASE64.encode(word.as_bytes())));
        rest = more;
    }
    words.join("\r\n ")
}

/// Formats a time for the `Date` header, in UTC.
fn date(ms: u64) -> String {
    let at = i64::try_from(ms)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    at.unwrap_or_default().to_rfc2822()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_as_mail_has_them() {
        assert_eq!(date(0), "Thu, 1 Jan 1970 00:00:00 +0000");
        assert_eq!(date(1_709_208_000_000), "Thu, 29 Feb 2024 12:00:00 +0000");
        assert_eq!(date(1_798_761_599_000), "Thu, 31 Dec 2026 23:59:59 +0000");
    }

    #[test]
    fn a_subject_stays_one_header_whatever_is_in_it() {
        let subject = header(&"ü\r\nBcc: x@y.z ".repeat(9));
        for line in subject.split("\r\n ") {
            assert!(line.starts_with("=?utf-8?B?") && line.ends_with("?=") && line.len() <= 75);
        }
    }
}
