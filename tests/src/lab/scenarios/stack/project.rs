//! A typical Compose project in a folder.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::lab::Lab;
use crate::lab::net::LabError;

/// The services of the project, in the order of their dependencies.
pub(in crate::lab::scenarios) const PARTS: [&str; 4] = ["db", "cache", "web", "front"];

pub(in crate::lab::scenarios) struct Project {
    name: &'static str,
    port: u16,
    /// Current name of the web service.
    web: &'static str,
    versions: BTreeMap<&'static str, u32>,
    folder: PathBuf,
    _kept: tempfile::TempDir,
}

impl Project {
    /// A project that is published on `port`, with its cache on `port + 100`.
    pub(in crate::lab::scenarios) fn new(name: &'static str, port: u16) -> Result<Self, LabError> {
        let trouble = |e: std::io::Error| LabError::new("make a folder", e);
        let kept = tempfile::tempdir().map_err(trouble)?;
        let folder = kept.path().join(name);
        fs::create_dir(&folder).map_err(trouble)?;
        Ok(Self {
            name,
            port,
            web: "web",
            versions: BTreeMap::new(),
            folder,
            _kept: kept,
        })
    }

    pub(in crate::lab::scenarios) fn deploy(&self, lab: &Lab, at: usize) -> Result<(), LabError> {
        self.write()?;
        self.dunlin(lab, at, &["deploy"])
    }

    fn write(&self) -> Result<(), LabError> {
        let written = fs::write(self.folder.join("compose.yaml"), self.file());
        written.map_err(|e| LabError::new("write a Compose file", e))
    }

    /// Changes one service and deploys.
    pub(in crate::lab::scenarios) fn update(
        &mut self,
        lab: &Lab,
        at: usize,
        part: &'static str,
    ) -> Result<(), LabError> {
        *self.versions.entry(part).or_default() += 1;
        self.deploy(lab, at)
    }

    /// Gives the web program another name and deploys.
    pub(in crate::lab::scenarios) fn rename_web(&mut self, lab: &Lab) -> Result<(), LabError> {
        self.web = if self.web == "web" { "app" } else { "web" };
        self.write()?;
        self.dunlin(lab, 0, &["deploy", "--remove-orphans"])
    }

    /// Removes the project and its data.
    pub(in crate::lab::scenarios) fn remove(&self, lab: &Lab) -> Result<(), LabError> {
        self.dunlin(lab, 0, &["down", "--volumes", "--yes"])
    }

    /// Runs a `dunlin` command in the project's folder on a host.
    pub(in crate::lab::scenarios) fn dunlin(
        &self,
        lab: &Lab,
        at: usize,
        words: &[&str],
    ) -> Result<(), LabError> {
        let mut command: Command = lab.hosts[at].command();
        let output = command.args(words).current_dir(&self.folder).output();
        let output = output.map_err(|e| LabError::new("run dunlin", e))?;
        if output.status.success() {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        Err(LabError::broken(format!(
            "`dunlin {}` ended with {}: {}",
            words.join(" "),
            output.status,
            said.trim()
        )))
    }

    fn file(&self) -> String {
        let (name, port, program) = (self.name, self.port, self.web);
        let version = |part| self.versions.get(part).copied().unwrap_or_default();
        let [db, cache, web, front] = PARTS.map(version);
        format!(
            "name: {name}
services:
  db:
    image: dunlin-lab-db
    environment: {{VERSION: '{db}'}}
    volumes: ['rows:/data']
    healthcheck: {{test: ['CMD', 'bash', '-c', ': </dev/tcp/127.0.0.1/5432'], interval: 1s, retries: 5}}
  cache:
    image: dunlin-lab-db
    environment: {{VERSION: '{cache}'}}
  {program}:
    image: dunlin-lab-web
    environment: {{VERSION: '{web}', UPSTREAM: 'db:5432'}}
    depends_on: {{db: {{condition: service_healthy}}, cache: {{condition: service_started}}}}
  front:
    image: dunlin-lab-web
    environment: {{VERSION: '{front}', UPSTREAM: '{program}:8000', PORT: '80'}}
    ports: ['{port}:80']
    depends_on: [{program}]
  cache-front:
    image: dunlin-lab-web
    environment: {{UPSTREAM: 'cache:5432', PORT: '80'}}
    ports: ['{}:80']
volumes: {{rows: {{}}}}
",
            port + 100
        )
    }
}
