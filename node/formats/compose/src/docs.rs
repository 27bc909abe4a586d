//! `docs/reference/compose.md`, generated from the table of keys.

use std::fmt::Write;

use super::support::{SECTIONS, Section, Support};

const INTRODUCTION: &str = "\
# Compose files

Generated from `node/formats/compose/src/support/`; `UPDATE=1 cargo test -p dunlin-compose` regenerates it.

`dunlin deploy` reads [Compose](https://compose-spec.io) files. This page has every key of the specification. Honoured keys mean what the specification says, except for the
remarks here. The others are

| | |
|---|---|
| ignored | no effect; a warning names the key |
| not needed | no effect and no warning: Dunlin behaves that way anyway, or the key does not apply to it |
| refused | the deploy fails, since leaving the key out would deploy something else |

Unknown keys fail with the nearest known key as a hint, except those that start with `x-`. All faults of a file are reported at once, with line and column.

- **Files.** Without `-f`: those that the project has [on record](deploys.md#recorded-files), those that `COMPOSE_FILE` names, or the Compose file here or above it with its `compose.override.yaml`.
  `dunlin deploy --dry-run --format compose` prints the result. A file has at most 1 MiB, 64 levels, and 200,000 values.
- **Variables** have all forms of Compose, such as `${NAME:-default}`. They come from the environment of `dunlin deploy`, then from `.env` beside the file, or from the files of `--env-file` or `COMPOSE_ENV_FILES` in its place. An env file may be a pipe, as in `--env-file <(sops -d .env.enc)`; an empty pipe is an error.
- **Containers.** Options for containers keep a service on nodes with an engine. For processes, options that protect (`read_only`, `cap_drop`, …) are refused.
- **Swarm.** `{{.Task.Slot}}`, `{{.Node.Hostname}}`, `{{.Service.Name}}` and the like work in `environment` and `hostname`.
- **Ports.** A port without a host port (`\"80\"`) is reachable by the service's name and not published. Processes share their host's network: each declared
  port gets a free one, given as `PORT` for the first and `DUNLIN_PORT_<port>` for each.
- **Volumes.** Processes get the directory of `data` as `DUNLIN_VOLUME_DATA`; `target` and `read_only` mean nothing to them.
";

/// The text of `docs/reference/compose.md`.
pub fn documentation() -> String {
    let mut text = INTRODUCTION.to_owned();
    // Adjacent sections with the same keys share a table.
    for sections in SECTIONS.chunk_by(|one, next| one.keys == next.keys) {
        describe(&mut text, sections);
    }
    text
}

/// Documents sections with the same keys. Keys with a remark go into a table, the others into one line per kind.
fn describe(text: &mut String, sections: &[Section]) {
    let paths = sections.iter().map(|s| s.path.replace('<', "\\<"));
    let paths: Vec<String> = paths.collect();
    // Writing to a string cannot fail.
    let _ = writeln!(text, "\n## {}", paths.join(", "));
    let mut rows = String::new();
    let mut plain = [
        ("Honoured", Vec::new()),
        ("Ignored", Vec::new()),
        ("Not needed", Vec::new()),
    ];
    for entry in sections.iter().take(1).flat_map(|s| s.keys) {
        let key = format!("`{}`", entry.key);
        let (word, note) = match entry.support {
            Support::Honoured("") => {
                plain[0].1.push(key);
                continue;
            }
            Support::Ignored("") => {
                plain[1].1.push(key);
                continue;
            }
            Support::Passed("") => {
                plain[2].1.push(key);
                continue;
            }
            Support::Honoured(note) => ("", note),
            Support::Ignored(note) => ("ignored: ", note),
            Support::Passed(note) => ("not needed: ", note),
            Support::Refused(note) => ("refused: ", note),
        };
        let _ = writeln!(rows, "| {key} | {word}{note} |");
    }
    for (word, keys) in plain {
        if !keys.is_empty() {
            let _ = writeln!(text, "\n{word}: {}.", keys.join(", "));
        }
    }
    if !rows.is_empty() {
        let _ = write!(text, "\n| | |\n|---|---|\n{rows}");
    }
}
