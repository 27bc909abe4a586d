//! Command output: plain text for pipes, fitted tables and colours for terminals.
//!
//! A command never checks what it writes to. It fills a [`Table`] or prints lines, and this module decides the
//! formatting. Both streams and the clock are passed in, so that tests can read what a user would see.

mod human;
mod safe;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, IsTerminal, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;

pub use human::{age, cores, counted, duration, size, timestamp, to_the_second};
use safe::safe;
pub use table::{Cell, Table, Tone};

pub struct Output {
    out: Box<dyn Write + Send>,
    err: Box<dyn Write + Send>,
    look: Look,
    clock: fn() -> u64,
}

/// Capabilities of the output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Look {
    /// The width of the terminal on standard output; `None` if it is not a terminal.
    pub width: Option<u16>,
    /// Whether standard output is a terminal, which interprets control sequences.
    pub terminal: bool,
    /// Whether standard output takes colours (a terminal, and no `NO_COLOR`).
    pub colour: bool,
    /// Whether standard error is a terminal, so that progress can be animated.
    pub live: bool,
}

impl Output {
    pub fn of_process() -> Self {
        let stdout = io::stdout();
        let terminal = stdout.is_terminal();
        let choice = anstream::AutoStream::choice(&stdout);
        let look = Look {
            width: if terminal {
                table::terminal_width()
            } else {
                None
            },
            terminal,
            colour: terminal && choice != anstream::ColorChoice::Never,
            live: io::stderr().is_terminal(),
        };
        Self::new(Box::new(stdout), Box::new(io::stderr()), look, wall_clock)
    }

    /// Creates an output with the given streams and clock. The clock returns milliseconds since the Unix epoch.
    pub fn new(
        out: Box<dyn Write + Send>,
        err: Box<dyn Write + Send>,
        look: Look,
        clock: fn() -> u64,
    ) -> Self {
        Self {
            out,
            err,
            look,
            clock,
        }
    }

    /// For a command whose standard output belongs to a program: results go to standard error too.
    #[must_use]
    pub fn aside(&self) -> Self {
        let look = Look {
            terminal: self.look.live,
            live: self.look.live,
            ..Look::default()
        };
        let err = || Box::new(io::stderr());
        Self::new(err(), err(), look, self.clock)
    }

    /// An output that prints nothing.
    #[must_use]
    pub fn silent(&self) -> Self {
        let sink = || Box::new(io::sink());
        Self::new(sink(), sink(), Look::default(), self.clock)
    }

    pub fn look(&self) -> Look {
        self.look
    }

    /// Milliseconds since the Unix epoch.
    pub fn now(&self) -> u64 {
        (self.clock)()
    }

    /// Formats how long ago a cluster timestamp was.
    pub fn age(&self, at: u64) -> String {
        age(self.now().saturating_sub(at))
    }

    /// Prints a line of the result to standard output. Much of the text comes from programs in the cluster, so on a
    /// terminal all control sequences except colours are replaced.
    pub fn line(&mut self, text: impl AsRef<str>) -> io::Result<()> {
        match self.look.terminal {
            true => writeln!(self.out, "{}", safe(text.as_ref())),
            false => writeln!(self.out, "{}", text.as_ref()),
        }
    }

    /// Moves the cursor of a terminal, or clears it.
    pub fn control(&mut self, sequence: &'static str) -> io::Result<()> {
        write!(self.out, "{sequence}")
    }

    /// Prints a warning or progress to standard error.
    pub fn note(&mut self, text: impl AsRef<str>) -> io::Result<()> {
        match self.look.live {
            true => writeln!(self.err, "{}", safe(text.as_ref())),
            false => writeln!(self.err, "{}", text.as_ref()),
        }
    }

    /// Prints a value as indented JSON.
    pub fn json<T: Serialize + ?Sized>(&mut self, value: &T) -> io::Result<()> {
        serde_json::to_writer_pretty(&mut self.out, value)?;
        writeln!(self.out)
    }

    /// Prints a value as JSON on one line, for streams.
    pub fn json_line<T: Serialize + ?Sized>(&mut self, value: &T) -> io::Result<()> {
        // Uses a single write, and the same serializer as requests.
        let mut line = serde_json::to_vec(value)?;
        line.push(b'\n');
        self.out.write_all(&line)?;
        self.out.flush()
    }

    pub fn table(&mut self, table: &Table) -> io::Result<()> {
        let text = table.render(self.look.width, self.look.colour);
        self.line(text)
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn wall_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
}
