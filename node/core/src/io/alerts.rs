//! The alerts that the engine gives to the daemon for delivery.

use dunlin_state::model::ItemKey;

/// A message to a receiver, for the shell to deliver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Echoed in the shell's response.
    pub id: u64,
    /// The secret that holds the receiver's address.
    pub receiver: ItemKey,
    pub alerts: Vec<Alert>,
}

/// One alert in a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    /// The same on every node, and in the message that reports the resolution.
    pub id: String,
    /// `RULE/SUBJECT`.
    pub name: String,
    pub text: String,
    pub solved: bool,
}
