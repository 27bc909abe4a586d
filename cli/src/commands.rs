//! The commands, one file each.

pub mod add;
pub mod address;
pub mod admit;
pub mod alert;
pub mod attach;
pub mod audit;
pub mod backup;
pub mod bundle;
pub mod completions;
pub mod context;
pub mod cordon;
pub mod cp;
pub mod deploy;
#[cfg(feature = "daemon")]
mod dial_stdio;
pub mod diff;
#[cfg(feature = "daemon")]
pub mod dns;
pub mod docker;
pub mod doctor;
pub mod down;
pub mod drain;
mod end;
pub mod events;
pub mod exec;
pub mod explain;
pub mod git;
pub mod history;
pub mod http_proxy;
pub mod https;
pub mod image;
pub mod inspect;
#[cfg(feature = "daemon")]
pub mod install;
pub mod item;
pub mod job;
pub mod join;
pub mod kubectl;
pub mod label;
pub mod leave;
pub mod login;
pub mod logout;
pub mod logs;
pub mod ls;
pub mod maintenance;
pub mod man;
pub mod metrics;
pub mod namespace;
pub mod nodes;
mod operation;
mod outside;
pub mod panel;
pub mod plan;
pub mod plugin;
pub mod port_forward;
pub mod private_network;
pub mod project;
pub mod ps;
pub mod queue;
pub mod rebalance;
pub mod remove;
pub mod restart;
pub mod rights;
pub mod rm;
mod role;
pub mod rollback;
pub mod rollout;
#[cfg(feature = "daemon")]
pub mod root;
pub mod routes;
pub mod run;
pub mod scale;
pub mod setup;
pub mod sharing;
pub mod ship;
mod show;
pub mod sites;
pub mod start;
pub mod state;
pub mod stats;
pub mod status;
pub mod stop;
#[cfg(feature = "daemon")]
pub mod systemd;
#[cfg(test)]
mod tests;
pub mod ticket;
pub mod token;
mod tunnel;
#[cfg(feature = "daemon")]
pub mod up;
pub mod upgrade;
pub mod user;
pub mod version;
pub mod volume;
pub mod webhook;

use std::pin::Pin;

use dunlin_api::Exit;
use dunlin_state::model::ItemKind;

use crate::args::Command;
use crate::context::Context;
use crate::failure::Failure;
pub(crate) use show::unique;

/// Runs a parsed command that needs a daemon.
pub async fn run(command: Command, context: &mut Context) -> Result<Exit, Failure> {
    match dispatch(command, context).await {
        Err(failure) => {
            let failure = context.with_near_names(failure).await;
            Err(context.with_short_names(failure).await)
        }
        done => done,
    }
}

/// Boxes the command's future to keep it off the stack: it is large, and Docker-style commands run other commands.
fn dispatch(
    command: Command,
    context: &mut Context,
) -> Pin<Box<dyn Future<Output = Result<Exit, Failure>> + '_>> {
    Box::pin(carry_out(command, context))
}

#[expect(clippy::too_many_lines, reason = "one for each command")]
async fn carry_out(command: Command, context: &mut Context) -> Result<Exit, Failure> {
    const LOCAL: &str = "this command asks no daemon";
    match command {
        Command::Add(args) => add::run(&args, context).await,
        Command::Setup(args) => setup::run(&args, context).await,
        Command::Join(args) => join::run(&args, context).await,
        Command::Ticket(args) => ticket::run(&args, context).await,
        Command::Admit(args) => admit::run(args, context).await,
        Command::Upgrade(args) => upgrade::run(&args, context).await,
        Command::Address(args) => address::run(args, context).await,
        Command::PrivateNetwork(args) => private_network::run(args, context).await,
        Command::User(args) => user::run(args, context).await,
        Command::Token(args) => token::run(args, context).await,
        Command::Role(args) => rights::role(args, context).await,
        Command::Can(args) => rights::can(args, context).await,
        Command::Pool(args) => rights::pool(args, context).await,
        Command::Tighten(args) => rights::tighten(&args, context).await,
        #[cfg(feature = "daemon")]
        Command::DialStdio => dial_stdio::run(context),
        Command::Nodes(args) => nodes::run(&args, context).await,
        Command::Deploy(args) | Command::Apply(args) => deploy::run(&args, context).await,
        Command::Down(args) => down::run(&args, context).await,
        Command::Namespace(args) => namespace::run(&args, context).await,
        Command::Maintenance(args) => maintenance::run(&args, context).await,
        Command::Bundle(args) => bundle::run(args, context).await,
        Command::Rebalance(args) => rebalance::run(&args, context).await,
        Command::Plan(args) => plan::run(&args, context).await,
        Command::Run(args) => run::run(&args, context).await,
        Command::Ls(args) => ls::run(&args, context).await,
        Command::Ps(args) => ps::run(&args, context).await,
        Command::Inspect(args) => inspect::run(&args, context).await,
        Command::Scale(args) => scale::run(&args, context).await,
        Command::Stop(args) => stop::run(&args, context).await,
        Command::Start(args) => start::run(&args, context).await,
        Command::Restart(args) => restart::run(&args, context).await,
        Command::Rm(args) => rm::run(&args, context).await,
        Command::Plugin(args) => plugin::run(&args, context).await,
        Command::Queue(args) => queue::run(&args, context).await,
        Command::Job(args) => job::run(&args, context).await,
        Command::Logs(args) => logs::run(&args, context).await,
        Command::Alert(args) => alert::run(&args, context).await,
        Command::Ship(args) => ship::run(&args, context).await,
        Command::Stats(args) => stats::run(&args, context).await,
        Command::Exec(args) => exec::run(&args, context).await,
        Command::Attach(args) => attach::run(&args, context).await,
        Command::PortForward(args) => port_forward::run(&args, context).await,
        Command::Docker(args) => docker::serve::run(&args, context).await,
        Command::Cp(args) => cp::run(&args, context).await,
        Command::Backup(args) => backup::run(&args, context).await,
        Command::State(args) => state::run(&args, context).await,
        Command::Volume(args) => volume::run(&args, context).await,
        Command::Image(args) => image::run(&args, context).await,
        Command::Webhook(args) => webhook::run(&args, context).await,
        Command::Git(args) => git::run(args, context).await,
        Command::Project(args) => project::run(args, context).await,
        Command::Explain(args) => explain::run(&args, context).await,
        Command::History(args) => history::run(&args, context).await,
        Command::Diff(args) => diff::run(&args, context).await,
        Command::Rollout(args) => rollout::run(&args, context).await,
        Command::Rollback(args) => rollback::run(&args, context).await,
        Command::Routes(args) => routes::run(&args, context).await,
        Command::Metrics(args) => metrics::run(&args, context).await,
        Command::Events(args) => events::run(&args, context).await,
        Command::Panel(args) => panel::run(&args, context).await,
        Command::Drain(args) => drain::run(&args, context).await,
        Command::Cordon(args) => cordon::cordon(&args, context).await,
        Command::Uncordon(args) => cordon::uncordon(&args, context).await,
        Command::Label(args) => label::run(&args, context).await,
        Command::Remove(args) => remove::unless_ambiguous(&args, context).await,
        Command::Audit(args) => audit::run(&args, context).await,
        Command::Secret(args) => item::run_secret(&args, context).await,
        Command::Config(args) => item::run(ItemKind::Config, &args.command, context).await,
        Command::Login(args) => login::run(&args, context).await,
        Command::Logout(args) => logout::run(&args, context).await,
        Command::Leave(args) => leave::run(&args, context).await,
        #[cfg(feature = "daemon")]
        Command::Dns(args) => dns::run(&args, context).await,
        Command::Status(args) => status::run(&args, context).await,
        Command::Https(args) => https::run(&args, context).await,
        Command::Doctor(args) => doctor::run(&args, context).await,
        Command::Version(args) => version::run(&args, context).await,
        #[cfg(feature = "daemon")]
        Command::Systemd(args) => systemd::run(&args, context).await,
        Command::Images(args) => docker::images::run(&args, context).await,
        Command::Port(args) => docker::port::run(&args, context).await,
        Command::Compose(args) => docker::compose::run(&args, context).await,
        Command::Get(args) => kubectl::get(&args, context).await,
        Command::Describe(args) => kubectl::describe(&args, context).await,
        Command::Delete(args) => kubectl::delete(&args, context).await,
        Command::Stack(args) => docker::stack::run(&args, context).await,
        Command::Service(args) => docker::service::run(&args, context).await,
        Command::Swarm(args) => docker::swarm::run(&args, context).await,
        #[cfg(feature = "daemon")]
        Command::Up(_)
        | Command::Root(_)
        | Command::Demo(_)
        | Command::Whoami(_)
        | Command::Install(_) => Err(Failure::usage(LOCAL)),
        Command::Context(_) | Command::Man(_) | Command::Completions(_) => {
            Err(Failure::usage(LOCAL))
        }
    }
}
