//! `dunlin webhook`: addresses that update a service or run a job when they are called.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use dunlin_api::{Exit, ItemQuery, ItemRequest};
use dunlin_state::model::{ItemKind, PanelSite};
use serde_json::json;

use super::panel::site;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table};

/// Arguments of `dunlin webhook`.
#[derive(Debug, Args)]
pub struct WebhookArgs {
    /// The subcommand.
    #[command(subcommand)]
    pub command: WebhookCommand,
}

/// Subcommands for webhooks.
#[derive(Debug, Subcommand)]
pub enum WebhookCommand {
    /// Print an address and a secret: a call updates the service if its tag was pushed again, or runs the job
    Create {
        /// The service.
        #[command(flatten)]
        service: ServiceName,
        /// The branches and tags whose events count, such as 'main,v*' [default for a job: the default branch and all tags]
        #[arg(long, value_name = "PATTERN")]
        branch: Option<String>,
    },
    /// List the services with a webhook
    Ls,
    /// Remove a webhook
    Rm(ServiceName),
}

/// A service's name.
#[derive(Debug, Args)]
pub struct ServiceName {
    /// The service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

/// Runs a command for webhooks.
pub async fn run(args: &WebhookArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        WebhookCommand::Create { service, branch } => {
            create(service, branch.clone(), context).await
        }
        WebhookCommand::Ls => list(context).await,
        WebhookCommand::Rm(args) => remove(args, context).await,
    }
}

async fn create(
    args: &ServiceName,
    branches: Option<String>,
    context: &mut Context,
) -> Result<Exit, Failure> {
    let service = context.service(&args.service).await?;
    // Check that the service exists.
    context.client.inspect(&service).await?;
    let Some(site) = site(context).await? else {
        return Err(Failure::Refused {
            message: "webhooks are served beside the panel, which has no host name yet".to_owned(),
            hint: Some("`dunlin panel publish panel.example.org` gives it one".to_owned()),
        });
    };
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(|error| Failure::System {
        message: "cannot make a secret".to_owned(),
        source: error.into(),
    })?;
    let secret = BASE64URL_NOPAD.encode(&secret);
    let mut labels = BTreeMap::from([(PanelSite::WEBHOOK.to_owned(), service.to_string())]);
    labels.extend(branches.map(|branches| (PanelSite::BRANCHES.to_owned(), branches)));
    let request = ItemRequest {
        value: BASE64.encode(secret.as_bytes()),
        labels: Some(labels),
        existing: None,
    };
    let key = PanelSite::webhook(&service);
    let key = key.map_err(|bad| Failure::usage(bad.to_string()))?;
    let put = context.client.put_item(ItemKind::Secret, &key, &request);
    put.await?;
    let (namespace, name) = (service.namespace(), service.name());
    let url = format!("https://{}/webhooks/{namespace}/{name}", site.host);
    if context.json {
        let whole = format!("{url}?secret={secret}");
        let answer = json!({ "url": url, "secret": secret, "url_with_secret": whole });
        context.out.json(&answer)?;
        return Ok(Exit::Ok);
    }
    context.out.line(format!("address: {url}"))?;
    context.out.line(format!("secret:  {secret}"))?;
    context.out.note(format!(
        "GitHub, GitLab and Gitea take both in their settings of webhooks, Harbor the secret as its auth header.\n\
         Docker Hub takes {url}?secret={secret}\n\
         A script calls curl -X POST -H 'Authorization: Bearer {secret}' {url}"
    ))?;
    Ok(Exit::Ok)
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let query = ItemQuery {
        namespace: Some(PanelSite::NAMESPACE.to_owned()),
    };
    let secrets = context.client.items(ItemKind::Secret, &query).await?;
    let services = secrets
        .iter()
        .filter_map(|secret| secret.labels.get(PanelSite::WEBHOOK));
    let services: Vec<&String> = services.collect();
    if context.json {
        context.out.json(&services)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["SERVICE"]);
    for service in services {
        table.row([Cell::from(service)]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

async fn remove(args: &ServiceName, context: &mut Context) -> Result<Exit, Failure> {
    let service = context.service(&args.service).await?;
    let key = PanelSite::webhook(&service);
    let key = key.map_err(|bad| Failure::usage(bad.to_string()))?;
    context.client.remove_item(ItemKind::Secret, &key).await?;
    let name = context.display(&service);
    context
        .out
        .line(format!("{name} has no webhook any more"))?;
    Ok(Exit::Ok)
}
