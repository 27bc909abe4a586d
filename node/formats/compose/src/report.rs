//! Collects every fault and warning of one file, so that a person sees all of them at once.

use std::io;
use std::path::Path;
use std::rc::Rc;

use super::choice::Focus;
use super::fault::{ComposeError, Position, Warning};
use super::source::Source;
use super::{Files, withheld};

/// Maximum number of faults, and of warnings, that are kept. Users would not read more, and a hostile file must not
/// fill memory with them.
const MAX_KEPT: usize = 100;

pub(super) struct Report<'s> {
    /// The files that positions refer to. The first is the file that the user named.
    sources: Vec<Rc<Source<'s>>>,
    errors: Vec<ComposeError>,
    warnings: Vec<Warning>,
    dropped: usize,
    /// The parts of the file to report on. `None` means all.
    focus: Option<Focus>,
    /// Knows the variables that only secrets may use.
    pub(super) guard: Option<&'s dyn Files>,
    /// The values of the variables that included files name for their secrets and configs, by the place of the name.
    pub(super) included: std::collections::BTreeMap<Position, String>,
    /// See [`Origin::relative`](super::Origin::relative).
    pub(super) relative: std::collections::BTreeSet<String>,
    /// The variables of `env_file`s that have gaps: their [`marked`](super::interpolate::marked) values, by their names.
    pub(super) marked: std::collections::BTreeSet<(String, String)>,
}

impl<'s> Report<'s> {
    pub(super) fn new(source: &Source<'s>) -> Self {
        Self {
            sources: vec![Rc::new(source.clone())],
            errors: Vec::new(),
            warnings: Vec::new(),
            dropped: 0,
            focus: None,
            guard: None,
            included: Default::default(),
            relative: Default::default(),
            marked: Default::default(),
        }
    }

    /// From now on, ignores faults and warnings outside `focus`.
    pub(super) fn look_at(&mut self, focus: Focus) {
        self.focus = Some(focus);
    }

    /// Whether faults and warnings at this key path are reported.
    pub(super) fn is_about(&self, path: &str) -> bool {
        self.focus.as_ref().is_none_or(|focus| focus.has(path))
    }

    /// Adds a file, and returns the index that positions use to refer to it.
    pub(super) fn add_source(&mut self, source: Source<'s>) -> u16 {
        self.sources.push(Rc::new(source));
        u16::try_from(self.sources.len() - 1).unwrap_or(u16::MAX)
    }

    pub(super) fn source(&self, file: u16) -> Rc<Source<'s>> {
        let source = self.sources.get(usize::from(file));
        Rc::clone(source.unwrap_or(&self.sources[0]))
    }

    pub(super) fn files(&self) -> usize {
        self.sources.len()
    }

    pub(super) fn error(&mut self, at: Position, path: &str, message: impl Into<String>) {
        self.push(self.source(at.file).error(at, path, message));
    }

    pub(super) fn unreadable(&mut self, at: Position, path: &str, file: &Path, error: &io::Error) {
        self.push(self.source(at.file).unreadable(at, path, file, error));
    }

    pub(super) fn error_hint(
        &mut self,
        at: Position,
        path: &str,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        let mut error = self.source(at.file).error(at, path, message);
        error.hint = Some(hint.into());
        self.push(error);
    }

    pub(super) fn error_related(
        &mut self,
        at: Position,
        path: &str,
        message: impl Into<String>,
        related: (Position, &str),
    ) {
        let mut error = self.source(at.file).error(at, path, message);
        if related.0.file != at.file {
            error.related_file = Some(self.source(related.0.file).file().to_owned());
        }
        error.related = Some((related.0, related.1.to_owned()));
        self.push(error);
    }

    pub(super) fn push(&mut self, error: ComposeError) {
        if !self.is_about(&error.path) {
            return;
        }
        if self.errors.len() < MAX_KEPT {
            self.errors.push(error);
        } else {
            self.dropped += 1;
        }
    }

    pub(super) fn warn(&mut self, at: Position, path: &str, text: impl Into<String>) {
        self.push_warning(self.source(at.file).warning(at, path, text));
    }

    pub(super) fn withholds(&self, variable: &str) -> bool {
        self.guard
            .is_some_and(|files| files.confidential_variable(variable).is_some())
    }

    /// Warns of a variable without a value. A withheld one is a fault, since the user counts on its value.
    pub(super) fn unset(&mut self, at: Position, path: &str, variable: &str, warning: String) {
        match self.withholds(variable) {
            true => self.error(at, path, format!("{variable} {}", withheld::ONLY)),
            false => self.push_warning(Warning {
                unset: Some(variable.to_owned()).filter(|name| !name.is_empty()),
                ..self.source(at.file).warning(at, path, warning)
            }),
        }
    }

    pub(super) fn push_warning(&mut self, warning: Warning) {
        // An anchor used by ten services would give the same warning ten times.
        let known = |w: &Warning| w.at == warning.at && w.text == warning.text;
        let matters = self.is_about(&warning.path);
        if matters && self.warnings.len() < MAX_KEPT && !self.warnings.iter().any(known) {
            self.warnings.push(warning);
        }
    }

    /// Finding the position of a warning can take a scan of the file, which is wasted on one that is not kept.
    pub(super) fn room_for_warnings(&self) -> usize {
        MAX_KEPT - self.warnings.len()
    }

    /// Whether further faults would only be counted.
    pub(super) fn is_full(&self) -> bool {
        self.errors.len() == MAX_KEPT
    }

    pub(super) fn faults(&self) -> usize {
        self.errors.len() + self.dropped
    }

    /// Whether the file can still be deployed.
    pub(super) fn is_clean(&self) -> bool {
        self.errors.is_empty()
    }

    /// The warnings, or all faults; both in the order of the file.
    pub(super) fn finish(mut self) -> Result<Vec<Warning>, Vec<ComposeError>> {
        self.warnings
            .sort_by(|a, b| (&a.file, a.at).cmp(&(&b.file, b.at)));
        if self.errors.is_empty() {
            return Ok(self.warnings);
        }
        self.errors
            .sort_by(|a, b| (&a.file, a.at).cmp(&(&b.file, b.at)));
        self.errors.dedup();
        if self.dropped > 0 {
            let text = format!("{} further faults are not shown", self.dropped);
            self.errors
                .push(self.source(0).error(Position::default(), "", text));
        }
        Err(self.errors)
    }
}
