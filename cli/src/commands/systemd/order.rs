//! Makes systemd run the handover before it stops anything else.
//!
//! The daemon's unit cannot name all that a handover needs, such as a VPN. So the hook adds files below /run at each
//! boot. That way they also reach hosts whose unit was edited, or whose upgrade has replaced only the program.

use std::path::Path;
use std::process::Command;
use std::{fs, io};

use dunlin_api::client::Host;

const UNITS: &str = "/run/systemd/system";
const HANDOVER: &str = "dunlin-handover.service";

/// Podman runs each container in a scope, which systemd would otherwise stop at once.
const PODMAN: (&str, &str) = (
    "libpod-.scope.d/dunlin.conf",
    "[Unit]\nBefore=dunlin.service\n",
);

/// Does nothing for the daemon of a user, or without systemd.
pub(super) fn arrange(host: &Host) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() || !Path::new(UNITS).is_dir() {
        return Ok(());
    }
    let unit = handover(&std::env::current_exe()?, host);
    let mut is_changed = false;
    for (name, text) in [(HANDOVER, unit.as_str()), PODMAN] {
        let path = Path::new(UNITS).join(name);
        if !fs::read_to_string(&path).is_ok_and(|old| old == text) {
            fs::create_dir_all(path.parent().unwrap_or(&path))?;
            fs::write(&path, text)?;
            is_changed = true;
        }
    }
    if is_changed {
        systemctl(&["daemon-reload"])?;
    }
    // The unit starts only after the daemon's own start, of which this hook is a part.
    systemctl(&["start", "--no-block", HANDOVER])
}

/// systemd stops units in the reverse order of their start, so this one starts last.
fn handover(program: &Path, host: &Host) -> String {
    let (program, host) = (
        quoted(&program.to_string_lossy()),
        quoted(&host.to_string()),
    );
    format!(
        "[Unit]
Description=Dunlin's handover before a shutdown
After=multi-user.target dunlin.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStop=-{program} --host {host} systemd stopping
NotifyAccess=exec
TimeoutStopSec=90
"
    )
}

/// One word of a unit's command line (systemd.syntax(7)).
fn quoted(word: &str) -> String {
    let escaped = word
        .replace('\\', r"\\")
        .replace('"', "\\\"")
        .replace('%', "%%")
        .replace('$', "$$");
    format!("\"{escaped}\"")
}

fn systemctl(words: &[&str]) -> io::Result<()> {
    match Command::new("systemctl").args(words).status()?.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "`systemctl {}` has failed",
            words.join(" ")
        ))),
    }
}
