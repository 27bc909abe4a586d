//! How the program is installed on this host, and its replacement.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dunlin_api::{Upgrade, UpgradeFile};
use dunlin_files::durable;
use rustix::fs::{Access, access};
use tokio::process::Command;

use super::record::{Record, candidate, folder};

const QUICK: Duration = Duration::from_secs(20);
const SLOW: Duration = Duration::from_secs(600);

/// Runs a command and returns its output. The error has the end of what it said.
async fn output(command: &mut Command, limit: Duration) -> io::Result<String> {
    let running = command
        .env("LC_ALL", "C")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let ended = tokio::time::timeout(limit, running).await??;
    if ended.status.success() {
        return Ok(String::from_utf8_lossy(&ended.stdout).trim().to_owned());
    }
    let said = String::from_utf8_lossy(&ended.stderr);
    let said: Vec<_> = said.split_whitespace().take(40).collect();
    Err(io::Error::other(
        format!("{} {}", ended.status, said.join(" ")).trim_end(),
    ))
}

/// The position of this host's file, and whether dpkg must install it. The error says why there is none.
pub(super) async fn choose(
    upgrade: &Upgrade,
    program: &Path,
    arch: &str,
) -> Result<(usize, bool), String> {
    let find = |package| {
        upgrade
            .files
            .iter()
            .position(|file: &UpgradeFile| file.arch == arch && file.package == package)
    };
    let place = program.display();
    if access(program.parent().unwrap_or(program), Access::WRITE_OK).is_err() {
        return Err(format!("its daemon may not replace {place}"));
    }
    let is_managed = ["/usr", "/nix", "/snap"]
        .iter()
        .any(|top| program.starts_with(top))
        && !program.starts_with("/usr/local");
    if !is_managed {
        let unpacks = output(Command::new("dpkg-deb").arg("--version"), QUICK)
            .await
            .is_ok();
        let file = find(false).or(find(true).filter(|_| unpacks));
        return Ok((
            file.ok_or(format!("the upgrade has no program for {arch}"))?,
            false,
        ));
    }
    match output(
        Command::new("dpkg-query").args(["--show", "--showformat=${db:Status-Want}", "dunlin"]),
        QUICK,
    )
    .await
    .as_deref()
    {
        Ok("install") => Ok((
            find(true).ok_or(format!(
                "it has Dunlin as a package, and the upgrade has no dunlin_VERSION_{}.deb",
                if arch == "arm" { "armhf" } else { arch }
            ))?,
            true,
        )),
        Ok("hold") => Err("its package is on hold (`apt-mark unhold dunlin`)".to_owned()),
        _ => Err(format!(
            "{place} belongs to a package manager or an image: upgrade it there"
        )),
    }
}

/// Makes the candidate from a file of the upgrade.
pub(super) async fn unpack(data_dir: &Path, file: &Path, is_package: bool) -> io::Result<()> {
    let (candidate, tree) = (candidate(data_dir), folder(data_dir).join("unpacked"));
    let _none = fs::remove_file(&candidate);
    if is_package {
        let unpacked = output(
            Command::new("dpkg-deb")
                .arg("--extract")
                .arg(file)
                .arg(&tree),
            SLOW,
        )
        .await;
        let moved = unpacked.and_then(|_| fs::rename(tree.join("usr/bin/dunlin"), &candidate));
        let _none = fs::remove_dir_all(tree);
        return moved;
    }
    fs::hard_link(file, &candidate)?;
    fs::set_permissions(candidate, PermissionsExt::from_mode(0o755))
}

pub(super) async fn version_of(program: &Path) -> io::Result<semver::Version> {
    let said = output(Command::new(program).arg("--version"), QUICK).await?;
    let version = said
        .strip_prefix("dunlin ")
        .and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    version.ok_or_else(|| io::Error::other("it is not Dunlin"))
}

/// The candidate's version. It fails for a program that cannot run here, or cannot take part in an upgrade.
pub(super) async fn version(data_dir: &Path) -> io::Result<semver::Version> {
    let version = version_of(&candidate(data_dir)).await?;
    let takes_part = output(
        Command::new(candidate(data_dir)).args(["up", "--no-upgrades", "--help"]),
        QUICK,
    )
    .await;
    takes_part
        .map(|_| version)
        .map_err(|_unknown| io::Error::other("it has no daemon, or is older than `dunlin upgrade`"))
}

/// Puts the candidate in the place of the installed program. Both ways rename a complete file.
pub async fn install(data_dir: &Path, record: &Record) -> io::Result<()> {
    let Some(package) = &record.package else {
        let new = record.program.with_added_extension("new");
        let replaced = fs::copy(candidate(data_dir), &new)
            .and_then(|_| durable::replace(&File::open(&new)?, &new, &record.program));
        return replaced.inspect_err(|_| drop(fs::remove_file(&new)));
    };
    let began = Instant::now();
    loop {
        let mut dpkg = Command::new("dpkg");
        // The variable keeps the package's script from restarting the daemon.
        dpkg.arg("--install")
            .arg(package)
            .env("DUNLIN_UPGRADING", "1")
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        match output(&mut dpkg, SLOW).await {
            Err(error) if error.to_string().contains("locked") && began.elapsed() < SLOW => {
                tokio::time::sleep(Duration::from_secs(2)).await
            }
            installed => return installed.map(drop),
        }
    }
}

/// Fails if dpkg would leave the package unconfigured, which would block apt.
pub(super) async fn check_dependencies(data_dir: &Path, package: &Path) -> io::Result<()> {
    // apt takes only such names for files.
    let named = folder(data_dir).join("new.deb");
    let _none = fs::remove_file(&named);
    fs::hard_link(package, &named)?;
    let plan = output(
        Command::new("apt-get")
            .args([
                "install",
                "--simulate",
                "--no-install-recommends",
                "--allow-downgrades",
            ])
            .arg(&named),
        SLOW,
    )
    .await;
    fs::remove_file(named)?;
    let plan = plan?;
    let changed = plan.lines().filter_map(|line| {
        line.strip_prefix("Inst ")
            .or(line.strip_prefix("Remv "))?
            .split(' ')
            .next()
    });
    match changed
        .filter(|name| *name != "dunlin")
        .collect::<Vec<_>>()
        .join(", ")
    {
        others if others.is_empty() => Ok(()),
        others => Err(io::Error::other(format!(
            "it would change {others}: install it with apt"
        ))),
    }
}
