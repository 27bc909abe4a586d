//! Objects after rollbacks and after concurrent deploys.

use dunlin_state::model::ContentId;

use super::*;

fn policy(ingress: &str) -> String {
    format!(
        "{{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {{name: only}}, spec: {{podSelector: {{}}, policyTypes: [Ingress], ingress: [{ingress}]}}}}"
    )
}

fn files(objects: &[&str]) -> Vec<(String, String)> {
    objects
        .iter()
        .map(|object| ("a.yaml".to_owned(), format!("---\n{object}\n")))
        .collect()
}

fn stored(history: &History) -> Stored {
    let (files, unmerged) = history.present(&Given::nothing("app", "default"));
    Stored {
        files,
        unmerged,
        services: ["web".to_owned()].into(),
        configs: history.configs.keys().cloned().collect(),
        ..Stored::default()
    }
}

fn merged(stored: &Stored) -> Result<Project, String> {
    let project =
        Given::nothing("app", "default").apply(&PackedFiles::new("/"), &[], &[], stored, false);
    project.map_err(|faults| faults[0].to_string())
}

#[test]
fn workload_gets_the_objects_of_both_sides() {
    let (deny, newer) = (policy(""), WEB.replace("image: m", "image: newer"));
    for (own, is_reapplied) in [(WEB, false), (&newer, true)] {
        let project = merged(&stored(&History {
            newest: files(&[own, SERVICE, &deny]),
            sides: vec![files(&[own, SERVICE]), files(&[WEB, &deny])],
            ..History::default()
        }))
        .unwrap();
        assert!(spec(&project).traffic.callers.is_some());
        assert!(spec(&project).traffic.endpoints.contains_key("web"));
        assert_eq!(Vec::from_iter(project.origin.carried.values()), [&true]);
        assert_eq!(project.origin.reapplied.len(), usize::from(is_reapplied));
    }
}

#[test]
fn user_chooses_between_two_versions_of_a_policy() {
    let (deny, open, newer) = (
        policy(""),
        policy("{}"),
        WEB.replace("image: m", "image: newer"),
    );
    let mut stored = stored(&History {
        newest: files(&[&newer, &open, WEB, &deny]),
        sides: vec![files(&[&newer, &open]), files(&[WEB, &deny])],
        ..History::default()
    });
    assert_eq!(stored.files[0].1.matches("NetworkPolicy").count(), 2);
    for refusal in [merged(&stored), stored.deploy(&[CONFIG], false)] {
        assert!(
            refusal
                .unwrap_err()
                .contains("NetworkPolicy/only was applied differently")
        );
    }
    let project = stored.apply(&[&deny]);
    assert_eq!(spec(&project).traffic.callers, Some(Vec::new()));
    assert_eq!(spec(&project).image, "newer");
}

#[test]
fn rolled_back_workload_has_its_earlier_object_among_the_newest() {
    let (newer, changed) = (
        WEB.replace("image: m", "image: newer"),
        CONFIG.replace("a: b", "a: c"),
    );
    for (content, config) in [(r#"{"a":"b"}"#, CONFIG), (r#"{"a":"c"}"#, &changed)] {
        let stored = stored(&History {
            newest: files(&[&newer, &changed, SERVICE]),
            undone: vec![(vec!["web".to_owned()], files(&[WEB, CONFIG, CLAIM]))],
            configs: [("c".to_owned(), ContentId::of(content.as_bytes()))].into(),
            ..History::default()
        });
        assert_eq!(
            stored.files[0].1,
            format!("---\n{WEB}\n---\n{config}\n---\n{SERVICE}\n")
        );
        assert!(stored.unmerged.is_empty());
    }
}
