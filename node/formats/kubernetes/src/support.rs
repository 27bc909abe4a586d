//! The table of fields (`fields.txt`): it checks manifests, and is the source of the reference page.

#[cfg(test)]
mod labs;

use std::fmt::Write;
use std::sync::LazyLock;

use dunlin_compose::closest;

use crate::field::Field;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Treatment {
    Honoured,
    /// The container engine gets it, and the labs check no more than that.
    Passed,
    Needless,
    /// It has no effect, and a warning says so.
    Named,
    Refused,
}

pub(crate) struct Row {
    section: &'static str,
    pub(crate) treatment: Treatment,
    /// Each with the section that describes its value, if there is one.
    fields: Vec<(&'static str, &'static str)>,
    pub(crate) note: &'static str,
}

static ROWS: LazyLock<Vec<Row>> = LazyLock::new(|| {
    let (mut rows, mut section) = (Vec::new(), "");
    for line in include_str!("fields.txt")
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if line.starts_with('[') {
            section = line.trim_matches(['[', ']']);
            continue;
        }
        let (words, note) = line.split_once(" | ").unwrap_or((line, ""));
        let mut words = words.split(' ');
        let treatment = match words.next() {
            Some("honoured") => Treatment::Honoured,
            Some("passed") => Treatment::Passed,
            Some("needless") => Treatment::Needless,
            Some("named") => Treatment::Named,
            _ => Treatment::Refused,
        };
        let fields = words
            .map(|word| word.split_once(':').unwrap_or((word, "")))
            .collect();
        rows.push(Row {
            section,
            treatment,
            fields,
            note,
        });
    }
    rows
});

fn fields(section: &str) -> impl Iterator<Item = (&'static str, &'static Row, &'static str)> {
    let rows = ROWS.iter().filter(move |row| row.section == section);
    rows.flat_map(|row| {
        row.fields
            .iter()
            .map(move |(name, inner)| (*name, row, *inner))
    })
}

/// The row of a field, and the section of its value.
pub(crate) fn find(section: &str, key: &str) -> Option<(&'static Row, &'static str)> {
    fields(section).find_map(|(name, row, inner)| (name == key).then_some((row, inner)))
}

/// The name that differs from this one only by a typing mistake.
pub(crate) fn nearest(section: &str, key: &str) -> Option<&'static str> {
    let mut names = fields(section).map(|(name, ..)| name);
    names.find(|name| {
        name.len().abs_diff(key.len()) <= 1
            && closest(key, [&*name.to_ascii_lowercase()].into_iter()).is_some()
    })
}

/// Reports every field of an object that has had no effect. It runs after the readers.
pub(crate) fn check_object(object: &Field<'_>, section: &'static str) {
    let has_spec = !matches!(section, "ConfigMap" | "Secret");
    for (key, field) in object.pairs() {
        match key {
            "spec" if has_spec => check(&field, section, true),
            _ if has_spec || find("Object", key).is_some() => {
                check_field(key, &field, "Object", false)
            }
            _ => check_field(key, &field, section, true),
        }
    }
}

fn check(value: &Field<'_>, section: &'static str, must_be_read: bool) {
    let items = if value.is_list() {
        value.list()
    } else {
        vec![value.clone()]
    };
    for (key, field) in items.iter().flat_map(Field::pairs) {
        check_field(key, &field, section, must_be_read && section != "Metadata");
    }
}

fn check_field(key: &str, field: &Field<'_>, section: &'static str, must_be_read: bool) {
    let Some((row, inner)) = find(section, key) else {
        let near = closest(key, fields(section).map(|(name, ..)| name));
        let hint = near.map_or_else(
            || "check its indentation, or remove it".to_owned(),
            |near| format!("did you mean '{near}'?"),
        );
        if field.exists() {
            field.refuse(
                format!("'{key:.64}' is not a field that Dunlin supports here"),
                &hint,
            );
        }
        return;
    };
    match row.treatment {
        Treatment::Honoured | Treatment::Passed => {
            if must_be_read && !field.was_read() && !field.is_empty() {
                let when = match (section, key) {
                    ("Middleware", _) => "until an Ingress uses this Middleware",
                    ("PersistentVolume", "hostPath" | "local" | "nfs") => {
                        "until a pod mounts a claim of this volume"
                    }
                    _ => "here",
                };
                field.warn(format!("{key} has no effect {when}"));
            }
            if !inner.is_empty() {
                check(field, inner, must_be_read && field.was_read());
            }
        }
        Treatment::Named if !field.is_empty() => {
            field.warn(format!("{key} has no effect: {}", row.note))
        }
        Treatment::Refused if !field.is_empty() => {
            field.refuse(format!("{key} is not supported"), row.note)
        }
        Treatment::Needless | Treatment::Named | Treatment::Refused => {}
    }
}

/// The reference page.
pub fn documentation() -> String {
    let mut page = "# Kubernetes' fields\n\n<!-- Generated from node/formats/kubernetes/src/fields.txt: UPDATE=1 cargo test -p dunlin-kubernetes documentation -->\n\n\
        How a deploy treats each part of [a manifest](../start/from-kubernetes.md). A kind or field that is not listed is refused.\n\
        A test with real containers runs each honoured field. For a field that is passed on, the effect depends on the host.\n\n\
        | in | fields | treatment |\n|---|---|---|\n".to_owned();
    for Row {
        section,
        treatment,
        fields,
        note,
    } in &*ROWS
    {
        let shown = |(name, inner): &(&str, &str)| {
            if inner.is_empty() || inner.eq_ignore_ascii_case(name) {
                format!("`{name}`")
            } else {
                format!("`{name}` ({inner})")
            }
        };
        let treatment = match treatment {
            Treatment::Honoured => "honoured",
            Treatment::Passed => "passed on to the container engine",
            Treatment::Needless => "not needed",
            Treatment::Named => "warning",
            Treatment::Refused => "refused",
        };
        let (names, colon) = (
            Vec::from_iter(fields.iter().map(shown)).join(", "),
            if note.is_empty() { "" } else { ": " },
        );
        let _infallible = writeln!(page, "| {section} | {names} | {treatment}{colon}{note} |");
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_section_that_is_named_exists() {
        for (name, inner) in ROWS.iter().flat_map(|row| &row.fields) {
            assert!(inner.is_empty() || fields(inner).next().is_some(), "{name}");
        }
    }
}
