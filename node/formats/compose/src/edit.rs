//! Sets one key in the text of a Compose file, and keeps its comments and layout.

use saphyr_parser::{Event, Parser};

/// A mapping at the beginning of a path. Positions are byte offsets.
#[derive(Default)]
struct Mapping {
    keys: Vec<(String, usize)>,
    /// The position of the closing brace, if it is written in braces.
    brace: Option<usize>,
    /// Whether the path's next key has a value.
    has_next: bool,
}

/// The mappings along a path, as far as the file has them. Aliases are not followed.
fn along(text: &str, path: &[&str]) -> Option<Vec<Mapping>> {
    let lines =
        Vec::from_iter(std::iter::once(0).chain(text.match_indices('\n').map(|(at, _)| at + 1)));
    let characters = Vec::from_iter(text.char_indices().map(|(at, _)| at));
    let mut found = Vec::<Mapping>::new();
    // The depth within the path and within values beside it, and whether the next node is a key.
    let (mut depth, mut beside, mut is_key) = (0_usize, 0_usize, false);
    for event in Parser::new_from_str(text) {
        let (event, span) = event.ok()?;
        let line = lines
            .get(span.start.line().saturating_sub(1))
            .copied()
            .unwrap_or(text.len());
        let at = characters
            .get(characters.partition_point(|at| *at < line) + span.start.col())
            .copied()
            .unwrap_or(text.len());
        let last = found.last().and_then(|last| last.keys.last());
        let is_wanted = depth == found.len()
            && !is_key
            && (depth == 0
                || last.is_some_and(|(key, _)| path.get(depth - 1) == Some(&key.as_str())));
        match event {
            Event::MappingStart(..) if beside == 0 && is_wanted => {
                found.push(Mapping::default());
                (depth, is_key) = (depth + 1, true);
                continue;
            }
            Event::MappingEnd if beside == 0 => {
                depth = depth.checked_sub(1)?;
                found[depth].brace = text[at..].starts_with('}').then_some(at);
            }
            Event::MappingStart(..) | Event::SequenceStart(..) => beside += 1,
            Event::MappingEnd | Event::SequenceEnd => beside = beside.checked_sub(1)?,
            Event::Scalar(key, ..) if beside == 0 && is_key => {
                found[depth.checked_sub(1)?]
                    .keys
                    .push((key.into_owned(), at));
                is_key = false;
                continue;
            }
            Event::Scalar(value, ..) if beside == 0 && matches!(&*value, "" | "~" | "null") => {
                is_key = true;
                continue;
            }
            Event::Scalar(..) | Event::Alias(_) => {}
            Event::DocumentEnd => break,
            _ => continue,
        }
        if beside == 0 {
            is_key = true;
            found.last_mut()?.has_next |= is_wanted;
        }
    }
    Some(found)
}

/// The keys of a top-level mapping, such as `services`.
pub fn keys(text: &str, section: &str) -> Vec<String> {
    let mapping = along(text, &[section]).and_then(|found| found.into_iter().nth(1));
    let keys = mapping
        .unwrap_or_default()
        .keys
        .into_iter()
        .map(|(key, _)| key);
    keys.filter(|key| key != "<<" && !key.starts_with("x-"))
        .collect()
}

/// Gives the key at `path` a value of one line. `None` if the text is no YAML, or an alias is in the way.
pub fn set(text: &str, path: &[&str], value: &str) -> Option<String> {
    let mut found = along(text, path.split_last()?.1)?;
    let mapping = found.pop().filter(|last| !last.has_next)?;
    let (key, inner) = path.get(found.len()..)?.split_first()?;
    let value = inner
        .iter()
        .rev()
        .fold(value.to_owned(), |value, key| format!("{{{key}: {value}}}"));
    let known = mapping.keys.iter().position(|(known, _)| known == key);
    let start = mapping
        .keys
        .get(known.unwrap_or(0))
        .map(|(_, at)| *at)
        .or(mapping.brace)?;
    let indent = start - text[..start].rfind('\n').map_or(0, |at| at + 1);
    let (end, after) = match (known, mapping.brace) {
        (None, None) => (start, format!("\n{}", " ".repeat(indent))),
        (Some(_), None) => (end_of_block(text, start, indent), String::new()),
        (_, Some(brace)) => match mapping.keys.get(known.map_or(0, |at| at + 1)) {
            Some((_, next)) => (*next, ", ".to_owned()),
            None => (brace, String::new()),
        },
    };
    Some(format!(
        "{}{key}: {value}{after}{}",
        &text[..start],
        &text[end..]
    ))
}

/// The end of the last line that belongs to the key at `start`.
fn end_of_block(text: &str, start: usize, indent: usize) -> usize {
    let (mut at, mut end) = (start, start);
    for line in text[start..].split_inclusive('\n') {
        let content = line.trim_start();
        let own = line.len() - content.len();
        if !content.is_empty() && !content.starts_with('#') {
            if at > start
                && (own < indent || (own == indent && !content.starts_with(['-', ']', '}'])))
            {
                break;
            }
            end = at + line.trim_end().len();
        }
        at += line.len();
    }
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_changes_and_the_rest_stays() {
        for (before, after) in [
            (
                "# ü\na:\n  z: [1, {b: 2}]\n  b:\n    x: 1 # c\n",
                "# ü\na:\n  z: [1, {b: 2}]\n  b:\n    c: V\n    x: 1 # c\n",
            ),
            ("a:\n  b:\n  y:\n", "a:\n  b: {c: V}\n  y:\n"),
            ("a:\n  b: {}\nz: {b: 1}", "a:\n  b: {c: V}\nz: {b: 1}"),
            (
                "{a: {b: {ü: 1, c: [2], d: 3}}}",
                "{a: {b: {ü: 1, c: V, d: 3}}}",
            ),
            ("a: {b: {d: 3}}", "a: {b: {c: V, d: 3}}"),
            (
                "a:\n  b:\n    c:\n    - 1\n    - k: 2\n\n  # next\n  y: 1\n",
                "a:\n  b:\n    c: V\n\n  # next\n  y: 1\n",
            ),
        ] {
            assert_eq!(set(before, &["a", "b", "c"], "V").as_deref(), Some(after));
        }
        for text in ["x: &x {}\na: {b: *x}", "a: [1]", "a: {", "", "text"] {
            assert_eq!(set(text, &["a", "b", "c"], "V"), None, "{text}");
        }
        assert_eq!(
            keys("v: {k: 1}\nservices:\n  web: {a: 1}\n  db:\n", "services"),
            ["web", "db"]
        );
    }
}
