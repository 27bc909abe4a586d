//! Finds the names of variables in files. No value is expanded, so any text is cheap to read.

use std::collections::BTreeSet;

use dunlin_compose::decoded_variables;

fn is_part_of_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

pub(super) fn text_of(bytes: &[u8]) -> String {
    decoded_variables(bytes.to_vec()).unwrap_or_default()
}

/// The variables to which an env file gives a value.
pub(super) fn set_by(file: &[u8]) -> BTreeSet<String> {
    let text = text_of(file);
    let lines = text.trim_start_matches('\u{feff}').lines();
    let names = lines.filter_map(|line| {
        let (left, value) = line.split_once(['=', ':'])?;
        let name = left.trim().trim_start_matches("export ").trim_start();
        let is_name = !name.is_empty() && name.chars().all(is_part_of_name);
        let is_empty = value.trim().trim_matches(['"', '\'']).is_empty();
        (is_name && !is_empty).then(|| name.to_owned())
    });
    names.collect()
}

/// Whether a file takes a variable's value: as `$NAME`, as `${NAME}`, or as a key without a value of its own.
pub(super) fn is_used_in(text: &str, name: &str) -> bool {
    let mut lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    lines.any(|line| {
        line.match_indices(name).any(|(at, _)| {
            let before = &line[..at];
            let after = &line[at + name.len()..];
            let is_word = !before.ends_with(is_part_of_name) && !after.starts_with(is_part_of_name);
            let is_expanded = before.trim_end_matches('{').ends_with('$');
            is_word && (is_expanded || !has_own_value(after))
        })
    })
}

/// `rest` is what follows a key in its line.
fn has_own_value(rest: &str) -> bool {
    let rest = rest.trim_start_matches(['"', '\'']).trim_start();
    let value = rest.strip_prefix(':').map(|value| {
        let mut words = value.trim_start().split([' ', ',', '}']);
        words.next().unwrap_or_default()
    });
    rest.starts_with('=') || value.is_some_and(|value| !["", "~", "null", "#"].contains(&value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_env_file_sets_its_names_with_values() {
        let names = set_by(b"# A=1\nexport B=2\nC = 'x=y'\nD=\nE=\"\"\nF: 3\r\nG\n");
        assert_eq!(names, ["B", "C", "F"].map(str::to_owned).into());
    }

    #[test]
    fn a_key_with_its_own_value_uses_no_variable() {
        for text in ["a: $PW", "a: ${PW:-x}", "- PW", "PW:", "{PW: ~}", "[A, PW]"] {
            assert!(is_used_in(text, "PW"), "{text}");
        }
        for text in ["PW: x", "- PW=x", "{\"PW\": 1}", "# $PW", "$PWD", "$A_PW"] {
            assert!(!is_used_in(text, "PW"), "{text}");
        }
    }
}
