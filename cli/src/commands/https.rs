//! `dunlin https`: the cluster's setting for public certificates.

use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use dunlin_api::client::ClientError;
use dunlin_api::{ErrorCode, Exit, HttpProxyRoute, ItemRequest, RouteQuery, Url};
use dunlin_state::model::{AcmeSetting, ItemKey, ItemKind};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, to_the_second};

pub(super) const LETS_ENCRYPT: &str = AcmeSetting::LETS_ENCRYPT;

/// Arguments of `dunlin https`.
#[derive(Debug, Args)]
pub struct HttpsArgs {
    /// The subcommand; `status` if there is none
    #[command(subcommand)]
    pub command: Option<HttpsCommand>,
}

#[derive(Debug, Subcommand)]
pub enum HttpsCommand {
    /// Let every node order and renew certificates for public host names. This accepts the authority's terms
    Enable(EnableArgs),
    /// Stop ordering certificates; those in use stay until they expire
    Disable,
    /// Repeat failed orders now, as after correcting a DNS record
    Retry,
    /// Show the setting and the certificate of each host name
    Status,
}

/// Arguments of `dunlin https enable`.
#[derive(Debug, Args)]
pub struct EnableArgs {
    /// Your contact address for the authority
    pub email: String,
    /// The directory of another ACME authority than Let's Encrypt
    #[arg(long, value_name = "URL")]
    pub directory: Option<String>,
    /// A file with the certificate for verifying the authority's own server
    #[arg(long, value_name = "FILE", requires = "directory")]
    pub root: Option<PathBuf>,
    /// A file with the key ID and MAC key from the authority, if it requires external account binding (EAB)
    #[arg(long, value_name = "FILE", requires = "directory")]
    pub binding: Option<PathBuf>,
}

pub async fn run(args: &HttpsArgs, context: &mut Context) -> Result<Exit, Failure> {
    let key = AcmeSetting::key().map_err(|bad| Failure::usage(bad.to_string()))?;
    let setting = match &args.command {
        None | Some(HttpsCommand::Status) => {
            return show(&key, context).await;
        }
        Some(HttpsCommand::Enable(args)) => Some(prepare(args, &key, context).await?),
        Some(HttpsCommand::Retry) => {
            Some(read(&key, context).await?.ok_or_else(|| Failure::Refused {
                message: "public HTTPS is not enabled for the cluster".to_owned(),
                hint: Some("run `dunlin https enable EMAIL`".to_owned()),
            })?)
        }
        Some(HttpsCommand::Disable) => None,
    };
    let setting = setting.map(|setting| AcmeSetting {
        at: context.out.now(),
        ..setting
    });
    let stored = setting
        .as_ref()
        .map(|setting| serde_json::json!(setting).to_string());
    store(
        ItemKind::Config,
        &key,
        stored.as_deref().map(str::as_bytes),
        context,
    )
    .await?;
    if setting
        .as_ref()
        .is_none_or(|setting| setting.binding.is_none())
    {
        store(ItemKind::Secret, &key, None, context).await?;
    }
    if context.json {
        context.out.json(&serde_json::json!({ "acme": setting }))?;
    } else {
        context.out.line(describe(setting.as_ref()))?;
        context
            .out
            .note("`dunlin https status` shows the certificates")?;
    }
    Ok(Exit::Ok)
}

/// Checks the arguments, and stores the key of the binding.
async fn prepare(
    args: &EnableArgs,
    key: &ItemKey,
    context: &Context,
) -> Result<AcmeSetting, Failure> {
    let (email, directory) = (
        &args.email,
        args.directory.as_deref().unwrap_or(LETS_ENCRYPT),
    );
    if !AcmeSetting::is_email(email) {
        return Err(Failure::usage(format!(
            "'{email}' is not an e-mail address"
        )));
    }
    if !directory
        .parse::<Url>()
        .is_ok_and(|url| url.scheme == "https")
    {
        return Err(Failure::usage(format!(
            "--directory: '{directory}' is not a URL that begins with https://"
        )));
    }
    let root = args.root.as_deref().map(read_root).transpose()?;
    let binding = args
        .binding
        .as_deref()
        .map(|file| read_binding("--binding", file))
        .transpose()?;
    if let Some((_, secret)) = &binding {
        store(ItemKind::Secret, key, Some(secret), context).await?;
    }
    Ok(AcmeSetting {
        directory: directory.to_owned(),
        email: email.clone(),
        root,
        binding: binding.map(|(id, _)| id),
        at: 0,
    })
}

fn read_root(file: &Path) -> Result<String, Failure> {
    let wrong = |why: &str| Failure::usage(format!("--root: {}: {why}", file.display()));
    match fs::read_to_string(file).map_err(|error| wrong(&error.to_string()))? {
        text if text.contains("PRIVATE KEY") => Err(wrong(
            "remove the private key, since viewers can read this setting",
        )),
        text if text.contains("-----BEGIN CERTIFICATE-----") => Ok(text),
        _ => Err(wrong("it has no certificate in PEM")),
    }
}

/// Reads a key ID and a base64 key, in the forms that authorities show.
pub(super) fn read_binding(flag: &str, file: &Path) -> Result<(String, Vec<u8>), Failure> {
    let shown = file.display();
    let text = fs::read_to_string(file)
        .map_err(|error| Failure::usage(format!("{flag}: {shown}: {error}")))?;
    let mut words = text.split_whitespace();
    let (id, key, rest) = (words.next(), words.next(), words.next());
    let key = key.map(|key| {
        key.trim_end_matches('=')
            .replace('+', "-")
            .replace('/', "_")
    });
    let key = key.and_then(|key| BASE64URL_NOPAD.decode(key.as_bytes()).ok());
    match (id, key, rest) {
        (Some(id), Some(key), None) => Ok((id.to_owned(), key)),
        _ => Err(Failure::usage(format!(
            "{flag}: write the key ID and the MAC key into {shown}, with a space between them"
        ))),
    }
}

pub(super) async fn read(
    key: &ItemKey,
    context: &Context,
) -> Result<Option<AcmeSetting>, ClientError> {
    let item = match context.client.item(ItemKind::Config, key).await {
        Err(error) if error.code() == ErrorCode::NoSuchItem => return Ok(None),
        item => item?,
    };
    let content = item
        .value
        .and_then(|value| BASE64.decode(value.as_bytes()).ok());
    Ok(content.and_then(|content| serde_json::from_slice(&content).ok()))
}

/// Writes an item, or removes it if it exists.
async fn store(
    kind: ItemKind,
    key: &ItemKey,
    value: Option<&[u8]>,
    context: &Context,
) -> Result<(), Failure> {
    let stored = match value.map(|value| BASE64.encode(value)) {
        Some(value) => context
            .client
            .put_item(
                kind,
                key,
                &ItemRequest {
                    value,
                    labels: None,
                    existing: None,
                },
            )
            .await
            .map(drop),
        None => context.client.remove_item(kind, key).await.map(drop),
    };
    match stored {
        Err(error) if error.code() != ErrorCode::NoSuchItem => Err(error.into()),
        _ => Ok(()),
    }
}

fn describe(setting: Option<&AcmeSetting>) -> String {
    match setting {
        Some(AcmeSetting { directory, email, .. }) => format!("Public HTTPS is on: the nodes order from {directory} as {email}"),
        None => "Public HTTPS is off, except on daemons with `--acme-` flags; `dunlin https enable EMAIL` turns it on".to_owned(),
    }
}

async fn show(key: &ItemKey, context: &mut Context) -> Result<Exit, Failure> {
    // Users of single namespaces may see their own hosts, but not the setting.
    let setting = match read(key, context).await {
        Err(error) if error.code() == ErrorCode::Forbidden => None,
        setting => Some(setting?),
    };
    let routes = context.client.routes(&RouteQuery::default()).await?;
    let mut hosts: Vec<HttpProxyRoute> = routes.http_proxy.unwrap_or_default().hosts;
    hosts.dedup_by(|one, other| one.host == other.host);
    if context.json {
        context.out.json(&match setting {
            Some(setting) => serde_json::json!({ "acme": setting, "hosts": hosts }),
            None => serde_json::json!({ "hosts": hosts }),
        })?;
        return Ok(Exit::Ok);
    }
    context.out.line(match setting {
        Some(setting) => describe(setting.as_ref()),
        None => "Your role shows the host names of your namespaces, but not the cluster's setting"
            .to_owned(),
    })?;
    let mut table = Table::new(["HOST", "CERTIFICATE", "UNTIL", "PROBLEM"]).prose(&["PROBLEM"]);
    for route in hosts.into_iter().filter(|route| !route.host.is_empty()) {
        let (by, until) = route
            .certificate
            .map(|known| (known.by, to_the_second(known.until)))
            .unwrap_or_default();
        table.row(
            [
                route.host,
                by,
                until,
                route.warning.or(route.problem).unwrap_or_default(),
            ]
            .map(Cell::from),
        );
    }
    if !table.is_empty() {
        context.out.table(&table)?;
    }
    Ok(Exit::Ok)
}

/// Names the command for public certificates, unless it has been run.
pub(super) async fn suggest(context: &mut Context) -> Result<(), Failure> {
    if let Ok(key) = AcmeSetting::key()
        && matches!(read(&key, context).await, Ok(None))
    {
        context.out.note(
            "Browsers trust a public name after `dunlin https enable EMAIL` (Let's Encrypt)",
        )?;
    }
    Ok(())
}
