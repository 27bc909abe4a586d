//! Generates the reference of commands from the definitions of the command line.

use std::fs;

use clap::{Arg, Command, CommandFactory as _};
use dunlin_cli::args::Cli;

use super::root;

const INTRODUCTION: &str = "\
# Commands

Generated from the definitions of the command line; `UPDATE=1 cargo test -p dunlin --test commands reference` regenerates it.
`--help` prints the same for one command. See also [exit codes](exit-codes.md).

The manual uses one spelling for each command. The others, listed under \"Also called\", work too. `dunlin remove` is
another spelling of `dunlin node rm`, and is refused if a service or project has that name.
";

fn reference() -> String {
    let mut program = Cli::command();
    program.build();
    let mut commands = subcommands(&program);
    commands.sort_by(|one, other| one.get_name().cmp(other.get_name()));
    let mut text = format!("{INTRODUCTION}\n| command | |\n|---|---|\n");
    for command in &commands {
        let name = command.get_name();
        let about = cell(&plain(command.get_about()));
        text.push_str(&format!("| [{name}](#dunlin-{name}) | {about} |\n"));
    }
    text.push_str("\n## Global options\n");
    text.push_str(&table(program.get_arguments()));
    for command in commands {
        describe(&mut text, "dunlin", command, &program);
    }
    text
}

fn subcommands(command: &Command) -> Vec<&Command> {
    let all = command.get_subcommands();
    all.filter(|one| !one.is_hide_set() && one.get_name() != "help")
        .collect()
}

fn describe(text: &mut String, prefix: &str, command: &Command, parent: &Command) {
    let name = format!("{prefix} {}", command.get_name());
    let level = if prefix == "dunlin" { "##" } else { "###" };
    let about = escape(&plain(command.get_long_about().or(command.get_about())));
    let usage = command.clone().render_usage().to_string();
    text.push_str(&format!(
        "\n{level} {name}\n\n{about}\n\n```text\n{usage}\n```\n"
    ));
    let aliases: Vec<&str> = command.get_visible_aliases().collect();
    if !aliases.is_empty() {
        text.push_str(&format!("\nAlso called `{}`.\n", aliases.join("`, `")));
    }
    // A global option is listed only at the command that defines it.
    let own = command.get_arguments().filter(|arg| {
        let mut above = parent.get_arguments();
        !(arg.is_global_set() && above.any(|other| other.get_id() == arg.get_id()))
    });
    text.push_str(&table(own));
    if let Some(after) = command.get_after_long_help().or(command.get_after_help()) {
        text.push_str(&format!("\n```text\n{after}\n```\n"));
    }
    for below in subcommands(command) {
        describe(text, &name, below, command);
    }
}

fn table<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let mut text = String::new();
    for arg in args.filter(|arg| !arg.is_hide_set() && arg.get_long() != Some("help")) {
        if text.is_empty() {
            text.push_str("\n| argument | |\n|---|---|\n");
        }
        let name = match (arg.get_short(), arg.get_long()) {
            (Some(short), Some(_)) => format!("`-{short}`, `{arg}`"),
            _ => format!("`{arg}`"),
        };
        text.push_str(&format!("| {} | {} |\n", cell(&name), cell(&meaning(arg))));
    }
    text
}

/// The help of an argument with its values, its default and the name of its variable.
fn meaning(arg: &Arg) -> String {
    let help = plain(arg.get_long_help().or(arg.get_help()));
    let mut parts = vec![help.trim_end_matches('.').to_owned()];
    if arg.get_action().takes_values() {
        let possible = arg.get_possible_values();
        let shown = possible.iter().filter(|value| !value.is_hide_set());
        let values: Vec<String> = shown
            .map(|value| match value.get_help() {
                Some(help) => format!("`{}` ({help})", value.get_name()),
                None => format!("`{}`", value.get_name()),
            })
            .collect();
        if !values.is_empty() {
            parts.push(format!("Values: {}", values.join(", ")));
        }
        let defaults = arg.get_default_values().iter();
        let defaults: Vec<_> = defaults.map(|value| value.to_string_lossy()).collect();
        if !defaults.is_empty() && !arg.is_hide_default_value_set() {
            parts.push(format!("Default: `{}`", defaults.join(",")));
        }
    }
    if let Some(variable) = arg.get_env() {
        parts.push(format!("Variable: `{}`", variable.to_string_lossy()));
    }
    parts.retain(|part| !part.is_empty());
    parts.join(". ")
}

fn plain(text: Option<&clap::builder::StyledStr>) -> String {
    text.map(ToString::to_string).unwrap_or_default()
}

/// Escapes the characters that Markdown would read as markup outside code spans.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut in_code = false;
    for c in text.chars() {
        in_code ^= c == '`';
        if !in_code && matches!(c, '<' | '*') {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

fn cell(text: &str) -> String {
    let words: Vec<&str> = text.split_whitespace().collect();
    escape(&words.join(" ")).replace('|', "\\|")
}

#[test]
fn the_reference_of_commands_is_up_to_date() {
    let path = root().join("docs/reference/commands.md");
    let wanted = reference();
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&path, &wanted).expect("the page can be written");
    }
    let found = fs::read_to_string(path).unwrap_or_default();
    assert!(
        found == wanted,
        "run: UPDATE=1 cargo test -p dunlin --test commands reference"
    );
}

#[test]
fn the_page_of_exit_codes_has_those_of_the_help() {
    let program = Cli::command();
    let help = plain(program.get_after_help().or(program.get_after_long_help()));
    let page = super::page("docs/reference/exit-codes.md");
    let mut seen = 0;
    for (code, meaning) in help.lines().filter_map(|line| line.trim().split_once(' ')) {
        if code.parse::<u8>().is_ok() {
            let row = format!("| {code} | {} |", meaning.trim());
            assert!(page.contains(&row), "the page lacks {row}");
            seen += 1;
        }
    }
    assert!(seen > 5, "{help}");
}

#[test]
fn help_does_not_break_a_table() {
    assert_eq!(cell("a|b\n<c> `<d>`"), "a\\|b \\<c> `<d>`");
}
