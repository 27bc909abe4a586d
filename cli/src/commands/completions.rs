//! `dunlin completions`

use clap::{Args, CommandFactory};
use clap_complete::Shell;
use dunlin_api::Exit;

use crate::args::Cli;
use crate::failure::Failure;
use crate::output::Output;

/// Arguments of `dunlin completions`.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// The shell
    pub shell: Shell,
}

/// Prints the script, to be sourced or saved where the shell looks for it.
pub fn run(args: &CompletionsArgs, out: &mut Output) -> Result<Exit, Failure> {
    out.line(script(args.shell).trim_end())?;
    out.flush()?;
    Ok(Exit::Ok)
}

pub(super) fn script(shell: Shell) -> String {
    // These scripts call this program on each Tab, so they also complete service names.
    match shell {
        Shell::Bash => return include_str!("../complete/scripts/dunlin.bash").to_owned(),
        Shell::Zsh => return include_str!("../complete/scripts/dunlin.zsh").to_owned(),
        Shell::Fish => return include_str!("../complete/scripts/dunlin.fish").to_owned(),
        _ => {}
    }
    // Into memory first: the generator panics when its writer fails, as a closed pipe does.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "dunlin", &mut script);
    String::from_utf8_lossy(&script).into_owned()
}
