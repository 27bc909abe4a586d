//! Turns environment files into variables and back.

use super::{Parser, Variables, read_env_file};
use crate::report::Report;
use crate::source::Source;

/// Reads a file by itself. A warning counts as an error, since it means that a value is not as it was written.
pub fn read_variables(text: &str) -> Result<Variables, String> {
    let (source, mut variables) = (Source::new("", text), Variables::new());
    let mut report = Report::new(&source);
    read_env_file(&mut report, text, false, &Variables::new(), &mut variables);
    let first = match report.finish() {
        Ok(warnings) => warnings
            .into_iter()
            .next()
            .map(|warning| (warning.at.line, warning.text)),
        Err(errors) => errors
            .into_iter()
            .next()
            .map(|error| (error.at.line, error.message)),
    };
    first.map_or(Ok(variables), |(line, text)| {
        Err(format!("line {line} of the variables: {text}"))
    })
}

pub fn write_variables<'a>(
    variables: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> String {
    let line = |(name, value): (&String, &String)| {
        let value = value
            .replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('$', r"\$");
        format!("{name}=\"{value}\"\n")
    };
    variables.into_iter().map(line).collect()
}

/// The text without the `hidden` variables, and the names of those that it had. Other variables keep their values.
/// `known` has the variables of earlier files, and gets those of this one.
pub(crate) fn without(
    text: &str,
    hidden: &Variables,
    known: &mut Variables,
) -> (String, Vec<String>) {
    let (mut shown, mut found, outside) = (String::new(), Vec::new(), Variables::new());
    let mut parser = Parser {
        rest: text.trim_start_matches('\u{feff}'),
        outside: &outside,
        into: known,
        unset: Vec::new(),
        marked: None,
    };
    let names_one = |text: &str| hidden.keys().any(|name| text.contains(name));
    loop {
        let before = parser.rest;
        let has_more = parser.skip_to_statement();
        let start = parser.rest;
        // People keep former passwords in comments.
        for line in before[..before.len() - start.len()].split_inclusive('\n') {
            let tells = names_one(line)
                || hidden
                    .values()
                    .any(|value| !value.is_empty() && line.contains(value));
            shown += if tells { "\n" } else { line };
        }
        let Some(name) = has_more.then(|| parser.statement().ok()).flatten() else {
            return (shown, found);
        };
        let statement = &start[..start.len() - parser.rest.len()];
        if hidden.contains_key(&name) {
            found.push(name);
        } else if statement.contains('$') && names_one(statement) {
            shown += &write_variables(parser.into.get_key_value(&name));
        } else {
            shown += statement;
        }
    }
}
