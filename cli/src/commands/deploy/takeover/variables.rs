//! Compares the project's variables with those of its Docker Compose containers. Those may have been started from a
//! shell or an `--env-file` that this deploy lacks, and their data still has the passwords and keys from there.

use std::collections::BTreeSet;

use dunlin_compose::Project;

use super::find::Found;
use crate::context::Context;
use crate::failure::Failure;

/// Refuses to empty a variable of a running container, and warns of other changes. It prints no value.
pub(super) fn compare(
    project: &Project,
    found: &Found,
    context: &mut Context,
) -> Result<(), Failure> {
    let (mut emptied, mut changed) = (BTreeSet::new(), BTreeSet::new());
    for service in &project.services {
        for container in found.all().filter(|c| c.service == service.key.name()) {
            for (name, new) in &service.spec.environment {
                if container
                    .environment
                    .get(name)
                    .is_some_and(|old| old != new)
                {
                    let shown = format!("{name} of {}", container.service);
                    match new.is_empty() && container.running {
                        true => emptied.insert(shown),
                        false => changed.insert(shown),
                    };
                }
            }
        }
    }
    if !emptied.is_empty() {
        return Err(Failure::Refused {
            message: format!(
                "these variables have values under Docker Compose, but would be empty: {}; nothing was changed",
                Vec::from_iter(emptied).join(", ")
            ),
            hint: Some(
                "set them in .env or with --env-file; if they should be empty, run `docker compose up -d` first"
                    .to_owned(),
            ),
        });
    }
    if !changed.is_empty() {
        context.out.note(format!(
            "warning: these variables get other values than they have under Docker Compose: {}",
            Vec::from_iter(changed).join(", ")
        ))?;
    }
    Ok(())
}
