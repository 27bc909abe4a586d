//! Hosts on a member's LAN that belong to no cluster yet.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A host that could join. Only its address and its possession of the ticket's key are proven.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WaitingHost {
    /// The name that the host gives itself.
    pub name: String,
    /// The public key of a ticket that only this host has. Admitting the host makes the ticket valid.
    pub invite: String,
    /// The host's address.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub address: IpAddr,
    /// Whether the host has agreed to join.
    pub consents: bool,
    /// Whether the host sees several clusters, and therefore chooses none.
    pub undecided: bool,
}

impl WaitingHost {
    /// The most that one node lists.
    pub const MAX: usize = 64;

    /// The code that a person compares on both sides: 50 bits of the ticket's key.
    pub fn code_of(invite: &str) -> String {
        format!("{invite:.5}-{:.5}", invite.get(5..).unwrap_or_default())
    }

    pub fn code(&self) -> String {
        Self::code_of(&self.invite)
    }

    pub fn would_join(&self) -> bool {
        self.consents && !self.undecided
    }
}
