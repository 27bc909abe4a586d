//! `dunlin --help`: lists commands in groups, starting with those that a new user needs.

use clap::Command;

use crate::args::ABSENT;

/// Each command is in exactly one group, in the order in which a user needs them.
const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Commands to start with",
        &[
            "deploy", "status", "ps", "logs", "explain", "panel", "add", "setup", "git",
        ],
    ),
    (
        "Services",
        &[
            "ls",
            "run",
            "inspect",
            "exec",
            "attach",
            "port-forward",
            "cp",
            "scale",
            "stop",
            "start",
            "restart",
            "rm",
            "down",
            "stats",
            "images",
            "port",
            "job",
            "queue",
            "plan",
            "diff",
            "history",
            "rollout",
            "rollback",
            "project",
        ],
    ),
    (
        "Data, secrets and registries",
        &[
            "volume", "backup", "state", "secret", "config", "image", "login", "logout", "webhook",
        ],
    ),
    (
        "Nodes and cluster",
        &[
            "nodes",
            "join",
            "admit",
            "ticket",
            "upgrade",
            "address",
            "private-network",
            "user",
            "token",
            "role",
            "can",
            "pool",
            "tighten",
            "drain",
            "cordon",
            "uncordon",
            "maintenance",
            "rebalance",
            "bundle",
            "label",
            "leave",
            "remove",
            "namespace",
            "doctor",
            "events",
            "alert",
            "ship",
            "plugin",
            "routes",
            "https",
            "metrics",
            "dns",
            "audit",
            "root",
        ],
    ),
    (
        "This host",
        &[
            "install",
            "up",
            "context",
            "demo",
            "whoami",
            "man",
            "completions",
            "version",
            "help",
        ],
    ),
    (
        "As with Docker",
        &["compose", "stack", "service", "swarm", "docker"],
    ),
    ("As with kubectl", &["apply", "get", "describe", "delete"]),
];

/// Shows the subcommands of the help text in groups.
pub(crate) fn grouped(command: Command) -> Command {
    let groups = text(&command);
    // Hide clap's own ungrouped list, which would be printed again with the options.
    command
        .mut_subcommands(|one| one.hide(true))
        .help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} dunlin [OPTIONS] <COMMAND>\n\n{groups}\n{{all-args}}{{after-help}}"
        ))
}

fn text(command: &Command) -> String {
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter());
    let widest = names.map(|name| name.len()).max().unwrap_or_default();
    let mut text = String::new();
    for (group, names) in GROUPS {
        text.push_str(group);
        text.push_str(":\n");
        for name in names.iter().filter(|name| !ABSENT.contains(name)) {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.map(ToString::to_string);
            // Clap adds the `help` command only when it parses.
            let about = about.unwrap_or_else(|| "Show the help of a command".to_owned());
            text.push_str(&format!("  {name:widest$}  {about}\n"));
        }
        text.push('\n');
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
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        let all: BTreeSet<&str> = listed.iter().copied().collect();
        assert_eq!(all.len(), listed.len(), "one is listed twice");
        assert_eq!(all, wanted);
    }

    #[test]
    fn the_first_day_comes_first() {
        let help = grouped(Cli::command()).render_help().to_string();
        let (deploy, others) = (help.find("  deploy "), help.find("Services:"));
        assert!(deploy.is_some() && deploy < others, "{help}");
        assert!(
            help.contains("--host") && help.contains("Exit codes"),
            "{help}"
        );
        assert_eq!(help.matches("\n  deploy ").count(), 1, "{help}");
    }
}
