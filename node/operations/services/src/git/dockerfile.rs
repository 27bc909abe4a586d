//! Finds what a Dockerfile makes the engine fetch, which it does as root and in the host's network.
//!
//! Engines read some files differently. So this errs on one side: here-documents count as instructions too, and what
//! cannot be told is refused.

use std::collections::{BTreeMap, BTreeSet};

const MAX_IMAGES: usize = 100;
const MAX_NAME: usize = 1_024;

/// Each instruction in lowercase, with its words. `ONBUILD` counts as the instruction behind it.
fn instructions(text: &str) -> Vec<(String, Vec<String>)> {
    let lines = text
        .trim_start_matches('\u{feff}')
        .lines()
        .filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    let joined = String::from_iter(lines.flat_map(|line| {
        line.trim_end_matches([' ', '\t', '\r'])
            .strip_suffix('\\')
            .map_or([line, "\n"], |begun| [begun, ""])
    }));
    let all = joined.lines().filter_map(|line| {
        let mut words = line
            .split_whitespace()
            .skip_while(|word| word.to_lowercase().starts_with("onbu"));
        Some((
            words.next()?.to_lowercase(),
            words.map(str::to_owned).collect(),
        ))
    });
    all.collect()
}

/// Why the engine may fetch an address for this file.
pub(super) fn remote_source(text: &str) -> Option<&'static str> {
    // BuildKit also takes its frontend from a file that is JSON, or has `//` for comments.
    let head = text
        .trim_start_matches('\u{feff}')
        .trim_start()
        .lines()
        .map(str::trim)
        .take_while(|line| line.starts_with(['#', '/', '{']));
    for line in head {
        let (name, value) = line
            .trim_start_matches(['#', '/'])
            .split_once('=')
            .unwrap_or_default();
        let is_dockers = || {
            value
                .trim()
                .trim_start_matches("docker.io/")
                .split([':', '@'])
                .next()
                == Some("docker/dockerfile")
        };
        let name = name.trim().to_lowercase();
        if line.starts_with('{')
            || name == "syntax" && !is_dockers()
            || name == "escape" && value.trim() != "\\"
        {
            return Some("has a syntax or escape character of its own; use Docker's");
        }
    }
    if text.lines().any(|line| {
        line.trim_end().ends_with("\\\\")
            || line.split("<<").skip(1).any(|rest| {
                rest.split_whitespace()
                    .next()
                    .is_some_and(|end| end.contains(['\\', '#']))
            })
    }) {
        return Some(
            "has a line whose end engines read differently; avoid `\\\\` there, and give here-documents plain names",
        );
    }
    let is_remote =
        |source: &String| source.contains([':', '@', '$', '\\']) || source.contains("github.com");
    let mut adds = instructions(text)
        .into_iter()
        .filter(|(name, _)| name == "add");
    adds.any(|(_, words)| {
        let rest = Vec::from_iter(words.iter().skip_while(|word| word.starts_with("--")));
        let has_plain_target = !rest.iter().any(|word| word.contains(['"', '\'', '[']));
        rest.into_iter().rev().skip(has_plain_target.into()).any(is_remote)
    }).then_some("has an ADD whose source may be an address, which the host would fetch; use COPY, or fetch it in a RUN")
}

/// The images that the file builds on or takes files from.
pub(super) fn images(
    text: &str,
    given: &BTreeMap<String, String>,
    contexts: &BTreeMap<String, String>,
) -> Result<BTreeSet<String>, String> {
    let mut found = BTreeSet::from_iter(
        contexts
            .values()
            .filter_map(|place| place.strip_prefix("docker-image://"))
            .map(str::to_owned),
    );
    let (mut known, mut stages) = (BTreeMap::new(), BTreeSet::new());
    for (instruction, words) in instructions(text) {
        let (flags, rest) = words.split_at(
            words
                .iter()
                .take_while(|word| word.starts_with("--"))
                .count(),
        );
        let (mut named, mut stage) = (Vec::new(), None);
        match (instruction.as_str(), rest) {
            ("arg", _) if stages.is_empty() => {
                for (name, default) in rest
                    .iter()
                    .map(|word| word.split_once('=').unwrap_or((word, "")))
                {
                    let value = given.get(name).cloned().or_else(|| {
                        expand(default, &known)
                            .filter(|_| rest.len() == 1 && !known.contains_key(name))
                    });
                    known.insert(name.to_owned(), value);
                }
            }
            ("from", [_, word, ..]) if word == "import" => {}
            ("from", [image, more @ ..]) => {
                named.push(expand(image, &known));
                stage = Some(
                    more.last()
                        .map(|name| name.to_lowercase())
                        .filter(|name| !name.contains([':', '/', '@']))
                        .unwrap_or_default(),
                );
            }
            ("copy" | "run", _) => {
                for part in flags.iter().flat_map(|flag| flag.split(',')) {
                    match part.to_ascii_lowercase().find("from=") {
                        _ if part.contains(['"', '\'', '\\']) => named.push(None),
                        Some(at) => {
                            named.push(expand(&part[at + "from=".len()..], &BTreeMap::new()))
                        }
                        None => {}
                    }
                }
            }
            _ => {}
        }
        for name in named {
            let name = name.ok_or_else(|| format!("has a {} whose image cannot be told beforehand; write it without quotes and variables", instruction.to_uppercase()))?;
            let is_stage = stages.contains(&name.to_lowercase())
                || instruction == "copy" && name.parse::<u8>().is_ok();
            if !is_stage && name != "scratch" && !contexts.contains_key(&name) {
                found.insert(name);
            }
        }
        stages.extend(stage);
    }
    (found.len() <= MAX_IMAGES)
        .then_some(found)
        .ok_or_else(|| format!("names more than {MAX_IMAGES} images"))
}

/// Fills in `$NAME`, `${NAME}` and `${NAME:-DEFAULT}`. `None` for anything else that a shell would change.
fn expand(word: &str, known: &BTreeMap<String, Option<String>>) -> Option<String> {
    let mut parts = word
        .strip_prefix('"')
        .and_then(|inner| inner.strip_suffix('"'))
        .unwrap_or(word)
        .split('$');
    let mut whole = parts.next()?.to_owned();
    for part in parts {
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => part.split_at(
                part.find(|c: char| !c.is_alphanumeric() && c != '_')
                    .unwrap_or(part.len()),
            ),
        };
        let (name, default) = name.split_once(":-").unwrap_or((name, ""));
        let value = known
            .get(name)?
            .as_deref()
            .filter(|_| whole.len() <= MAX_NAME)?;
        whole.extend([if value.is_empty() { default } else { value }, rest]);
    }
    (whole.len() <= MAX_NAME && !whole.contains(['"', '\'', '\\'])).then_some(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    // docs/operate/security.md: hostile commits
    #[test]
    fn no_spelling_makes_the_engine_fetch_an_address() {
        for text in [
            "ADD http://127.0.0.1:9100/m /m",
            "\u{feff}  add\t--chown=1:1 https://a/m /m\r\n",
            "AD\\\n# note\n\nD ht\\ \r\ntp://a/m /m",
            r#"ADD ["http\u003a//a/m","/m"]"#,
            "ARG U=x\nADD $U /m",
            "ADD git@host:team/x.git /m",
            "ONBUILD ADD http://a/m /m",
            "RUN echo \\\\\nADD http://a/m /m",
            "RUN <<'#'\n\\\n#\nADD http://a/m /m",
            "# escape=`\nRUN echo \\\nADD http://a/m /m",
            "# check=skip=all\n#  SYNTAX = docker/dockerfile-mine\nFROM a",
            "#!/bin/sh\n// syntax=mine",
            r#"{"syntax": "mine"}"#,
        ] {
            assert!(remote_source(text).is_some(), "{text}");
        }
        let usual = "# syntax=docker/dockerfile:1.7\nFROM a\nADD --chown=1:1 app.tgz $HOME\nRUN apk \\\n add x=1:2 y\nRUN <<EOF\ncurl http://a\nEOF";
        assert_eq!(remote_source(usual), None);
    }

    #[test]
    fn all_images_are_found_or_the_file_is_refused() {
        let found = |text| {
            images(
                text,
                &[("V".to_owned(), "22".to_owned())].into(),
                &BTreeMap::new(),
            )
            .map(|all| Vec::from_iter(all).join(" "))
        };
        let text = "ARG V=20\nARG OS\nARG BASE=\"node:$V\"\nFROM --platform=$BUILDPLATFORM ${BASE}-${OS:-slim} AS Build\nRUN --mount=type=bind,FROM=tool:1,target=/t python <<E\nfrom os import path\nE\nFROM scratch\nCOPY --from=build / /\nCOPY --from=0 / /\nCOPY --link --from=wiki-web:1 / /";
        assert_eq!(found(text).as_deref(), Ok("node:22-slim tool:1 wiki-web:1"));
        for text in [
            "FROM $UNKNOWN",
            "FROM wi'k'i",
            "FROM a\nCOPY --fr\"om\"=x / /",
            "ARG A=x\nFROM ${A/x/y}",
            "ARG A=x\nARG A\nFROM $A",
        ] {
            assert!(found(text).is_err(), "{text}");
        }
    }
}
