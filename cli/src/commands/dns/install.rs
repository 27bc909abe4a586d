//! `dunlin dns install` and `dunlin dns uninstall`
//!
//! The steps are planned first from the state of the host, so that `--dry-run` shows exactly what would happen. Every
//! written file carries a marker, and only files with the marker are removed.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use dunlin_api::{DnsStatus, Exit};

use crate::context::Context;
use crate::failure::Failure;

/// The first line of every file that this command writes.
const MARK: &str = "# Written by `dunlin dns install`; `dunlin dns uninstall` undoes it.";

/// The runtime directory of systemd-resolved.
const RESOLVED: &str = "/run/systemd/resolve";
/// Delegates one domain to its own server; systemd-resolved supports this since version [`WITH_DELEGATES`].
const DELEGATE: &str = "/etc/systemd/dns-delegate.d/dunlin.dns-delegate";
const WITH_DELEGATES: u32 = 258;
/// For older versions, which only have global servers. They send other queries to Dunlin too, which forwards them.
const DROP_IN: &str = "/etc/systemd/resolved.conf.d/dunlin.conf";
const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The backup of the original file; the daemon reads the host's resolvers from it.
const BEFORE: &str = "/etc/resolv.conf.before-dunlin";

/// The port that resolv.conf implies, as it cannot name one.
const PORT: u16 = 53;

/// Arguments of `dunlin dns install` and `uninstall`.
#[derive(Debug, Args)]
pub struct InstallArgs {
    /// Show what would be done, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Write(PathBuf, String),
    Move(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Runs a command; a failure is reported but undoes nothing.
    Run(&'static [&'static str]),
}

const RELOAD: Step = Step::Run(&["systemctl", "restart", "systemd-resolved"]);

/// Configures the host to use this node's DNS server.
pub(super) async fn install(args: &InstallArgs, context: &mut Context) -> Result<Exit, Failure> {
    let server = super::server(context).await?;
    let steps = plan_install(Path::new("/"), &server, systemd_version())?;
    carry_out(&steps, args.dry_run, context)
}

/// Restores the host's previous resolvers. Needs no daemon.
pub(super) fn uninstall(args: &InstallArgs, context: &mut Context) -> Result<Exit, Failure> {
    let steps = plan_uninstall(Path::new("/"));
    if steps.is_empty() {
        context
            .out
            .note("`dunlin dns install` has not changed anything on this host")?;
    }
    carry_out(&steps, args.dry_run, context)
}

/// The path below `root`, which is another folder in tests.
fn at(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

/// The version of systemd here, or 0.
fn systemd_version() -> u32 {
    let said = Command::new("systemctl").arg("--version").output();
    let said = said.map_or_else(|_none| Vec::new(), |said| said.stdout);
    version_in(&String::from_utf8_lossy(&said))
}

/// Reads `systemd 252 (252.39-1~deb12u2)`.
fn version_in(text: &str) -> u32 {
    let number = text.split_whitespace().nth(1).unwrap_or_default();
    number.parse().unwrap_or(0)
}

fn plan_install(root: &Path, server: &DnsStatus, systemd: u32) -> Result<Vec<Step>, Failure> {
    let addresses = server.addresses.iter().filter_map(|a| a.parse().ok());
    let usable: Vec<SocketAddr> = addresses
        .filter(|a: &SocketAddr| !a.ip().is_unspecified())
        .collect();
    let refused = |message: &str, hint: &str| Failure::Refused {
        message: message.to_owned(),
        hint: Some(hint.to_owned()),
    };
    let Some(first) = usable.first() else {
        return Err(refused(
            "this node's DNS server has no address that clients can query",
            "start the daemon with --dns and an address of this host",
        ));
    };
    if at(root, RESOLVED).is_dir() {
        let suffix = &server.suffix;
        if systemd < WITH_DELEGATES {
            let text = format!("{MARK}\n[Resolve]\nDNS={first}\nDomains=~{suffix}\n");
            return Ok(vec![Step::Write(at(root, DROP_IN), text), RELOAD]);
        }
        let text = format!("{MARK}\n[Delegate]\nDNS={first}\nDomains=~{suffix}\nDefaultRoute=no\n");
        let mut steps = vec![Step::Write(at(root, DELEGATE), text)];
        let drop_in = at(root, DROP_IN);
        steps.extend(is_ours(&drop_in).then_some(Step::Remove(drop_in)));
        steps.push(RELOAD);
        return Ok(steps);
    }
    let Some(on_port) = usable.iter().find(|a| a.port() == PORT) else {
        return Err(refused(
            &format!(
                "this node's DNS server listens at {first}, and {RESOLV_CONF} cannot name a port"
            ),
            "start the daemon with --dns and port 53 of an address of this host, such as \
             127.0.0.1:53",
        ));
    };
    let current = at(root, RESOLV_CONF);
    let original = if is_ours(&current) {
        at(root, BEFORE)
    } else {
        current.clone()
    };
    let text = resolv_conf(
        &fs::read_to_string(original).unwrap_or_default(),
        on_port.ip(),
    );
    let mut steps = Vec::new();
    if !is_ours(&current) && current.symlink_metadata().is_ok() {
        steps.push(Step::Move(current.clone(), at(root, BEFORE)));
    }
    steps.push(Step::Write(current, text));
    Ok(steps)
}

/// Puts Dunlin's server first. The host's own follow, for the time when the daemon is down.
fn resolv_conf(original: &str, server: IpAddr) -> String {
    let first = format!("nameserver {server}");
    let kept = original
        .lines()
        .filter(|line| line.trim() != first)
        .map(|line| {
            // With `rotate`, the other servers would be asked for the cluster's names.
            match line.trim_start().starts_with("options") {
                true => {
                    Vec::from_iter(line.split_whitespace().filter(|word| *word != "rotate"))
                        .join(" ")
                        + "\n"
                }
                false => format!("{line}\n"),
            }
        });
    format!("{MARK}\n{first}\n{}", String::from_iter(kept))
}

fn plan_uninstall(root: &Path) -> Vec<Step> {
    let mut steps = Vec::new();
    for path in [DELEGATE, DROP_IN].map(|path| at(root, path)) {
        if is_ours(&path) {
            steps.extend([Step::Remove(path), RELOAD]);
        }
    }
    let (current, before) = (at(root, RESOLV_CONF), at(root, BEFORE));
    if is_ours(&current) {
        steps.push(Step::Remove(current.clone()));
        if before.symlink_metadata().is_ok() {
            steps.push(Step::Move(before, current));
        }
    }
    steps
}

fn is_ours(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text.starts_with(MARK))
}

fn carry_out(steps: &[Step], dry_run: bool, context: &mut Context) -> Result<Exit, Failure> {
    for step in steps {
        context.out.line(describe(step, dry_run))?;
        if !dry_run {
            perform(step).map_err(|source| Failure::System {
                message: format!("cannot do this: {}", describe(step, true)),
                source,
            })?;
        }
    }
    Ok(Exit::Ok)
}

fn describe(step: &Step, dry_run: bool) -> String {
    let would = if dry_run { "would " } else { "" };
    match step {
        Step::Write(path, text) => {
            let lines: String = text.lines().map(|line| format!("\n    {line}")).collect();
            format!("{would}write {}:{lines}", path.display())
        }
        Step::Move(from, to) => format!("{would}move {} to {}", from.display(), to.display()),
        Step::Remove(path) => format!("{would}remove {}", path.display()),
        Step::Run(words) => format!("{would}run {}", words.join(" ")),
    }
}

fn perform(step: &Step) -> io::Result<()> {
    match step {
        Step::Write(path, text) => {
            if let Some(folder) = path.parent() {
                fs::create_dir_all(folder)?;
            }
            fs::write(path, text)
        }
        Step::Move(from, to) => fs::rename(from, to),
        Step::Remove(path) => fs::remove_file(path),
        Step::Run(words) => {
            let (program, arguments) = words.split_first().unwrap_or((&"true", &[]));
            let status = Command::new(program).args(arguments).status()?;
            match status.success() {
                true => Ok(()),
                false => Err(io::Error::other(format!("it ended with {status}"))),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(address: &str) -> DnsStatus {
        DnsStatus {
            addresses: vec![address.to_owned()],
            suffix: "dunlin.internal".to_owned(),
            for_replicas: None,
        }
    }

    fn do_all(steps: &[Step]) {
        let files = steps.iter().filter(|step| !matches!(step, Step::Run(_)));
        files.for_each(|step| perform(step).unwrap());
    }

    fn host(files: &[(&str, &str)]) -> PathBuf {
        use std::sync::atomic::{AtomicU32, Ordering};
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let root = std::env::temp_dir().join(format!("dunlin-dns-{}-{number}", std::process::id()));
        for (path, text) in files {
            perform(&Step::Write(at(&root, path), (*text).to_owned())).unwrap();
        }
        root
    }

    #[test]
    fn resolv_conf_is_replaced_and_put_back() {
        let text = "search corp.example\nnameserver 10.0.0.2\noptions rotate edns0\n";
        let root = host(&[(RESOLV_CONF, text)]);
        let read = || fs::read_to_string(at(&root, RESOLV_CONF)).unwrap();
        for _twice in 0..2 {
            do_all(&plan_install(&root, &server("10.93.0.1:53"), 252).unwrap());
            let expected = format!(
                "{MARK}\nnameserver 10.93.0.1\nsearch corp.example\nnameserver 10.0.0.2\noptions edns0\n"
            );
            assert_eq!(read(), expected);
            assert_eq!(fs::read_to_string(at(&root, BEFORE)).unwrap(), text);
        }
        do_all(&plan_uninstall(&root));
        assert_eq!(read(), text);
        assert_eq!(plan_uninstall(&root), []);
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_port_goes_into_systemd_resolved_only() {
        let root = host(&[(RESOLV_CONF, "nameserver 127.0.0.53\n")]);
        let error = plan_install(&root, &server("127.0.0.1:5300"), 252).unwrap_err();
        assert!(error.to_string().contains("cannot name a port"), "{error}");
        fs::create_dir_all(at(&root, RESOLVED)).unwrap();
        do_all(&plan_install(&root, &server("127.0.0.1:5300"), 252).unwrap());
        let written = fs::read_to_string(at(&root, DROP_IN)).unwrap();
        assert!(written.ends_with("DNS=127.0.0.1:5300\nDomains=~dunlin.internal\n"));
        assert_eq!(
            plan_uninstall(&root),
            [Step::Remove(at(&root, DROP_IN)), RELOAD]
        );
        // After an upgrade of systemd, only queries for the cluster's names go to Dunlin.
        assert_eq!(version_in("systemd 258 (258.1-1)\n+PAM"), 258);
        do_all(&plan_install(&root, &server("127.0.0.1:5300"), 258).unwrap());
        let written = fs::read_to_string(at(&root, DELEGATE)).unwrap();
        assert!(written.ends_with("Domains=~dunlin.internal\nDefaultRoute=no\n"));
        assert!(!at(&root, DROP_IN).exists());
        do_all(&plan_uninstall(&root));
        assert_eq!(plan_uninstall(&root), []);
        fs::remove_dir_all(root).unwrap();
    }
}
