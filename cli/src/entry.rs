//! The entry point: parses the process's arguments, runs the command and returns the exit code.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory as _, FromArgMatches as _};
use dunlin_api::Exit;
use dunlin_api::client::{Client, Credentials, Host};
use dunlin_trust::Token;

use crate::args::{ABSENT, Cli, Command, Global};
use crate::context::{Context, default_socket, names};
use crate::contexts::Contexts;
use crate::environment::variable;
use crate::failure::Failure;
use crate::output::Output;
use crate::{commands, complete, help};
#[cfg(feature = "daemon")]
use crate::{demo, whoami};

/// Socket of a daemon that runs as a system service.
const SOCKET_OF_ROOT: &str = "/run/dunlin/api.sock";

/// Commands that are suggested for a mistyped one.
const SUGGESTIONS: usize = 2;

pub fn main() -> ExitCode {
    let words: Vec<OsString> = std::env::args_os().collect();
    // Before anything else: the supervisor of a process must start with a single thread, and must
    // not depend on how the command line is spelt.
    #[cfg(feature = "daemon")]
    if let [_, first, directory] = words.as_slice()
        && first == dunlin_node::supervisor::SUBCOMMAND
    {
        return dunlin_node::supervisor::main(Path::new(directory));
    }
    #[cfg(feature = "daemon")]
    if let [_, first, directory] = words.as_slice()
        && first == dunlin_node::handover::SUBCOMMAND
    {
        return dunlin_node::handover::main(Path::new(directory));
    }
    #[cfg(feature = "daemon")]
    if let [_, first] = words.as_slice()
        && first == dunlin_node::planner::SUBCOMMAND
    {
        return dunlin_node::planner::main();
    }
    if let [_, first, line @ ..] = words.as_slice()
        && first == complete::SUBCOMMAND
    {
        let line: Vec<String> = line
            .iter()
            .map(|w| w.to_string_lossy().into_owned())
            .collect();
        // Tab completion shows no errors.
        let _shown = complete::run(&line, &mut Output::of_process());
        return ExitCode::SUCCESS;
    }
    if let Some(text) = help::topic(&words, Cli::command) {
        let mut output = Output::of_process();
        // A closed pipe is no reason to fail.
        let _shown = output.line(text).and_then(|()| output.flush());
        return ExitCode::SUCCESS;
    }
    let words = as_meant(words);
    let cli = match parse(&words) {
        Ok(cli) => cli,
        Err(mut error) => {
            keep_nearest(&mut error);
            // Help and version go to standard output and are a success; a closed pipe is no reason to fail.
            let _ = match instead(&error, &words) {
                Some(answer) => Output::of_process().note(answer),
                None => error.print(),
            };
            let exit = if error.use_stderr() {
                Exit::Usage
            } else {
                Exit::Ok
            };
            return ExitCode::from(exit.code());
        }
    };
    #[cfg(feature = "daemon")]
    if let Command::Whoami(args) = cli.command {
        return whoami::run(args);
    }
    let mut output = Output::of_process();
    let json = cli.global.json;
    let exit = match run(cli, &mut output) {
        Ok(exit) => exit,
        Err(failure) => {
            report(&failure, json, &mut output);
            failure.exit()
        }
    };
    ExitCode::from(exit.code())
}

fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = help::brief(Cli::command()).try_get_matches_from(words)?;
    Cli::from_arg_matches(&matches)
}

/// Clap suggests every command that is a little similar, the nearest last.
fn keep_nearest(error: &mut clap::Error) {
    if let Some(ContextValue::Strings(all)) = error.get(ContextKind::SuggestedSubcommand) {
        let nearest = all[all.len().saturating_sub(SUGGESTIONS)..]
            .iter()
            .rev()
            .cloned()
            .collect();
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(nearest),
        );
    }
}

/// Turns `up -d` into `compose up -d`: plain `up` runs the daemon and has no such flag.
fn as_meant(mut words: Vec<OsString>) -> Vec<OsString> {
    let is_up = words.get(1).is_some_and(|word| word == "up");
    let detaches = |word: &OsString| word == "-d" || word == "--detach";
    if is_up && words.iter().skip(2).any(detaches) {
        words.insert(1, "compose".into());
    }
    words
}

/// Suggests the replacement for a Docker command that Dunlin does not have, or a command that this build lacks.
fn instead(error: &clap::Error, words: &[OsString]) -> Option<String> {
    let is_compose_flag =
        |word: &OsString| word == "-f" || word == "--file" || word == "--services" || word == "-q";
    if words.get(1).is_some_and(|word| word == "config") && words.get(2).is_none_or(is_compose_flag)
    {
        return Some("dunlin: `dunlin config` manages the cluster's configs, as in `dunlin config ls`. `dunlin deploy --dry-run` checks a Compose file".to_owned());
    }
    let kind = match error.kind() {
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        _ => return None,
    };
    let Some(ContextValue::String(unknown)) = error.get(kind) else {
        return None;
    };
    let command = Cli::command();
    let before = words
        .iter()
        .skip(1)
        .take_while(|word| *word != unknown.as_str());
    let mut before = before.filter_map(|word| command.find_subcommand(word));
    let before = before.next().map(clap::Command::get_name);
    if before.is_none() && ABSENT.contains(&unknown.as_str()) {
        return Some(format!(
            "dunlin: this is the client-only program, which has no `dunlin {unknown}`: run it on a Linux host with the full program. `dunlin context add` connects this one to a cluster"
        ));
    }
    let answer = commands::docker::answers::instead_of(before, unknown)?;
    let name = before
        .map(|before| format!("{before} "))
        .unwrap_or_default();
    Some(format!(
        "dunlin: there is no `dunlin {name}{unknown}`: {answer}"
    ))
}

fn run(cli: Cli, output: &mut Output) -> Result<Exit, Failure> {
    match cli.command {
        #[cfg(feature = "daemon")]
        Command::Root(args) => commands::root::run(&args),
        #[cfg(feature = "daemon")]
        Command::Up(args) => commands::up::run(*args, &cli.global),
        #[cfg(feature = "daemon")]
        Command::Demo(args) => demo::run(&args, cli.global.json, output),
        Command::Context(args) => commands::context::run(args, &cli.global, output),
        #[cfg(feature = "daemon")]
        Command::Install(args) => commands::install::run(&args, cli.global.json, output),
        Command::Man(args) => commands::man::run(&args, output),
        Command::Completions(args) => commands::completions::run(&args, output),
        command => ask(command, &cli.global),
    }
}

fn ask(command: Command, global: &Global) -> Result<Exit, Failure> {
    let mut context = context(global, Output::of_process())?;
    let (contexts, client) = (Contexts::of_user(), context.client.clone());
    let refresh = async {
        if let (None, Ok(Some(name))) =
            (global.host(), commands::context::chosen(global, &contexts))
        {
            contexts.refresh_fallbacks(&name, client).await;
        }
    };
    let exit = block_on(async { tokio::join!(commands::run(command, &mut context), refresh).0 })??;
    context.out.flush()?;
    Ok(exit)
}

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|source| Failure::System {
            message: "cannot start".to_owned(),
            source,
        })?;
    Ok(runtime.block_on(future))
}

fn context(global: &Global, out: Output) -> Result<Context, Failure> {
    Ok(Context {
        named: Vec::new(),
        plain: BTreeSet::new(),
        is_compose: false,
        client: client(global, &Contexts::of_user())?.with_version_check(),
        json: global.json,
        namespace: global.namespace().map(names::namespace),
        out,
        began: std::time::Instant::now(),
    })
}

/// Creates the client for the daemon that the options and the user's contexts name. An explicit host takes precedence.
/// Over TCP it uses a context's key, so that any node of that cluster can be reached.
pub(crate) fn client(global: &Global, contexts: &Contexts) -> Result<Client, Failure> {
    let host: Option<Host> = global.host().map(str::parse).transpose()?;
    // An explicit context has its own key.
    if let Some(token) = variable("DUNLIN_TOKEN").filter(|_| global.context().is_none()) {
        match host {
            Some(host @ (Host::Https(_) | Host::Tcp(_))) => {
                let token = token.to_string_lossy().parse::<Token>();
                let token = token.map_err(|bad| Failure::usage(format!("DUNLIN_TOKEN: {bad}")))?;
                return Ok(Client::new(host)
                    .with_credentials(Credentials::bare(token.key, token.cluster)?));
            }
            Some(Host::Unix(_) | Host::Ssh { .. }) => {}
            // A pipeline must not deploy to whichever daemon its runner has.
            None => {
                return Err(Failure::usage(
                    "DUNLIN_TOKEN is set, but no host: set DUNLIN_HOST to https://PANEL or tcp://HOST:PORT",
                ));
            }
        }
    }
    match host {
        Some(Host::Unix(_)) if global.context().is_some() => Err(Failure::usage(
            "both a socket of this host and a context are named (--host, DUNLIN_HOST, --context, DUNLIN_CONTEXT): leave one out",
        )),
        Some(host @ (Host::Unix(_) | Host::Ssh { .. })) => Ok(Client::new(host)),
        Some(host @ Host::Https(_)) if global.context().is_none() => with_key_for(host, contexts),
        host => match (commands::context::chosen(global, contexts)?, host) {
            (Some(name), Some(host)) => Ok(contexts.get(&name)?.client(host)?),
            (Some(name), None) => {
                let remote = contexts.get(&name)?;
                Ok(remote
                    .client(remote.host.clone())?
                    .with_fallbacks(contexts.fallbacks(&name)))
            }
            (None, Some(host)) => with_key_for(host, contexts),
            (None, None) => Ok(Client::new(Host::unix(nearest(
                default_socket(),
                Path::new(SOCKET_OF_ROOT),
            )))),
        },
    }
}

/// The socket of this user's daemon, or root's if only that exists: this user may have access to it, and otherwise the
/// error says what to do.
fn nearest(own: PathBuf, of_root: &Path) -> PathBuf {
    // A path that this user may not inspect is assumed to exist.
    let is_there = |path: &Path| path.try_exists().unwrap_or(true);
    match !is_there(&own) && is_there(of_root) {
        true => of_root.to_owned(),
        false => own,
    }
}

/// With no context in use, takes the key of a context for exactly this host, if there is one.
fn with_key_for(host: Host, contexts: &Contexts) -> Result<Client, Failure> {
    for name in contexts.current()?.into_iter().chain(contexts.names()?) {
        if let Ok(remote) = contexts.get(&name)
            && remote.host == host
        {
            return Ok(remote.client(host)?);
        }
    }
    // This client's first request reports that a key is missing, and how to get one.
    Ok(Client::new(host))
}

/// Prints a failure on standard error. There is nowhere to report that this failed too.
pub(crate) fn report(failure: &Failure, json: bool, output: &mut Output) {
    if failure.is_silent() {
        return;
    }
    let body = failure.body();
    if json {
        let text = serde_json::to_string(&body).unwrap_or_else(|_| body.message.clone());
        let _ = output.note(text);
        return;
    }
    let _ = output.note(format!("dunlin: {}", body.message));
    if let Some(hint) = body.hint {
        let _ = output.note(format!("  hint: {hint}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Vec<OsString> {
        text.split(' ').map(OsString::from).collect()
    }

    #[test]
    fn up_with_a_flag_of_docker_compose_is_a_deploy() {
        assert_eq!(as_meant(line("dunlin up -d")), line("dunlin compose up -d"));
        for same in ["dunlin up", "dunlin up --name n1", "dunlin deploy -d"] {
            assert_eq!(as_meant(line(same)), line(same));
        }
    }

    #[test]
    fn a_command_of_docker_that_is_missing_here_is_answered() {
        for (text, part) in [
            ("dunlin pull nginx", "there is no `dunlin pull`"),
            ("dunlin -n shop top web", "dunlin stats"),
            (
                "dunlin compose -f x.yaml push",
                "there is no `dunlin compose push`",
            ),
        ] {
            let words = line(text);
            let error = parse(&words).unwrap_err();
            let answer = instead(&error, &words).unwrap_or_else(|| panic!("{text}: {error}"));
            assert!(answer.contains(part), "{text}: {answer}");
        }
        let slip = line("dunlin lgos web");
        assert_eq!(instead(&parse(&slip).unwrap_err(), &slip), None);
    }

    #[test]
    fn the_daemon_of_root_is_asked_where_this_user_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let (own, root) = (folder.path().join("own"), folder.path().join("root"));
        assert_eq!(nearest(own.clone(), &root), own);
        std::fs::write(&root, "").unwrap();
        assert_eq!(nearest(own.clone(), &root), root);
        std::fs::write(&own, "").unwrap();
        assert_eq!(nearest(own.clone(), &root), own);
    }
}
