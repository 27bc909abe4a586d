//! `dunlin install`
//!
//! Makes this host start the daemon at boot. It installs this program, a systemd unit, manual pages and completions.
//! Each file is written under a temporary name and then renamed, so that a running daemon and its replicas keep the
//! binary that they have open.

mod start;
#[cfg(test)]
mod tests;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use clap_complete::Shell;
use dunlin_api::Exit;
use dunlin_files::durable;

use super::join::Way;
use super::{completions, man};
use crate::failure::Failure;
use crate::output::Output;

const UNIT: &str = include_str!("../../../examples/systemd/dunlin.service");

const PROGRAM: &str = "usr/local/bin/dunlin";
const UNIT_FILE: &str = "etc/systemd/system/dunlin.service";
const ENVIRONMENT: &str = "etc/dunlin/environment";
const MAN: &str = "usr/local/share/man/man1";
/// Path of the unit in the distribution's package.
const PACKAGED: &str = "usr/lib/systemd/system/dunlin.service";

/// The paths where shells look for completions of locally installed commands.
const COMPLETIONS: [(Shell, &str); 3] = [
    (
        Shell::Bash,
        "usr/local/share/bash-completion/completions/dunlin",
    ),
    (Shell::Zsh, "usr/local/share/zsh/site-functions/_dunlin"),
    (
        Shell::Fish,
        "usr/local/share/fish/vendor_completions.d/dunlin.fish",
    ),
];

/// Arguments of `dunlin install`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  dunlin install --start                     the first host, or an upgrade: replicas go on running
  dunlin install --start --join TICKET       a host that joins
  dunlin install --root /mnt                 into the image of another host")]
pub struct InstallArgs {
    /// The cluster to join: a ticket, a file that holds it, or '-' for standard input; `auto` or `auto:CLUSTER`
    /// for the one on this LAN, once it admits this host
    #[arg(
        long,
        value_name = "TICKET",
        env = "DUNLIN_TICKET",
        hide_env_values = true
    )]
    pub join: Option<String>,
    /// Start or upgrade the daemon, and wait until it answers and has joined; on failure the host is left as it was
    #[arg(long, conflicts_with = "root")]
    pub start: bool,
    /// The root directory to install into
    #[arg(long, default_value = "/", value_name = "DIRECTORY")]
    pub root: PathBuf,
}

/// Installs Dunlin, then starts the daemon or prints how to start it.
pub fn run(args: &InstallArgs, json: bool, out: &mut Output) -> Result<Exit, Failure> {
    let own = std::env::current_exe().map_err(|source| Failure::System {
        message: "cannot find this program".to_owned(),
        source,
    })?;
    let join = args.join.as_deref().filter(|ticket| !ticket.is_empty());
    let ticket = join.map(Way::read).transpose()?;
    if args.start {
        return start::run(&own, ticket.as_ref(), json, out);
    }
    let files = install(&args.root, ticket.as_ref(), &own)?;
    if json {
        out.json(&serde_json::json!({ "files": files }))?;
    } else {
        show(&files, &args.root, out)?;
        out.line("")?;
        out.line(
            "next: systemctl daemon-reload && systemctl enable dunlin && systemctl restart dunlin",
        )?;
    }
    out.flush()?;
    Ok(Exit::Ok)
}

fn show(files: &[PathBuf], root: &Path, out: &mut Output) -> Result<(), Failure> {
    for file in files.iter().filter(|f| !f.starts_with(root.join(MAN))) {
        out.line(file.display().to_string())?;
    }
    out.line(root.join(MAN).join("dunlin*.1").display().to_string())?;
    Ok(())
}

fn install(root: &Path, ticket: Option<&Way>, own: &Path) -> Result<Vec<PathBuf>, Failure> {
    if root.join(PACKAGED).exists() {
        return Err(Failure::Refused {
            message: "this host has dunlin as a package, which another copy would hide".to_owned(),
            hint: Some("upgrade the package, or remove it first (apt remove dunlin)".to_owned()),
        });
    }
    let mut files = Vec::new();
    let program = root.join(PROGRAM);
    let here = own.canonicalize().ok();
    // If this is the installed program itself, there is nothing to copy.
    if here.is_none() || here != program.canonicalize().ok() {
        let bytes = fs::read(own).map_err(trouble("read", own))?;
        put(&program, &bytes, 0o755)?;
    }
    files.push(program);
    let unit = root.join(UNIT_FILE);
    put(&unit, UNIT.as_bytes(), 0o644)?;
    files.push(unit);
    if let Some(ticket) = ticket {
        let environment = root.join(ENVIRONMENT);
        // The ticket lets its reader join the cluster, so the file is private.
        put(&environment, &with_ticket(&environment, ticket)?, 0o600)?;
        files.push(environment);
    }
    for (shell, place) in COMPLETIONS {
        let place = root.join(place);
        put(&place, completions::script(shell).as_bytes(), 0o644)?;
        files.push(place);
    }
    files.extend(man::write_pages(&root.join(MAN))?);
    Ok(files)
}

/// The file's content with this ticket in place of any other. Users keep their own settings there.
fn with_ticket(file: &Path, ticket: &Way) -> Result<Vec<u8>, Failure> {
    let old = match fs::read(file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        read => read.map_err(trouble("read", file))?,
    };
    let others = old
        .split_inclusive(|byte| *byte == b'\n')
        .filter(|line| !line.trim_ascii_start().starts_with(b"DUNLIN_TICKET="));
    Ok(format!("DUNLIN_TICKET={ticket}\n")
        .bytes()
        .chain(others.flatten().copied())
        .collect())
}

/// Writes a file atomically: under a temporary name, then renamed.
fn put(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Failure> {
    let folder = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(folder).map_err(trouble("make", folder))?;
    let written = durable::write_with_mode(path, bytes, mode);
    written.map_err(|error| trouble("write", path)(error.source))
}

fn trouble(verb: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let message = format!(
        "cannot {verb} {} (this needs root, or another --root)",
        path.display()
    );
    move |source| Failure::System { message, source }
}
