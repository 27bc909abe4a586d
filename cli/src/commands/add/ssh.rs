//! Runs the system's `ssh`, so that the user's own settings, keys and prompts apply.
//!
//! The first connection to each host stays open and all later commands reuse it, so ssh asks for a password only once.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use dunlin_api::{Node, RoleRequest, RoleResponse};
use dunlin_trust::Ticket;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::Reached;
use super::probe::{Host, QUESTION};
use crate::environment::variable;
use crate::failure::Failure;

/// The exit code of ssh when the connection failed, as opposed to the remote command.
const NO_CONNECTION: i32 = 255;

/// Path of the program in the distribution's package.
const PACKAGED: &str = "/usr/bin/dunlin";

pub(super) struct Ssh {
    options: Vec<String>,
    _sockets: Sockets,
}

/// The directory of ssh's control sockets, accessible to this user only.
struct Sockets(PathBuf);

impl Sockets {
    fn new() -> io::Result<Self> {
        let runtime = variable("XDG_RUNTIME_DIR").map(PathBuf::from);
        let parent = runtime.filter(|directory| directory.is_dir());
        let name = format!("dunlin-ssh-{}", std::process::id());
        let path = parent.unwrap_or_else(std::env::temp_dir).join(name);
        // Fails if the folder exists: another user may own it.
        dunlin_files::modes::folder(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        // A failed removal does no harm.
        let _gone = fs::remove_dir_all(&self.0);
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Installed {
    pub(super) id: String,
    pub(super) name: String,
}

#[derive(Debug, Deserialize)]
struct Answer {
    node: Installed,
}

#[derive(Deserialize)]
struct Made {
    ticket: String,
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
    hint: Option<String>,
}

impl Ssh {
    pub(super) fn new(more: &[String], asks: bool) -> Result<Self, Failure> {
        let sockets = Sockets::new().map_err(|source| Failure::System {
            message: "cannot make a folder for connections".to_owned(),
            source,
        })?;
        let mut all = vec![
            "ControlMaster=auto".to_owned(),
            format!("ControlPath={}/%C", sockets.0.display()),
            "ControlPersist=60".to_owned(),
        ];
        // OpenSSH for Windows cannot share connections.
        if cfg!(windows) {
            all.clear();
        }
        // If an option is given twice, ssh uses the first value.
        all.extend(more.iter().cloned());
        all.push("ConnectTimeout=10".to_owned());
        all.push("ServerAliveInterval=10".to_owned());
        if !asks {
            all.push("BatchMode=yes".to_owned());
        }
        let options = all.into_iter().flat_map(|o| ["-o".to_owned(), o]);
        Ok(Self {
            options: options.collect(),
            _sockets: sockets,
        })
    }

    /// Connects, which may prompt the user, and inspects the host.
    pub(super) async fn meet(&self, host: &str) -> Result<Host, String> {
        let output = self.command(host, QUESTION).output().await;
        let output = output.map_err(cannot_run)?;
        match output.status.code() {
            Some(NO_CONNECTION) => Err(last_line(&output.stderr, "ssh cannot connect")),
            _ => Ok(Host::read(&String::from_utf8_lossy(&output.stdout))),
        }
    }

    /// Installs and starts this program; with a ticket, the host joins the cluster. A host that has the distribution's
    /// package keeps it.
    pub(super) async fn install(
        &self,
        to: &Reached,
        program: &Path,
        ticket: Option<&Ticket>,
    ) -> Result<Installed, String> {
        let join = if ticket.is_some() { " --join -" } else { "" };
        let words = format!("--json install --start{join}");
        let input = ticket.map(|ticket| format!("{ticket}\n"));
        let input = input.unwrap_or_default();
        let output = match to.met.packaged {
            true => self.as_root(to, PACKAGED, &words, "", &input).await?,
            false => {
                let copy = self.copy(&to.host, program).await?;
                // The path was made by mktemp below the user's home.
                let end = format!("; s=$?; rm -f {copy}; exit $s");
                self.as_root(to, &copy, &words, &end, &input).await?
            }
        };
        read_answer::<Answer>(&output).map(|answer| answer.node)
    }

    /// Checks that sudo accepts the password. Otherwise sudo would later read other input as a second attempt.
    pub(super) async fn check_password(&self, to: &Reached) -> Result<(), String> {
        let output = self.as_root(to, "true", "", "", "").await?;
        match output.status.success() {
            true => Ok(()),
            false => Err(last_line(&output.stderr, "sudo rejected this password")),
        }
    }

    /// Creates a ticket on a cluster member, valid once, for 15 minutes.
    pub(super) async fn ticket(&self, of: &Reached) -> Result<Ticket, String> {
        let words = "--json ticket --uses 1 --ttl 15m --role node";
        let output = self.as_root(of, installed(of), words, "", "").await?;
        let made = read_answer::<Made>(&output)?;
        made.ticket
            .parse()
            .map_err(|bad: dunlin_trust::BadTicket| bad.to_string())
    }

    /// Sets a member's role by running the command on a member that is allowed to.
    pub(super) async fn set_role(
        &self,
        at: &Reached,
        node: &str,
        request: &RoleRequest,
    ) -> Result<RoleResponse, String> {
        let up_to = request.up_to.map(|most| format!(" --up-to {most}"));
        let up_to = up_to.unwrap_or_default();
        let words = format!("--json node update {node} --role {}{up_to}", request.role);
        read_answer(&self.as_root(at, installed(at), &words, "", "").await?)
    }

    /// The nodes that a member sees.
    pub(super) async fn nodes(&self, at: &Reached) -> Result<Vec<Node>, String> {
        let output = self
            .as_root(at, installed(at), "--json nodes", "", "")
            .await?;
        read_answer(&output)
    }

    /// Copies the program to the host; a failed copy is removed.
    async fn copy(&self, host: &str, program: &Path) -> Result<String, String> {
        const RECEIVE: &str = "\
umask 077; f=$(mktemp $HOME/.dunlin-XXXXXXXX) || exit 1; \
if cat >$f && chmod 700 $f && $f --version >/dev/null; then echo dunlin-copy:$f; else rm -f $f; exit 1; fi";
        let file = File::open(program).map_err(|error| error.to_string())?;
        let mut command = self.command(host, RECEIVE);
        let output = command.stdin(Stdio::from(file)).output().await;
        let output = output.map_err(cannot_run)?;
        let said = String::from_utf8_lossy(&output.stdout);
        let path = said.lines().find_map(|l| l.strip_prefix("dunlin-copy:"));
        path.map(str::to_owned).ok_or_else(|| {
            let reason = last_line(&output.stderr, "no reason was given");
            format!("this program cannot be copied, or does not run there: {reason}")
        })
    }

    /// Runs Dunlin as root. Secrets are passed on standard input, where other users cannot see them.
    async fn as_root(
        &self,
        to: &Reached,
        program: &str,
        words: &str,
        end: &str,
        input: &str,
    ) -> Result<Output, String> {
        // With a password, sudo always reads it as the first line, even if it would not have asked.
        let (sudo, password) = match (to.met.is_root, &to.password) {
            (true, _) => ("", String::new()),
            (false, None) => ("sudo -n ", String::new()),
            (false, Some(word)) => ("sudo -k -S -p \"\" ", format!("{word}\n")),
        };
        let script = format!("{sudo}{program} {words}{end}");
        let mut command = self.command(&to.host, &script);
        let mut child = command.stdin(Stdio::piped()).spawn().map_err(cannot_run)?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the command has already exited, its output says why.
            let _gone = stdin
                .write_all(format!("{password}{input}").as_bytes())
                .await;
        }
        child.wait_with_output().await.map_err(cannot_run)
    }

    pub(super) async fn close(&self, hosts: &[String]) {
        for host in hosts {
            let mut command = Command::new("ssh");
            command.args(&self.options).args(["-O", "exit", "--", host]);
            // Fails if the connection was never opened.
            let _ended = command.stdin(Stdio::null()).output().await;
        }
    }

    fn command(&self, host: &str, script: &str) -> Command {
        let mut command = Command::new("ssh");
        command.args(&self.options).args(["-T", "--", host]);
        command.arg(format!("exec sh -c '{script}'"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }
}

/// The path of the program on a member.
fn installed(host: &Reached) -> &'static str {
    match host.met.packaged {
        true => PACKAGED,
        false => "/usr/local/bin/dunlin",
    }
}

/// Parses the JSON that a command printed, skipping any earlier output of the login shell.
fn read_answer<T: DeserializeOwned>(output: &Output) -> Result<T, String> {
    let said = String::from_utf8_lossy(&output.stdout);
    let mut beginnings = said.match_indices(['{', '[']).map(|(at, _)| at);
    if output.status.success()
        && let Some(answer) = beginnings.find_map(|at| serde_json::from_str(&said[at..]).ok())
    {
        return Ok(answer);
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let refusal = errors
        .lines()
        .rev()
        .find_map(|line| serde_json::from_str::<Refusal>(line).ok());
    Err(match refusal {
        Some(Refusal {
            message,
            hint: Some(hint),
        }) => format!("{message} ({hint})"),
        Some(Refusal { message, .. }) => message,
        None => last_line(&output.stderr, "the installation ended without any output"),
    })
}

/// The last line of a program's output, without control characters.
fn last_line(bytes: &[u8], otherwise: &str) -> String {
    let text = String::from_utf8_lossy(bytes);
    // The lines after the error only point to the help.
    let error = text.lines().find(|line| line.starts_with("error: "));
    let line = error.or_else(|| text.lines().rev().find(|line| !line.trim().is_empty()));
    let line = line.unwrap_or(otherwise).trim();
    line.chars().filter(|c| !c.is_control()).collect()
}

fn cannot_run(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => {
            "there is no `ssh` on this host: install it (apt install openssh-client)".to_owned()
        }
        _ => format!("cannot run ssh: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    use super::*;

    fn output(code: i32, out: &str, err: &str) -> Output {
        Output {
            status: ExitStatus::from_raw(code << 8),
            stdout: out.into(),
            stderr: err.into(),
        }
    }

    #[test]
    fn an_answer_is_found_behind_what_a_login_prints() {
        let said =
            "Welcome!\n{\n \"files\": [],\n \"node\": {\"id\": \"a1\", \"name\": \"n2\"}\n}\n";
        let installed = read_answer::<Answer>(&output(0, said, "")).unwrap().node;
        assert_eq!(
            (installed.id.as_str(), installed.name.as_str()),
            ("a1", "n2")
        );
    }

    #[test]
    fn a_refusal_is_reported_in_its_own_words() {
        let err =
            "noise\n{\"code\":\"refused\",\"message\":\"it has services\",\"hint\":\"rm them\"}\n";
        let refused = read_answer::<Answer>(&output(6, "", err)).unwrap_err();
        assert_eq!(refused, "it has services (rm them)");
        let refused = read_answer::<Answer>(&output(1, "", "sudo: no\u{1b}[2J\n\n")).unwrap_err();
        assert_eq!(refused, "sudo: no[2J");
        assert!(read_answer::<Answer>(&output(0, "", "")).is_err());
    }
}
