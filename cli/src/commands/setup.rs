//! `dunlin setup`: runs the commands that make a cluster fit for production, as far as they are still needed.

mod backups;

use std::io::IsTerminal;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::{Args, Parser};
use dunlin_api::{Exit, Node, NodeState, RoleRequest};
use dunlin_state::model::AcmeSetting;

use super::role::EQUALS;
use crate::args::Cli;
use crate::context::Context;
use crate::failure::Failure;
use crate::prompt;

const RECEIVER: &str = "admins";

/// Arguments of `dunlin setup`.
#[derive(Debug, Args)]
#[command(
    after_help = "In a terminal it asks for what no flag gives and the cluster lacks; an empty answer skips a step. It is safe to repeat."
)]
pub struct SetupArgs {
    /// The hosts to make admins [default: all, in a cluster of up to three]
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    admins: Vec<String>,
    /// Your contact address for Let's Encrypt; this accepts its terms
    #[arg(long)]
    email: Option<String>,
    /// The directory of another ACME authority
    #[arg(long, value_name = "URL", requires = "email")]
    acme_directory: Option<String>,
    /// A free address of the hosts' LAN, which one live host holds
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// The host name of the panel
    #[arg(long, value_name = "HOST")]
    panel: Option<String>,
    /// The name of a first user, who becomes an admin
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Where alerts go, as for `dunlin alert add`; it gets a test message
    #[arg(long, value_name = "URL")]
    alerts: Option<String>,
    /// Where all volumes are saved every night, as for `dunlin backup target add`
    #[arg(long, value_name = "ADDRESS")]
    backups: Option<String>,
    /// The file that brings the cluster back after the loss of all hosts [default: dunlin-recovery.json]
    #[arg(long, value_name = "FILE")]
    recovery_file: Option<PathBuf>,
    /// Tighten the cluster, so that a stolen plain node or leaf gives away only its own work; this cannot be undone
    #[arg(long)]
    tighten: bool,
    /// Do not ask; this does not tighten
    #[arg(short, long)]
    yes: bool,
}

struct Setup<'a> {
    args: &'a SetupArgs,
    context: &'a mut Context,
    asks: bool,
    /// The flags of the steps that are not done.
    skipped: Vec<&'static str>,
}

pub async fn run(args: &SetupArgs, context: &mut Context) -> Result<Exit, Failure> {
    if context.json {
        return Err(Failure::usage(
            "setup prints text; `dunlin status --json` shows what is still open",
        ));
    }
    context.namespace = None;
    // Only admins may list them, so other callers change nothing.
    let users = context.client.users().await?.users;
    let mut setup = Setup {
        args,
        context,
        asks: !args.yes && std::io::stdin().is_terminal(),
        skipped: Vec::new(),
    };
    setup.admins().await?;
    // Before the next steps, whose credentials every node would get otherwise.
    setup.tighten().await?;
    setup.site().await?;
    setup.alerts().await?;
    setup.backups().await?;
    if let Some(name) = setup.value(
        "--user",
        &args.user,
        !users.is_empty(),
        "Name of the first user",
    )? {
        match users.iter().any(|user| user.name == name) {
            true => setup.context.out.line(format!(
                "{name} is a user already; `dunlin user ticket {name}` prints a new ticket"
            ))?,
            false => {
                setup
                    .context
                    .out
                    .line(format!("{name} logs in with this ticket:"))?;
                setup
                    .command(&["user", "add", "--role=admin", "--", &name])
                    .await?;
            }
        }
    }
    if !setup.skipped.is_empty() {
        setup.context.out.note(format!(
            "warning: some steps were skipped; to do them, repeat the setup with {}",
            setup.skipped.join(", ")
        ))?;
    }
    Ok(Exit::Ok)
}

/// A leaf cannot be an admin's node, and a device that travels is easily stolen.
fn may_administer(node: &Node) -> bool {
    node.state != NodeState::Left && (node.role == "admin" || !node.is_device())
}

impl Setup<'_> {
    async fn command(&mut self, words: &[&str]) -> Result<(), Failure> {
        let parsed = Cli::try_parse_from(["dunlin"].iter().chain(words))
            .map_err(|error| Failure::usage(error.to_string()))?;
        match super::run(parsed.command, self.context).await? {
            Exit::Ok => Ok(()),
            _ => Err(Failure::Ended(format!(
                "`dunlin {}` has not succeeded; `dunlin setup` goes on from there",
                words[..2].join(" ")
            ))),
        }
    }

    /// The value of a flag, or the user's answer if the step is not done.
    fn value(
        &mut self,
        flag: &'static str,
        given: &Option<String>,
        is_done: bool,
        question: &str,
    ) -> Result<Option<String>, Failure> {
        if given.is_some() || is_done {
            return Ok(given.clone());
        }
        let answer = if self.asks {
            prompt::line(&format!("{question}: "), flag)?
                .trim()
                .to_owned()
        } else {
            String::new()
        };
        self.skipped.extend(answer.is_empty().then_some(flag));
        Ok(Some(answer).filter(|answer| !answer.is_empty()))
    }

    async fn admins(&mut self) -> Result<(), Failure> {
        let mut nodes = self.context.client.nodes().await?;
        nodes.retain(may_administer);
        let missing = (EQUALS as usize)
            .saturating_sub(nodes.iter().filter(|node| node.role == "admin").count());
        let mut chosen = self.args.admins.clone();
        if chosen.is_empty() && missing > 0 {
            // An admin's host reads all secrets, so no device of a fleet becomes one by chance.
            if nodes.len() > EQUALS as usize
                || self
                    .context
                    .client
                    .plan_tightening()
                    .await
                    .is_ok_and(|plan| !plan.changed)
            {
                let answer = self
                    .value(
                        "--admins",
                        &None,
                        false,
                        "Further hosts that may administer and read all secrets",
                    )?
                    .unwrap_or_default();
                chosen = answer
                    .split([',', ' '])
                    .filter(|name| !name.is_empty())
                    .map(str::to_owned)
                    .collect();
            } else {
                chosen = nodes
                    .iter()
                    .filter(|node| node.role == "node" && node.state == NodeState::Alive)
                    .map(|node| node.name.clone())
                    .collect();
                if self.asks
                    && !chosen.is_empty()
                    && prompt::line(
                        &format!(
                            "May {} administer and read all secrets? [Y/n] ",
                            chosen.join(" and ")
                        ),
                        "--admins",
                    )?
                    .trim()
                    .starts_with(['n', 'N'])
                {
                    chosen.clear();
                }
                self.skipped
                    .extend((chosen.len() < missing).then_some("three hosts as admins"));
            }
        }
        for node in chosen {
            if super::role::set(
                &node,
                &RoleRequest {
                    role: "admin".to_owned(),
                    ..RoleRequest::default()
                },
                self.context,
            )
            .await?
                != Exit::Ok
            {
                return Err(Failure::Ended(format!("{node} has not taken its role")));
            }
        }
        Ok(())
    }

    async fn tighten(&mut self) -> Result<(), Failure> {
        if self.args.tighten {
            return self.command(&["tighten", "--yes"]).await;
        }
        let nodes = self.context.client.nodes().await?;
        // With one admin's node, its loss would stop joins, certificates and the backups of the others.
        let has_admins = nodes
            .iter()
            .filter(|node| node.role == "admin" && node.state != NodeState::Left)
            .count()
            > 1;
        let plan = self.context.client.plan_tightening().await;
        let Some(plan) = plan.ok().filter(|plan| plan.changed && has_admins) else {
            return Ok(());
        };
        self.context.out.line("Tightening is recommended: until then, a thief with one host can add more hosts, and read all variables and backups.")?;
        self.context
            .out
            .line("It is not done yet, and would change this:")?;
        for note in &plan.notes {
            self.context.out.line(format!("- {note}"))?;
        }
        self.context.out.flush()?;
        if self.asks
            && prompt::line(
                "This cannot be undone. Tighten the cluster? [y/N] ",
                "--tighten",
            )?
            .trim()
            .starts_with(['y', 'Y'])
        {
            self.context.client.tighten().await?;
            return Ok(self.context.out.line("The cluster is tightened")?);
        }
        self.skipped.push("--tighten");
        Ok(())
    }

    async fn site(&mut self) -> Result<(), Failure> {
        let args = self.args;
        if let Some(address) = args.address {
            self.command(&["address", "add", &address.to_string()])
                .await?;
        }
        let known = super::https::read(
            &AcmeSetting::key().map_err(|bad| Failure::usage(bad.to_string()))?,
            self.context,
        )
        .await?;
        if let Some(email) = self.value(
            "--email",
            &args.email,
            known.is_some(),
            "E-mail address for Let's Encrypt, whose terms this accepts",
        )? {
            match known.filter(|known| {
                args.acme_directory
                    .as_ref()
                    .is_none_or(|directory| *directory == known.directory)
            }) {
                Some(known) => self.context.out.line(format!(
                    "HTTPS is enabled for {} already; `dunlin https enable` changes that",
                    known.email
                ))?,
                None => {
                    self.command(&[
                        "https",
                        "enable",
                        "--directory",
                        args.acme_directory
                            .as_deref()
                            .unwrap_or(AcmeSetting::LETS_ENCRYPT),
                        "--",
                        &email,
                    ])
                    .await?
                }
            }
        }
        let is_published = super::panel::publish::read(self.context).await?.is_some();
        if let Some(host) = self.value(
            "--panel",
            &args.panel,
            is_published,
            "Host name of the panel, such as panel.example.org",
        )? {
            self.command(&["panel", "publish", "--", &host]).await?;
        }
        Ok(())
    }

    async fn alerts(&mut self) -> Result<(), Failure> {
        let is_done = self
            .context
            .client
            .alerts()
            .await?
            .receivers
            .iter()
            .any(|receiver| receiver.namespace.is_none());
        let Some(address) = self.value(
            "--alerts",
            &self.args.alerts,
            is_done,
            "Address for alerts, such as https://ntfy.sh/TOPIC",
        )?
        else {
            return Ok(());
        };
        let address = super::alert::prove(&address, self.context).await?;
        self.command(&["alert", "add", "--", RECEIVER, &address])
            .await
    }
}
