//! Changes that several nodes have made at the same time, and that are not wholly in force.

use dunlin_state::desired::Desired;
use dunlin_state::model::{Level, ProjectFiles, ProjectKey};

use super::{Fault, LATER_MS, rule};

fn risk(subject: &str, namespace: &str, title: String, next: String) -> Fault {
    let name = format!("{}/{subject}", rule::CONCURRENT);
    Fault {
        namespace: Some(namespace.to_owned()),
        is_risk: true,
        // Most objects are merged within seconds.
        ..Fault::new(name, Level::Warning, title)
            .after(LATER_MS)
            .next(next)
    }
}

pub(super) fn faults(desired: &Desired) -> impl Iterator<Item = Fault> {
    let projects = desired.items.unmerged().filter_map(|files| {
        let project = ProjectKey::new(files.namespace(), ProjectFiles::project(files)?).ok()?;
        let ProjectKey { namespace, name } = &project;
        let title = format!("objects were applied to {project} on several nodes at the same time, and some may not be in force");
        let next = format!(
            "`dunlin project export {project} merged` writes all of them; check them, and run `dunlin apply -n {namespace} -p {name} -f merged`"
        );
        Some(risk(&files.to_string(), namespace, title, next))
    });
    let secrets = desired.disputed_secrets().map(|secret| {
        let title = format!(
            "secret {secret} was written on several nodes at the same time, and only one of the values is in force"
        );
        let next = format!(
            "`dunlin secret update {secret} FILE` sets a value that you know; `dunlin secret choose {secret} current` keeps this one, and `other` takes the other"
        );
        risk(&format!("secret/{secret}"), secret.namespace(), title, next)
    });
    let services = desired.services.iter();
    let services = services.filter(|(key, service)| {
        service.rollout.has_concurrent_rules && service.jobs.run.is_none() && !key.is_instance()
    });
    projects.chain(secrets).chain(services.map(|(key, _)| {
        let title = format!("{key} got different rules or routes on several nodes at the same time");
        let next = format!(
            "`dunlin explain {key}` shows the rules in force; put the right ones into its file, and run `dunlin deploy`"
        );
        risk(&key.to_string(), key.namespace(), title, next)
    }))
}
