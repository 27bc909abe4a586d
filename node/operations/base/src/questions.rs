//! Requests between nodes that have one short answer.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use dunlin_state::model::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use thiserror::Error;

use crate::streams::Streams;

/// Any member may ask each of these. They only read, or carry a user's own proof.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    Log,
    /// Logs of replicas that are gone.
    KeptLogs,
    Usage,
    Events,
    /// Resource usage since a given time.
    Past,
    /// The host's current resource usage.
    InUse,
    /// The role with which the node signs changes.
    Role,
    /// Has an admin node begin or end a login.
    Login,
    /// Has an admin node exchange the code of an OpenID provider for a session.
    OpenId,
    /// When this node last saw each login and token.
    LastUse,
    /// The services in which a user has run commands there.
    Commands,
    /// The address of `--api-listen`.
    ApiAddress,
    /// Whether the node could hold a floating address.
    FloatingAddress,
    /// Has the node poll a git repository now.
    PollRepository,
    /// How the node's calls of a plugin have gone.
    PluginCalls,
    /// The id of the node's record of a repository's deploys.
    RepositoryState,
    /// Which of these services do not run under these rules there.
    Rules,
}

#[derive(Debug, Error)]
pub enum PeerError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(String),
}

impl From<PeerError> for String {
    fn from(error: PeerError) -> Self {
        error.to_string()
    }
}

impl Question {
    fn encode(self, query: &impl Serialize) -> Bytes {
        match json!(query) {
            Value::Null => crate::events::line(&self),
            query => {
                crate::events::line(&json!({ json!(self).as_str().unwrap_or_default(): query }))
            }
        }
    }

    /// Splits a request into its question and its query.
    pub fn decode(request: &[u8]) -> serde_json::Result<(Self, Value)> {
        let (name, query) = match serde_json::from_slice(request)? {
            Value::Object(fields) => {
                let (name, query) = fields.into_iter().next().unwrap_or_default();
                (name.into(), query)
            }
            name => (name, Value::Null),
        };
        Ok((serde_json::from_value(name)?, query))
    }
}

impl Streams {
    pub async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        address: Option<SocketAddr>,
        question: Question,
        query: &impl Serialize,
        limit: Duration,
    ) -> Result<T, PeerError> {
        let unknown = || PeerError::Unreachable("its address is not known".to_owned());
        let asked = self.opener.ask(
            node,
            address.ok_or_else(unknown)?,
            question.encode(query),
            limit,
        );
        let answer = asked
            .await
            .map_err(|error| PeerError::Unreachable(error.to_string()))?;
        serde_json::from_slice(&answer)
            .unwrap_or_else(|error| Err(format!("its answer is not understood: {error}")))
            .map_err(PeerError::Refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_keep_their_released_encoding() {
        for (question, query, text) in [
            (Question::InUse, Value::Null, "\"in_use\"\n"),
            (
                Question::KeptLogs,
                json!({ "since": u64::MAX }),
                "{\"kept_logs\":{\"since\":18446744073709551615}}\n",
            ),
        ] {
            assert_eq!(question.encode(&query), text);
            assert_eq!(
                Question::decode(text.as_bytes()).unwrap(),
                (question, query)
            );
        }
        for unknown in ["{}", "3", "\"future\"", ""] {
            assert!(Question::decode(unknown.as_bytes()).is_err());
        }
    }
}
