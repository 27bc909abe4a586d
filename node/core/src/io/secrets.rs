//! Requests to the key store and its answers, and the certificates that the daemon has for services.

use std::collections::BTreeMap;

use dunlin_state::model::{Problem, ServiceKey};
pub use dunlin_workloads::secrets::{Answer, Order};

/// What the daemon has for a service.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdentityState {
    /// Changes with the content of the files; `None` without a certificate.
    pub version: Option<[u8; 32]>,
    /// Why the last request for a certificate failed.
    pub failure: Option<String>,
    pub problem: Option<Problem>,
}

pub type IdentityStates = BTreeMap<ServiceKey, IdentityState>;
