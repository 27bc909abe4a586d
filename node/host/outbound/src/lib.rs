//! Connections to servers outside the cluster: the HTTP client, and TCP and TLS for other protocols.

mod error;
mod http;
mod reach;
mod tls;

pub use error::Error;
pub use http::{Client, read};
pub use reach::{AddressFilter, Ceiling, Reach};
pub use reqwest::Body;
pub use tls::{Connection, secure, secure_unverified};
