//! The verbs of `dunlin compose` that reach into replicas.

use std::io::{IsTerminal as _, stdin, stdout};
use std::num::NonZeroU32;

use clap::Args;
use dunlin_api::KnownService;
use dunlin_state::model::Phase;

use crate::commands::docker::selection::{self, With};
use crate::commands::docker::{Words, once, words};
use crate::commands::{cp, end};
use crate::context::Context;
use crate::failure::Failure;

/// Compose's way to name one replica.
#[derive(Debug, Args)]
pub struct Index {
    /// Only this replica, counted from 1: `--index 2 web` is `web.1`
    #[arg(long, value_name = "N")]
    pub index: Option<NonZeroU32>,
}

impl Index {
    fn of(&self, service: &str) -> String {
        match self.index {
            Some(index) => format!("{service}.{}", index.get() - 1),
            None => service.to_owned(),
        }
    }
}

/// Arguments of `dunlin compose logs`.
#[derive(Debug, Args)]
pub struct LogsArgs {
    /// Keep printing new lines
    #[arg(short, long)]
    pub follow: bool,
    /// Only the last lines of each replica
    #[arg(long, value_name = "N")]
    pub tail: Option<String>,
    /// Only lines since this time
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Begin each line with its time
    #[arg(short, long)]
    pub timestamps: bool,
    /// Has no effect: lines have no colours
    #[arg(long)]
    pub no_color: bool,
    /// The replica.
    #[command(flatten)]
    pub replica: Index,
    /// The services; by default all of the project
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

impl LogsArgs {
    pub(super) fn words(&self, all: &[KnownService]) -> Words {
        let follow = if self.follow { "--follow" } else { "" };
        let timestamps = if self.timestamps { "--timestamps" } else { "" };
        let mut line = words(["logs", follow, timestamps], &[]);
        line.extend(self.tail.iter().map(|lines| format!("--tail={lines}")));
        line.extend(self.since.iter().map(|since| format!("--since={since}")));
        let services = selection::names(all, &self.services, With::Nothing, true);
        line.extend(services.iter().map(|service| self.replica.of(service)));
        line
    }
}

/// Arguments of `dunlin compose exec`.
#[derive(Debug, Args)]
pub struct ExecArgs {
    /// Give the command no terminal
    #[arg(short = 'T', long = "no-tty")]
    pub no_tty: bool,
    /// Has no effect: the command always gets the input
    #[arg(short, long)]
    pub interactive: bool,
    /// Has no effect: the command gets a terminal if the input and the output are terminals
    #[arg(short, long)]
    pub tty: bool,
    /// Set a variable for the command; without a value, it is taken from the current environment
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// Run as this user
    #[arg(short, long)]
    pub user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIRECTORY")]
    pub workdir: Option<String>,
    /// The replica.
    #[command(flatten)]
    pub replica: Index,
    /// The service, with .SLOT for one of its replicas
    pub service: String,
    /// The program and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

impl ExecArgs {
    /// `docker compose exec` allocates a terminal by default.
    pub(super) fn words(&self) -> Words {
        let has_terminal = !self.no_tty && stdin().is_terminal() && stdout().is_terminal();
        let tty = if has_terminal { "--tty" } else { "" };
        let mut line = words(["exec", "--interactive", tty], &[]);
        let given = once::variables(&self.env, &crate::environment::variables());
        line.extend(
            given
                .iter()
                .map(|(name, value)| format!("--env={name}={value}")),
        );
        line.extend(self.user.iter().map(|user| format!("--user={user}")));
        line.extend(self.workdir.iter().map(|dir| format!("--workdir={dir}")));
        line.push(self.replica.of(&self.service));
        line.extend(self.command.iter().cloned());
        line
    }
}

/// Arguments of `dunlin compose cp`.
#[derive(Debug, Args)]
pub struct CopyArgs {
    /// The replica.
    #[command(flatten)]
    pub replica: Index,
    /// The source and the target.
    #[command(flatten)]
    pub ends: cp::CpArgs,
}

impl CopyArgs {
    /// As under Compose, a copy goes to all replicas of a service, and comes from its first one.
    pub(super) async fn lines(&self, context: &mut Context) -> Result<Vec<Words>, Failure> {
        let sources = self.places(&self.ends.source, context).await?;
        let mut targets = self.places(&self.ends.target, context).await?;
        // Standard input can be read only once, and `dunlin cp` says how to name one replica.
        if self.ends.source == cp::STREAM && targets.len() > 1 {
            targets = vec![self.ends.target.clone()];
        }
        let container = self.ends.container.iter();
        let flags: Words = container
            .map(|name| format!("--container={name}"))
            .collect();
        let line = |target| {
            let mut line = words(["cp"], &flags);
            line.extend(sources.first().cloned());
            line.push(target);
            line
        };
        Ok(targets.into_iter().map(line).collect())
    }

    /// One end of the copy, once for each running replica that it stands for.
    async fn places(&self, text: &str, context: &mut Context) -> Result<Vec<String>, Failure> {
        let Some((service, path)) = cp::split(text) else {
            return Ok(vec![text.to_owned()]);
        };
        let name = self.replica.of(service);
        let (key, slot) = context.replica(&name).await?;
        let mut replicas = end::listed(&[key], &context.client).await?;
        replicas.retain(|replica| replica.phase == Phase::Running);
        if slot.is_some() || replicas.is_empty() {
            return Ok(vec![format!("{name}:{path}")]);
        }
        replicas.sort_by_key(|replica| replica.slot);
        replicas.dedup_by_key(|replica| replica.slot);
        let places = replicas
            .iter()
            .map(|one| format!("{name}.{}:{path}", one.slot));
        Ok(places.collect())
    }
}
