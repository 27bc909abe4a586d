//! The arguments of `dunlin compose run`, and what they ask of the job.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, stdin, stdout};
use std::path::PathBuf;

use clap::Args;
use dunlin_api::{ExecStart, OneOff};
use tempfile::NamedTempFile;

use crate::commands::deploy::images::PullArgs;
use crate::commands::deploy::{self, FileOptions};
use crate::commands::exec::streams;
use crate::failure::Failure;
use crate::words;

/// Arguments of `dunlin compose run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// Return at once and print the name of the job that runs the command; its output goes to that job's log
    #[arg(short, long)]
    pub detach: bool,
    /// Has no effect: the replica is always removed when the command ends
    #[arg(long)]
    pub rm: bool,
    /// Pass standard input on to the command, as is the default; `--interactive=false` does not
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", hide_possible_values = true)]
    pub interactive: Option<bool>,
    /// Give the command a terminal; by default it gets one if input and output are terminals
    #[arg(short, long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", hide_possible_values = true, conflicts_with = "no_tty")]
    pub tty: Option<bool>,
    /// Give the command no terminal
    #[arg(short = 'T', long = "no-tty", visible_alias = "no-TTY", value_name = "BOOL",
        num_args = 0..=1, require_equals = true, default_missing_value = "true",
        hide_possible_values = true)]
    pub no_tty: Option<bool>,
    /// Build the service's image first
    #[arg(long)]
    pub build: bool,
    /// The pull policy.
    #[command(flatten)]
    pub pull: PullArgs,
    /// Do not start the service's dependencies first
    #[arg(long)]
    pub no_deps: bool,
    /// Leave deployed dependencies as they are, even if the file has changed them
    #[arg(long)]
    pub no_recreate: bool,
    /// Set a variable for the command; without a value, it is taken from the current environment or the project's .env
    #[arg(short, long, value_name = "KEY[=VALUE]")]
    pub env: Vec<String>,
    /// Set the variables of this file; --env overrides them
    #[arg(long, value_name = "FILE")]
    pub env_from_file: Vec<PathBuf>,
    /// Replace the image's entry point, with quotes as in a shell; '' removes it
    #[arg(long, value_name = "COMMAND")]
    pub entrypoint: Option<String>,
    /// Run as this user
    #[arg(short, long)]
    pub user: Option<String>,
    /// Run in this directory
    #[arg(short, long, value_name = "DIRECTORY")]
    pub workdir: Option<String>,
    /// Add a label to the container
    #[arg(short, long, alias = "labels", value_name = "KEY=VALUE", value_parser = words::pair)]
    pub label: Vec<(String, String)>,
    /// Add a Linux capability
    #[arg(long, value_name = "NAME")]
    pub cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "NAME")]
    pub cap_drop: Vec<String>,
    /// Mount a path or one of the file's volumes too, as an entry of `volumes:` would
    #[arg(short, long, alias = "volumes", value_name = "SOURCE:TARGET[:ro]")]
    pub volume: Vec<String>,
    /// Keep the service's ports; refused if it publishes one, since a job cannot
    #[arg(short = 'P', long)]
    pub service_ports: bool,
    /// Has no effect: only the command writes to standard output, and nodes fetch images quietly
    #[arg(short, long, visible_aliases = ["quiet-pull", "quiet-build"], overrides_with = "quiet")]
    pub quiet: bool,
    #[arg(short, long, hide = true)]
    publish: Vec<String>,
    #[arg(long, hide = true)]
    name: Option<String>,
    #[arg(long, hide = true)]
    use_aliases: bool,
    #[arg(long, hide = true)]
    remove_orphans: bool,
    /// The service
    pub service: String,
    /// The program and its arguments, instead of the service's own
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub command: Vec<String>,
}

impl RunArgs {
    pub(super) fn one_off(&self, options: &FileOptions) -> Result<OneOff, Failure> {
        self.check_supported()?;
        let entrypoint = self.entrypoint.as_deref().map(|line| {
            dunlin_compose::split_command(line)
                .ok_or_else(|| Failure::usage("--entrypoint ends within quotes or an escape"))
        });
        let mut environment = self.variables_of_files()?;
        let known = deploy::project_variables(options);
        environment.extend(super::variables(&self.env, &known));
        Ok(OneOff {
            command: self.command.clone(),
            entrypoint: entrypoint.transpose()?,
            environment,
            user: self.user.clone(),
            working_dir: self.workdir.clone(),
            with_ports: self.service_ports,
            attended: !self.detach,
            labels: self.label.iter().cloned().collect(),
            cap_add: self.cap_add.clone(),
            cap_drop: self.cap_drop.clone(),
        })
    }

    /// Names what to do in place of Compose's flags that a job cannot follow.
    fn check_supported(&self) -> Result<(), Failure> {
        let (message, hint) = if self.name.is_some() {
            (
                "--name is not supported: a run is a job, and its name says whose it is",
                "`run -d` prints the job's name, which `dunlin logs` and `dunlin rm` take",
            )
        } else if !self.publish.is_empty() {
            (
                "--publish is not supported: a run is a job, and a job publishes no ports",
                "`run -d` prints the job's name, and `dunlin port-forward JOB 8080:80` reaches its port",
            )
        } else if self.use_aliases {
            (
                "--use-aliases is not supported: the service's names lead only to its own replicas",
                "`dunlin compose exec` runs a command in one of those",
            )
        } else if self.remove_orphans {
            (
                "--remove-orphans is not supported: a run removes no service",
                "it leaves no container behind; `dunlin compose up -d --remove-orphans` removes services",
            )
        } else {
            return Ok(());
        };
        Err(Failure::Usage {
            message: message.to_owned(),
            hint: Some(hint.to_owned()),
        })
    }

    /// As in Compose, the first file that has a variable wins.
    fn variables_of_files(&self) -> Result<BTreeMap<String, String>, Failure> {
        let mut all = BTreeMap::new();
        for path in self.env_from_file.iter().rev() {
            let bad = |why: String| Failure::usage(format!("{}: {why}", path.display()));
            let text = std::fs::read(path).and_then(dunlin_compose::decoded_variables);
            let text = text.map_err(|error| bad(error.to_string()))?;
            all.extend(dunlin_compose::read_variables(&text).map_err(bad)?);
        }
        Ok(all)
    }

    /// The input and the terminal of the command.
    pub(super) fn streams(&self) -> Result<ExecStart, Failure> {
        let has_input = self.interactive.unwrap_or(true);
        let asked = self.tty.or(self.no_tty.map(|none| !none));
        let has_terminal = asked.unwrap_or_else(|| stdin().is_terminal() && stdout().is_terminal());
        if has_terminal && has_input && !self.detach {
            streams::require_terminal()?;
        }
        Ok(ExecStart {
            stdin: has_input,
            terminal: has_terminal.then(streams::size),
            ..ExecStart::default()
        })
    }

    /// A Compose file with the volumes of the command line, so that they follow the rules of any others.
    pub(super) fn overlay(&self, service: &str) -> std::io::Result<NamedTempFile> {
        let file = tempfile::Builder::new().prefix("run-flags-").tempfile()?;
        std::fs::write(&file, self.overlay_text(service)?)?;
        Ok(file)
    }

    fn overlay_text(&self, service: &str) -> std::io::Result<String> {
        // A file's paths begin at its project, and those of a command line at the working directory.
        let absolute = |entry: &String| match entry.split_once(':') {
            Some((source, rest)) if source.starts_with('.') => {
                let source = std::path::absolute(source)?;
                Ok(format!("{}:{rest}", source.display()))
            }
            _ => Ok(entry.clone()),
        };
        let volumes = self.volume.iter().map(absolute);
        let volumes: Vec<String> = volumes.collect::<std::io::Result<_>>()?;
        let file = serde_json::json!({"services": {service: {"volumes": volumes}}});
        Ok(file.to_string().replace('$', "$$"))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: RunArgs,
    }

    fn parsed(words: &[&str]) -> RunArgs {
        Line::try_parse_from([&["run"], words].concat())
            .unwrap()
            .args
    }

    #[test]
    fn flags_end_at_the_command() {
        let args = parsed(&["-it", "--rm", "web", "ls", "-l", "-T"]);
        assert_eq!((args.interactive, args.tty), (Some(true), Some(true)));
        assert_eq!(args.command, ["ls", "-l", "-T"]);
        let start = parsed(&["-T", "--interactive=false", "web"])
            .streams()
            .unwrap();
        assert_eq!((start.stdin, start.terminal), (false, None));
    }

    #[test]
    fn an_entry_point_is_split_as_a_shell_would() {
        let entrypoint = |text| {
            let args = parsed(&["--entrypoint", text, "web"]);
            args.one_off(&FileOptions::default())
                .map(|once| once.entrypoint)
        };
        assert_eq!(
            entrypoint("sh -c 'a b'").unwrap().unwrap(),
            ["sh", "-c", "a b"]
        );
        assert_eq!(entrypoint("").unwrap(), Some(Vec::new()));
        assert!(entrypoint("sh -c 'a").is_err());
    }

    #[test]
    fn volumes_become_a_file() {
        let args = parsed(&["-v", "./a$b:/in:ro", "-v", "data:/d", "web"]);
        let here = std::env::current_dir().unwrap();
        let volumes = [
            format!("{}/a$$b:/in:ro", here.display()),
            "data:/d".to_owned(),
        ];
        let expected = serde_json::json!({"services": {"web": {"volumes": volumes}}});
        assert_eq!(args.overlay_text("web").unwrap(), expected.to_string());
    }
}
