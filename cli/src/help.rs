//! The program's help. `dunlin --help` fits one screen, `dunlin help GROUP` lists a group's commands, and
//! `dunlin help all` lists everything.

use std::ffi::OsString;

use clap::Command;

use crate::args::ABSENT;

/// The commands of the first screen, with texts that fit 80 columns. Each is in a group too.
const DAILY: &[(&str, &str)] = &[
    ("deploy", "Create or update the services of a Compose file"),
    ("status", "Show what is wrong in the cluster"),
    ("ps", "List the replicas"),
    ("logs", "Show the logs of replicas"),
    ("exec", "Run a command in a replica"),
    (
        "explain",
        "Explain why a service runs where it does, or not",
    ),
    ("rollback", "Return a service to an earlier revision"),
    ("panel", "Open the cluster in a browser"),
];

struct Group {
    /// The word after `dunlin help`. It must not be a command.
    name: &'static str,
    /// Its line on the first screen.
    about: &'static str,
    /// Separated by spaces, in the order in which a user needs them.
    commands: &'static str,
}

/// Each command is in exactly one group.
const GROUPS: &[Group] = &[
    Group {
        name: "apps",
        about: "Services and jobs: ls, run, scale, restart, rm, job, …",
        commands: "ls ps logs explain inspect run scale stop start restart rm \
                   exec attach cp port-forward \
                   job queue",
    },
    Group {
        name: "deploys",
        about: "Updates and images: plan, rollout, down, git, image, …",
        commands: "deploy plan rollout rollback history diff project down \
                   git webhook plugin \
                   image images login logout",
    },
    Group {
        name: "data",
        about: "Stored data: volume, backup, secret, config, …",
        commands: "volume backup secret config state",
    },
    Group {
        name: "networking",
        about: "Names and ports: https, routes, dns, address, …",
        commands: "https routes port dns address private-network",
    },
    Group {
        name: "cluster",
        about: "Hosts: up, add, setup, nodes, node rm, drain, upgrade, …",
        commands: "install up add setup nodes ticket join admit leave \
                   label drain cordon uncordon maintenance rebalance \
                   upgrade bundle",
    },
    Group {
        name: "access",
        about: "People and rights: user, token, role, context, …",
        commands: "user token role can context \
                   namespace pool tighten audit root",
    },
    Group {
        name: "monitoring",
        about: "Health and usage: doctor, events, stats, alert, …",
        commands: "status panel doctor events stats metrics alert ship",
    },
    Group {
        name: "tools",
        about: "demo, completions, and the syntax of Docker and kubectl",
        commands: "demo whoami completions man version help \
                   compose stack service swarm docker \
                   apply get describe delete",
    },
];

/// Replaces clap's list of all commands with the first screen.
pub(crate) fn brief(command: Command) -> Command {
    let about = command.get_about().map(ToString::to_string);
    let mut text = format!(
        "{}\nUsage: dunlin [OPTIONS] <COMMAND>\n\nDaily commands:\n",
        about.unwrap_or_default()
    );
    for (name, about) in DAILY {
        text.push_str(&format!("  {name:10}  {about}\n"));
    }
    text.push_str("\nGroups of commands; `dunlin help GROUP` lists one:\n");
    for Group { name, about, .. } in GROUPS {
        text.push_str(&format!("  {name:10}  {about}\n"));
    }
    text.push_str(
        "\n`dunlin help all` lists every command, the global options and the exit codes.",
    );
    command.override_help(text)
}

/// The help that a command line asks for, if it names a group or `all`.
pub(crate) fn topic(words: &[OsString], command: impl FnOnce() -> Command) -> Option<String> {
    let name = match words {
        [_, help, name] if help == "help" => name,
        [_, name, help] if help == "--help" || help == "-h" => name,
        [_, name] => name,
        _ => return None,
    };
    if name == "all" {
        return Some(everything(command()));
    }
    let group = GROUPS.iter().find(|group| name == group.name)?;
    let list = list(group, &command());
    Some(format!(
        "{list}\n`dunlin help COMMAND` shows the options of one."
    ))
}

fn everything(command: Command) -> String {
    let lists: Vec<String> = GROUPS.iter().map(|group| list(group, &command)).collect();
    let lists = lists.join("\n");
    // Hide clap's own ungrouped list, which would be printed again with the options.
    let help = command
        .mut_subcommands(|one| one.hide(true))
        .help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} dunlin [OPTIONS] <COMMAND>\n\n{lists}\n{{all-args}}{{after-help}}"
        ))
        .render_help();
    help.to_string().trim_end().to_owned()
}

fn list(group: &Group, command: &Command) -> String {
    let mut text = format!("Commands of the group {}:\n", group.name);
    let names = group.commands.split_whitespace();
    for name in names.filter(|name| !ABSENT.contains(name)) {
        let about = command.find_subcommand(name).and_then(Command::get_about);
        let about = about.map(ToString::to_string);
        // Clap adds the `help` command only when it parses.
        let about = about.unwrap_or_else(|| "Show the help of a command or a group".to_owned());
        text.push_str(&format!("  {name:15}  {about}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let command = Cli::command();
        let visible = command.get_subcommands().filter(|one| !one.is_hide_set());
        let mut wanted: BTreeSet<&str> = visible.map(Command::get_name).collect();
        wanted.insert("help");
        let listed: Vec<&str> = GROUPS
            .iter()
            .flat_map(|group| group.commands.split_whitespace())
            .collect();
        let all: BTreeSet<&str> = listed.iter().copied().collect();
        assert_eq!(all.len(), listed.len(), "one is listed twice");
        assert_eq!(all, wanted);
        assert!(DAILY.iter().all(|(name, _)| all.contains(name)));
    }

    #[test]
    fn no_group_hides_a_command() {
        let command = Cli::command();
        for name in GROUPS.iter().map(|group| group.name).chain(["all"]) {
            assert!(command.find_subcommand(name).is_none(), "{name}");
        }
    }
}
