//! `dunlin dns`: queries a node's DNS server, and configures the host to use it.

mod install;
mod query;

use clap::{Args, Subcommand};
use dunlin_api::{DnsStatus, Exit};

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin dns`.
#[derive(Debug, Args)]
pub struct DnsArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub action: DnsAction,
}

/// Subcommands for DNS.
#[derive(Debug, Subcommand)]
pub enum DnsAction {
    /// Look up a name at this node's DNS server, as a replica would
    Query(query::QueryArgs),
    /// Let programs on this host resolve the cluster's names: through systemd-resolved if it runs, else through
    /// /etc/resolv.conf
    Install(install::InstallArgs),
    /// Undo `dunlin dns install`
    Uninstall(install::InstallArgs),
}

pub async fn run(args: &DnsArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.action {
        DnsAction::Query(args) => query::run(args, context).await,
        DnsAction::Install(args) => install::install(args, context).await,
        DnsAction::Uninstall(args) => install::uninstall(args, context),
    }
}

async fn server(context: &Context) -> Result<DnsStatus, Failure> {
    context.client.node().await?.dns.ok_or(Failure::Refused {
        message: "this node runs no DNS server".to_owned(),
        hint: Some(
            "set its address with `dunlin up --dns ADDR:PORT`; `dunlin doctor` may say why"
                .to_owned(),
        ),
    })
}
