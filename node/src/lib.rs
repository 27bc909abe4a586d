//! The daemon: builds, wires, supervises and stops all parts of a node.
//!
//! [`daemon::run`] is the composition root. It alone reads the environment, files and signals. It binds every socket
//! before it starts anything, then hands listeners and stores to the parts. [`dunlin_core::engine::Engine`] makes the
//! decisions, and this crate carries them out.

mod alerts;
pub mod api;
mod backups;
mod carriers;
mod cluster;
mod config;
pub mod daemon;
mod follower;
pub mod handover;
mod history;
mod host;
mod http_proxy;
mod https;
mod identity;
mod post;
mod pulls;
mod registry;
mod seal;
mod shipping;
mod store;
mod streams;
mod tags;
mod vips;

pub use cluster::{ClusterError, ROOT_FILE, cluster_of, read_root, write_root};
pub use config::{DnsChoice, UpConfig};
pub use daemon::{UpError, run};
pub use dunlin_gossip::membership::Profile;
pub use dunlin_runtime::{self as runtime, SecretVault, supervisor};
pub use http_proxy::{AccountBinding, AcmeConfig, HttpProxyConfig, ListenOn};
pub use identity::IdentityError;
pub use vips::VipError;
