//! Inspects a host before anything is changed there.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use crate::failure::Failure;

/// The prefix of each line of the answer; a login shell may print lines of its own.
const MARK: &str = "dunlin-host:";

/// The script that collects all facts at once. It has no single quote and no backslash, so that every login shell
/// passes it on unchanged.
pub(super) const QUESTION: &str = "\
m=dunlin-host:; echo $m system=$(uname -s); echo $m machine=$(uname -m); echo $m user=$(id -u); \
if [ -e /usr/lib/systemd/system/dunlin.service ]; then echo $m packaged=yes; fi; \
case $(id -u) in 0) ;; *) if command -v sudo >/dev/null 2>&1; then echo $m sudo=yes; \
if sudo -n true >/dev/null 2>&1; then echo $m free=yes; fi; fi ;; esac";

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Host {
    system: String,
    machine: String,
    pub(super) is_root: bool,
    pub(super) has_sudo: bool,
    /// Whether sudo works without a password.
    pub(super) sudo_is_free: bool,
    /// Whether Dunlin was installed by the distribution's package manager.
    pub(super) packaged: bool,
}

impl Host {
    /// Reads the answer to [`QUESTION`].
    pub(super) fn read(text: &str) -> Self {
        let mut host = Self::default();
        let lines = text.lines().filter_map(|line| line.strip_prefix(MARK));
        for (key, value) in lines.filter_map(|line| line.trim().split_once('=')) {
            match key {
                "system" => host.system = value.to_owned(),
                "machine" => host.machine = value.to_owned(),
                "user" => host.is_root = value == "0",
                "sudo" => host.has_sudo = true,
                "free" => host.sudo_is_free = true,
                "packaged" => host.packaged = true,
                _ => {}
            }
        }
        host
    }

    /// Checks that the host can run a program built for this architecture.
    pub(super) fn check(&self, program: &str) -> Result<(), String> {
        if self.system.is_empty() {
            return Err(
                "its login shell gives no output: is this user allowed to run commands?".into(),
            );
        }
        if self.system != "Linux" {
            return Err(format!("it runs {}, and Dunlin needs Linux", self.system));
        }
        let machine = match self.machine.as_str() {
            // Raspberry Pi OS for 32 bits boots a 64-bit kernel on newer boards.
            "arm64" | "aarch64" if program == "arm" => "arm",
            "armv7l" | "armv8l" => "arm",
            "arm64" => "aarch64",
            "amd64" => "x86_64",
            machine => machine,
        };
        match machine == program || self.packaged {
            true => Ok(()),
            false => Err(format!(
                "it has an {machine} processor, and this program is for {program}: give one that runs there with --binary FILE"
            )),
        }
    }
}

/// Reads a program's architecture from its ELF header.
pub(super) fn machine_of(program: &Path) -> Result<&'static str, Failure> {
    let mut head = [0; 20];
    File::open(program)
        .and_then(|mut file| file.read_exact(&mut head))
        .map_err(|source| Failure::System {
            message: format!("cannot read {}", program.display()),
            source,
        })?;
    let is_elf = head.starts_with(b"\x7fELF");
    match u16::from_le_bytes([head[18], head[19]]) {
        40 if is_elf => Ok("arm"),
        62 if is_elf => Ok("x86_64"),
        183 if is_elf => Ok("aarch64"),
        _ => Err(Failure::usage(format!(
            "{} is not a program for Linux on x86-64 or ARM",
            program.display()
        ))),
    }
}
