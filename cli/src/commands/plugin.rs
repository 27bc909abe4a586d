//! `dunlin plugin`

use std::io;

use clap::{Args, Subcommand};
use dunlin_api::client::ClientError;
use dunlin_api::{
    ChangeResponse, EnablePluginRequest, ErrorBody, ErrorCode, Exit, PluginDetail,
    PluginOptionsRequest, PluginSummary,
};
use dunlin_state::model::{Plugin, PluginKind};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};
use crate::prompt;

/// Arguments of `dunlin plugin`.
#[derive(Debug, Args)]
pub struct PluginArgs {
    #[command(subcommand)]
    command: PluginCommand,
}

#[derive(Debug, Subcommand)]
enum PluginCommand {
    /// List the services that declare themselves plugins
    #[command(visible_alias = "list")]
    Ls,
    /// Show a plugin's rights and options, and how each node's calls have gone
    Inspect {
        /// NAME or NAMESPACE/NAME
        plugin: String,
    },
    /// Give a plugin the rights that it declares, and start calling it
    Enable {
        /// NAME or NAMESPACE/NAME
        plugin: String,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
    /// Stop calling a plugin, and end its token. Its service keeps running
    Disable {
        /// NAME or NAMESPACE/NAME
        plugin: String,
    },
    /// Change options of a plugin, without a restart
    Set {
        /// NAME or NAMESPACE/NAME
        plugin: String,
        /// New values; other options stay
        #[arg(value_name = "OPTION=VALUE", value_parser = assignment, required_unless_present = "unset")]
        options: Vec<(String, String)>,
        /// Return an option to its default
        #[arg(long, value_name = "OPTION")]
        unset: Vec<String>,
    },
}

fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write OPTION=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub async fn run(args: &PluginArgs, context: &mut Context) -> Result<Exit, Failure> {
    let mut all = context.client.plugins().await?.plugins;
    let namespace = context.namespace.clone();
    let (name, answer, done) = match &args.command {
        PluginCommand::Ls => {
            all.retain(|one| {
                namespace
                    .as_ref()
                    .is_none_or(|only| only == one.service.namespace())
            });
            list(&all, context)?;
            return Ok(Exit::Ok);
        }
        PluginCommand::Inspect { plugin } => {
            let detail = context
                .client
                .inspect_plugin(&find(all, plugin, namespace)?.service)
                .await?;
            inspect(&detail, context)?;
            return Ok(Exit::Ok);
        }
        PluginCommand::Enable { plugin, yes } => {
            let found = find(all, plugin, namespace)?;
            (plugin, enable(found, *yes, context).await?, "enabled")
        }
        PluginCommand::Disable { plugin } => (
            plugin,
            context
                .client
                .disable_plugin(&find(all, plugin, namespace)?.service)
                .await?,
            "disabled",
        ),
        PluginCommand::Set {
            plugin,
            options,
            unset,
        } => {
            let request = PluginOptionsRequest {
                set: options.iter().cloned().collect(),
                unset: unset.clone(),
            };
            (
                plugin,
                context
                    .client
                    .set_plugin_options(&find(all, plugin, namespace)?.service, &request)
                    .await?,
                "set",
            )
        }
    };
    match context.json {
        true => context.out.json(&answer)?,
        false => context.out.line(format!(
            "plugin {name}: {}",
            if answer.changed { done } else { "unchanged" }
        ))?,
    }
    Ok(Exit::Ok)
}

fn find(
    mut all: Vec<PluginSummary>,
    text: &str,
    namespace: Option<String>,
) -> Result<PluginSummary, Failure> {
    let (namespace, name) = text
        .split_once('/')
        .map_or((namespace.as_deref(), text), |(namespace, name)| {
            (Some(namespace), name)
        });
    all.retain(|one| {
        one.service.name() == name && namespace.is_none_or(|only| only == one.service.namespace())
    });
    // Anyone may declare a plugin with the name of an enabled one.
    if let Some(at) = all
        .iter()
        .position(|one| one.approved.is_some() || all.len() == 1)
    {
        return Ok(all.swap_remove(at));
    }
    if all.is_empty() {
        let body = ErrorBody::new(
            ErrorCode::NoSuchItem,
            format!("no plugin is named '{text}'"),
        );
        return Err(ClientError::Answered(
            body.with_hint("`dunlin plugin ls` lists the services with `x-dunlin.plugin`"),
        )
        .into());
    }
    let names = Vec::from_iter(all.iter().map(|one| one.service.to_string()));
    Err(Failure::usage(format!(
        "several plugins are named '{text}': write {}",
        names.join(" or ")
    )))
}

async fn enable(
    found: PluginSummary,
    is_confirmed: bool,
    context: &mut Context,
) -> Result<ChangeResponse, Failure> {
    if found.awaits_approval() {
        review(&found, is_confirmed, context)?;
    }
    let request = EnablePluginRequest {
        fingerprint: Some(found.fingerprint),
    };
    Ok(context
        .client
        .enable_plugin(&found.service, &request)
        .await?)
}

fn review(one: &PluginSummary, is_confirmed: bool, context: &mut Context) -> Result<(), Failure> {
    let before = one.approved.as_ref().map(Plugin::powers);
    context
        .out
        .note(format!("{} ({})", one.service, program(one)))?;
    for power in one.declared.powers() {
        let is_new = before
            .as_ref()
            .is_some_and(|before| !before.contains(&power));
        context
            .out
            .note(format!("  {power}{}", if is_new { " (new)" } else { "" }))?;
    }
    context.out.note(format!(
        "While it is enabled, only admins may change the namespace {}.",
        one.service.namespace()
    ))?;
    if is_confirmed {
        Ok(())
    } else {
        prompt::confirm("Enable it?")
    }
}

fn program(one: &PluginSummary) -> &str {
    if one.image.is_empty() {
        "a process of the host"
    } else {
        &one.image
    }
}

fn list(all: &[PluginSummary], context: &mut Context) -> io::Result<()> {
    if context.json {
        return context.out.json(all);
    }
    let mut table =
        Table::new(["PLUGIN", "KIND", "STATE", "RIGHTS", "DESCRIPTION"]).prose(&["DESCRIPTION"]);
    for one in all {
        let plugin = one.plugin();
        let rights = Vec::from_iter(plugin.rights.clone()).join(",");
        table.row(
            [
                &*one.service.to_string(),
                plugin.kind.word(),
                one.state(),
                &rights,
                &plugin.description,
            ]
            .map(Cell::from),
        );
    }
    context.out.table(&table)
}

fn inspect(detail: &PluginDetail, context: &mut Context) -> io::Result<()> {
    if context.json {
        return context.out.json(detail);
    }
    let (one, plugin) = (&detail.plugin, detail.plugin.plugin());
    let single = [
        ("Plugin", &*one.service.to_string()),
        ("Kind", plugin.kind.word()),
        ("Description", &plugin.description),
        ("Author", &plugin.author),
        ("Runs", program(one)),
        ("State", one.state()),
        ("Fault", one.fault.as_deref().unwrap_or_default()),
    ]
    .map(|(label, text)| (label, vec![text.to_owned()]));
    let lists = [
        (
            "In force",
            one.approved.iter().flat_map(Plugin::powers).collect(),
        ),
        (
            "Once enabled",
            if one.awaits_approval() {
                one.declared.powers()
            } else {
                Vec::new()
            },
        ),
        (
            "Options",
            one.options
                .iter()
                .map(|(name, value)| format!("{name}={value}"))
                .collect(),
        ),
        ("Not reached", detail.unreached.clone()),
    ];
    for (mut label, lines) in single.into_iter().chain(lists) {
        for line in lines.iter().filter(|line| !line.is_empty()) {
            context
                .out
                .line(format!("{:<14}{line}", std::mem::take(&mut label)))?;
        }
    }
    if one.approved.is_none() {
        return Ok(());
    }
    let mut table =
        Table::new(["NODE", "CALLS", "FAILED", "LOST", "LAST FAILURE"]).prose(&["LAST FAILURE"]);
    for (node, calls) in &detail.nodes {
        let lost = format!(
            "events={},logs={},usage={}",
            calls.lost.events, calls.lost.logs, calls.lost.usage
        );
        table.row(
            [
                node.clone(),
                calls.calls.to_string(),
                calls.failed.to_string(),
                lost,
                calls.last_failure.clone().unwrap_or_default(),
            ]
            .map(Cell::from),
        );
    }
    context.out.line("")?;
    context.out.table(&if plugin.kind == PluginKind::Monitor {
        table
    } else {
        table.without("LOST")
    })
}
