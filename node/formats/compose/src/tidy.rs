//! Repairs indentation that other parsers accept and ours rejects.
//!
//! YAML requires flow collections and multi-line quoted strings to be indented further than the preceding key. Users
//! put the closing bracket directly below the key, and Docker Compose's parser accepts that. Such lines are shifted to
//! the right before parsing, which is safe because their indentation has no meaning.

use std::borrow::Cow;
use std::collections::BTreeMap;

use saphyr_parser::Parser;

use super::fault::Position;

/// Number of columns by which a line is shifted: more than any real indentation.
const SHIFT: u32 = 200;

/// Maximum number of shifted lines in one file.
const MAX_SHIFTED: usize = 500;

/// Maximum number of bytes that are parsed again to find such lines, after the first pass.
const MAX_READ: usize = 4 * 1024 * 1024;

/// A text with lines indented further, so that the parser accepts it.
pub(super) struct Tidy<'a> {
    text: Cow<'a, str>,
    /// Columns that each moved line was shifted by.
    shifted: BTreeMap<u32, u32>,
}

impl<'a> Tidy<'a> {
    /// Indents the lines that the parser would reject.
    pub(super) fn of(text: &'a str) -> Self {
        let mut tidy = Self {
            text: Cow::Borrowed(text),
            shifted: BTreeMap::new(),
        };
        let mut read = 0;
        while let Some(line) = tidy.misplaced() {
            read += tidy.text.len();
            if tidy.shifted.len() == MAX_SHIFTED || read > MAX_READ {
                break;
            }
            tidy.shifted.insert(line, SHIFT);
            tidy.text = Cow::Owned(moved(text, &tidy.shifted));
        }
        tidy
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Maps a position in the indented text to the original.
    pub(super) fn place(&self, at: Position) -> Position {
        let shift = self.shifted.get(&at.line).copied().unwrap_or(0);
        Position {
            column: at.column.saturating_sub(shift).max(1),
            ..at
        }
    }

    /// The first line that is not indented enough, if that is why parsing fails.
    fn misplaced(&self) -> Option<u32> {
        let mut events = Parser::new_from_str(&self.text);
        let fault = std::iter::from_fn(|| events.next_event()).find_map(Result::err)?;
        let line = u32::try_from(fault.marker().line()).ok()?;
        match fault.info() {
            "invalid indentation" | "invalid indentation in flow construct" => {
                (!self.shifted.contains_key(&line)).then_some(line)
            }
            // Only the line of the opening quote is reported.
            "invalid indentation in quoted scalar" => {
                let lines = u32::try_from(self.text.lines().count()).unwrap_or(u32::MAX);
                (line + 1..=lines).find(|line| !self.shifted.contains_key(line))
            }
            _ => None,
        }
    }
}

fn moved(text: &str, shifted: &BTreeMap<u32, u32>) -> String {
    let mut out = String::with_capacity(text.len() + shifted.len() * SHIFT as usize);
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let columns = shifted.get(&number).copied().unwrap_or(0);
        out.extend(std::iter::repeat_n(' ', columns as usize));
        out.push_str(line);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closing_bracket_may_stand_below_its_key() {
        let text = "a:\n  b: [\n    c,\n  ]\n  d: {\n  e: f\n}\n";
        let tidy = Tidy::of(text);
        assert_eq!(tidy.misplaced(), None);
        let moved: Vec<u32> = tidy.shifted.keys().copied().collect();
        assert_eq!(moved, [6, 7]);
        let at = Position {
            line: 6,
            column: SHIFT + 3,
            ..Position::default()
        };
        assert_eq!(tidy.place(at).column, 3);
    }

    #[test]
    fn quoted_text_may_go_on_at_the_margin() {
        let tidy = Tidy::of("a:\n  b: \"c\nd\ne\"\n  f: g\n");
        assert_eq!(tidy.misplaced(), None);
        assert_eq!(tidy.shifted.len(), 2);
        let in_a_list = Tidy::of("a:\n  - \"b\n  c\"\n  - 'd\ne'\n");
        assert_eq!(in_a_list.misplaced(), None);
        assert_eq!(Vec::from_iter(in_a_list.shifted.into_keys()), [3, 5]);
    }

    #[test]
    fn what_is_fine_or_beyond_repair_is_left_alone() {
        for text in ["a: [b]\n", "a: [b\n", "\ta: b\n", ""] {
            assert!(Tidy::of(text).shifted.is_empty(), "{text}");
        }
    }
}
