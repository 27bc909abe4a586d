//! Compares two specifications of a service, or two texts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dunlin_model::ServiceSpec;
use serde_json::Value;
use similar::algorithms::{Capture, Replace, myers};
use similar::group_diff_ops;

/// The most lines that are shown of one file, and the most bytes of each.
const MAX_LINES: usize = 200;
const MAX_LINE: usize = 500;

/// A field that differs.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference {
    /// Its path, such as `reservation.memory`.
    pub field: String,
    /// Absent if the older specification does not set the field.
    pub before: Option<Value>,
    /// Absent if the newer specification does not set the field.
    pub after: Option<Value>,
}

/// The fields of two specifications that differ, ordered by their paths.
///
/// # Errors
/// When one of them cannot be written as JSON.
pub fn differences(
    older: &ServiceSpec,
    newer: &ServiceSpec,
) -> Result<Vec<Difference>, serde_json::Error> {
    let (mut old, mut new) = (flat(older)?, flat(newer)?);
    let fields: BTreeSet<String> = old.keys().chain(new.keys()).cloned().collect();
    let both = fields.into_iter().map(|field| Difference {
        before: old.remove(&field),
        after: new.remove(&field),
        field,
    });
    Ok(both.filter(|both| both.before != both.after).collect())
}

/// The changed lines, with two lines around them. Each begins with `+`, `-` or a space, or is a heading that begins with `@`.
pub fn changed_lines(before: &str, after: &str) -> Vec<String> {
    let [before, after] = [before, after].map(|text| Vec::from_iter(text.lines()));
    // `TextDiff` would link all of the crate's algorithms, which take a megabyte.
    let mut steps = Replace::new(Capture::new());
    let deadline = Instant::now() + Duration::from_millis(100);
    let Ok(()) = myers::diff_deadline_raw(
        &mut steps,
        &before,
        0..before.len(),
        &after,
        0..after.len(),
        Some(deadline),
    );
    let mut lines = Vec::new();
    for group in group_diff_ops(steps.into_inner().into_ops(), 2) {
        lines.extend(
            group
                .first()
                .map(|first| format!("@from line {}", first.new_range().start + 1)),
        );
        for change in group
            .iter()
            .flat_map(|step| step.iter_changes(&before, &after))
        {
            if lines.len() >= MAX_LINES {
                lines.push("@more lines change than are shown".to_owned());
                return lines;
            }
            let line = change.value().trim_end();
            lines.push(format!(
                "{}{}",
                change.tag(),
                &line[..line.floor_char_boundary(MAX_LINE)]
            ));
        }
    }
    lines
}

/// Every value of a specification by its path.
fn flat(spec: &ServiceSpec) -> Result<BTreeMap<String, Value>, serde_json::Error> {
    let mut flat = BTreeMap::new();
    walk("", serde_json::to_value(spec)?, &mut flat);
    // The record repeats the other fields in Swarm's form.
    flat.retain(|path, _| !path.starts_with("policy.docker."));
    // An identity without options has no field that would show it.
    flat.extend(
        spec.identity
            .map(|_| ("identity".to_owned(), Value::Bool(true))),
    );
    Ok(flat)
}

fn walk(path: &str, value: Value, into: &mut BTreeMap<String, Value>) {
    match value {
        Value::Object(fields) => {
            for (name, field) in fields {
                let path = match path {
                    "" => name,
                    path => format!("{path}.{name}"),
                };
                walk(&path, field, into);
            }
        }
        Value::Null => {}
        other => {
            into.insert(path.to_owned(), other);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_surroundings_of_a_change_are_shown_and_not_too_many_lines() {
        let lines = changed_lines("1\n2\n3\n4\n5\n6\n7\n8\n", "1\n2\n3\n4\nfive\n6\n7\n8\n");
        assert_eq!(
            lines,
            ["@from line 3", " 3", " 4", "-5", "+five", " 6", " 7"]
        );
        let lines = changed_lines("", &"new\n".repeat(1_000));
        assert_eq!(lines[MAX_LINES..], ["@more lines change than are shown"]);
    }

    #[test]
    fn an_identity_without_options_is_a_difference() {
        let with = ServiceSpec {
            identity: Some(dunlin_model::ServiceIdentity::default()),
            ..ServiceSpec::default()
        };
        let removal = Difference {
            field: "identity".to_owned(),
            before: Some(Value::Bool(true)),
            after: None,
        };
        assert_eq!(
            differences(&with, &ServiceSpec::default()).unwrap(),
            [removal]
        );
    }
}
