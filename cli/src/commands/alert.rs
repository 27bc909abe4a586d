//! `dunlin alert`

mod rule;

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::{AlertAddress, AlertReceiver, Exit, OpenAlert, SilenceRequest};
use dunlin_state::model::NoticeStage;

use super::outside::{self, Purpose};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone, timestamp};
use crate::words;

/// Arguments of `dunlin alert`.
#[derive(Debug, Args)]
pub struct AlertArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: AlertCommand,
}

/// Subcommands for alert receivers.
#[derive(Debug, Subcommand)]
pub enum AlertCommand {
    /// Send alerts to an address; with -n NAMESPACE only alerts about that namespace's services
    #[command(after_help = "Addresses:
  https://ntfy.sh/TOPIC                      ntfy; a server of your own: ntfy://HOST/TOPIC
  https://hooks.slack.com/services/…         Slack; Mattermost: slack+https://…
  https://discord.com/api/webhooks/…         Discord
  https://api.telegram.org/botTOKEN/sendMessage?chat_id=CHAT
  https://HOST/message?token=TOKEN           Gotify
  smtp://USER:PASSWORD@HOST:587/?to=MAIL&from=MAIL
  https://… or http://…                      any program that takes JSON")]
    Add {
        /// A name for the receiver
        name: String,
        /// The address, or '-' to read it from standard input, which hides it from other users of this host
        #[arg(value_name = "URL|-")]
        address: String,
    },
    /// List receivers and active alerts
    #[command(visible_alias = "list")]
    Ls,
    /// Remove receivers
    #[command(visible_alias = "remove")]
    Rm {
        /// The receivers
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Send a test message to a receiver
    Test {
        /// The receiver
        name: String,
    },
    /// Silence a receiver for a while; alerts that are still active afterwards are sent then
    Silence {
        /// The receiver
        name: String,
        /// For how long, such as 30m or 2h; 0 ends the silence
        #[arg(long = "for", value_name = "TIME", value_parser = words::duration)]
        time: Duration,
    },
    /// Manage your own alert rules on metrics and log lines
    #[command(visible_alias = "rules")]
    Rule(rule::RuleArgs),
}

pub async fn run(args: &AlertArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        AlertCommand::Add { name, address } => {
            let test = format!("`dunlin alert test {name}` sends a message");
            let address = (name.as_str(), address.as_str());
            let alerts = Purpose::Alerts;
            alerts.add::<AlertAddress>(address, &test, context).await?;
        }
        AlertCommand::Ls => list(context).await?,
        AlertCommand::Rm { names } => remove(names, context).await?,
        AlertCommand::Test { name } => {
            let receiver = find(name, context).await?;
            let answer = context.client.test_alert(&receiver.secret).await?;
            match context.json {
                true => context.out.json(&answer)?,
                false => context
                    .out
                    .line(format!("{name} has accepted the message"))?,
            }
        }
        AlertCommand::Silence { name, time } => silence(name, *time, context).await?,
        AlertCommand::Rule(args) => rule::run(args, context).await?,
    }
    Ok(Exit::Ok)
}

/// Sends a test message under a passing name, so that a wrong address replaces no receiver. Returns the address.
pub(super) async fn prove(address: &str, context: &Context) -> Result<String, Failure> {
    let address = if address == "-" {
        outside::read_address()?
    } else {
        address.trim().to_owned()
    };
    let (_, request) = Purpose::Alerts.request::<AlertAddress>(&address)?;
    let (kind, key) = (
        dunlin_state::model::ItemKind::Secret,
        Purpose::Alerts.key("setup-test", context)?,
    );
    context.client.put_item(kind, &key, &request).await?;
    let sent = context.client.test_alert(&key).await;
    context.client.remove_item(kind, &key).await?;
    Ok(sent.map(|_| address)?)
}

/// Finds the receiver with this name, in the given namespace if there is one.
async fn find(name: &str, context: &mut Context) -> Result<AlertReceiver, Failure> {
    let known = context.client.alerts().await?.receivers;
    let wanted = context.namespace.as_deref();
    let is_meant = |receiver: &AlertReceiver| {
        receiver.name == name && wanted.is_none_or(|n| receiver.namespace.as_deref() == Some(n))
    };
    let mut found: Vec<AlertReceiver> = known.into_iter().filter(is_meant).collect();
    // Without a namespace, the cluster-wide receiver wins.
    found.sort_by_key(|receiver| receiver.namespace.is_some());
    let is_clear = found.len() < 2 || found[0].namespace.is_none();
    match found.into_iter().next() {
        Some(receiver) if is_clear => Ok(receiver),
        Some(_) => Err(Failure::usage(format!(
            "several namespaces have a receiver '{name}': say which with -n NAMESPACE"
        ))),
        None => Err(Failure::usage(format!(
            "no receiver of alerts is named '{name}': `dunlin alert ls` lists them"
        ))),
    }
}

async fn remove(names: &[String], context: &mut Context) -> Result<(), Failure> {
    let mut found = Vec::with_capacity(names.len());
    for name in names {
        found.push((name.clone(), find(name, context).await?.secret));
    }
    outside::remove(&found, context).await
}

async fn silence(name: &str, time: Duration, context: &mut Context) -> Result<(), Failure> {
    let receiver = find(name, context).await?;
    let for_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let request = SilenceRequest { for_ms };
    let answer = context
        .client
        .silence_alert(&receiver.secret, request)
        .await?;
    if context.json {
        context.out.json(&answer)?;
    } else if for_ms == 0 {
        context.out.line(format!("{name} gets messages again"))?;
    } else {
        let until = context.out.now().saturating_add(for_ms);
        let until = timestamp(until);
        context
            .out
            .line(format!("{name} gets no messages until {until}"))?;
    }
    Ok(())
}

async fn list(context: &mut Context) -> Result<(), Failure> {
    let list = context.client.alerts().await?;
    if context.json {
        return Ok(context.out.json(&list)?);
    }
    if list.receivers.is_empty() {
        let hint = "no alert receiver is configured: add one with `dunlin alert add NAME URL`";
        context.out.note(hint)?;
    }
    let mut table = Table::new(["NAME", "ADDRESS", "ABOUT", "LAST MESSAGE"]).prose(&["ADDRESS"]);
    for receiver in &list.receivers {
        let last = match (receiver.silent_until, receiver.last) {
            (Some(until), _) => {
                let until = timestamp(until);
                Cell::toned(format!("silent until {until}"), Tone::Dim)
            }
            (None, Some(_)) if receiver.failing => Cell::toned("not delivered", Tone::Bad),
            (None, Some(at)) => Cell::from(format!("{} ago", context.out.age(at))),
            (None, None) => Cell::toned("none yet", Tone::Dim),
        };
        let about = receiver.namespace.clone();
        table.row([
            Cell::from(receiver.name.clone()),
            Cell::from(receiver.address.clone()),
            Cell::from(about.unwrap_or_else(|| "everything".to_owned())),
            last,
        ]);
    }
    if !list.receivers.is_empty() {
        context.out.table(&table)?;
    }
    if list.open.is_empty() {
        return Ok(());
    }
    context.out.line("")?;
    let mut table = Table::new(["SINCE", "WHAT IS WRONG", "NOTIFIED"]).prose(&["WHAT IS WRONG"]);
    let mut names: Vec<&str> = list.open.iter().map(|alert| alert.name.as_str()).collect();
    let mut seen = BTreeSet::new();
    names.retain(|name| seen.insert(*name));
    for name in names {
        let same: Vec<_> = list.open.iter().filter(|a| a.name == name).collect();
        let is_at = |stage| move |alert: &&&OpenAlert| alert.stage == stage;
        let got: Vec<&str> = same
            .iter()
            .filter(is_at(NoticeStage::Sent))
            .map(|alert| alert.receiver.as_str())
            .collect();
        table.row([
            Cell::from(context.out.age(same[0].since)),
            Cell::from(same[0].text.clone()),
            match same.iter().any(|alert| alert.stage == NoticeStage::Failed) {
                true if got.is_empty() => Cell::toned("not delivered", Tone::Bad),
                true => Cell::toned(format!("{}; not all", got.join(", ")), Tone::Bad),
                false if got.is_empty() => Cell::toned("on its way", Tone::Dim),
                false => Cell::from(got.join(", ")),
            },
        ]);
    }
    Ok(context.out.table(&table)?)
}
