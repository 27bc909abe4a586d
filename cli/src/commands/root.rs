//! `dunlin root`: moves the root key's file between this host and a safe place.
//!
//! These commands read and write the data directory directly, without a daemon: the root key never passes through an
//! API.

use super::backup::recovery_file::RecoveryFile;
use data_encoding::BASE64;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use dunlin_api::Exit;
use dunlin_node::{ROOT_FILE, cluster_of, read_root, write_root};
use dunlin_trust::{ClusterId, SecretKey};

use crate::context::default_data_dir;
use crate::failure::Failure;
use crate::sealed::{self, ended, system};

/// Arguments of `dunlin root`.
#[derive(Debug, Args)]
pub struct RootArgs {
    /// The subcommand
    #[command(subcommand)]
    pub action: RootAction,
    /// Where the node keeps its keys
    /// [default: /var/lib/dunlin as root, else ~/.local/share/dunlin]
    #[arg(long, global = true, value_name = "DIRECTORY", env = "DUNLIN_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
    /// A file with the passphrase [default: DUNLIN_PASSPHRASE, else prompt for it]
    #[arg(long, global = true, value_name = "FILE")]
    pub passphrase_file: Option<PathBuf>,
}

/// Subcommands for the root key.
#[derive(Debug, Subcommand)]
pub enum RootAction {
    /// Encrypt the root key with a passphrase into a file, and remove it from this host
    Export {
        /// The file to write; it must not exist
        file: PathBuf,
        /// Leave the root key on this host as well
        #[arg(long)]
        keep: bool,
    },
    /// Bring the root key back: this host's daemon becomes an admin at its next start
    Import {
        /// The file that export wrote, or the recovery file
        file: PathBuf,
    },
    /// Show whether the root key is on this host
    Status,
}

/// Moves the root key, or says where it is.
pub fn run(args: &RootArgs) -> Result<Exit, Failure> {
    let dir = args.data_dir.clone().unwrap_or_else(default_data_dir);
    match &args.action {
        RootAction::Export { file, keep } => export(args, &dir, file, *keep),
        RootAction::Import { file } => import(args, &dir, file),
        RootAction::Status => status(&dir),
    }
}

fn export(args: &RootArgs, dir: &Path, file: &Path, keep: bool) -> Result<Exit, Failure> {
    let Some(root) = read_root(dir).map_err(ended)? else {
        return Err(Failure::Refused {
            message: format!("there is no root key in {}", dir.display()),
            hint: Some(
                "it is on the host where the cluster was founded, or was already exported"
                    .to_owned(),
            ),
        });
    };
    // The key may be removed from this host only if the file can be read back.
    let passphrase = sealed::passphrase(args.passphrase_file.as_deref(), true)?;
    sealed::write(file, &passphrase, &root.seed())?;
    let id = ClusterId::of(&root.public());
    if keep {
        say(&format!(
            "the root key of cluster {id} is in {} and on this host",
            file.display()
        ));
    } else {
        fs::remove_file(dir.join(ROOT_FILE)).map_err(system("cannot remove the root key here"))?;
        say(&format!(
            "the root key of cluster {id} is in {} and no longer on this host: keep the file and its passphrase apart from the cluster",
            file.display()
        ));
    }
    Ok(Exit::Ok)
}

fn import(args: &RootArgs, dir: &Path, file: &Path) -> Result<Exit, Failure> {
    let opened = match RecoveryFile::read(file) {
        Ok(RecoveryFile { root_keys, .. }) => {
            let own = cluster_of(dir)
                .map_err(ended)?
                .and_then(|id| root_keys.get(&id.to_string()));
            own.or(root_keys.values().next())
                .and_then(|key| BASE64.decode(key.as_bytes()).ok())
                .unwrap_or_default()
        }
        Err(_sealed) => sealed::read(
            file,
            &sealed::passphrase(args.passphrase_file.as_deref(), false)?,
        )?,
    };
    let seed: [u8; 32] = opened
        .try_into()
        .map_err(|_other| Failure::usage("the file does not contain a root key"))?;
    let root = SecretKey::from_seed(seed);
    let (theirs, ours) = (
        ClusterId::of(&root.public()),
        cluster_of(dir).map_err(ended)?,
    );
    if ours.is_none_or(|ours| ours != theirs) {
        let ours = ours.map_or("of no cluster yet".to_owned(), |id| {
            format!("of cluster {id}")
        });
        return Err(Failure::Refused {
            message: format!(
                "this is the root key of cluster {theirs}, and the node in {} is {ours}",
                dir.display()
            ),
            hint: Some(
                "join with a ticket first, or name the node's directory with --data-dir".to_owned(),
            ),
        });
    }
    write_root(dir, &root).map_err(ended)?;
    say(
        "the root key is on this host, whose daemon now renews the admins; if this host is no admin yet, restart its daemon",
    );
    Ok(Exit::Ok)
}

/// Moves the root key of a cluster into its recovery file. Returns false if this user has no such key on this host.
pub(super) fn move_into(path: &Path, dir: &Path, cluster: &str) -> Result<bool, Failure> {
    let Some(root) = read_root(dir)
        .ok()
        .flatten()
        .filter(|root| ClusterId::of(&root.public()).to_string() == cluster)
    else {
        return Ok(false);
    };
    let mut file = RecoveryFile::read(path)?;
    file.root_keys
        .insert(cluster.to_owned(), BASE64.encode(&root.seed()));
    file.write(path)?;
    fs::remove_file(dir.join(ROOT_FILE)).map_err(system("cannot remove the root key here"))?;
    Ok(true)
}

fn status(dir: &Path) -> Result<Exit, Failure> {
    let cluster = cluster_of(dir).map_err(ended)?;
    let name = cluster.map_or("none".to_owned(), |id| id.to_string());
    say(&format!("cluster:  {name}"));
    let here = match read_root(dir).map_err(ended)? {
        Some(_) => "on this host; `dunlin root export FILE` moves it to a safe place",
        None => "not on this host",
    };
    say(&format!("root key: {here}"));
    Ok(Exit::Ok)
}

fn say(text: &str) {
    anstream::println!("{text}");
}
