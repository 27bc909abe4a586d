//! Gives a `container_name` to one project of the cluster, since any service may come to share a host with another.
//!
//! Scripts call a container by this name, so it never passes to another project without a deploy that says so.

use dunlin_api::{KnownService, Snapshot};
use dunlin_compose::{Project, ProjectService};
use dunlin_state::model::ServiceKey;

use crate::{Refusal, ownership};

pub(crate) fn settle(
    project: &mut Project,
    snapshot: &Snapshot,
    notes: &mut Vec<String>,
) -> Result<(), Refusal> {
    for at in 0..project.services.len() {
        if let Some(note) = why_not(project, &project.services[at], snapshot)? {
            project.services[at].spec.policy.container_name = None;
            notes.push(note);
        }
    }
    Ok(())
}

/// Says why the service runs without its `container_name`, if it does.
fn why_not(
    project: &Project,
    service: &ProjectService,
    snapshot: &Snapshot,
) -> Result<Option<String>, Refusal> {
    let key = &service.key;
    let wanted = service.spec.policy.container_name.as_deref();
    let Some(name) = wanted.filter(|_| !key.is_one_off()) else {
        return Ok(None);
    };
    let has_it = |one: &KnownService| one.spec.policy.container_name.as_deref() == Some(name);
    let before = snapshot.service(key);
    if before.is_some_and(has_it) {
        return Ok(None);
    }
    let is_own = |one: &KnownService| {
        one.service.namespace() == project.namespace && one.project() == Some(&project.name)
    };
    let mut others = snapshot.services.iter().filter(|one| !is_own(one));
    let Some(holder) = others.find(|one| has_it(one) && !one.service.is_one_off()) else {
        // As in `${COMPOSE_PROJECT_NAME}-db`, which the original does not have.
        let is_derived = name.contains(&project.name);
        let original = original_that_is_down(project, snapshot).filter(|_| !is_derived);
        return Ok(original.map(|original| {
            format!(
                "warning: {key} runs without its container_name {name}, which is kept for the project {original} \
                 while the cluster has its volumes"
            )
        }));
    };
    let theirs = &holder.service;
    if before.is_none() && has_better_right(project, holder, snapshot) {
        let text = format!(
            "{theirs} has the container_name {name}, so `docker exec {name}` would reach it and not {key}; nothing was changed"
        );
        return Err(Refusal::new(text).hint(format!(
            "remove {theirs}, or give one of the two another container_name or none; a copy needs a name of its own, with -p"
        )));
    }
    Ok(Some(format!(
        "warning: {key} runs without its container_name: `docker exec {name}` reaches {theirs}"
    )))
}

/// The project under the file's own name, if this is a copy of it and only its data is left.
fn original_that_is_down<'p>(project: &'p Project, snapshot: &Snapshot) -> Option<&'p str> {
    let original = project.origin.renamed_from.as_deref()?;
    let mut services = snapshot.services.iter();
    let is_down = services.all(|one| one.project() != Some(original));
    let namespace = ServiceKey::namespace_of(original);
    let has_data = namespace != project.namespace && data_since(&namespace, snapshot).is_some();
    (is_down && has_data).then_some(original)
}

/// Whether the holder is a copy of this project, or has come after its data.
fn has_better_right(project: &Project, holder: &KnownService, snapshot: &Snapshot) -> bool {
    let is_original = match project.origin.renamed_from.as_deref() {
        Some(original) if holder.project() == Some(original) => return false,
        Some(_) => false,
        None => {
            holder.project() != Some(&project.name)
                && ownership::alike(project, snapshot).contains(&ownership::place(holder))
        }
    };
    let theirs = data_since(holder.service.namespace(), snapshot);
    let own = data_since(&project.namespace, snapshot);
    is_original || own.is_some_and(|own| theirs.is_none_or(|theirs| own < theirs))
}

fn data_since(namespace: &str, snapshot: &Snapshot) -> Option<u64> {
    let volumes = snapshot.volumes.iter();
    let own = volumes.filter(|one| one.volume.namespace() == namespace);
    own.flat_map(|one| &one.copies).map(|copy| copy.since).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{known_service, read, volume};

    #[derive(Debug, PartialEq)]
    enum Outcome {
        Named,
        Warned,
        Refused,
    }
    use Outcome::{Named, Refused, Warned};

    /// `blog` is another application. The other projects are of the file in the folder `shop`.
    fn project(name: &str) -> Project {
        let (image, folder) = if name == "blog" {
            ("maria", "/blog")
        } else {
            ("pg", "/shop")
        };
        let text = format!("services: {{db: {{image: {image}, container_name: store}}}}");
        read(&text, folder, Some(name), None)
    }

    /// `data` has the projects with volumes, the oldest first.
    fn deploy(name: &str, running: &[&str], data: &[&str]) -> Outcome {
        let mut snapshot = Snapshot::default();
        for (since, owner) in (1..).zip(data) {
            let mut one = volume(&format!("{owner}/rows"), "n1");
            one.copies[0].since = since;
            snapshot.volumes.push(one);
        }
        for (at, owner) in running.iter().enumerate() {
            let mut one = crate::decide::services_of(&project(owner)).remove(0);
            one.spec.policy.container_name.take_if(|_| at > 0);
            snapshot
                .services
                .push(known_service(&one.service.to_string(), one.spec));
        }
        let mut project = project(name);
        let mut notes = Vec::new();
        if settle(&mut project, &snapshot, &mut notes).is_err() {
            return Refused;
        }
        let has_it = project.services[0].spec.policy.container_name.is_some();
        assert_eq!(has_it, notes.is_empty());
        if has_it { Named } else { Warned }
    }

    #[test]
    fn a_name_never_silently_means_another_project() {
        let none: &[&str] = &[];
        for (name, running, data, expected) in [
            ("shop", none, none, Named),
            ("shop", &["shop", "ci"], &["ci", "shop"], Named),
            ("ci", &["shop"], &["ci", "shop"], Warned),
            ("ci", none, &["shop"], Warned),
            ("shop", &["ci"], none, Refused),
            // Always deployed with -p.
            ("live", none, none, Named),
            ("ci", &["live"], &["live", "ci"], Warned),
            ("live", &["ci"], &["live", "ci"], Refused),
            ("live", &["ci"], &["live"], Refused),
            ("blog", &["shop"], &["shop"], Warned),
            ("shop", &["blog"], &["shop", "blog"], Refused),
            // A running service can always be updated.
            ("shop", &["ci", "shop"], &["shop"], Warned),
        ] {
            assert_eq!(
                deploy(name, running, data),
                expected,
                "{name} {running:?} {data:?}"
            );
        }
    }
}
