//! Parses environment files: `.env`, and the files that `env_file` names.
//!
//! The syntax is that of Docker Compose: a quoted value may span lines, `'it\'s'` contains one quote, and `NAME: value`
//! means the same as `NAME=value`. A variable reference is looked up in the outer environment first, and then in the
//! preceding lines.

mod rewrite;

use std::cell::LazyCell;

use super::fault::Position;
use super::interpolate::{Finding, Variables, interpolate_among};
use super::report::Report;

pub(super) use rewrite::without;
pub use rewrite::{read_variables, write_variables};

/// Maximum bytes of all values that a file assigns, with those that earlier files have set.
const MAX_VALUES: usize = 2 * 1024 * 1024;

/// Reads a file; later values override earlier ones.
pub(super) fn read_env_file(
    report: &mut Report,
    text: &str,
    raw: bool,
    outside: &Variables,
    into: &mut Variables,
) {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    if text.trim_end().contains('\r') && !text.contains('\n') {
        let (fault, hint) = (
            "its lines end with CR alone, so it is one line",
            "save the file with LF or CRLF",
        );
        return report.error_hint(place(text, text), "", fault.to_owned(), hint);
    }
    if raw {
        read_raw(report, text, outside, into);
        return;
    }
    let mut bytes: usize = into.values().map(String::len).sum();
    let mut parser = Parser {
        rest: text,
        outside,
        into,
        unset: Vec::new(),
        marked: None,
    };
    while parser.skip_to_statement() && !report.is_full() {
        let rest = parser.rest;
        let place = LazyCell::new(|| place(text, rest));
        let statement = parser.statement();
        let mut unset = std::mem::take(&mut parser.unset);
        let marked = parser.marked.take();
        match statement {
            Ok(name) => {
                let marked = marked.map(|text| (name.clone(), text));
                report.marked.extend(marked);
                let value = parser.into.get(&name);
                bytes += value.map_or(0, String::len);
                if bytes > MAX_VALUES {
                    let text = format!("the values grow beyond {} MiB", MAX_VALUES >> 20);
                    return report.error(*place, &name, text);
                }
                let mut missing = unset
                    .iter()
                    .filter_map(|one| one.unset.as_ref())
                    .chain(value.is_none().then_some(&name));
                if let Some(variable) = missing.find(|variable| report.withholds(variable)) {
                    report.unset(*place, &name, variable, String::new());
                }
                unset.retain(|finding| !finding.text.is_empty());
                if report.room_for_warnings() == 0 {
                    continue;
                }
                for Finding { text, .. } in unset.into_iter().take(report.room_for_warnings()) {
                    let text = format!("{text}; single quotes keep a dollar sign");
                    report.warn(*place, &name, text);
                }
                if value.is_some_and(|value| value.contains('\u{fffd}')) {
                    let text =
                        "has letters that are not UTF-8 and get lost; save the file as UTF-8";
                    report.warn(*place, &name, text);
                }
            }
            Err(Fault { name, text, hint }) => {
                match hint {
                    Some(hint) => report.error_hint(*place, &name, text, hint),
                    None => report.error(*place, &name, text),
                }
                parser.skip_line();
            }
        }
    }
}

/// Position of the unread text, to the end of its line.
fn place(text: &str, rest: &str) -> Position {
    let before = &text[..text.len() - rest.len()];
    let start = before.rfind('\n').map_or(0, |at| at + 1);
    let line = rest.lines().next().unwrap_or_default();
    let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    Position {
        line: number(before.matches('\n').count() + 1),
        column: number(before[start..].chars().count() + 1),
        width: number(line.trim_end().chars().count().max(1)),
        ..Position::default()
    }
}

struct Fault {
    /// The variable's name, if it is valid.
    name: String,
    text: String,
    hint: Option<&'static str>,
}

struct Parser<'a> {
    rest: &'a str,
    outside: &'a Variables,
    into: &'a mut Variables,
    /// The variables of the current statement that are not set.
    unset: Vec<Finding>,
    /// The last value, if a variable has left a gap in it.
    marked: Option<String>,
}

impl Parser<'_> {
    /// Skips blanks and comments; returns whether any text is left.
    fn skip_to_statement(&mut self) -> bool {
        loop {
            self.rest = self.rest.trim_start();
            match self.rest.starts_with('#') {
                true => self.skip_line(),
                false => return !self.rest.is_empty(),
            }
        }
    }

    fn skip_line(&mut self) {
        self.rest = self.rest.split_once('\n').map_or("", |(_, rest)| rest);
    }

    /// Reads `NAME=value`, or `NAME`, which takes its value from the outer environment. Returns the name.
    fn statement(&mut self) -> Result<String, Fault> {
        if let Some(rest) = self.rest.strip_prefix("export")
            && rest.starts_with([' ', '\t'])
        {
            self.rest = rest.trim_start_matches([' ', '\t']);
        }
        let end = self.rest.find(['=', ':', '\n']).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        let name = name.trim();
        let known = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']');
        if name.is_empty() || !name.chars().all(known) {
            return Err(Fault {
                name: String::new(),
                text: format!("'{name}' is not a variable name"),
                hint: Some("write NAME=value, one a line, and text of several lines in quotes"),
            });
        }
        let name = name.to_owned();
        let value = match rest.strip_prefix(['=', ':']) {
            None => {
                self.rest = rest;
                self.outside.get(&name).cloned()
            }
            Some(rest) => {
                self.rest = rest.trim_start_matches([' ', '\t', '\r']);
                let value = self.value();
                Some(value.map_err(|text| Fault {
                    name: name.clone(),
                    text,
                    hint: None,
                })?)
            }
        };
        if let Some(value) = value.filter(|value| !value.contains('\0')) {
            self.into.insert(name.clone(), value);
        }
        Ok(name)
    }

    /// Reads a value. A single-quoted value is literal, a double-quoted value may contain escapes, and an unquoted
    /// value ends at the end of the line or before ` #`.
    fn value(&mut self) -> Result<String, String> {
        let quote = self.rest.chars().next().filter(|c| matches!(c, '\'' | '"'));
        let Some(quote) = quote else {
            let (line, rest) = self.rest.split_once('\n').unwrap_or((self.rest, ""));
            let value = line.split_once(" #").map_or(line, |(value, _)| value);
            let value = self.expanded(value.trim_end())?;
            self.rest = rest;
            return Ok(value);
        };
        let mut inner = String::new();
        let mut chars = self.rest.char_indices().skip(1);
        while let Some((at, c)) = chars.next() {
            match c {
                '\\' => match chars.next() {
                    Some((_, next)) if next == quote => inner.push(next),
                    Some((_, next)) => inner.extend(['\\', next]),
                    None => break,
                },
                c if c == quote => {
                    let value = match quote {
                        '"' => self.expanded(&unescaped(&inner))?,
                        _ => inner,
                    };
                    self.rest = &self.rest[at + 1..];
                    return Ok(value);
                }
                c => inner.push(c),
            }
        }
        Err(format!("the quote {quote} is not closed"))
    }

    fn expanded(&mut self, text: &str) -> Result<String, String> {
        if !text.contains('$') {
            return Ok(text.to_owned());
        }
        self.marked = super::interpolate::marked(text, &[self.outside, self.into]);
        interpolate_among(text, &[self.outside, self.into], &mut self.unset)
            .map_err(|finding| finding.text)
    }
}

/// Resolves the escapes in a double-quoted value. An escaped dollar sign is doubled, which protects it from
/// interpolation.
fn unescaped(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        let plain = match chars.peek() {
            Some('a') => '\u{7}',
            Some('b') => '\u{8}',
            Some('f') => '\u{c}',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('v') => '\u{b}',
            Some('\\') => '\\',
            Some('$') => {
                out.push('$');
                '$'
            }
            Some(_) | None => {
                out.push('\\');
                continue;
            }
        };
        out.push(plain);
        chars.next();
    }
    out
}

/// Reads `NAME=value` lines literally, without quotes or substitution.
fn read_raw(report: &mut Report, text: &str, outside: &Variables, into: &mut Variables) {
    for (number, line) in (1..).zip(text.lines()) {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = match line.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (line, outside.get(line).cloned()),
        };
        let at = Position {
            line: number,
            column: 1,
            width: u32::try_from(name.chars().count().max(1)).unwrap_or(u32::MAX),
            ..Position::default()
        };
        if value.is_none() && report.withholds(name) {
            report.unset(at, "", name, String::new());
        }
        if name.is_empty() || name.contains(char::is_whitespace) || name.contains('\0') {
            let hint = "write NAME=value, one a line";
            report.error_hint(at, "", format!("'{name}' is not a variable name"), hint);
            continue;
        }
        if let Some(value) = value.filter(|value| !value.contains('\0')) {
            into.insert(name.to_owned(), value);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::source::Source;
    use super::*;

    fn read(text: &str, outside: &[(&str, &str)]) -> Result<Vec<(String, String)>, Vec<String>> {
        let outside = outside
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        let outside: BTreeMap<String, String> = outside.collect();
        let source = Source::new("a.env", text);
        let mut report = Report::new(&source);
        let mut into = Variables::new();
        read_env_file(&mut report, text, false, &outside, &mut into);
        match report.finish() {
            Ok(_) => Ok(into.into_iter().collect()),
            Err(errors) => Err(errors
                .iter()
                .map(|e| format!("{} {}", e.at, e.message))
                .collect()),
        }
    }

    #[track_caller]
    fn check(text: &str, expected: &[(&str, &str)]) {
        let expected = expected
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
        assert_eq!(
            read(text, &[("OUT", "o")]),
            Ok(expected.collect()),
            "{text}"
        );
    }

    #[test]
    fn values_are_read_as_docker_compose_does() {
        check(
            "K=\"-----BEGIN\nabc\n-----END\"\nA=1\n",
            &[("A", "1"), ("K", "-----BEGIN\nabc\n-----END")],
        );
        check("M='it\\'s'\n", &[("M", "it's")]);
        check(
            "A='a\\nb$OUT'\nB=\"a\\nb$OUT\\$x\\\\\\\"\"",
            &[("A", "a\\nb$OUT"), ("B", "a\nbo$x\\\"")],
        );
        check(
            "\u{feff}A=1\r\nB = 2 # c\r\nC=\r\n",
            &[("A", "1"), ("B", "2"), ("C", "")],
        );
        check("A: 1\nexport\tB=\"x\" # c\n", &[("A", "1"), ("B", "x")]);
        check("OUT\nGONE\nA=x#y\n", &[("A", "x#y"), ("OUT", "o")]);
    }

    #[test]
    fn lost_letters_of_values_are_reported() {
        let text = "# f\u{fffd}r\nA=1 # f\u{fffd}r\nB=f\u{fffd}r\n";
        let source = Source::new("a.env", text);
        let mut report = Report::new(&source);
        let (outside, mut into) = (Variables::new(), Variables::new());
        read_env_file(&mut report, text, false, &outside, &mut into);
        let warnings = report.finish().unwrap();
        let paths: Vec<&str> = warnings.iter().map(|w| w.path.as_str()).collect();
        assert_eq!(paths, ["B"]);
    }

    #[test]
    fn surroundings_go_before_earlier_lines() {
        check(
            "OUT=mine\nA=$OUT$B\nB=1\nC=${B}\n",
            &[("A", "o"), ("B", "1"), ("C", "1"), ("OUT", "mine")],
        );
    }

    #[test]
    fn faults_are_reported_with_their_line_and_the_rest_is_read() {
        let faults = read("# c\nA=1\n  B C=2\nD=${A?}\nE=\"x\n", &[]).unwrap_err();
        let expected = [
            "3:3 'B C' is not a variable name",
            "5:1 the quote \" is not closed",
        ];
        assert_eq!(faults, expected);
    }
}
