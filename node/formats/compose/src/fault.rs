//! Faults and warnings with their source positions, and how they are displayed.

use std::fmt;
use std::path::PathBuf;

use serde::Serialize;

/// Characters of a source line that are shown; longer lines are cut around the fault.
const EXCERPT_CHARS: usize = 120;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize)]
pub struct Position {
    /// Starts at 1.
    pub line: u32,
    /// Starts at 1, and counts characters.
    pub column: u32,
    /// Number of characters that the span covers on that line, at least 1.
    pub width: u32,
    /// Index of the file among those that were read.
    #[serde(skip)]
    pub(super) file: u16,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.line, self.column)
    }
}

/// A fault that keeps the file from being deployed. [`fmt::Display`] shows it with its source line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{}", Shown { hint: self.hint.as_deref(), related: self.related.as_ref(), related_file: self.related_file.as_deref(), ..Shown::of("error", &self.file, self.at, self.excerpt.as_deref(), &self.message) })]
pub struct ComposeError {
    /// The file's name as the user gave it.
    pub file: String,
    /// The position in the file. Line 0 means the file as a whole.
    #[serde(flatten)]
    pub at: Position,
    /// The key path, such as `services.web.ports[0]`.
    pub path: String,
    pub message: String,
    pub hint: Option<String>,
    pub excerpt: Option<String>,
    /// A second position that is related to the fault, with an explanation.
    pub related: Option<(Position, String)>,
    /// The file of `related`, if it is a different file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub related_file: Option<String>,
    /// The file that does not exist, if that is the fault.
    #[serde(skip)]
    pub missing: Option<PathBuf>,
}

/// A setting that can be deployed, but not exactly as written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Warning {
    /// The file's name as the user gave it.
    pub file: String,
    #[serde(flatten)]
    pub at: Position,
    /// The key path, such as `services.web.networks`.
    pub path: String,
    pub text: String,
    pub excerpt: Option<String>,
    /// The variable that has no value, if that is what the warning says.
    #[serde(skip)]
    pub unset: Option<String>,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let excerpt = self.excerpt.as_deref();
        Shown::of("warning", &self.file, self.at, excerpt, &self.text).fmt(f)
    }
}

struct Shown<'a> {
    level: &'static str,
    file: &'a str,
    at: Position,
    excerpt: Option<&'a str>,
    message: &'a str,
    hint: Option<&'a str>,
    related: Option<&'a (Position, String)>,
    related_file: Option<&'a str>,
}

impl<'a> Shown<'a> {
    fn of(
        level: &'static str,
        file: &'a str,
        at: Position,
        excerpt: Option<&'a str>,
        message: &'a str,
    ) -> Self {
        Self {
            level,
            file,
            at,
            excerpt,
            message,
            hint: None,
            related: None,
            related_file: None,
        }
    }
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.level, printable(self.message))?;
        let number = self.at.line.to_string();
        let gutter = " ".repeat(number.len());
        if self.at.line == 0 {
            write!(f, "\n{gutter}--> {}", printable(self.file))?;
        } else {
            write!(f, "\n{gutter}--> {}:{}", printable(self.file), self.at)?;
        }
        if let Some(line) = self.excerpt {
            let (text, marks) = underline(line, self.at);
            write!(f, "\n{gutter} |\n{number} | {text}\n{gutter} | {marks}")?;
        }
        if let Some((place, text)) = self.related {
            write!(
                f,
                "\n{gutter} = note: {} at {}:{place}",
                printable(text),
                printable(self.related_file.unwrap_or(self.file))
            )?;
        }
        if let Some(hint) = self.hint {
            write!(f, "\n{gutter} = help: {}", printable(hint))?;
        }
        Ok(())
    }
}

/// Returns the source line, truncated to fit, and the carets that go below it.
fn underline(line: &str, at: Position) -> (String, String) {
    let chars: Vec<char> = line.chars().collect();
    let start = (at.column.max(1) as usize - 1).min(chars.len());
    let from = if chars.len() <= EXCERPT_CHARS {
        0
    } else {
        start.saturating_sub(EXCERPT_CHARS / 3)
    };
    let to = chars.len().min(from + EXCERPT_CHARS);
    let text: String = chars[from..to].iter().map(|c| show(*c)).collect();
    // Tabs are kept in the padding so that the caret stands below the right character.
    let padding = chars[from..start]
        .iter()
        .map(|c| if *c == '\t' { '\t' } else { ' ' });
    let width = (at.width.max(1) as usize).min(to.saturating_sub(start).max(1));
    let marks = padding.chain(std::iter::repeat_n('^', width)).collect();
    (text, marks)
}

/// Makes text safe for a terminal: a file must not be able to inject escape sequences.
fn printable(text: &str) -> String {
    text.chars().map(show).collect()
}

fn show(c: char) -> char {
    if c.is_control() && c != '\t' {
        char::REPLACEMENT_CHARACTER
    } else {
        c
    }
}
