//! Users, their logins, and tokens.

use serde::{Deserialize, Serialize};

/// A user, a login or a token.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Access {
    /// Tells the logins of one user apart.
    pub id: String,
    /// The name of the user or token.
    pub name: String,
    /// Of a user: `user`, `openid`, `certificate` or `unnamed`. Of a login: `context`, `browser` or `certificate`. Else `token`.
    pub kind: String,
    /// `viewer`, `operator`, `operator:NAMESPACE[,…]` or `admin`.
    pub role: String,
    /// When it was made.
    pub created_at: u64,
    /// The author.
    pub created_by: String,
    /// When it expires.
    pub expires_at: Option<u64>,
    /// The last request that a reachable node has seen.
    pub last_used_at: Option<u64>,
}

/// All people who have access.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct UserList {
    /// Sorted by name.
    pub users: Vec<Access>,
    /// Their logins.
    pub logins: Vec<Access>,
    /// Nodes that did not report their last uses.
    pub unreached: Vec<String>,
}

/// All tokens, also those that have recently expired.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TokenList {
    /// Sorted by name.
    pub tokens: Vec<Access>,
    /// Nodes that did not report their last uses.
    pub unreached: Vec<String>,
}

/// A user's role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct UserRequest {
    /// `viewer`, `operator`, `operator:NAMESPACE[,…]` or `admin`.
    pub role: String,
}

/// Asks for a ticket with which a user logs in.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct UserTicketRequest {
    /// How long it is valid: a day by default, at most 30.
    pub ttl_ms: Option<u64>,
    /// How many logins it allows: 3 by default, at most 20.
    pub uses: Option<u32>,
}

/// Chooses the logins that end.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct LogoutRequest {
    /// The id of one login. Without it, all logins and tickets of the user end.
    pub login: Option<String>,
}

/// Asks for a token.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct TokenRequest {
    /// `viewer`, `operator`, `operator:NAMESPACE[,…]` or `admin`.
    pub role: String,
    /// How long it is valid: 90 days by default, at most 3,650.
    pub ttl_ms: Option<u64>,
}

/// A new token. The cluster cannot show it again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct NewToken {
    /// The secret, for `DUNLIN_TOKEN` or `Authorization: Bearer`.
    pub token: String,
    /// `viewer`, `operator`, `operator:NAMESPACE[,…]` or `admin`.
    pub role: String,
    /// When it expires.
    pub expires_at: u64,
}

/// The addresses at which nodes serve this API.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct ApiHosts {
    /// Such as `tcp://10.0.0.5:7443`; nodes that may change the cluster come first.
    pub hosts: Vec<String>,
}
