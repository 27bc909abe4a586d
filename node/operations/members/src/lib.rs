//! The members of a cluster: joining and leaving, roles, tickets, upgrades, maintenance, and the checks of `dunlin doctor`.

pub mod access;
pub mod addresses;
pub mod clones;
pub mod cluster;
mod clustered;
mod departure;
mod incidents;
pub mod join;
pub mod lan;
pub mod leftovers;
pub mod maintenance;
mod migration;
pub mod names;
pub mod node;
pub mod nodes;
mod paths;
pub mod pause;
pub mod private;
mod protection;
pub mod rebalance;
pub mod redeem;
pub mod rejoin;
pub mod release;
pub mod rights;
pub mod roles;
pub mod tickets;
pub mod trust;
pub mod upgrade;

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use dunlin_base::{Answer, Context};
use dunlin_core::hosts::lan::Consent;
use dunlin_ingress::carriers::Carriers;
use dunlin_monitor::Monitor;
use dunlin_trust::{PublicKey, Role};
use tokio_util::sync::CancellationToken;

/// What the host's owner has chosen, and how this daemon was started.
pub struct HostOptions {
    /// Whether the daemon looks for others on its LAN.
    pub lan: bool,
    pub consent: Consent,
    /// The ticket with which this node has joined.
    pub invite: Option<PublicKey>,
    /// Whether its name is only the host's name, which clones share.
    pub may_rename: bool,
    pub publish_ip: IpAddr,
    pub upgrades: upgrade::Mode,
}

#[derive(Clone)]
pub struct Members {
    monitor: Monitor,
    carriers: Arc<Carriers>,
    /// Cancelled when the node has left its cluster and should shut down.
    pub left: CancellationToken,
    /// Cancelled when an admin has removed the node.
    removed: CancellationToken,
    /// Cancelled when the node should start again under another name.
    pub renamed: CancellationToken,
    /// Cancelled when the node should stop for the trial of a new program.
    pub upgrading: CancellationToken,
    host: Arc<HostOptions>,
    search: Arc<lan::SearchState>,
    /// Held while the role of a member is changed.
    roles: Arc<tokio::sync::Mutex<()>>,
    /// Held from the check of a name, a limit or a ticket until the grant is written.
    grants: Arc<tokio::sync::Mutex<()>>,
}

impl Deref for Members {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.monitor
    }
}

impl Members {
    /// Whether this daemon is the new program of an upgrade, and the previous one may return.
    pub fn is_on_trial(&self) -> bool {
        self.host.upgrades == upgrade::Mode::OnTrial
    }

    pub fn new(
        monitor: Monitor,
        carriers: Arc<Carriers>,
        left: CancellationToken,
        removed: CancellationToken,
        host: HostOptions,
    ) -> Self {
        Self {
            renamed: CancellationToken::new(),
            upgrading: CancellationToken::new(),
            host: Arc::new(host),
            search: Arc::default(),
            monitor,
            carriers,
            left,
            removed,
            roles: Arc::default(),
            grants: Arc::default(),
        }
    }

    /// Refuses before slow work begins, if this node could not sign the setting at its end.
    async fn require_admin(&self) -> Answer<()> {
        match self.engine.ask(dunlin_base::nodes::own_role).await? == Role::Admin.to_string() {
            true => Ok(()),
            false => Err(self
                .engine
                .not_allowed("trust/setting".to_owned())
                .await
                .into()),
        }
    }

    /// See [`dunlin_base::operations::resume`].
    pub fn resume(&self) -> futures::future::BoxFuture<'static, ()> {
        dunlin_base::operations::resume::<departure::Departure>(self)
    }

    /// Runs the background tasks until `stop`. A removed node holds no address and takes no upgrade.
    pub async fn run(&self, stop: CancellationToken) {
        let tasks = async {
            tokio::join!(
                self.resume(),
                migration::derive_rights(self),
                lan::run(self),
                clones::run(self),
                names::run(self),
                upgrade::run(self),
                addresses::run(self)
            )
        };
        stop.run_until_cancelled(self.removed.run_until_cancelled(tasks))
            .await;
    }
}
