//! Prompts on the terminal.

use std::io::{self, BufRead as _, IsTerminal as _};

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::failure::Failure;

/// Prompts without echoing the input. `otherwise` says what to do if there is no terminal.
pub(crate) fn hidden(prompt: &str, otherwise: &str) -> Result<String, Failure> {
    let stdin = terminal(otherwise)?;
    let before = tcgetattr(&stdin).map_err(|e| failed(e.into()))?;
    let mut hidden = before.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&stdin, OptionalActions::Now, &hidden).map_err(|e| failed(e.into()))?;
    anstream::eprint!("{prompt}");
    let line = read(&stdin);
    let restored = tcsetattr(&stdin, OptionalActions::Now, &before);
    anstream::eprintln!();
    restored.map_err(|e| failed(e.into()))?;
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
