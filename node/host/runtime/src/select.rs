//! Chooses the runtime for an attempt.

use dunlin_state::model::{RuntimeKind, ServiceSpec};

use super::StartError;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    Process,
    Docker,
}

/// Chooses the runtime for a specification. `engine_up` says whether a container engine currently responds. A service
/// with an image runs in a container or not at all, as in placement (`resolve_runtime`).
pub(super) fn choose(
    spec: &ServiceSpec,
    allowed: RuntimeKind,
    engine_up: bool,
) -> Result<Choice, StartError> {
    if spec.has_lost_pod() {
        return Err(StartError::permanent(
            "its stored specification lacks parts of its pod; deploy it again",
        ));
    }
    let container = || match (allowed != RuntimeKind::Process, engine_up) {
        (false, _) => Err(StartError::permanent(
            "it needs a container, and this node was started with --runtime process",
        )),
        // The engine may be about to start, and the container's data is on this node.
        (true, false) => Err(StartError::transient(
            "it needs a container engine, and neither Docker nor Podman answers on this node",
        )),
        (true, true) if spec.image.is_empty() => {
            Err(StartError::permanent("it names no image to run"))
        }
        (true, true) => Ok(Choice::Docker),
    };
    let named = !(spec.entrypoint.is_empty() && spec.command.is_empty());
    let process = || match (allowed != RuntimeKind::Docker, named) {
        (false, _) => Err(StartError::permanent(
            "it runs as a process, and this node was started with --runtime docker",
        )),
        (true, false) if spec.image.is_empty() => Err(StartError::permanent(
            "it names neither an image nor a command to run",
        )),
        (true, false) => Err(StartError::permanent(format!(
            "it has the runtime 'process', which needs a command; image '{}' is only used in containers",
            spec.image
        ))),
        (true, true) => Ok(Choice::Process),
    };
    match spec.runtime {
        RuntimeKind::Docker => container(),
        RuntimeKind::Auto if !spec.image.is_empty() => container(),
        RuntimeKind::Process | RuntimeKind::Auto => process(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_combination_has_its_runtime_or_its_reason() {
        use RuntimeKind::{Auto, Docker, Process};
        // Wanted, allowed, engine up, image, command; the choice or part of the reason.
        type Row<'a> = (
            RuntimeKind,
            RuntimeKind,
            bool,
            &'a str,
            &'a str,
            Result<Choice, &'a str>,
        );
        let table: &[Row] = &[
            (Auto, Auto, true, "img", "", Ok(Choice::Docker)),
            (Auto, Auto, true, "img", "run", Ok(Choice::Docker)),
            (Auto, Auto, true, "", "run", Ok(Choice::Process)),
            // A command meant for an image is not run on the host.
            (Auto, Auto, false, "img", "run", Err("neither Docker")),
            (Auto, Auto, false, "img", "", Err("neither Docker")),
            (Auto, Auto, true, "", "", Err("neither an image nor")),
            (Auto, Process, true, "img", "run", Err("--runtime process")),
            (Auto, Docker, true, "", "run", Err("--runtime docker")),
            (Process, Auto, true, "img", "run", Ok(Choice::Process)),
            (Process, Auto, true, "img", "", Err("image 'img' is only")),
            (Process, Docker, true, "", "run", Err("--runtime docker")),
            (Docker, Auto, true, "img", "", Ok(Choice::Docker)),
            (Docker, Auto, true, "", "run", Err("names no image")),
            (Docker, Auto, false, "img", "run", Err("neither Docker")),
            (Docker, Process, true, "img", "", Err("--runtime process")),
        ];
        for (wanted, allowed, engine, image, command, expected) in table {
            let spec = ServiceSpec {
                image: (*image).to_owned(),
                command: command.split_terminator(' ').map(str::to_owned).collect(),
                runtime: *wanted,
                ..ServiceSpec::default()
            };
            let found = choose(&spec, *allowed, *engine);
            match (found, expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, *expected),
                (Err(found), Err(part)) => assert!(found.to_string().contains(part), "{found}"),
                (found, _) => panic!("{wanted:?} {allowed:?} {engine} {image} {found:?}"),
            }
        }
    }
}
