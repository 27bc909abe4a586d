//! The part of a service that gets an update first, and the services and nodes for which that matters most.

use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize};

use super::route::METERED_LABEL;
use super::{Constraint, NetworkMode, RuntimeKind, ServiceSpec};

/// The replicas to which an update is limited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(untagged)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub enum Canary {
    /// This many slots, the lowest-numbered.
    Slots(u32),
    /// The replicas on the nodes that meet this constraint.
    Nodes(String),
}

impl Canary {
    /// Groups of nodes in one rollout, and the bytes of each. They share a register with a specification.
    pub const MAX_GROUPS: usize = 12;
    const MAX_BYTES: usize = 200;

    /// Reads a group of nodes.
    pub fn group(text: &str) -> Result<Constraint, String> {
        if text.len() > Self::MAX_BYTES {
            return Err(format!(
                "a group is written in at most {} bytes; give its nodes a label",
                Self::MAX_BYTES
            ));
        }
        let read = text
            .parse::<Constraint>()
            .ok()
            .filter(|group| Constraint::is_known_key(group.key()));
        read.ok_or_else(|| format!("{text:?} is not a constraint such as 'node.labels.ring==1'"))
    }
}

impl FromStr for Canary {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(slots) => Ok(Self::Slots(slots)),
            Err(_) => Self::group(text).map(|_| Self::Nodes(text.to_owned())),
        }
    }
}

impl<'de> Deserialize<'de> for Canary {
    /// A query string has its numbers as text.
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let read = match serde_json::Value::deserialize(from)? {
            serde_json::Value::String(text) => text.parse(),
            other => other.to_string().parse(),
        };
        read.map_err(serde::de::Error::custom)
    }
}

/// Whether a node with these labels is expected to be away often.
pub fn roams<'a>(label: impl Fn(&str) -> Option<&'a String>) -> bool {
    label("roaming")
        .or_else(|| label(METERED_LABEL))
        .is_some_and(|value| value == "true")
}

impl ServiceSpec {
    /// Whether a replica could break its host's link.
    pub fn touches_network(&self) -> bool {
        self.runtime == RuntimeKind::Process
            || self.image.is_empty()
            || self.container.as_ref().is_some_and(|options| {
                options.privileged || options.network_mode == Some(NetworkMode::Host)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_canary_is_a_number_or_a_constraint() {
        let read = |json| serde_json::from_str::<Canary>(json).ok();
        assert_eq!(
            [read("2"), read(r#""2""#)],
            [const { Some(Canary::Slots(2)) }; 2]
        );
        assert_eq!(
            read(r#""node.hostname==a""#),
            Some(Canary::Nodes("node.hostname==a".into()))
        );
        for bad in ["-1", "1.5", "[]", r#""ring==1""#, r#""""#] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
