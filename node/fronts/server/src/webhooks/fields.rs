//! Picks a few strings and flags out of JSON while it passes, in constant memory.
//!
//! A signature can be checked only after the last byte, and until then a body must not be kept: anybody can send one.

use std::collections::BTreeSet;

/// Longer strings are cut. The name of a branch fits.
const MAX_TEXT: usize = 512;
const MAX_DEPTH: usize = 3;
const MAX_FOUND: usize = 32;

#[derive(Clone, Default)]
pub(super) struct Fields {
    /// Keys joined by dots. Arrays do not count.
    wanted: &'static [&'static str],
    found: BTreeSet<(&'static str, String)>,
    /// Whether the body is a form with the JSON as `payload`, which is GitHub's default.
    is_form: Option<bool>,
    /// The digits that a `%XX` still lacks, and its value so far.
    percent: (u8, u32),
    depth: usize,
    /// The current key of each open object.
    keys: [String; MAX_DEPTH],
    text: String,
    in_text: bool,
    is_escaped: bool,
    is_value: bool,
}

impl Fields {
    pub(super) fn new(wanted: &'static [&'static str]) -> Self {
        Self {
            wanted,
            ..Self::default()
        }
    }

    pub(super) fn values(&self, path: &str) -> impl Iterator<Item = &str> {
        let own = self.found.iter().filter(move |(at, _)| *at == path);
        own.map(|(_, value)| value.as_str())
    }

    /// Empty if the field is absent.
    pub(super) fn get(&self, path: &str) -> &str {
        self.values(path).next().unwrap_or_default()
    }

    /// Returns the decoded bytes of a form.
    pub(super) fn read(&mut self, piece: &[u8]) -> Vec<u8> {
        let mut decoded = Vec::new();
        if piece
            .first()
            .is_none_or(|first| !*self.is_form.get_or_insert(*first == b'p'))
        {
            for next in piece {
                self.step(char::from(*next));
            }
            return decoded;
        }
        for next in piece.iter().copied().map(char::from) {
            match self.percent {
                (0, _) if next == '%' => self.percent = (2, 0),
                (0, _) => {
                    decoded.push(if next == '+' { b' ' } else { next as u8 });
                    self.step(next);
                }
                (lacking, value) => {
                    self.percent = (lacking - 1, value * 16 + next.to_digit(16).unwrap_or(0));
                    if lacking == 1 {
                        decoded.push(self.percent.1 as u8);
                        self.step(char::from_u32(self.percent.1).unwrap_or_default());
                    }
                }
            }
        }
        decoded
    }

    fn step(&mut self, next: char) {
        let is_escaped = std::mem::take(&mut self.is_escaped);
        match (self.in_text, next) {
            (true, '\\') if !is_escaped => self.is_escaped = true,
            (true, '"') if !is_escaped => self.end_text(),
            (true, _) if self.text.len() < MAX_TEXT => self.text.push(next),
            (false, '"') => {
                self.text.clear();
                self.in_text = true;
            }
            (false, ':') => {
                self.is_value = true;
                if let Some(key) = self.keys.get_mut(self.depth.wrapping_sub(1)) {
                    key.clone_from(&self.text);
                }
            }
            (false, '{') => (self.depth, self.is_value) = (self.depth + 1, false),
            (false, '}') => self.depth = self.depth.saturating_sub(1),
            (false, ',') => self.is_value = false,
            // Outside of strings, only `true` has this letter.
            (false, 't') => {
                "true".clone_into(&mut self.text);
                self.end_text();
            }
            _ => {}
        }
    }

    fn end_text(&mut self) {
        self.in_text = false;
        if std::mem::take(&mut self.is_value)
            && self.found.len() < MAX_FOUND
            && let Some(keys) = self.keys.get(..self.depth)
            && let Some(path) = self.wanted.iter().find(|path| path.split('.').eq(keys))
        {
            self.found.insert((path, self.text.clone()));
        }
    }
}
