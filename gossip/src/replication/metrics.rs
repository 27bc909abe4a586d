//! Counters of the replication state machine.

/// Totals since this process started, and two current queue depths.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Metrics {
    pub proposals_accepted: u64,
    /// Proposals refused by validation.
    pub proposals_refused: u64,
    /// Proposals refused because too many waited.
    pub proposals_busy: u64,
    /// Proposals that wait for the disk, now.
    pub proposals_waiting: usize,
    /// Changes that wait for earlier ones to arrive, now.
    pub changes_waiting: usize,
    pub disk_refusals: u64,
    /// Changes accepted from other nodes.
    pub changes_taken: u64,
    /// Pushed changes that this node already had.
    pub changes_repeated: u64,
    /// Registers accepted from other nodes.
    pub registers_taken: u64,
    /// Registers received that were not newer.
    pub registers_repeated: u64,
    pub messages_received: u64,
    /// Pushes sent (changes and registers).
    pub pushes_sent: u64,
    /// Anti-entropy messages sent, without whole documents.
    pub anti_entropy_sent: u64,
    pub syncs_opened: u64,
    pub documents_sent: u64,
    pub documents_adopted: u64,
    pub compactions: u64,
    /// Messages from peers that were malformed or exceeded a limit.
    pub misbehaviour: u64,
}
