//! Checks that the manual uses one spelling for each command.

use clap::CommandFactory as _;
use dunlin_cli::args::Cli;

use super::{blocks, page, pages, within_sentences};

/// The spelling that the manual should use, if these words after `dunlin` use another.
fn usual_spelling(words: &[&str], program: &clap::Command) -> Option<String> {
    match words {
        ["remove", ..] => return Some("node rm".to_owned()),
        ["node", "ls", ..] | ["node"] => return Some("nodes".to_owned()),
        ["nodes", verb, ..] if verb.starts_with(char::is_lowercase) => {
            return Some(format!("node {verb}"));
        }
        _ => {}
    }
    let mut command = program;
    for word in words {
        command = command.find_subcommand(word)?;
        if command.get_name() != *word && *word != "node" {
            return Some(command.get_name().to_owned());
        }
    }
    None
}

#[test]
fn the_manual_uses_one_spelling() {
    let program = Cli::command();
    let mut wrong = Vec::new();
    // These pages are about the other spellings, or are generated.
    let is_exempt = |name: &str| {
        let parts = ["/from-", "/commands.", "CHANGELOG", "benchmarks"];
        parts.iter().any(|part| name.contains(part))
    };
    for name in pages().into_iter().filter(|name| !is_exempt(name)) {
        let page = page(&name);
        let mut texts = within_sentences(&page);
        texts.extend(blocks(&page).into_iter().map(|block| block.text));
        for line in texts.iter().flat_map(|text| text.lines()) {
            let words = line.split_whitespace().skip_while(|word| *word != "dunlin");
            let words: Vec<&str> = words.skip(1).collect();
            if let Some(usual) = usual_spelling(&words, &program) {
                wrong.push(format!("{name}: `{line}` should say `{usual}`"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn an_alias_is_found() {
    let usual = |words: &[&str]| usual_spelling(words, &Cli::command());
    assert_eq!(usual(&["secrets", "ls"]).as_deref(), Some("secret"));
    assert_eq!(usual(&["secret", "remove", "x"]).as_deref(), Some("rm"));
    assert_eq!(usual(&["node", "rm", "x"]), None);
}
