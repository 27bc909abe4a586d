//! The demo's output, as text or with `--json` as JSON.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_state::model::RuntimeKind;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::layout::{Layout, Member};
use super::{DemoArgs, Ending};
use crate::output::{Output, Table, duration};

/// The spinner's tick interval: smooth enough, and cheap.
const SPIN: Duration = Duration::from_millis(120);

const TIME_COLUMN: usize = 58;

/// The demo's measurements. Fields of steps that were not reached are absent.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Summary {
    pub ok: bool,
    pub nodes: u32,
    pub replicas: u32,
    pub runtime: RuntimeKind,
    /// Milliseconds until all daemons were one cluster.
    pub start_ms: Option<u64>,
    /// Milliseconds from the deploy until every replica answered.
    pub deploy_ms: Option<u64>,
    /// The daemon that was killed, and how many replicas with it.
    pub killed: Option<Killed>,
    /// Milliseconds from the kill until all other daemons had marked the node down.
    pub detect_ms: Option<u64>,
    /// Milliseconds from the kill until all replicas answered again.
    pub replace_ms: Option<u64>,
    pub scaled_to: Option<u32>,
    /// Milliseconds from the scale-up until all replicas answered.
    pub scale_ms: Option<u64>,
    /// Calls through the published port of each surviving daemon, after each step.
    pub calls: u32,
    pub failed_calls: u32,
    /// How often a surviving daemon's DNS server returned exactly the running replicas: once per daemon and step.
    pub resolved: u32,
    /// Resident memory of each daemon while the replicas ran, in MB (10^6 bytes).
    pub rss_mb: Vec<f64>,
    pub error: Option<String>,
    /// Directory of the cluster that still runs.
    pub kept: Option<PathBuf>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Killed {
    pub node: String,
    pub replicas: u32,
}

impl Summary {
    pub(super) fn new(args: &DemoArgs) -> Self {
        Self {
            ok: false,
            nodes: args.nodes,
            replicas: args.replicas,
            runtime: args.runtime,
            start_ms: None,
            deploy_ms: None,
            killed: None,
            detect_ms: None,
            replace_ms: None,
            scaled_to: None,
            scale_ms: None,
            calls: 0,
            failed_calls: 0,
            resolved: 0,
            rss_mb: Vec::new(),
            error: None,
            kept: None,
        }
    }
}

/// Prints the demo's progress and a summary.
pub(super) struct Reporter<'o> {
    output: &'o mut Output,
    json: bool,
    pub(super) summary: Summary,
    spinner: Option<ProgressBar>,
}

impl<'o> Reporter<'o> {
    pub(super) fn new(output: &'o mut Output, json: bool, summary: Summary) -> Self {
        Self {
            output,
            json,
            summary,
            spinner: None,
        }
    }

    pub(super) fn begins(&mut self, what: &str) {
        self.clear();
        if self.json || !self.output.look().live {
            return;
        }
        let spinner = ProgressBar::new_spinner();
        // The template is fixed; were it faulty, the default look would do.
        if let Ok(style) = ProgressStyle::with_template("{spinner} {msg} {elapsed}") {
            spinner.set_style(style);
        }
        spinner.set_message(format!("{what} …"));
        spinner.enable_steady_tick(SPIN);
        self.spinner = Some(spinner);
    }

    pub(super) fn progress(&mut self, text: &str) {
        if let Some(spinner) = &self.spinner {
            spinner.set_message(text.to_owned());
        }
    }

    pub(super) fn took(&mut self, what: &str, ms: u64) -> io::Result<()> {
        let time = duration(ms);
        self.says(&format!("{what:<TIME_COLUMN$} {time:>8}"))
    }

    pub(super) fn says(&mut self, text: &str) -> io::Result<()> {
        self.clear();
        if self.json {
            return Ok(());
        }
        self.output.line(text)?;
        self.output.flush()
    }

    pub(super) fn shows(&mut self, table: &Table) -> io::Result<()> {
        let look = self.output.look();
        let width = look.width.map(|w| w.saturating_sub(2).max(1));
        let text = table.render(width, look.colour);
        for line in text.lines() {
            self.says(&format!("  {line}"))?;
        }
        self.says("")
    }

    pub(super) fn cleaning(&mut self, keep: bool) {
        self.clear();
        if !keep {
            self.begins("cleaning up");
        }
    }

    /// Prints the result, after the clean-up.
    pub(super) fn finish(mut self, ending: &Ending, kept: Option<&Layout>) -> io::Result<()> {
        self.clear();
        self.summary.kept = kept.map(|layout| layout.root().to_owned());
        self.summary.ok = matches!(ending, Ending::Finished(Ok(())));
        self.summary.error = match ending {
            Ending::Finished(Ok(())) => None,
            Ending::Finished(Err(error)) => Some(error.to_string()),
            Ending::Interrupted => Some("interrupted".to_owned()),
        };
        if self.json {
            self.output.json(&self.summary)?;
            return self.output.flush();
        }
        match ending {
            Ending::Finished(Ok(())) => {}
            Ending::Finished(Err(error)) => self.output.note(format!("dunlin: demo: {error}"))?,
            Ending::Interrupted => self.output.note("Interrupted.")?,
        }
        let text = match kept {
            None => "Everything is gone again: no process and no file is left.".to_owned(),
            Some(layout) => format!(
                "The cluster goes on running. Ask it:  dunlin -H unix://{} ps\n\
                 End it:  dunlin demo --end {}",
                layout.socket(Member(self.summary.nodes)).display(),
                layout.root().display()
            ),
        };
        self.output.line(text)?;
        self.output.flush()
    }

    fn clear(&mut self) {
        if let Some(spinner) = self.spinner.take() {
            spinner.finish_and_clear();
        }
    }
}
