//! Tab completion for shells: commands, flags and their values, and the current names of services, nodes, volumes and
//! the like from the daemon.
//!
//! The shell scripts (`scripts/`) call this program with the words typed so far. Completions come from the command-line
//! definition alone, so a new command or flag needs no change here.

mod names;
#[cfg(test)]
mod tests;

use clap::{Arg, ArgAction, Command, CommandFactory as _};

use crate::args::Cli;
use crate::failure::Failure;
use crate::output::Output;
use names::Kind;

/// The hidden subcommand that scripts call.
pub(crate) const SUBCOMMAND: &str = "__complete";

/// The line that makes a script offer files.
const FILES: &str = ":files";

/// Possible completions of the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Next {
    /// These words, each with its description.
    Words(Vec<(String, String)>),
    Name(Kind),
    File,
}

/// Prints the completions of the last word, one per line, each followed by a tab and its description.
pub(crate) fn run(words: &[String], out: &mut Output) -> Result<(), Failure> {
    let mut command = Cli::command();
    // Propagates the global options.
    command.build();
    let (before, last) = match words.split_last() {
        Some((last, before)) => (before, last.as_str()),
        None => (&[][..], ""),
    };
    let found = match next(&command, before, last) {
        Next::Words(words) => words,
        Next::Name(kind) => names::of(kind, words),
        Next::File => vec![(FILES.to_owned(), String::new())],
    };
    // A flag with its value in one word is replaced as a whole.
    let (flag, typed) = match last.split_once('=') {
        Some((flag, typed)) if flag.starts_with("--") => (format!("{flag}="), typed),
        _ => (String::new(), last),
    };
    for (word, about) in found {
        if word == FILES {
            out.line(word)?;
        } else if word.starts_with(typed) {
            out.line(format!("{flag}{word}\t{about}"))?;
        }
    }
    out.flush()?;
    Ok(())
}

fn next(root: &Command, before: &[String], last: &str) -> Next {
    let mut command = root;
    let mut path: Vec<&str> = Vec::new();
    let mut waits: Option<&Arg> = None;
    let (mut position, mut only_positions) = (0, false);
    // Bash splits `--flag=value` at the `=`.
    for word in before.iter().filter(|word| *word != "=") {
        if waits.take().is_some() {
            continue;
        }
        if only_positions {
            position += 1;
        } else if word == "--" {
            only_positions = true;
        } else if word.starts_with('-') && word.len() > 1 {
            waits = flag(command, word).filter(|arg| takes_value(arg) && !word.contains('='));
        } else if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            path.push(inner.get_name());
            position = 0;
        } else {
            position += 1;
        }
    }
    if let Some(arg) = waits {
        return value(arg, &path);
    }
    if !only_positions && last.starts_with('-') {
        return match last.split_once('=').map(|(name, _)| flag(command, name)) {
            Some(Some(arg)) => value(arg, &path),
            Some(None) => Next::Words(Vec::new()),
            None => Next::Words(flags(command)),
        };
    }
    if command.has_subcommands() && position == 0 {
        return Next::Words(subcommands(command));
    }
    let mut positions: Vec<&Arg> = command.get_positionals().collect();
    positions.sort_by_key(|arg| arg.get_index());
    // The last positional argument may repeat.
    let arg = positions.get(position).or_else(|| {
        let last = positions.last();
        last.filter(|arg| {
            arg.get_num_args().is_some_and(|n| n.max_values() > 1) || is_repeated(arg)
        })
    });
    arg.map_or(Next::Words(Vec::new()), |arg| value(arg, &path))
}

fn is_repeated(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

fn takes_value(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Set | ArgAction::Append)
}

/// The flag that a word names; of combined short flags, the last.
fn flag<'c>(command: &'c Command, word: &str) -> Option<&'c Arg> {
    let name = word.split('=').next().unwrap_or(word);
    let mut all = command.get_arguments();
    match name.strip_prefix("--") {
        Some(long) => all.find(|arg| arg.get_long() == Some(long)),
        None => {
            let letter = name.chars().last();
            all.find(|arg| arg.get_short().is_some() && arg.get_short() == letter)
        }
    }
}

fn flags(command: &Command) -> Vec<(String, String)> {
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    let each =
        visible.filter_map(|arg| Some((format!("--{}", arg.get_long()?), about(arg.get_help()))));
    each.collect()
}

fn subcommands(command: &Command) -> Vec<(String, String)> {
    let visible = command.get_subcommands().filter(|one| !one.is_hide_set());
    let each = visible.map(|one| (one.get_name().to_owned(), about(one.get_about())));
    each.collect()
}

/// A description on one line.
fn about(text: Option<&clap::builder::StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    text.lines().next().unwrap_or_default().to_owned()
}

fn value(arg: &Arg, path: &[&str]) -> Next {
    let possible = arg.get_possible_values();
    if !possible.is_empty() {
        let visible = possible.iter().filter(|value| !value.is_hide_set());
        let each = visible.map(|value| (value.get_name().to_owned(), about(value.get_help())));
        return Next::Words(each.collect());
    }
    let names = arg.get_value_names().unwrap_or_default();
    let name = names.first().map(|name| name.as_str()).unwrap_or_default();
    // `[SERVICE:]SOURCE` may be a file of this host.
    if ["FILE", "DIRECTORY", ":]"]
        .iter()
        .any(|part| name.contains(part))
    {
        return Next::File;
    }
    match Kind::of(arg.get_id().as_str(), name, path) {
        Some(kind) => Next::Name(kind),
        None => Next::Words(Vec::new()),
    }
}
