//! Types the commands of a step into the real command line, as a pipeline would.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use tokio::process::Command;

use super::model::RESTORED;
use super::repository::{COMMON_FILE, Input, MAIN_FILE, Repository};
use super::steps::{Deploy, Naming};
use crate::cluster::{Cluster, Ended, archive};
use crate::file::ROWS;

/// A file outside all checkouts, with the rows that the user restores.
pub(super) const ARCHIVE: &str = "rows.tar";

pub(super) struct Terminal<'a, C> {
    cluster: &'a C,
    program: &'a str,
    home: tempfile::TempDir,
    pub(super) story: &'a mut Vec<String>,
}

/// A command, and where it is typed.
#[derive(Clone, Default)]
pub(super) struct Line {
    pub(super) words: String,
    folder: PathBuf,
    variables: BTreeMap<&'static str, String>,
}

impl Line {
    /// A command outside all checkouts.
    pub(super) fn new(words: String) -> Self {
        Self {
            words,
            ..Self::default()
        }
    }

    pub(super) fn with(mut self, flags: &str) -> Self {
        self.words = format!("{} {flags}", self.words);
        self
    }
}

impl<'a, C: Cluster> Terminal<'a, C> {
    pub(super) fn new(cluster: &'a C, program: &'a str, story: &'a mut Vec<String>) -> Self {
        let home = tempfile::tempdir().expect("a folder is made");
        let rows = archive(&[(ROWS, RESTORED.to_owned())]);
        fs::write(home.path().join(ARCHIVE), rows).expect("the file is written");
        Self {
            cluster,
            program,
            home,
            story,
        }
    }

    pub(super) async fn run(&mut self, line: &Line) -> Ended {
        let home = self.home.path();
        let mut command = Command::new(self.program);
        // With this PATH the program finds no `docker`, and so leaves this machine's engine alone.
        command
            .args(line.words.split_whitespace())
            .current_dir(home.join(&line.folder))
            .env_clear()
            .envs([("HOME", home), ("PATH", home)])
            .envs(&line.variables);
        let ended = self.cluster.command(&mut command).await;
        self.story
            .push(format!("  $ dunlin {}: exit {}", line.words, ended.code));
        let lines = ended.text.lines().filter(|line| !line.trim().is_empty());
        self.story
            .extend(lines.map(|line| format!("    {line:.300}")));
        ended
    }

    /// Writes a file outside all checkouts.
    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.home.path().join(name), text).expect("the file is written");
    }

    /// Writes the files into the deploy's checkout, and returns its command.
    pub(super) fn check_out(&self, deploy: &Deploy, repository: &Repository) -> Line {
        let folder = self.home.path().join(deploy.checkout);
        let _is_new = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder).expect("the folder is made");
        let missing = match deploy.naming {
            Naming::Lacks(input) => Some(repository.name_of(input)),
            Naming::Shell => Some(repository.name_of(Input::EnvFile)),
            _ => None,
        };
        for (name, text) in repository.texts() {
            if Some(name) != missing {
                fs::write(folder.join(name), text).expect("the file is written");
            }
        }
        let mut variables = repository.variables();
        variables.retain(|_, _| deploy.naming == Naming::Shell);
        let names = names(deploy.naming, repository);
        Line {
            words: format!("deploy -p {} --remove-orphans {names}", repository.project),
            folder,
            variables,
        }
    }
}

fn names(naming: Naming, repository: &Repository) -> String {
    let flag = |flag: &str, input| {
        let is_named = naming != Naming::Omits(input);
        is_named.then(|| format!("{flag} {}", repository.name_of(input)))
    };
    let profile = flag("--profile", Input::Profile).unwrap_or("--profile other".to_owned());
    match naming {
        Naming::Found => profile,
        Naming::All | Naming::Omits(_) => format!(
            "-f {MAIN_FILE} {} --env-file {COMMON_FILE} {} {profile}",
            flag("-f", Input::Override).unwrap_or_default(),
            flag("--env-file", Input::EnvFile).unwrap_or_default(),
        ),
        Naming::Recorded | Naming::Lacks(_) | Naming::Shell => String::new(),
    }
}

/// The values of `--accept` that a refusal prints.
pub(super) fn offered_risks(refusal: &str) -> impl Iterator<Item = &str> {
    let rests = refusal.split("--accept ").skip(1);
    let values = rests.filter_map(|rest| rest.split([' ', '`', ';', '\n']).next());
    values.flat_map(|value| value.trim_matches(['\'', '.', ',']).split(','))
}
