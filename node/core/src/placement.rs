//! Decides whether a node may take a replica of a service, and scores how well it fits.
//!
//! [`judge`] is a pure function of a specification and a [`NodeView`]. Hard conditions decide *whether*. All failed
//! conditions are reported, not only the first, so that the user can fix them in one go. Soft conditions decide *how
//! well*, as one integer, so that every machine computes the same order. The same function answers calls for bids on a
//! node and `explain` for all nodes.

pub(crate) mod devices;
mod facts;
mod judge;
mod meter;
mod reason;
mod score;
mod shares;
mod spread;
#[cfg(test)]
mod tests;
pub(crate) mod together;
mod view;

pub use crate::cluster::volumes::{DataNode, Elsewhere, Spare};
pub(crate) use judge::reserves_anything;
pub use judge::{Verdict, judge, marginal_scores, matches_constraints, meets, resolve_runtime};
pub(crate) use meter::Meter;
pub use meter::Sample;
pub use reason::Reason;
pub(crate) use score::{fullness, fullness_with, preference_scores};
pub(crate) use shares::{Shares, amounts_of, capacity_of, job_of};
pub(crate) use spread::Domains;
pub use view::NodeView;
