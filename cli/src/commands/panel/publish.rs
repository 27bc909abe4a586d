//! `dunlin panel publish`: serves the panel under a host name on every node.

use clap::Args;
use data_encoding::BASE64;
use dunlin_api::{ChangeReport, ErrorCode, Exit, ItemRequest, RouteQuery};
use dunlin_state::model::{ItemKey, ItemKind, PanelSite, is_host};

use crate::context::Context;
use crate::failure::Failure;

/// Arguments of `dunlin panel publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The host name, such as panel.example.org; it must resolve to one or more nodes
    #[arg(value_name = "HOST")]
    pub site: String,
}

fn config() -> Result<ItemKey, Failure> {
    PanelSite::config().map_err(|bad| Failure::usage(bad.to_string()))
}

pub(super) async fn publish(args: &PublishArgs, context: &mut Context) -> Result<Exit, Failure> {
    let host = args.site.trim_end_matches('.').to_lowercase();
    if !is_host(&host) || host.starts_with('*') || !host.contains('.') {
        return Err(Failure::Usage {
            message: format!("'{}' is not a host name", args.site),
            hint: Some("write a whole one, such as panel.example.org".to_owned()),
        });
    }
    let routes = context.client.routes(&RouteQuery::default()).await?;
    let mut taken = routes
        .http_proxy
        .iter()
        .flat_map(|http_proxy| &http_proxy.hosts);
    if let Some(route) = taken.find(|route| route.host == host && !PanelSite::is(&route.service)) {
        return Err(Failure::Refused {
            message: format!("{host} belongs to {}", route.service),
            hint: Some("choose another name".to_owned()),
        });
    }
    let login = read(context).await?.and_then(|site| site.login);
    let site = PanelSite { host, login };
    let changed = write(&site, context).await?;
    if context.json {
        context.out.json(&serde_json::json!({ "url": format!("https://{}/", site.host), "changed": changed.changed }))?;
        return Ok(Exit::Ok);
    }
    context.out.line(format!(
        "Every node serves the panel at https://{}/",
        site.host
    ))?;
    context
        .out
        .note("People log in with a ticket: `dunlin user add NAME --role operator`")?;
    crate::commands::https::suggest(context).await?;
    Ok(Exit::Ok)
}

/// Reads where the panel is published, if it is.
pub(in crate::commands) async fn read(context: &Context) -> Result<Option<PanelSite>, Failure> {
    let item = match context.client.item(ItemKind::Config, &config()?).await {
        Ok(item) => item,
        Err(error) if error.code() == ErrorCode::NoSuchItem => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let content = item
        .value
        .and_then(|value| BASE64.decode(value.as_bytes()).ok());
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
}

pub(super) async fn write(site: &PanelSite, context: &Context) -> Result<ChangeReport, Failure> {
    let content = serde_json::to_vec(site).map_err(|error| Failure::usage(error.to_string()))?;
    let request = ItemRequest {
        value: BASE64.encode(&content),
        labels: None,
        existing: None,
    };
    Ok(context
        .client
        .put_item(ItemKind::Config, &config()?, &request)
        .await?)
}

pub(super) async fn unpublish(context: &mut Context) -> Result<Exit, Failure> {
    let removed = context
        .client
        .remove_item(ItemKind::Config, &config()?)
        .await?;
    match context.json {
        true => context.out.json(&removed)?,
        false => context.out.line("The panel is no longer published")?,
    }
    Ok(Exit::Ok)
}
