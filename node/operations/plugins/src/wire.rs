//! The messages of a call between nodes, and the limits on what a plugin gets and says.

use std::io;
use std::time::Duration;

use dunlin_base::streams::Stream;
use dunlin_state::model::Plugin;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A thousand services with 8 KiB each, before and after a deploy.
pub(crate) const MAX_REQUEST: usize = 16 << 20;
/// A node for each of the 1,024 slots of a round takes a third of it.
pub(crate) const MAX_ANSWER: usize = 256 << 10;
const MAX_TEXT: usize = 1_000;

/// The plugin's answer, or why there is none.
pub(crate) type Reply = Result<Vec<u8>, String>;

pub(crate) async fn write(stream: &mut Stream, bytes: &[u8]) -> io::Result<()> {
    stream.write_u64(bytes.len() as u64).await?;
    stream.write_all(bytes).await?;
    stream.flush().await
}

pub(crate) async fn read(stream: &mut Stream, limit: usize) -> io::Result<Vec<u8>> {
    let length = usize::try_from(stream.read_u64().await?)
        .ok()
        .filter(|length| *length <= limit);
    let mut bytes = vec![0; length.ok_or_else(|| io::Error::other("the message is too long"))?];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes)
}

pub(crate) async fn write_reply(stream: &mut Stream, reply: Reply) -> io::Result<()> {
    stream.write_u8(reply.is_ok().into()).await?;
    write(stream, &reply.unwrap_or_else(String::into_bytes)).await?;
    stream.shutdown().await
}

pub(crate) async fn read_reply(stream: &mut Stream) -> io::Result<Reply> {
    let (is_answer, bytes) = (
        stream.read_u8().await? == 1,
        read(stream, MAX_ANSWER).await?,
    );
    Ok(if is_answer {
        Ok(bytes)
    } else {
        Err(one_line(&String::from_utf8_lossy(&bytes)))
    })
}

/// Reads a JSON object. An empty answer counts as an empty object.
pub(crate) fn parse<T: DeserializeOwned>(answer: &[u8]) -> Result<T, String> {
    let parsed = match answer.trim_ascii() {
        [] => serde_json::from_slice(b"{}"),
        object @ [b'{', ..] => serde_json::from_slice(object),
        _ => return Err("its answer is not a JSON object".to_owned()),
    };
    parsed.map_err(|error| one_line(&format!("its answer is not valid: {error}")))
}

/// Makes a plugin's text safe for terminals and events.
pub(crate) fn one_line(text: &str) -> String {
    text.trim()
        .chars()
        .take(MAX_TEXT)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

pub(crate) async fn in_time<T>(
    plugin: &Plugin,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let limit = Duration::from_millis(plugin.timeout_ms);
    tokio::time::timeout(limit, work)
        .await
        .unwrap_or_else(|_elapsed| {
            Err(format!(
                "it does not answer within {} s",
                limit.as_secs_f64()
            ))
        })
}

#[cfg(test)]
mod tests {
    use dunlin_api::ReviewAnswer;

    use super::*;

    #[test]
    fn only_a_plain_yes_allows_a_deploy() {
        let deep = format!(r#"{{"allowed":{}"#, "[".repeat(100_000));
        for nonsense in [
            "",
            "{}",
            "true",
            "[true,null,null]",
            r#"{"allowed":"yes"}"#,
            r#"{"allowed":false,"allowed":true}"#,
            &deep,
        ] {
            assert!(
                parse::<ReviewAnswer>(nonsense.as_bytes()).is_err(),
                "{nonsense:.50}"
            );
        }
        assert!(
            parse::<ReviewAnswer>(br#" {"allowed":true,"warnings":null,"more":1}"#)
                .unwrap()
                .allowed
        );
    }
}
