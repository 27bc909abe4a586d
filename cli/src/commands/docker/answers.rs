//! Suggests replacements for Docker and kubectl commands that Dunlin does not have.

/// Docker and kubectl commands, each with its equivalent in Dunlin.
const ANSWERS: &[(&[&str], &str)] = &[
    (
        &["init"],
        "`dunlin up` starts a daemon, which founds a cluster; `dunlin install --start` does that with systemd",
    ),
    (
        &["pull"],
        "nodes fetch images when they start replicas; `dunlin deploy --pull always` or `dunlin restart SERVICE` brings in what was pushed since",
    ),
    (
        &["build", "buildx", "builder"],
        "`dunlin deploy` builds what has `build:` in the Compose file; `docker build` works as usual",
    ),
    (
        &["push", "compose push"],
        "`dunlin image push IMAGE` gives the cluster an image of this host; to a registry, `docker push` does it",
    ),
    (
        &[
            "tag", "save", "load", "import", "commit", "search", "manifest",
        ],
        "the container engine manages images: use `docker` for this; `dunlin images` lists those that services use",
    ),
    (
        &["top", "compose top"],
        "`dunlin stats SERVICE` shows what replicas use, `dunlin exec SERVICE ps aux` their processes",
    ),
    (
        &[
            "kill",
            "compose kill",
            "pause",
            "unpause",
            "compose pause",
            "compose unpause",
        ],
        "`dunlin stop SERVICE` stops all its replicas, `dunlin start SERVICE` starts them again",
    ),
    (
        &["compose attach"],
        "`dunlin attach SERVICE` connects to its input and output, `dunlin exec -it SERVICE sh` opens a shell",
    ),
    (
        &["create", "compose create"],
        "`dunlin run IMAGE` makes a service, `dunlin exec SERVICE COMMAND` runs a command beside one",
    ),
    (
        &["container", "update", "rename", "wait"],
        "containers belong to services here: `dunlin ps`, `dunlin inspect`, `dunlin service update`",
    ),
    (
        &["network"],
        "networks are made for the services that name them; `dunlin routes` shows which service answers at which address",
    ),
    (
        &["system", "info"],
        "`dunlin doctor` checks this node, `dunlin nodes` lists all; `docker system prune` works as usual",
    ),
    (
        &["uninstall"],
        "`apt remove dunlin`, or stop the service and remove what `dunlin install` lists",
    ),
];

/// The replacement for an unknown command, looked up by the unknown word and the word before it.
pub(crate) fn instead_of(before: Option<&str>, unknown: &str) -> Option<&'static str> {
    let whole = before.map(|before| format!("{before} {unknown}"));
    let name = whole.as_deref().unwrap_or(unknown);
    let answer = ANSWERS.iter().find(|(names, _)| names.contains(&name));
    answer.map(|(_, instead)| *instead)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn what_docker_users_type_is_answered() {
        for (before, word, part) in [
            (None, "pull", "--pull always"),
            (Some("compose"), "push", "dunlin image push"),
            (None, "top", "dunlin stats"),
        ] {
            let answer = instead_of(before, word).unwrap_or_default();
            assert!(answer.contains(part), "{word}: {answer}");
        }
        assert_eq!(instead_of(None, "lgos"), None);
        assert_eq!(instead_of(Some("volume"), "pull"), None);
    }

    /// An answer for a command that exists would never be given.
    #[test]
    fn no_answer_is_about_a_command_that_exists() {
        let command = Cli::command();
        for name in ANSWERS.iter().flat_map(|(names, _)| names.iter()) {
            let mut words = name.split(' ');
            let first = words.next().and_then(|word| command.find_subcommand(word));
            let found = match (first, words.next()) {
                (Some(first), Some(second)) => first.find_subcommand(second),
                (first, _) => first,
            };
            assert!(found.is_none(), "dunlin {name} exists");
        }
    }

    #[test]
    fn answers_name_commands_that_exist() {
        let command = Cli::command();
        for (_, answer) in ANSWERS {
            let spans = answer.split('`').skip(1).step_by(2);
            for line in spans.filter_map(|span| span.strip_prefix("dunlin ")) {
                let word = line.split(' ').next().unwrap_or_default();
                assert!(command.find_subcommand(word).is_some(), "dunlin {line}");
            }
        }
    }
}
