//! What a receiver says about its copy.

use dunlin_state::model::previous_release::CopyAbilities;
use dunlin_storage::transfer::CopyState;
use serde::{Deserialize, Serialize};

/// The state of a copy, sent at the end of its listing.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Listed {
    #[serde(flatten)]
    pub(super) state: CopyState,
    #[serde(flatten, skip_deserializing)]
    pub(super) abilities: CopyAbilities,
    /// The generation that the node gave to the requester, if the copy is that data and has not changed since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) as_given: Option<u64>,
}

#[cfg(test)]
mod tests {
    use dunlin_state::model::NodeId;
    use serde_json::json;

    use super::*;

    #[test]
    fn a_listing_names_the_abilities_and_does_not_need_them() {
        let sent = json!({
            "mark": "m", "at": 7, "generation": 2, "from": NodeId::from_bytes([1; 32]), "as_given": 1,
        });
        let mut expected = sent.clone();
        for ability in ["renames", "is_exact", "confirms"] {
            expected[ability] = json!(true);
        }
        for text in [sent, expected.clone()] {
            let listed: Listed = serde_json::from_value(text).unwrap();
            assert_eq!(json!(listed), expected);
        }
    }
}
