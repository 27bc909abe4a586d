//! `dunlin secret` and `dunlin config`

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use dunlin_api::{Exit, ItemQuery, ItemRequest, SecretChoice};
use dunlin_deploy::PROJECT_LABEL;
use dunlin_state::model::{
    GitRecord, ItemKey, ItemKind, Keys, MAX_LARGE_ITEM_BYTES, ProjectFiles, Receiver, RegistryLogin,
};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// Arguments of `dunlin secret`.
#[derive(Debug, Args)]
pub struct SecretArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: SecretCommand,
}

/// Subcommands for secrets.
#[derive(Debug, Subcommand)]
pub enum SecretCommand {
    /// Those that configs have too
    #[command(flatten)]
    Item(ItemCommand),
    /// Choose between values that were written at the same time; the rest are deleted
    Choose {
        /// The name, or NAMESPACE/NAME
        name: String,
        /// The value that stays
        value: Side,
    },
}

/// One of the values that several nodes have written to a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Side {
    /// The value in force
    Current,
    /// The value that has lost
    Other,
}

/// Arguments of `dunlin config`.
#[derive(Debug, Args)]
pub struct ItemArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: ItemCommand,
}

/// Subcommands for secrets and configs.
#[derive(Debug, Subcommand)]
pub enum ItemCommand {
    /// Create one from a file, or from standard input ('-')
    Create(WriteArgs),
    /// Replace the content: running replicas get it at once, without a restart
    #[command(visible_alias = "rotate")]
    Update(WriteArgs),
    /// List them
    #[command(visible_alias = "list")]
    Ls {
        /// Print names only
        #[arg(short, long)]
        quiet: bool,
    },
    /// Remove those that no service uses
    #[command(visible_alias = "remove")]
    Rm {
        /// The names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Show them in full; a secret's value is never shown
    Inspect {
        /// The names
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
}

/// Arguments of `create` and `update`.
#[derive(Debug, Args)]
pub struct WriteArgs {
    /// The name, or NAMESPACE/NAME
    #[arg(value_name = "NAME")]
    pub name: String,
    /// The file with the content, or '-' for standard input
    #[arg(value_name = "FILE|-", required_unless_present_any = ["from_literal", "from_file"], conflicts_with_all = ["from_literal", "from_file"])]
    pub file: Option<PathBuf>,
    /// A key with this value, for Kubernetes' manifests; name all keys at once
    #[arg(long, value_name = "KEY=VALUE", value_parser = crate::words::pair)]
    pub from_literal: Vec<(String, String)>,
    /// A key with the content of this file, which also gives its name by default
    #[arg(long, value_name = "[KEY=]FILE")]
    pub from_file: Vec<String>,
    /// Labels to set; with `update` they replace the existing labels
    #[arg(short, long = "label", value_name = "KEY=VALUE")]
    pub labels: Vec<String>,
}

pub async fn run_secret(args: &SecretArgs, context: &mut Context) -> Result<Exit, Failure> {
    let (name, other) = match &args.command {
        SecretCommand::Item(command) => return run(ItemKind::Secret, command, context).await,
        SecretCommand::Choose { name, value } => (name, *value == Side::Other),
    };
    let key = context.item(ItemKind::Secret, name).await?;
    let choice = SecretChoice { other };
    let answer = context.client.choose_secret(&key, &choice).await?;
    for note in &answer.notes {
        context.out.note(note)?;
    }
    match context.json {
        true => context.out.json(&answer)?,
        false => context.out.line(name)?,
    }
    Ok(Exit::Ok)
}

pub async fn run(
    kind: ItemKind,
    command: &ItemCommand,
    context: &mut Context,
) -> Result<Exit, Failure> {
    match command {
        ItemCommand::Create(args) => write(kind, args, false, context).await?,
        ItemCommand::Update(args) => write(kind, args, true, context).await?,
        ItemCommand::Ls { quiet } => list(kind, *quiet, context).await?,
        ItemCommand::Rm { names } => remove(kind, names, context).await?,
        ItemCommand::Inspect { names } => inspect(kind, names, context).await?,
    }
    Ok(Exit::Ok)
}

async fn write(
    kind: ItemKind,
    args: &WriteArgs,
    existing: bool,
    context: &mut Context,
) -> Result<(), Failure> {
    let key = match existing {
        true => context.item(kind, &args.name).await?,
        false => context.exact_item(&args.name)?,
    };
    let mut labels = labels(&args.labels)?;
    if existing && labels.is_empty() && args.file.is_none() {
        let all = context.client.items(kind, &ItemQuery::default()).await?;
        labels.extend(
            all.into_iter()
                .filter(|item| item.name == key)
                .flat_map(|item| item.labels),
        );
        // The list of keys from its manifest holds no longer.
        labels
            .entry(Keys::LABEL.to_owned())
            .and_modify(|keys| *keys = "*".to_owned());
    }
    let value = match &args.file {
        Some(file) => read(kind, file)?,
        None => keys(kind, args)?,
    };
    let request = ItemRequest {
        value: data_encoding::BASE64.encode(&value),
        labels: (!existing || !labels.is_empty()).then_some(labels),
        existing: Some(existing),
    };
    let answer = context.client.put_item(kind, &key, &request).await?;
    for note in &answer.notes {
        context.out.note(note)?;
    }
    if context.json {
        context.out.json(&answer)?;
    } else if answer.changed {
        context.out.line(&args.name)?;
    } else {
        context.out.line(format!("{}: unchanged", args.name))?;
    }
    Ok(())
}

fn read(kind: ItemKind, path: &Path) -> Result<Vec<u8>, Failure> {
    let failed = |source| Failure::System {
        message: format!("cannot read the {kind} from {}", path.display()),
        source,
    };
    let mut value = Vec::new();
    // Read one byte more than allowed, to detect content that is too large.
    let most = MAX_LARGE_ITEM_BYTES as u64 + 1;
    if path == Path::new("-") {
        std::io::stdin().lock().take(most).read_to_end(&mut value)
    } else {
        std::fs::File::open(path).and_then(|file| file.take(most).read_to_end(&mut value))
    }
    .map_err(failed)?;
    if value.len() > MAX_LARGE_ITEM_BYTES {
        let limit = MAX_LARGE_ITEM_BYTES / 1024;
        return Err(Failure::usage(format!(
            "{} has more than {limit} KiB; larger content belongs into an image or a volume",
            path.display()
        )));
    }
    Ok(value)
}

fn labels(words: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut labels = BTreeMap::new();
    for word in words {
        // As in Docker, a label without a value gets an empty one.
        let (key, value) = word.split_once('=').unwrap_or((word, ""));
        if key.is_empty() {
            return Err(Failure::usage(format!("'{word}' is not KEY=VALUE")));
        }
        labels.insert(key.to_owned(), value.to_owned());
    }
    Ok(labels)
}

fn display(key: &ItemKey, context: &Context) -> String {
    let implied = context.namespace.as_deref();
    match key.namespace() == implied.unwrap_or("default") {
        true => key.name().to_owned(),
        false => key.to_string(),
    }
}

async fn list(kind: ItemKind, quiet: bool, context: &mut Context) -> Result<(), Failure> {
    let query = ItemQuery {
        namespace: context.namespace.clone(),
    };
    let mut items = context.client.items(kind, &query).await?;
    // Hide internal items: `dunlin login --list`, `dunlin alert ls` and the panel show them.
    items.retain(|item| !item.labels.contains_key(RegistryLogin::LABEL));
    items.retain(|item| !Receiver::is(&item.name, &item.labels));
    items.retain(|item| ProjectFiles::project(&item.name).is_none());
    items.retain(|item| GitRecord::of(&item.name).is_none());
    items.retain(|item| !dunlin_state::desired::VariableKeys::is_key(&item.name));
    if context.json {
        return Ok(context.out.json(&items)?);
    }
    if quiet {
        for item in &items {
            let name = display(&item.name, context);
            context.out.line(name)?;
        }
        return Ok(());
    }
    let mut table = Table::new(["NAME", "VERSION", "UPDATED", "USED BY", "LABELS"])
        .prose(&["USED BY", "LABELS"])
        .optional(&["LABELS"]);
    for item in &items {
        let users: Vec<String> = item.used_by.iter().map(|s| context.display(s)).collect();
        let labels: Vec<String> = item
            .labels
            .iter()
            .filter(|(key, _)| *key != PROJECT_LABEL)
            .map(|(k, v)| format!("{k}={v}"))
            .collect();
        table.row([
            Cell::from(display(&item.name, context)),
            Cell::from(item.version.to_string()),
            Cell::from(context.out.age(item.updated)),
            match users.is_empty() {
                true => Cell::toned("no service", Tone::Dim),
                false => Cell::from(users.join(", ")),
            },
            Cell::from(labels.join(", ")),
        ]);
    }
    Ok(context.out.table(&table)?)
}

async fn remove(kind: ItemKind, names: &[String], context: &mut Context) -> Result<(), Failure> {
    // Resolve all names before removing anything.
    let mut keys = Vec::with_capacity(names.len());
    for text in names {
        keys.push(context.item(kind, text).await?);
    }
    for (text, key) in names.iter().zip(&keys) {
        context.client.remove_item(kind, key).await?;
        if !context.json {
            context.out.line(text)?;
        }
    }
    if context.json {
        context.out.json(&serde_json::json!({ "removed": names }))?;
    }
    Ok(())
}

async fn inspect(kind: ItemKind, names: &[String], context: &mut Context) -> Result<(), Failure> {
    let mut details = Vec::new();
    for text in names {
        let key = context.item(kind, text).await?;
        details.push(context.client.item(kind, &key).await?);
    }
    // As in Docker: always JSON, and always a list.
    Ok(context.out.json(&details)?)
}

fn keys(kind: ItemKind, args: &WriteArgs) -> Result<Vec<u8>, Failure> {
    let mut keys = Keys(
        args.from_literal
            .iter()
            .map(|(key, value)| (key.clone(), value.clone().into_bytes()))
            .collect(),
    );
    for text in &args.from_file {
        let name = Path::new(text)
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        let (key, file) = text.split_once('=').unwrap_or((&name, text));
        keys.0.insert(key.to_owned(), read(kind, Path::new(file))?);
    }
    if let Some(key) = keys.0.keys().find(|key| !Keys::is_key(key)) {
        return Err(Failure::usage(format!(
            "'{key}' cannot be a key: use letters, digits, '-', '_' and '.'"
        )));
    }
    keys.pack().ok_or_else(|| {
        Failure::usage(format!(
            "the keys take more than {} KiB, even compressed",
            MAX_LARGE_ITEM_BYTES >> 10
        ))
    })
}
