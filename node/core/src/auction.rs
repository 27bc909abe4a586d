//! Placement by auction, with no master.
//!
//! The [`Auctioneer`] of a service is the live node that ranks first for it. It has no state that other nodes lack, and
//! the next in rank takes over when a slot stays vacant. The auctioneer calls for bids. The [`Bidder`] on each
//! candidate answers with a score for each further replica that it could take, or with all its reasons for refusing,
//! and the best scores win. A bidder reserves the offered capacity until the award or until the offer expires, so
//! capacity is never awarded twice. The winner writes a claim in its own register; the slot counts as pending until
//! other nodes see that claim.
//!
//! Every message names its round, and an answer to a closed round is ignored.

mod abstain;
mod auctioneer;
mod bidder;
mod candidates;
mod choosy;
mod company;
mod delays;
mod evenly;
mod round;
#[cfg(test)]
mod tests;
mod together;
mod turns;
mod vacancies;

pub use crate::wire::auction::{Message, RoundId};
pub(crate) use auctioneer::Auctioneer;
pub(crate) use bidder::Bidder;
pub(crate) use candidates::ASK_ALL;
pub use round::LastRound;

/// Milliseconds that a bidder waits for a revision that a call names and that it has not received yet. A change needs a
/// few hops to propagate, and a refusal would cost another round.
pub const BID_WINDOW_MS: u64 = 300;

/// Milliseconds that a bidder waits for desired state when it has none at all: its node has just joined and may still
/// be starting up.
pub const FIRST_STATE_MS: u64 = 1_500;

/// Milliseconds for which an offer is valid: longer than the slowest round.
pub const OFFER_MS: u64 = 3_000;

/// Milliseconds that the next node in rank waits before it takes over an unfilled vacancy.
pub const TAKEOVER_MS: u64 = 1_500;
