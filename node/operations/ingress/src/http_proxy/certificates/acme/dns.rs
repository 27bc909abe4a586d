//! Changes DNS records through a program that the operator supplies, because each DNS provider has a different API.

use std::path::Path;
use std::process::Stdio;

use instant_acme::Error;
use tokio::process::Command;

/// Maximum characters kept of the program's error output.
const MAX_REASON: usize = 300;

pub(super) struct Records<'p> {
    program: &'p Path,
}

impl<'p> Records<'p> {
    pub(super) fn new(program: &'p Path) -> Self {
        Self { program }
    }

    /// Adds a TXT record. The program exits once the record is visible.
    pub(super) async fn set(&self, name: &str, value: &str) -> Result<(), Error> {
        self.run("set", name, value)
            .await
            .map_err(|reason| Error::Other(reason.into()))
    }

    /// Removes the record. A leftover record is harmless.
    pub(super) async fn unset(&self, name: &str, value: &str) {
        if let Err(reason) = self.run("unset", name, value).await {
            tracing::warn!(reason, record = name, "a record stays in DNS");
        }
    }

    async fn run(&self, word: &str, name: &str, value: &str) -> Result<(), String> {
        let shown = self.program.display();
        let mut command = Command::new(self.program);
        command.args([word, name, value]).stdin(Stdio::null());
        let output = command.kill_on_drop(true).output().await;
        let output = output.map_err(|error| format!("{shown} cannot be run: {error}"))?;
        if output.status.success() {
            return Ok(());
        }
        let said = [output.stderr, output.stdout].concat();
        let said = String::from_utf8_lossy(&said);
        let said: Vec<&str> = said.lines().map(str::trim).collect();
        let said: String = said.join("; ").chars().take(MAX_REASON).collect();
        Err(format!("{shown} {word} {name}: {}: {said}", output.status))
    }
}
