use serde_json::json;

use super::*;
use crate::model::{Constraint, RestartCondition, ServiceSpec, VolumeMount};

fn revision(document: &Document) -> String {
    service(document, "web").unwrap().revision
}

/// The stored fields of the specification, without its changes in place.
fn stored_fields(document: &Document) -> ServiceSpec {
    let entries = document.history(&key("web"));
    let mut specs = entries.into_iter().filter(|e| e.aspect == Aspect::Spec);
    let stored = specs.find(|e| e.current).unwrap().value.unwrap();
    serde_json::from_value(stored).unwrap()
}

fn once() -> ServiceSpec {
    let mut once = spec("nginx:1");
    once.restart.condition = RestartCondition::Never;
    once
}

fn with_data() -> ServiceSpec {
    let mut spec = spec("nginx:1");
    spec.volumes.push(VolumeMount {
        source: "data".to_owned(),
        target: "/data".to_owned(),
        ..VolumeMount::default()
    });
    spec
}

/// Changes that need no new replicas.
fn settings() -> Vec<ServiceSpec> {
    let changes: [fn(&mut ServiceSpec); 9] = [
        |spec| spec.restart.condition = RestartCondition::OnFailure,
        |spec| spec.restart.max_attempts = Some(3),
        |spec| spec.update.parallelism = 2,
        |spec| spec.rollback = Some(Default::default()),
        |spec| spec.stop_grace_ms = Some(60_000),
        |spec| spec.drain_ms = Some(10),
        |spec| {
            let ssd: Constraint = "node.labels.disk==ssd".parse().unwrap();
            spec.placement.constraints.push(ssd);
        },
        |spec| spec.policy.priority = 7,
        |spec| spec.volumes[0].allow_empty = true,
    ];
    let changed = changes.into_iter().map(|change| {
        let mut spec = with_data();
        change(&mut spec);
        spec
    });
    changed.collect()
}

#[test]
fn settings_of_the_daemon_replace_no_replicas() {
    for changed in settings() {
        let (mut a, mut b) = (Document::new(actor(1)), Document::new(actor(2)));
        let first = write(&mut a, deploy("web", with_data()), 1);
        let made = revision(&a);
        let second = write(&mut a, deploy("web", changed.clone()), 2);
        feed(&mut b, &[first, second]);
        assert_same(&a, &b);
        assert_reads_the_same_from_disk(&a);
        assert_eq!(revision(&a), made, "{changed:?}");
        let known = service(&a, "web").unwrap().spec;
        assert_eq!(known.restart, changed.restart);
        assert_eq!(known.placement, changed.placement);
        assert_eq!(known.policy, changed.policy);
        // The hashed text has the same values as before.
        let earlier = stored_fields(&a);
        assert_eq!(earlier.restart, with_data().restart);
        assert_eq!(revision_of(&earlier), made);
        let again = a.propose(&[deploy("web", changed)], "ada", at(3));
        assert_eq!(again.unwrap(), None, "it is so already");
        write(&mut a, deploy("web", with_data()), 4);
        assert_eq!(service(&a, "web").unwrap().spec.original, None);
    }
}

#[test]
fn everything_else_replaces_them_and_changes_the_stored_fields() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", spec("nginx:1")), 1);
    write(&mut document, deploy("web", once()), 2);
    let made = revision(&document);
    let mut changed = once();
    changed.environment.insert("A".into(), "1".into());
    write(&mut document, deploy("web", changed.clone()), 3);
    assert_ne!(revision(&document), made);
    assert_eq!(stored_fields(&document), changed);
    // The replaced specification has kept its revision and its settings.
    let previous = service(&document, "web").unwrap().rollout.previous.clone();
    let previous = previous.unwrap();
    assert_eq!(previous.revision, made);
    assert_eq!(previous.spec.restart, once().restart);
    let back = Command::Rollout {
        service: key("web"),
        revision: None,
        change: RolloutChange::Rollback { reason: None },
    };
    write(&mut document, back, 4);
    assert_eq!(revision(&document), made);
    assert_reads_the_same_from_disk(&document);
}

#[test]
fn rules_that_only_a_start_checks_replace_them() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", spec("nginx:1")), 1);
    let made = revision(&document);
    let mut alone = spec("nginx:1");
    alone.placement.max_per_node = Some(1);
    write(&mut document, deploy("web", alone), 2);
    assert_ne!(revision(&document), made);
}

#[test]
fn a_restart_makes_the_same_again() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", spec("nginx:1")), 1);
    let made = revision(&document);
    write(&mut document, deploy("web", once()), 2);
    let restarted = ServiceSpec {
        restarts: 1,
        ..once()
    };
    write(&mut document, deploy("web", restarted), 3);
    assert_ne!(revision(&document), made);
    // So a container created before the restart is recognized as still matching.
    let known = ServiceSpec::clone(&service(&document, "web").unwrap().spec);
    let before = ServiceSpec {
        restarts: 0,
        ..known
    };
    assert_eq!(revision_of(&before), made);
}

#[test]
fn replicas_run_on_where_a_file_means_something_else_by_now() {
    let mut document = Document::new(actor(1));
    write(&mut document, deploy("web", spec("nginx:1")), 1);
    let made = revision(&document);
    let mut other = once();
    other.environment.insert("A".into(), "1".into());
    let runs_on = Command::RunsOn {
        service: key("web"),
    };
    let both = [runs_on, deploy("web", other.clone())];
    document.propose(&both, "ada", at(2)).unwrap().unwrap();
    assert_eq!(revision(&document), made);
    let known = service(&document, "web").unwrap().spec;
    assert_eq!(known.environment, other.environment);
    // Deploying the same file again changes nothing, and a restart applies the pending change.
    let again = document.propose(&[deploy("web", other.clone())], "ada", at(3));
    assert_eq!(again.unwrap(), None);
    let restarted = ServiceSpec {
        restarts: 1,
        ..other.clone()
    };
    write(&mut document, deploy("web", restarted.clone()), 4);
    assert_ne!(revision(&document), made);
    assert_eq!(stored_fields(&document).environment, other.environment);
}

#[test]
fn what_is_no_part_of_a_revision_cannot_be_hidden() {
    for fields in [
        json!({ "policy": { "in_place": { "image": "other" } } }),
        json!({ "policy": { "in_place": 7 } }),
        json!({ "policy": { "in_place": { "restart": 7 } } }),
    ] {
        assert!(read_spec(fields.clone()).is_err(), "{fields}");
    }
}
