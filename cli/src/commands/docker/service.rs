//! `dunlin service`: accepts the syntax of `docker service`.

use clap::{Args, Subcommand};
use dunlin_api::{Exit, ServiceChange};

use super::{Words, run_as, words};
use crate::commands::deploy::{self};
use crate::commands::sharing::ShareArgs;
use crate::commands::{inspect, logs, ls, ps, rm, rollback, run as create, scale};
use crate::context::Context;
use crate::failure::Failure;
use crate::progress::WaitArgs;

/// Arguments of `dunlin service`.
#[derive(Debug, Args)]
pub struct ServiceArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: ServiceCommand,
}

/// Subcommands for services.
#[derive(Debug, Subcommand)]
pub enum ServiceCommand {
    /// List the services (`dunlin ls`)
    #[command(visible_alias = "list")]
    Ls(ls::LsArgs),
    /// List the replicas of a service (`dunlin ps`)
    Ps(ps::PsArgs),
    /// Show the logs of replicas (`dunlin logs`)
    Logs(logs::LogsArgs),
    /// Show services in full (`dunlin inspect`)
    Inspect(inspect::InspectArgs),
    /// Change how many replicas services have (`dunlin scale`)
    Scale(scale::ScaleArgs),
    /// Create a service without a file (`dunlin run`)
    Create(Box<create::RunArgs>),
    /// Change a service's image, or restart it
    Update(UpdateArgs),
    /// Return to an earlier revision (`dunlin rollback`)
    Rollback(rollback::RollbackArgs),
    /// Remove services (`dunlin rm`)
    #[command(visible_alias = "remove")]
    Rm(rm::RmArgs),
}

/// Arguments of `dunlin service update`.
#[derive(Debug, Args)]
#[command(after_help = "\
Anything else is changed in the Compose file, and deployed with `dunlin deploy`. The next deploy of a file that still
names the old image brings that back.")]
pub struct UpdateArgs {
    /// The new image
    #[arg(long, required_unless_present_any = ["force", "replicas"])]
    pub image: Option<String>,
    /// The new number of replicas
    #[arg(long, value_name = "N")]
    pub replicas: Option<u32>,
    /// Restart the service even if nothing has changed (`dunlin restart`)
    #[arg(long)]
    pub force: bool,
    /// Confirmation of shared volumes.
    #[command(flatten)]
    pub share: ShareArgs,
    /// Options for waiting.
    #[command(flatten)]
    pub wait: WaitArgs,
    /// The service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

pub async fn run(args: &ServiceArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        ServiceCommand::Ls(args) => ls::run(args, context).await,
        ServiceCommand::Ps(args) => ps::run(args, context).await,
        ServiceCommand::Logs(args) => logs::run(args, context).await,
        ServiceCommand::Inspect(args) => inspect::run(args, context).await,
        ServiceCommand::Scale(args) => scale::run(args, context).await,
        ServiceCommand::Create(args) => create::run(args, context).await,
        ServiceCommand::Update(args) => update(args, context).await,
        ServiceCommand::Rollback(args) => rollback::run(args, context).await,
        ServiceCommand::Rm(args) => rm::run(args, context).await,
    }
}

async fn update(args: &UpdateArgs, context: &mut Context) -> Result<Exit, Failure> {
    if let Some(image) = &args.image {
        let exit = change_image(image, args, context).await?;
        if exit != Exit::Ok {
            return Ok(exit);
        }
    }
    run_as(args.rest(), context).await
}

impl UpdateArgs {
    /// The `scale` and `restart` commands for the remaining options.
    fn rest(&self) -> Vec<Words> {
        let given = self.wait.timeout.iter();
        let mut wait: Vec<String> = given
            .map(|timeout| format!("--timeout={}s", timeout.as_secs()))
            .collect();
        wait.extend(self.wait.detach.then(|| "--detach".to_owned()));
        let scale = self.replicas.map(|replicas| {
            let mut line = words(["scale"], &wait);
            line.extend(self.share.words());
            line.push(format!("{}={replicas}", self.service));
            line
        });
        // A new image has already restarted the service.
        let restart = (self.force && self.image.is_none()).then(|| {
            let mut line = words(["restart", "--no-pull"], &wait);
            line.push(self.service.clone());
            line
        });
        scale.into_iter().chain(restart).collect()
    }
}

async fn change_image(
    image: &str,
    args: &UpdateArgs,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let service = context.service(&args.service).await?;
    let change = ServiceChange::Image(image.to_owned());
    deploy::update(
        vec![service],
        change,
        args.share.accepted(),
        &args.wait,
        context,
    )
    .await
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn an_update_is_a_scale_or_a_restart() {
        for (docker, ours) in [
            ("dunlin service update --force web", "restart --no-pull web"),
            (
                "dunlin service update --replicas 3 -d web",
                "scale --detach web=3",
            ),
            ("dunlin service update --image a:2 --force web", ""),
        ] {
            let cli = Cli::try_parse_from(docker.split(' ')).unwrap();
            let Command::Service(service) = cli.command else {
                panic!("{docker}")
            };
            let ServiceCommand::Update(update) = service.command else {
                panic!("{docker}")
            };
            let lines: Vec<String> = update.rest().iter().map(|line| line.join(" ")).collect();
            assert_eq!(lines.join("; "), ours);
        }
    }
}
