//! Checks that each command that the program advises exists, with its flags.

use std::fs;
use std::path::Path;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ErrorKind};
use dunlin_cli::args::Cli;

use super::root;

/// The commands in the texts of these sources, with `X` for each value that is filled in.
fn advised(folder: &Path, found: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(folder).expect("a folder").flatten() {
        let (path, name) = (
            entry.path(),
            entry.file_name().to_string_lossy().into_owned(),
        );
        if name.starts_with("test") || name == "target" {
            continue;
        }
        if path.is_dir() {
            advised(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("a source");
            let product = text
                .split("#[cfg(test)]\nmod tests {")
                .next()
                .unwrap_or_default();
            let lines = product
                .lines()
                .filter(|line| !line.trim_start().starts_with("//"));
            let code =
                Vec::from_iter(lines.map(|line| line.trim().trim_end_matches('\\'))).concat();
            let spans = code
                .split("`dunlin ")
                .skip(1)
                .filter_map(|rest| Some(rest.split_once('`')?.0));
            found.extend(spans.map(|span| (path.display().to_string(), filled(span))));
        }
    }
}

fn filled(template: &str) -> String {
    let mut parts = template.split('{');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + "X" + part.split_once('}').map_or("", |(_, rest)| rest)
    })
}

#[test]
fn every_advised_command_exists() {
    let mut found = Vec::new();
    for folder in ["cli/src", "node", "crdt-state", "gossip", "dns", "lb"] {
        advised(&root().join(folder), &mut found);
    }
    assert!(found.len() > 300, "{}", found.len());
    let mut program = Cli::command();
    let wrong = found.iter().filter_map(|(file, line)| {
        let words = line
            .split_whitespace()
            .take_while(|word| !["--", "|", "<", ">"].contains(word));
        let error = program
            .try_get_matches_from_mut(["dunlin"].into_iter().chain(words))
            .err()?;
        let unknown = match error.kind() {
            ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
            ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
            _ => None,
        };
        // A word that is filled in, or that stands for any, cannot be checked.
        let is_literal = unknown?
            .to_string()
            .chars()
            .all(|letter| letter.is_ascii_lowercase() || letter == '-');
        (is_literal && !line.starts_with("help ")).then(|| format!("{file}: dunlin {line}"))
    });
    assert_eq!(Vec::from_iter(wrong), Vec::<String>::new());
}
