//! The daemon: builds, wires, supervises and stops all parts of a node.
//!
//! [`daemon::run`] is the composition root. It alone reads the environment, files and signals. It binds every socket
//! before it starts anything, then hands listeners and stores to the parts. [`dunlin_core::engine::Engine`] makes the
//! decisions, and this crate carries them out.

mod config;
pub mod daemon;
mod seal;
mod store;

pub use config::{DnsChoice, UpConfig};
pub use daemon::{End, OpenConnections, UpError, run};
pub use dunlin_base::host::data_disk;
pub use dunlin_base::identity::IdentityError;
pub use dunlin_core::hosts::lan::Consent;
pub use dunlin_data::QUIET_CHECKS;
pub use dunlin_gossip::membership::Profile;
pub use dunlin_ingress::handover;
pub use dunlin_ingress::http_proxy::{AccountBinding, AcmeConfig, HttpProxyConfig, ListenOn};
pub use dunlin_ingress::vips::VipError;
pub use dunlin_members::cluster::{ClusterError, ROOT_FILE, cluster_of, read_root, write_root};
pub use dunlin_members::upgrade;
pub use dunlin_runtime::{self as runtime, SecretVault, supervisor};
pub use dunlin_services::projects::planner;
