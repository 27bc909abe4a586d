//! Checks whether a registry accepts a login.
//!
//! The engine makes the request, because it knows which registries it trusts. Its API library lacks this one request.

use std::io;
use std::time::Duration;

use dunlin_state::model::RegistryLogin;
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};

use super::super::Engine;
use super::registry::server;

/// Timeout for the registry's response.
const PATIENCE: Duration = Duration::from_secs(15);
/// Maximum number of bytes read from the response, which is a sentence or two.
const MAX_ANSWER: u64 = 64 * 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Opens,
    Refused(String),
    /// The registry could not be asked, for this reason.
    Unknown(String),
}

#[derive(Deserialize)]
struct Words {
    message: String,
}

pub(super) async fn check(engine: &Engine, registry: &str, login: &RegistryLogin) -> Verdict {
    match tokio::time::timeout(PATIENCE, ask(engine, registry, login)).await {
        Ok(Ok((200..=299, _))) => Verdict::Opens,
        Ok(Ok((status, body))) => judge(status, &body),
        Ok(Err(error)) => Verdict::Unknown(error.to_string()),
        Err(_elapsed) => Verdict::Unknown(format!("{registry} does not answer")),
    }
}

fn judge(status: u16, body: &[u8]) -> Verdict {
    let words = serde_json::from_slice(body);
    let words = words.map_or_else(|_| format!("status {status}"), |w: Words| w.message);
    let words: String = words.trim().chars().take(300).collect();
    let plain = words.to_ascii_lowercase();
    let refusals = ["unauthorized", "incorrect", "denied"];
    match status == 401 || refusals.iter().any(|word| plain.contains(word)) {
        true => Verdict::Refused(words),
        false => Verdict::Unknown(words),
    }
}

async fn ask(engine: &Engine, registry: &str, login: &RegistryLogin) -> io::Result<(u16, Vec<u8>)> {
    let body = serde_json::json!({
        "username": login.username,
        "password": login.password,
        "identitytoken": login.identity_token,
        "serveraddress": server(registry),
    });
    let body = body.to_string();
    // Use HTTP/1.0, so that the response ends when the connection closes.
    let head = format!(
        "POST /auth HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let request = [head, body].concat();
    let place = engine.place.as_str();
    let tcp = place
        .strip_prefix("tcp://")
        .or_else(|| place.strip_prefix("http://"));
    match tcp {
        Some(address) => exchange(TcpStream::connect(address).await?, &request).await,
        None => {
            let path = place.strip_prefix("unix://").unwrap_or(place);
            exchange(UnixStream::connect(path).await?, &request).await
        }
    }
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    request: &str,
) -> io::Result<(u16, Vec<u8>)> {
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER).read_to_end(&mut answer).await?;
    read(&answer).ok_or_else(|| io::Error::other("the container engine's answer cannot be read"))
}

/// Parses an HTTP response into status and body.
fn read(answer: &[u8]) -> Option<(u16, Vec<u8>)> {
    let end = answer.windows(4).position(|w| w == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&answer[..end]).ok()?;
    let status = head.split_ascii_whitespace().nth(1)?.parse().ok()?;
    Some((status, answer[end + 4..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_and_judged() {
        let answer = b"HTTP/1.0 500 Internal Server Error\r\nA: b\r\n\r\n{\"message\":\"login attempt failed with status: 401 Unauthorized\"}";
        let (status, body) = read(answer).unwrap();
        assert_eq!(status, 500);
        assert!(matches!(judge(status, &body), Verdict::Refused(words) if words.contains("401")));
        let down = br#"{"message":"dial tcp 10.0.0.1:5000: connect: connection refused"}"#;
        assert!(matches!(judge(500, down), Verdict::Unknown(_)));
        assert_eq!(read(b"rubbish"), None);
        assert_eq!(read(b"HTTP/1.0 \r\n\r\n"), None);
    }
}
