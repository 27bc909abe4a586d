//! `dunlin backup target`

use std::io::{IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use dunlin_api::client::{Client, ClientError};
use dunlin_api::{BackupQuery, BackupTargetAdded, BackupTargetRequest, Exit};

use crate::context::Context;
use crate::environment::variable;
use crate::failure::Failure;
use crate::output::{Cell, Table, Tone};

/// The maximum size of a passphrase file, in bytes.
const MAX_PASSPHRASE: u64 = 4 * 1024;
/// How long `ls` waits for each target.
const READ_TIMEOUT: Duration = Duration::from_secs(15);

const EXAMPLES: &str = "\
Addresses:
  s3:https://s3.eu-west-1.amazonaws.com/BUCKET/FOLDER   with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  s3:https://BUCKET.s3.eu-west-1.amazonaws.com/FOLDER   the same
  sftp:USER@HOST:/FOLDER                                with the ssh keys of the daemon's user on each node
  rest:https://USER:PASSWORD@HOST:8000/                 restic's REST server
  /FOLDER                                               the same files on every node, such as NFS
  node:NAME                                             on the disk of another node";

/// Arguments of `dunlin backup target`.
#[derive(Debug, Args)]
pub struct TargetArgs {
    /// The subcommand
    #[command(subcommand)]
    pub command: TargetCommand,
}

/// Subcommands for backup targets.
#[derive(Debug, Subcommand)]
pub enum TargetCommand {
    /// Add a backup target and print its passphrase
    Add(AddArgs),
    /// Renew the credentials of a backup target, from the same variables as `add`
    Update {
        /// The backup target
        name: String,
        /// Its address with a new password, or the place to which its repository has moved
        address: Option<String>,
    },
    /// List the backup targets
    Ls,
    /// Give a backup target a new passphrase, which plain nodes do not get
    Rekey {
        /// The backup target
        #[arg(value_name = "NAME")]
        name: String,
        /// Begin a new repository there, with new credentials as for `add`; only this locks a removed host out
        #[arg(long, value_name = "ADDRESS")]
        to: Option<String>,
    },
    /// Forget a backup target; its backups stay where they are
    Rm(RmArgs),
}

/// Arguments of `dunlin backup target add`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct AddArgs {
    /// The target's name in the cluster
    #[arg(value_name = "NAME")]
    pub name: String,
    /// The target's address
    #[arg(value_name = "ADDRESS")]
    pub address: String,
    /// A file with the passphrase of an existing repository, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// Arguments of `dunlin backup target rm`.
#[derive(Debug, Args)]
pub struct RmArgs {
    /// The backup targets
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
    /// Do not ask in a terminal
    #[arg(short, long)]
    pub yes: bool,
}

pub(super) async fn run(args: &TargetArgs, context: &mut Context) -> Result<Exit, Failure> {
    match &args.command {
        TargetCommand::Add(args) => add(args, context).await,
        TargetCommand::Rekey {
            name,
            to: Some(address),
        } => replace(name, address, context).await,
        TargetCommand::Rekey { name, to: None } => {
            let rekeyed = context.client.rekey_backup_target(name).await?;
            context
                .out
                .note("If you keep a recovery file, write the new passphrase into it.")?;
            show(&rekeyed, context)
        }
        TargetCommand::Update { name, address } => update(name, address.as_deref(), context).await,
        TargetCommand::Ls => list(context).await,
        TargetCommand::Rm(args) => remove(args, context).await,
    }
}

pub(super) fn passphrase(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = match path == Path::new("-") {
        true => std::io::stdin()
            .lock()
            .take(MAX_PASSPHRASE)
            .read_to_string(&mut text),
        false => std::fs::File::open(path)
            .and_then(|file| file.take(MAX_PASSPHRASE).read_to_string(&mut text)),
    };
    read.map_err(|source| Failure::System {
        message: format!("cannot read the passphrase from {}", path.display()),
        source,
    })?;
    match text.trim() {
        "" => Err(Failure::usage(format!(
            "{} has no passphrase",
            path.display()
        ))),
        text => Ok(text.to_owned()),
    }
}

/// The first of these variables that is set.
fn first(names: &[&str]) -> String {
    let mut found = names
        .iter()
        .filter_map(|name| variable(name)?.into_string().ok());
    found.next().unwrap_or_default()
}

/// Takes the credentials from the environment.
pub(in crate::commands) fn request(
    address: &str,
    passphrase: Option<String>,
) -> BackupTargetRequest {
    let names = match address.split(':').next() {
        Some("s3") => [
            &["AWS_ACCESS_KEY_ID"][..],
            &["AWS_SECRET_ACCESS_KEY"],
            &["AWS_SESSION_TOKEN"],
        ],
        Some("rest") => [
            &["RESTIC_REST_USERNAME"][..],
            &["RESTIC_REST_PASSWORD"],
            &[],
        ],
        _ => Default::default(),
    };
    let [user, password, session_token] = names.map(first);
    BackupTargetRequest {
        address: address.to_owned(),
        passphrase,
        user,
        password,
        region: first(&["AWS_REGION", "AWS_DEFAULT_REGION"]),
        session_token,
        existing: false,
    }
}

pub(in crate::commands) fn warn_if_temporary(
    request: &BackupTargetRequest,
    context: &mut Context,
) -> Result<(), Failure> {
    if !request.session_token.is_empty() {
        context.out.note(
            "warning: AWS_SESSION_TOKEN belongs to a temporary key, so backups fail once it expires; \
             set a permanent key and run `dunlin backup target update`",
        )?;
    }
    Ok(())
}

async fn update(name: &str, address: Option<&str>, context: &mut Context) -> Result<Exit, Failure> {
    let known = context
        .client
        .backup_targets()
        .await?
        .into_iter()
        .find(|target| target.name == name)
        .map(|target| target.address)
        .unwrap_or_default();
    let request = request(address.unwrap_or(&known), None);
    if address.is_none()
        && request.password.is_empty()
        && (known.starts_with("s3:") || known.starts_with("rest:"))
    {
        return Err(Failure::usage(
            "there are no new credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the address with its password",
        ));
    }
    warn_if_temporary(&request, context)?;
    let updated = crate::commands::operation::patient(&context.client)
        .update_backup_target(name, &request)
        .await?;
    context.out.note("If you keep a recovery file, `dunlin setup --recovery-file FILE` with the same credentials renews it.")?;
    show(&updated, context)
}

async fn replace(name: &str, address: &str, context: &mut Context) -> Result<Exit, Failure> {
    let request = request(address, None);
    warn_if_temporary(&request, context)?;
    let done = context.client.replace_backup_target(name, &request).await?;
    if context.json {
        context.out.json(&done)?;
        return Ok(Exit::Ok);
    }
    context
        .out
        .line(format!("{name} is at {}, with a new key", done.address))?;
    context
        .out
        .line(format!("Passphrase: {}", done.passphrase))?;
    context.out.line(format!(
        "The earlier backups stay at {}, with the passphrase {}",
        done.earlier_address, done.earlier_passphrase
    ))?;
    context.out.note(
        "Store both passphrases outside this cluster. Volumes with a schedule are saved again now; save others with `dunlin backup run`.\n\
         The data of removed hosts is only in the earlier backups: add them as another target to restore it.\n\
         Your recovery file is outdated: with the new passphrase in DUNLIN_PASSPHRASE, `dunlin setup --recovery-file FILE` renews it.",
    )?;
    Ok(Exit::Ok)
}

async fn add(args: &AddArgs, context: &mut Context) -> Result<Exit, Failure> {
    let passphrase = args
        .passphrase_file
        .as_deref()
        .map(passphrase)
        .transpose()?;
    let request = request(&args.address, passphrase);
    warn_if_temporary(&request, context)?;
    let earlier = context.client.backup_targets().await?;
    let added = context
        .client
        .add_backup_target(&args.name, &request)
        .await?;
    if earlier.iter().any(|target| !target.is_automatic) && !context.json {
        context.out.note(format!(
            "note: all schedules keep their target; to save to {0}, run `dunlin backup schedule nightly --to {0}`, or name it with 'to' in a volume's 'backup' key",
            added.name
        ))?;
    }
    if args.passphrase_file.is_some() && added.backups == 0 && !context.json {
        context.out.note(
            "warning: this repository is new or empty; if you expected backups, check the address",
        )?;
    }
    show(&added, context)
}

fn show(added: &BackupTargetAdded, context: &mut Context) -> Result<Exit, Failure> {
    if added.read_only {
        context.out.note(
            "warning: the target has refused a test file, so backups to it may fail; restores work",
        )?;
    }
    if context.json {
        context.out.json(added)?;
        return Ok(Exit::Ok);
    }
    let text = match added.backups {
        0 => format!("{} is at {}", added.name, added.address),
        1 => format!("{} is at {}, with 1 backup", added.name, added.address),
        count => format!(
            "{} is at {}, with {count} backups",
            added.name, added.address
        ),
    };
    context.out.line(text)?;
    if let Some(passphrase) = &added.passphrase {
        context.out.line(format!("Passphrase: {passphrase}"))?;
        context.out.note(
            "Store it outside this cluster. It is not shown again, and if all nodes are lost, the backups cannot \
             be read without it. `restic` takes it as the password.",
        )?;
    }
    Ok(Exit::Ok)
}

/// Why a target's backups cannot be listed now. The daemon's list of targets contacts none of them.
async fn read_fault(client: &Client, name: &str) -> Result<Option<String>, Failure> {
    let query = BackupQuery {
        target: Some(name.to_owned()),
        volume: None,
    };
    match tokio::time::timeout(READ_TIMEOUT, client.backups(&query)).await {
        Ok(Ok(_)) => Ok(None),
        Ok(Err(ClientError::Answered(body))) => Ok(Some(body.message)),
        Ok(Err(other)) => Err(other.into()),
        Err(_elapsed) => Ok(Some(format!(
            "no answer within {} s",
            READ_TIMEOUT.as_secs()
        ))),
    }
}

async fn list(context: &mut Context) -> Result<Exit, Failure> {
    let mut targets = context.client.backup_targets().await?;
    for target in &mut targets {
        if target.fault.is_none() && (target.opens_here || target.is_relayed) {
            target.fault = read_fault(&context.client, &target.name).await?;
        }
    }
    if context.json {
        context.out.json(&targets)?;
        return Ok(Exit::Ok);
    }
    let mut table = Table::new(["NAME", "ADDRESS", "STATE", "SCHEDULE"]);
    for target in &targets {
        table.row([
            Cell::from(&target.name),
            Cell::from(&target.address),
            match (&target.fault, target.opens_here) {
                (Some(fault), _) => Cell::toned(fault, Tone::Bad),
                (None, true) => Cell::toned("ready", Tone::Good),
                (None, false) if target.is_relayed => {
                    Cell::toned("through another node", Tone::Good)
                }
                (None, false) => Cell::toned("waits for its key", Tone::Bad),
            },
            Cell::from(match &target.schedule {
                Some(schedule) => schedule,
                None if target.is_automatic => "default backups",
                None => "-",
            }),
        ]);
    }
    context.out.table(&table)?;
    Ok(Exit::Ok)
}

async fn remove(args: &RmArgs, context: &mut Context) -> Result<Exit, Failure> {
    if !args.yes && !context.json && context.out.look().live && std::io::stdin().is_terminal() {
        crate::prompt::confirm(
            "The cluster forgets the passphrase, without which the backups cannot be read. Continue?",
        )?;
    }
    for name in &args.names {
        context.client.remove_backup_target(name).await?;
        if !context.json {
            context.out.line(format!(
                "{name} is removed; its backups stay where they are, and only its passphrase opens them"
            ))?;
        }
    }
    if context.json {
        context.out.json(&args.names)?;
    }
    Ok(Exit::Ok)
}
