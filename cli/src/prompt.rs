//! Prompts on the terminal.

use std::io::{self, BufRead as _, IsTerminal as _};

use crate::failure::Failure;
use crate::keyboard::Raw;

/// Prompts without echoing the input. `otherwise` says what to do if there is no terminal.
pub(crate) fn hidden(prompt: &str, otherwise: &str) -> Result<String, Failure> {
    let stdin = terminal(otherwise)?;
    let _hidden = Raw::without_echo().map_err(failed)?;
    anstream::eprint!("{prompt}");
    let line = read(&stdin);
    anstream::eprintln!();
    line
}

pub(crate) fn line(prompt: &str, otherwise: &str) -> Result<String, Failure> {
    let stdin = terminal(otherwise)?;
    anstream::eprint!("{prompt}");
    read(&stdin)
}

fn terminal(otherwise: &str) -> Result<io::Stdin, Failure> {
    let stdin = io::stdin();
    match stdin.is_terminal() {
        true => Ok(stdin),
        false => Err(Failure::usage(otherwise)),
    }
}

fn read(stdin: &io::Stdin) -> Result<String, Failure> {
    let mut line = String::new();
    stdin.lock().read_line(&mut line).map_err(failed)?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

fn failed(source: io::Error) -> Failure {
    Failure::System {
        message: "cannot ask the terminal".to_owned(),
        source,
    }
}

pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    let answer = line(&format!("{question} [y/N] "), "use --yes in scripts")?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::Refused {
            message: "nothing was changed".to_owned(),
            hint: None,
        }),
    }
}
