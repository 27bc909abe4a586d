//! A source text with an index of its lines.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::path::Path;

use super::fault::{ComposeError, Position, Warning};

/// Number of characters of a source line that a fault stores: enough for the excerpt around its position.
const KEPT_CHARS: usize = 2_000;

#[derive(Clone)]
pub(super) struct Source<'a> {
    file: Cow<'a, str>,
    text: Cow<'a, str>,
    lines: Vec<Range<usize>>,
}

impl<'a> Source<'a> {
    pub(super) fn new(file: &'a str, text: &'a str) -> Self {
        Self {
            file: Cow::Borrowed(file),
            text: Cow::Borrowed(text),
            lines: line_ranges(text),
        }
    }

    pub(super) fn owned(file: String, text: String) -> Source<'static> {
        let lines = line_ranges(&text);
        Source {
            file: Cow::Owned(file),
            text: Cow::Owned(text),
            lines,
        }
    }

    pub(super) fn file(&self) -> &str {
        &self.file
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// The text of line `number`, counted from 1, without the line ending.
    pub(super) fn line(&self, number: u32) -> Option<&str> {
        let index = (number as usize).checked_sub(1)?;
        let range = self.lines.get(index)?;
        self.text.get(range.clone())
    }

    /// The number of the last line, which may be empty.
    pub(super) fn last_line(&self) -> u32 {
        u32::try_from(self.lines.len()).unwrap_or(u32::MAX)
    }

    pub(super) fn error(
        &self,
        at: Position,
        path: &str,
        message: impl Into<String>,
    ) -> ComposeError {
        ComposeError {
            file: self.file.clone().into_owned(),
            at,
            path: path.to_owned(),
            message: message.into(),
            hint: None,
            excerpt: self.excerpt(at),
            related: None,
            related_file: None,
            missing: None,
        }
    }

    pub(super) fn unreadable(
        &self,
        at: Position,
        path: &str,
        file: &Path,
        error: &io::Error,
    ) -> ComposeError {
        ComposeError {
            missing: (error.kind() == io::ErrorKind::NotFound).then(|| file.to_owned()),
            ..self.error(at, path, format!("cannot read {}: {error}", file.display()))
        }
    }

    pub(super) fn warning(&self, at: Position, path: &str, text: impl Into<String>) -> Warning {
        Warning {
            file: self.file.clone().into_owned(),
            at,
            path: path.to_owned(),
            text: text.into(),
            excerpt: self.excerpt(at),
            unset: None,
        }
    }

    fn excerpt(&self, at: Position) -> Option<String> {
        let line = self.line(at.line)?;
        ((at.column as usize) <= KEPT_CHARS).then(|| line.chars().take(KEPT_CHARS).collect())
    }
}

/// Splits lines at the line endings of YAML 1.2: LF, CR LF or CR.
fn line_ranges(text: &str) -> Vec<Range<usize>> {
    let bytes = text.as_bytes();
    let mut ranges = Vec::new();
    let mut start = 0;
    let mut index = 0;
    while index < bytes.len() {
        match bytes[index] {
            b'\n' => {
                ranges.push(start..index);
                start = index + 1;
            }
            b'\r' => {
                ranges.push(start..index);
                if bytes.get(index + 1) == Some(&b'\n') {
                    index += 1;
                }
                start = index + 1;
            }
            _ => {}
        }
        index += 1;
    }
    ranges.push(start..bytes.len());
    ranges
}
