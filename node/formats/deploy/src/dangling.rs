//! Warns of names in `split` and `callers` that match no service. That service may come later, so they are no errors.

use dunlin_api::Snapshot;
use dunlin_compose::Project;
use dunlin_state::model::{ServiceKey, ServiceSpec};

pub(crate) fn note(project: &Project, snapshot: &Snapshot, notes: &mut Vec<String>) {
    let find = |key: &ServiceKey| -> Option<&ServiceSpec> {
        let own = project.services.iter().find(|one| one.key == *key);
        own.map(|one| &one.spec)
            .or_else(|| Some(&snapshot.service(key)?.spec))
    };
    // The snapshot lacks the namespaces that the caller may not read.
    let is_unknown = |key: &ServiceKey| {
        key.namespace() == project.namespace
            && find(key).is_none()
            && !project.origin.left_out.contains(key)
    };
    for service in &project.services {
        let (name, spec) = (service.key.name(), &service.spec);
        let shares_port = |other: &ServiceSpec| {
            let mut ports = spec.ports.iter();
            spec.ports.is_empty()
                || ports.any(|own| other.ports.iter().any(|port| port.target == own.target))
        };
        if let Some(other) = spec.traffic.split.as_ref().map(|split| &split.service) {
            let lacks_port = find(other).is_some_and(|spec| !shares_port(spec));
            let why = match is_unknown(other) {
                true => Some("there is no such service"),
                false => lacks_port.then_some("it declares none of the same ports"),
            };
            notes.extend(why.map(|why| {
                format!("warning: the 'split' of '{name}' sends nothing to {other}: {why}")
            }));
        }
        let rules = spec.traffic.callers.iter().flatten();
        let callers = rules
            .filter(|rule| rule.namespace.is_none())
            .filter_map(|rule| ServiceKey::new(&project.namespace, rule.name.as_ref()?).ok());
        notes.extend(callers.filter(is_unknown).map(|caller| {
            format!(
                "warning: the 'callers' of '{name}' name {caller}, but there is no such service"
            )
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::read;

    fn warnings(own: &str) -> Vec<String> {
        let text = format!(
            "services:
  blue: {{image: a, expose: [80], x-dunlin: {own}}}
  green: {{image: a, expose: [80]}}
  db: {{image: b, expose: [5432]}}"
        );
        let (project, mut notes) = (read(&text, "/srv/shop", None, None), Vec::new());
        note(&project, &Snapshot::default(), &mut notes);
        notes
    }

    #[test]
    fn a_name_that_matches_no_service_gets_a_warning() {
        let right = "{split: {service: green, percent: 5}, callers: [green, other/web]}";
        assert_eq!(warnings(right), [""; 0]);
        for (own, expected) in [
            (
                "{split: {service: gren, percent: 5}}",
                "shop/gren: there is no",
            ),
            (
                "{split: {service: db, percent: 5}}",
                "none of the same ports",
            ),
            ("{callers: [gren]}", "name shop/gren, but"),
        ] {
            let found = warnings(own);
            assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
        }
    }
}
